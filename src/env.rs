//! Traits for the wall clock and randomness.
//!
//! A node gets both through these traits, so that a simulated node can be replayed from a seed. Monotonic time comes
//! from tokio's clock (`tokio::time::Instant`), which a simulation pauses and advances. The implementations that use
//! the operating system are in the `os` module.

#[doc(hidden)]
pub use crate::compat::names::env::*;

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
