//! The system calls that differ between Linux and other Unix systems. The feature `portable` selects the latter on Linux too.
//!
//! `docs/PLATFORMS.md` lists the differences that users can notice. The storage engine has a module of its own.
#![allow(clippy::disallowed_methods)] // this module is part of the outermost layer

mod process_table;
pub mod signals;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
// Test builds always include it, so that it is linted.
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
#[cfg_attr(test, allow(dead_code, unreachable_pub, unused_imports))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;

// A feature cannot remove a dependency, so those of the Linux implementation would be reported as unused.
#[cfg(all(target_os = "linux", feature = "portable"))]
use {netlink_packet_core as _, netlink_packet_route as _, netlink_sys as _};
