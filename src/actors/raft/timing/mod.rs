//! Time in the cluster: the log clock, expiry and history retention.
//!
//! * [`clock`]: the log clock; [`clock_sync`]: its synchronization across nodes;
//! * [`expiry`]: expiry of records and leases; [`retention`]: history trimming.

pub mod clock;
pub mod clock_sync;
pub mod expiry;
mod outages;
pub mod retention;

// Module names of release 0.2.
#[doc(hidden)]
pub use self::clock_sync as clocks;
