//! The operating system layer: the real clock, randomness, memory and network of a node, and the man pages and shell
//! completions of the binaries.
//!
//! The rest of the code uses the clock, randomness and the network through traits, so that the simulator can replace
//! them. Direct calls to the operating system are allowed only in the *outermost layer*: this module, the real disk of
//! `storage::disk`, `platform`, the shell and the binaries. Only the binaries import this module.
#![allow(clippy::disallowed_methods)] // other modules must get these from here, or through a trait

#[doc(hidden)]
pub mod closed_network;
#[doc(hidden)]
pub mod files;
#[doc(hidden)]
pub mod flags;
#[doc(hidden)]
pub mod heap;
#[doc(hidden)]
pub mod location;
#[doc(hidden)]
pub mod log_output;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod manpages;
pub mod net;
#[doc(hidden)]
pub mod process;
pub mod profile;
#[doc(hidden)]
pub mod replica_transport;
pub mod seeds;
pub mod tls;

use std::time::{SystemTime, UNIX_EPOCH};

use crate::env::{Clock, Random};

/// The machine's wall clock.
pub struct OsClock;

impl Clock for OsClock {
    fn unix_ms(&self) -> u64 {
        // A clock before 1970 was never set, so zero is as good as any value.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }
}

/// The machine's random number generator, suitable for ids and nonces.
pub struct OsRandom;

impl Random for OsRandom {
    fn next_u64(&self) -> u64 {
        rand::random()
    }
}
