//! The options of a log.

use super::record::record_bytes;
use super::{LogError, MAX_VOTE_BYTES, SEGMENT_HEADER_BYTES};

/// Upper limit of the configurable payload size, so that offsets in a segment dedicated to one record fit in 32 bits.
const MAX_PAYLOAD_BYTES: usize = 1 << 30;

/// The size limits of a log.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// Length of new segment files, except one created for an oversized record. Existing segments keep their length.
    pub segment_bytes: u64,
    /// Memory budget for recent entries. Entries that are not yet durable are cached regardless, and the last three may take
    /// this much each.
    pub cache_bytes: usize,
    /// Maximum payload size of an entry.
    pub max_payload_bytes: usize,
    /// Limit on unflushed bytes, beyond which appends fail with [`LogError::Backlog`]. One append of any size is
    /// accepted when nothing is staged.
    pub max_staged_bytes: usize,
    /// A random value that is stored in a new log to make its checksums unpredictable. Ignored if the log exists.
    pub nonce: u64,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            // Large enough that a new segment, with its two syncs, is rare; small enough that one
            // fits into memory while it is recovered.
            segment_bytes: 16 << 20,
            // Replication and the state machine read entries from the last few milliseconds.
            cache_bytes: 4 << 20,
            // An entry with a value of 8 MiB, its key and the encoding overhead.
            max_payload_bytes: 9 << 20,
            max_staged_bytes: 256 << 20,
            nonce: 0,
        }
    }
}

impl LogOptions {
    pub(super) fn validate(&self) -> Result<(), LogError> {
        let capacity_bytes = self.segment_bytes.saturating_sub(SEGMENT_HEADER_BYTES as u64);
        if self.segment_bytes > u64::from(u32::MAX) {
            return Err(LogError::Options("the segment size must be less than 4 GiB"));
        }
        if !self.segment_bytes.is_multiple_of(SEGMENT_HEADER_BYTES as u64) {
            return Err(LogError::Options("the segment size must be a multiple of 4,096 bytes"));
        }
        if record_bytes(MAX_VOTE_BYTES) as u64 > capacity_bytes {
            return Err(LogError::Options(
                "the segment size is too small for a vote of maximum size",
            ));
        }
        if self.max_payload_bytes > MAX_PAYLOAD_BYTES {
            return Err(LogError::Options("the maximum payload size must not exceed 1 GiB"));
        }
        Ok(())
    }
}
