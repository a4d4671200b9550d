//! The transport between nodes of the eventually consistent store, over the simulated network.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use conure_node::actors::messages::replica::Exchange;
use conure_node::actors::replica::transport::ReplicaTransport;
use conuredb::client::progress::Progress;

use super::addresses::Addresses;
use crate::environment::Gateways;
use crate::net::SimNetwork;
use crate::world::World;

/// The transport of one simulated host.
pub struct SimTransport {
    host: String,
    network: SimNetwork,
    addresses: Addresses,
    gateways: Gateways,
}

impl SimTransport {
    pub fn new(host: &str, world: &World, gateways: Gateways) -> SimTransport {
        let (network, addresses) = (world.network.clone(), world.addresses.clone());
        SimTransport { host: host.into(), network, addresses, gateways }
    }
}

impl ReplicaTransport for SimTransport {
    /// Sends a request. It stays in flight if the caller drops the future, so it may arrive late.
    fn exchange(
        &self,
        address: &str,
        via: Option<SocketAddr>,
        request: Bytes,
        _: Progress,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let address = &via.map_or(address.to_owned(), |via| via.to_string());
        let (network, gateways, from) =
            (self.network.clone(), self.gateways.clone(), self.host.clone());
        let (to, ip) = (self.addresses.machine_at(address, &from), self.addresses.ip(&from));
        let (sender, response) = oneshot::channel();
        tokio::spawn(async move {
            let Some(to) = to else { return };
            if !network.transmit(&from, &to).await {
                return;
            }
            let gateway = gateways.lock().expect("mutex poisoned").get(&to).cloned();
            let Some(replicas) = gateway.and_then(|gateway| gateway.replica) else { return };
            let response = replicas
                .exchange
                .send(Exchange { question: request, from: ip, protections: None })
                .await;
            if network.transmit(&to, &from).await {
                let _ = sender.send(response);
            }
        });
        Box::pin(async {
            match response.await {
                Ok(Ok(Ok(response))) => Ok(response),
                Ok(Ok(Err(error))) => Err(error.to_string()),
                Ok(Err(_)) | Err(_) => Err("the node is unreachable".into()),
            }
        })
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, Vec<SocketAddr>> {
        Box::pin(std::future::ready(self.addresses.resolve(address)))
    }
}
