//! The addresses that belong to this machine.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::env::{Locality, Machine};
use crate::platform;

/// The machine of this process.
#[derive(Debug, Default)]
pub struct OsMachine {
    /// The addresses from which the connections of the container's host come.
    gateways: Vec<IpAddr>,
}

impl OsMachine {
    /// With `trusts_gateway`, a container's gateway counts as its host. That never holds in a pod, whose gateway forwards the
    /// connections of other pods and machines too.
    pub fn new(trusts_gateway: bool) -> OsMachine {
        if !trusts_gateway || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
            return OsMachine::default();
        }
        let gateways = platform::container_gateways().inspect_err(|error| {
            log::warn!("failed to find the container's gateway, so its host counts as another machine: {error}");
        });
        OsMachine { gateways: gateways.unwrap_or_default() }
    }
}

impl Machine for OsMachine {
    fn locate(&self, address: IpAddr) -> Locality {
        let address = address.to_canonical();
        // The kernel is asked each time, because addresses come and go. It reaches an address of its own from that address.
        if address.is_loopback() || source_ip(SocketAddr::new(address, 1)) == Some(address) {
            Locality::ThisMachine
        } else if self.gateways.contains(&address) {
            Locality::ContainerHost
        } else {
            Locality::OtherMachine
        }
    }
}

/// Returns the address from which this machine would connect to `to`. Connecting a UDP socket chooses a route, and sends nothing.
pub(super) fn source_ip(to: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(to).and_then(|()| socket.local_addr()).ok().map(|it| it.ip())
}
