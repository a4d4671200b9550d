//! The network as one process sees it, with its name lookups.

use std::io;
use std::sync::Arc;

use conure_node::actors::peer::net::{Incoming, Listener, Network, Stream};
use conure_storage::planted_bugs::{PlantedBug, planted};
use conuredb::client::resolver::{Answer, Resolver};
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{Accepted, BACKLOG, SimNetwork, host_of};

/// The network of one process. Addresses are `host:port`.
pub struct HostNetwork {
    network: SimNetwork,
    host: String,
    /// The resolver of a real node. Only the time that it takes matters here.
    resolver: Arc<Resolver>,
}

impl HostNetwork {
    pub(super) fn new(network: SimNetwork, host: &str) -> HostNetwork {
        let name_server = network.clone();
        let resolver = Arc::new(Resolver::new(move |lookup| {
            let (time, answer) = (name_server.lock().lookup_time, Answer::Found(Vec::new()));
            if time.is_zero() {
                return lookup.finish(answer);
            }
            tokio::spawn(async move {
                sleep(time).await;
                lookup.finish(answer);
            });
        }));
        HostNetwork { network, host: host.into(), resolver }
    }
}

impl Network for HostNetwork {
    fn resolve(&self, address: &str) -> BoxFuture<'static, ()> {
        Box::pin(self.resolver.prepare(host_of(address)))
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (network, resolver) = (self.network.clone(), self.resolver.clone());
        let (from, address) = (self.host.clone(), address.to_string());
        Box::pin(async move {
            if planted(PlantedBug::LookupCountsAsConnecting) {
                let time = network.lock().lookup_time;
                sleep(time).await;
            }
            resolver.resolve(host_of(&address), 0).await?;
            let latency = network.latency(&(host_of(&address).to_string(), from.clone()));
            let response = network.request_connection(from, &address).await;
            if !latency.is_zero() {
                sleep(latency).await;
            }
            response
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        self.network.lock().listeners.insert(address.into(), sender);
        let listener: Box<dyn Listener> =
            Box::new(SimListener { address: address.into(), receiver });
        Box::pin(async move { Ok(listener) })
    }
}

struct SimListener {
    address: String,
    receiver: mpsc::Receiver<Accepted>,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async {
            match self.receiver.recv().await {
                Some((stream, from)) => Ok(Incoming::plain(stream, from)),
                // The host has died, so the accepting task is about to be dropped.
                None => std::future::pending().await,
            }
        })
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}
