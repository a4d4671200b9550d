//! The system calls that differ between Linux and other Unix systems. The feature `portable` selects the latter on Linux too.
//!
//! Syncs are not among them: on macOS, `File::sync_data` and `File::sync_all` use `F_FULLFSYNC`, which also flushes the
//! drive's cache. A direct call of `fsync` would not, so Clippy forbids it.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
// Test builds always include it, so that it is linted.
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
#[cfg_attr(test, allow(dead_code))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(super) use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(super) use portable::*;
