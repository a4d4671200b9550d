//! Traits for the wall clock, randomness and the addresses of the machine.
//!
//! A node gets them through these traits, so that a simulated node can be replayed from a seed. Monotonic time comes
//! from tokio's clock (`tokio::time::Instant`), which a simulation pauses and advances. The implementations that use
//! the operating system are in the `os` module.

use std::fmt::Debug;
use std::net::IpAddr;

/// The wall clock of a node. It may jump or be wrong, so intervals that must be accurate use the monotonic clock.
pub trait Clock: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch.
    fn unix_ms(&self) -> u64;
}

/// A source of random numbers, unpredictable in a real node and seeded in a simulated one.
pub trait Random: Send + Sync + 'static {
    fn next_u64(&self) -> u64;

    fn next_u128(&self) -> u128 {
        (u128::from(self.next_u64()) << 64) | u128::from(self.next_u64())
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0. The bias is below `bound / 2^64`.
    fn below(&self, bound: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }
}

/// The place from which a connection comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Locality {
    ThisMachine,
    /// The gateway of the node's container, from which a container engine forwards the connections of its host.
    ContainerHost,
    OtherMachine,
}

/// The machine on which a node runs.
pub trait Machine: Debug + Send + Sync + 'static {
    /// Returns the place to which `address` belongs. When in doubt, that is another machine.
    fn locate(&self, address: IpAddr) -> Locality;
}

/// A machine of which only the loopback addresses are known.
#[derive(Debug)]
pub struct LoopbackOnly;

impl Machine for LoopbackOnly {
    fn locate(&self, address: IpAddr) -> Locality {
        if address.to_canonical().is_loopback() {
            Locality::ThisMachine
        } else {
            Locality::OtherMachine
        }
    }
}
