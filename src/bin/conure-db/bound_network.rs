//! Ports for peers that are bound before the node starts.
//!
//! The node can then advertise a port that the system has chosen. The ports also stay bound between the rendezvous of a
//! restore and the start of the node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use conure_node::actors::peer::net::{Incoming, Listener, Network, Stream};
use futures_util::future::{BoxFuture, select_all};
use tokio::sync::{Mutex, watch};

/// A network that accepts on the same sockets, whatever address it is asked to listen on.
pub struct BoundNetwork {
    network: Arc<dyn Network>,
    listener: MergedListener,
}

impl BoundNetwork {
    /// Takes one or more listeners of `network`.
    pub fn new(network: Arc<dyn Network>, listeners: Vec<Box<dyn Listener>>) -> BoundNetwork {
        let address = listeners[0].local_address();
        let sockets = Arc::new(Mutex::new(listeners));
        BoundNetwork { network, listener: MergedListener { address, sockets } }
    }

    /// Returns the port of the first listener.
    pub fn port(&self) -> Result<u16, String> {
        let bound = self.listener.address.parse::<SocketAddr>();
        Ok(bound.map_err(|error| format!("cannot find the port for peers: {error}"))?.port())
    }
}

impl Network for BoundNetwork {
    fn resolve(&self, address: &str) -> BoxFuture<'static, ()> {
        self.network.resolve(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.network.connect(address)
    }

    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        self.network.probe(address)
    }

    fn listen(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let listener: Box<dyn Listener> = Box::new(self.listener.clone());
        Box::pin(async { Ok(listener) })
    }

    fn renewals(&self) -> watch::Receiver<u64> {
        self.network.renewals()
    }
}

#[derive(Clone)]
struct MergedListener {
    address: String,
    sockets: Arc<Mutex<Vec<Box<dyn Listener>>>>,
}

impl Listener for MergedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async {
            select_all(self.sockets.lock().await.iter_mut().map(|listener| listener.accept()))
                .await
                .0
        })
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}
