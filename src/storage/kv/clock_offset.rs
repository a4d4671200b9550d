//! The offset between the log clock and wall-clock time.
//!
//! While there is a leader, the log clock advances regardless of wall clocks. The two can therefore diverge: when a
//! wall clock is adjusted, or when a wrong wall clock has advanced the log clock. The leader records the offset
//! (`actors::raft::timing::clock_sync`), so that a cluster can measure a complete outage by its wall clocks, and
//! deadlines can be reported in wall-clock time.

use super::batch::Batch;
use super::layout::BadBytes;
use super::view::KvSnapshot;
use super::{SYSTEM, bad_value};
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;
use crate::types::Outcome;

/// The key in the system tree. The value is a little-endian `i64`, and 0 if absent.
const CLOCK_OFFSET_KEY: &[u8] = b"clock-ahead";

/// The key of the lower bound on the offset, in the same encoding.
const CLOCK_BOUND_KEY: &[u8] = b"clock-bound";

impl KvSnapshot {
    /// Returns how many milliseconds the log clock is ahead of wall-clock time.
    pub fn clock_ahead_ms(&self) -> Result<i64, StorageError> {
        decode(self.snapshot.get(SYSTEM, CLOCK_OFFSET_KEY)?)
    }

    /// Returns the least that the offset may be, if it could not be measured since the last outage.
    pub fn clock_bound_ms(&self) -> Result<Option<i64>, StorageError> {
        self.snapshot.get(SYSTEM, CLOCK_BOUND_KEY)?.map(|stored| decode(Some(stored))).transpose()
    }
}

fn decode(stored: Option<bytes::Bytes>) -> Result<i64, StorageError> {
    let offset_ms = stored.map_or(Ok(0), |bytes| bytes[..].try_into().map(i64::from_le_bytes));
    offset_ms.map_err(|_| bad_value(BadBytes("the clock offset has an invalid length")))
}

/// Pauses the log clock at `clock_ms` until a node becomes leader with this state.
///
/// A new leader derives the log clock from its wall clock and the stored offset. This stores the offset `-clock_ms`, so
/// the derived time is near 0. The log clock never moves backwards, and therefore stays at `clock_ms`. The first leader
/// then records the real offset.
pub(in crate::storage) fn pause_log_clock(
    txn: &mut WriteTxn<'_>,
    clock_ms: u64,
) -> Result<(), StorageError> {
    txn.put(SYSTEM, CLOCK_OFFSET_KEY, &(clock_ms as i64).wrapping_neg().to_le_bytes()).map(drop)
}

impl Batch<'_> {
    pub(super) fn clock_offset(&mut self) -> Result<i64, StorageError> {
        decode(self.txn.get(SYSTEM, CLOCK_OFFSET_KEY)?)
    }

    pub(super) fn set_clock_bound(
        &mut self,
        ahead_ms: Option<i64>,
    ) -> Result<Outcome, StorageError> {
        match ahead_ms {
            Some(ms) => self.txn.put(SYSTEM, CLOCK_BOUND_KEY, &ms.to_le_bytes()).map(drop)?,
            None => self.txn.delete(SYSTEM, CLOCK_BOUND_KEY).map(drop)?,
        }
        Ok(Outcome::None)
    }

    pub(super) fn set_clock_offset(&mut self, ahead_ms: i64) -> Result<Outcome, StorageError> {
        self.txn.put(SYSTEM, CLOCK_OFFSET_KEY, &ahead_ms.to_le_bytes())?;
        self.authors.clock_offset_ms = Some(ahead_ms);
        Ok(Outcome::None)
    }
}
