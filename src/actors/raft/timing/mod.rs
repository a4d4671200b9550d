//! Time in the cluster: the log clock, expiry and history retention.
//!
//! * [`clock`]: the log clock; [`clock_sync`]: its synchronization across nodes;
//! * [`expiry`]: expiry of records and leases; [`retention`]: history trimming.

pub(crate) mod clock;
pub(crate) mod clock_sync;
pub(crate) mod expiry;
mod outages;
pub(super) mod pauses;
pub(crate) mod retention;
mod wall_clocks;
