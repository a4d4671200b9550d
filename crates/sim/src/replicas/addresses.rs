//! The IP addresses of simulated machines, which may change and be reused, and DNS names that resolve to several
//! machines.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

/// The port of every simulated KVS node.
pub const PORT: u16 = 8080;

/// Assigns IP addresses to machines. A machine can always be reached by its name as well.
#[derive(Clone, Default)]
pub struct Addresses(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    machines: BTreeMap<IpAddr, String>,
    /// The machines to whose addresses a DNS name resolves.
    names: BTreeMap<String, Vec<String>>,
    assigned: u32,
}

impl Addresses {
    /// Moves a machine to an address that has never been used, and returns the address.
    pub fn assign_new(&self, machine: &str) -> IpAddr {
        let ip = {
            let mut state = self.lock();
            state.assigned += 1;
            Ipv4Addr::from_bits(Ipv4Addr::new(10, 0, 0, 0).to_bits() + state.assigned).into()
        };
        self.assign(machine, ip);
        ip
    }

    /// Moves a machine to `ip`, which its previous owner loses.
    pub fn assign(&self, machine: &str, ip: IpAddr) {
        let machines = &mut self.lock().machines;
        machines.retain(|_, owner| owner != machine);
        machines.insert(ip, machine.into());
    }

    pub fn ip(&self, machine: &str) -> Option<IpAddr> {
        self.lock().machines.iter().find(|(_, owner)| *owner == machine).map(|(ip, _)| *ip)
    }

    /// Makes `name`, a `host:port`, resolve to the current addresses of these machines.
    pub fn publish(&self, name: &str, machines: &[String]) {
        self.lock().names.insert(name.into(), machines.to_vec());
    }

    pub fn resolve(&self, name: &str) -> Vec<SocketAddr> {
        let machines = self.lock().names.get(name).cloned().unwrap_or_default();
        machines.iter().filter_map(|machine| Some((self.ip(machine)?, PORT).into())).collect()
    }

    /// Returns the machine that a connection from `from` to `address` reaches.
    pub fn machine_at(&self, address: &str, from: &str) -> Option<String> {
        match address.parse::<SocketAddr>() {
            Ok(address) if address.ip().is_unspecified() => Some(from.into()),
            Ok(address) => self.lock().machines.get(&address.ip()).cloned(),
            Err(_) => address.split(':').next().map(String::from),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("mutex poisoned")
    }
}
