//! This node's address in the member list.
//!
//! A node that listens on one specific address, or is configured to advertise one, lists that address. A node that
//! listens on every interface learns its IP address from responses, which report where the request came from. If a proxy
//! hides that, it uses the address of its own interface. It replaces a listed address only if it cannot reach itself there, so that a host with several interfaces does not
//! alternate between them.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::Core;
use super::outgoing::Destination;
use super::wire::SyncRequestBody;
use crate::eventual::Members;
use crate::eventual::step::Step;

/// The minimum interval between two checks of the listed address.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the port of a wildcard address, which stands for every interface, or `None` for any other address.
pub(crate) fn wildcard_port(address: &str) -> Option<u16> {
    match address.rsplit_once(':')? {
        ("0.0.0.0" | "[::]" | "", port) => port.parse().ok(),
        _ => None,
    }
}

/// Returns `address` with `ip` as its host if it is a wildcard address, or `None` otherwise.
pub(crate) fn with_ip(address: &str, ip: IpAddr) -> Option<SocketAddr> {
    wildcard_port(address).map(|port| SocketAddr::new(ip.to_canonical(), port))
}

/// Returns whether other machines could connect to `address`.
fn is_routable(address: SocketAddr) -> bool {
    !address.ip().is_loopback() && !address.ip().is_unspecified()
}

impl Core {
    /// Returns whether this node learns its address from responses.
    pub(crate) fn learns_address(&self) -> bool {
        wildcard_port(&self.options.address).is_some()
    }

    /// Adds this node to a member list, and returns whether the list has changed. A node that
    /// listens on every interface keeps the IP address that is listed for it.
    pub(crate) fn register_self(&self, members: &mut Members) -> bool {
        let own = &self.options.address;
        let is_learned = |listed: &&String| {
            listed.parse().is_ok_and(|it: SocketAddr| Some(it.port()) == wildcard_port(own))
        };
        let listed = members.get(&self.options.name).map(|entry| &entry.address);
        let address = listed.filter(is_learned).unwrap_or(own).clone();
        members.upsert(&self.options.name, &address, self.joined_ms.get())
    }

    /// Records this node's IP address, as another node observed it on a request.
    pub(crate) fn note_own_address(&self, ip: IpAddr) {
        let own = &self.options.address;
        let is_served = |observed: &SocketAddr| observed.is_ipv4() || !own.starts_with("0.0.0.0:");
        if let Some(observed) = with_ip(own, ip).filter(is_served) {
            self.wakeups.observed_address.send_replace(Some(observed));
        }
    }

    /// Returns the address from which this machine sends to another one, or `None` if `to` is on this machine.
    pub(crate) async fn source_ip(&self, to: &Destination) -> Option<IpAddr> {
        let address = to.via.map_or(to.address.clone(), |via| via.to_string());
        self.env.transport.source_ip(&address).await.filter(|ip| !ip.is_loopback())
    }

    /// Lists this node at the address from which it sends to `to`, if it learns its address.
    pub(crate) async fn adopt_source_address(&self, to: &Destination) -> Result<(), String> {
        match self.source_ip(to).await.and_then(|ip| with_ip(&self.options.address, ip)) {
            Some(source) => self.check_address(source).await.map(drop),
            None => Ok(()),
        }
    }

    /// Keeps the listed address of this node up to date.
    pub(crate) async fn run_address_updates(self: Rc<Self>) {
        let mut observations = self.wakeups.observed_address.subscribe();
        while observations.changed().await.is_ok() {
            let Some(observed) = *observations.borrow_and_update() else { continue };
            match self.check_address(observed).await {
                Ok(false) => {}
                Ok(true) => sleep(CHECK_INTERVAL).await,
                Err(reason) => log::debug!("failed to update this node's address: {reason}"),
            }
        }
    }

    /// Puts the observed address in the member list if the listed one is unusable. Returns whether the two differed.
    async fn check_address(&self, observed: SocketAddr) -> Result<bool, String> {
        let (name, (_, replica)) = (&self.options.name, self.state()?);
        let listed = replica.members.get(name).and_then(|entry| entry.address.parse().ok());
        if listed == Some(observed) {
            return Ok(false);
        }
        let is_worth_keeping = |listed: &SocketAddr| {
            is_routable(*listed) || listed.ip().is_loopback() && !is_routable(observed)
        };
        if let Some(listed) = listed.filter(is_worth_keeping) {
            let to = Destination::at(&listed.to_string());
            let response = Box::pin(self.send_request(&to, SyncRequestBody::Hello)).await;
            if response.is_ok_and(|response| response.head.origin == replica.origin) {
                return Ok(true);
            }
        }
        let mut members = self.state()?.1.members.clone();
        members.upsert(name, &observed.to_string(), self.joined_ms.get());
        self.commit_step(Step::Members(members)).await?;
        self.wakeups.peers_changed.send_replace(());
        log::info!("detected this node's address: {observed}");
        Ok(true)
    }
}
