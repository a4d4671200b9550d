//! The peer network of a node that has neither a cluster secret nor the setting `open`.
//!
//! This is protected mode for the Raft port: a caller on another machine is admitted only with a certificate.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::env::{Locality, Machine};
use conure_node::actors::peer::handshake;
use conure_node::actors::peer::net::{Incoming, Listener, Network, Stream};

const REFUSAL: &str = "the Raft port admits other machines only with a cluster secret or TLS; set the same \
    cluster_secret_file on all nodes, or set `open` (--open, CONURE_OPEN=true) to admit anyone";

/// A network whose listeners refuse the callers on other machines that present no certificate.
pub struct ClosedNetwork {
    pub network: Arc<dyn Network>,
    pub machine: Arc<dyn Machine>,
}

impl Network for ClosedNetwork {
    fn resolve(&self, address: &str) -> BoxFuture<'static, ()> {
        self.network.resolve(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.network.connect(address)
    }

    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        self.network.probe(address)
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (listening, machine) = (self.network.listen(address), self.machine.clone());
        Box::pin(async {
            Ok(Box::new(ClosedListener { listener: listening.await?, machine })
                as Box<dyn Listener>)
        })
    }

    fn renewals(&self) -> watch::Receiver<u64> {
        self.network.renewals()
    }
}

struct ClosedListener {
    listener: Box<dyn Listener>,
    machine: Arc<dyn Machine>,
}

impl Listener for ClosedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async {
            let Incoming { from, opening } = self.listener.accept().await?;
            let locality =
                from.parse().map(|address: SocketAddr| self.machine.locate(address.ip()));
            let is_local = locality.is_ok_and(|it| it != Locality::OtherMachine);
            let opening = Box::pin(async move {
                let mut opened = opening.await?;
                if is_local || opened.certificate.is_some() {
                    return Ok(opened);
                }
                handshake::refuse(&mut *opened.stream, REFUSAL).await;
                Err(io::Error::other(REFUSAL))
            });
            Ok(Incoming { from, opening })
        })
    }

    fn local_address(&self) -> String {
        self.listener.local_address()
    }
}
