//! The chunk size of anti-entropy scans. Each chunk costs a round trip and a flush, but clients wait while it is
//! merged.

use std::time::Duration;

/// A chunk size that delays clients by no more than a few milliseconds.
const SMALL_CHUNK_BYTES: usize = 48 * 1024;

/// If the first `SLOW_CHUNK_COUNT` small chunks each take at least `SLOW_CHUNK_LATENCY`, the network or disk is too slow for small chunks.
const SLOW_CHUNK_COUNT: u32 = 8;
const SLOW_CHUNK_LATENCY: Duration = Duration::from_millis(10);

/// Returns the initial chunk size, given the message limit `max_bytes`.
pub(crate) fn small_chunk_bytes(max_bytes: usize) -> usize {
    max_bytes.min(SMALL_CHUNK_BYTES)
}

/// The adaptive chunk size of a scan of one member: small, unless all of the first chunks were slow.
#[derive(Default)]
pub(crate) struct ChunkSizer {
    slow_chunks: u32,
    has_seen_fast_chunk: bool,
}

impl ChunkSizer {
    /// Returns the chunk size to request, given the message limit `max_bytes`.
    pub(crate) fn bytes(&self, max_bytes: usize) -> usize {
        if self.slow_chunks < SLOW_CHUNK_COUNT { small_chunk_bytes(max_bytes) } else { max_bytes }
    }

    /// Records the latency of a chunk, from the request until it was merged.
    pub(crate) fn record_latency(&mut self, latency: Duration) {
        self.has_seen_fast_chunk |= latency < SLOW_CHUNK_LATENCY;
        self.slow_chunks += u32::from(!self.has_seen_fast_chunk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_if_all_small_chunks_are_slow() {
        let bytes_after = |times_ms: &[u64]| {
            let mut sizer = ChunkSizer::default();
            times_ms.iter().for_each(|ms| sizer.record_latency(Duration::from_millis(*ms)));
            sizer.bytes(4 << 20)
        };
        assert_eq!(bytes_after(&[50; 7]), SMALL_CHUNK_BYTES);
        assert_eq!(bytes_after(&[50; 8]), 4 << 20);
        assert_eq!(bytes_after(&[&[50, 3][..], &[50; 100]].concat()), SMALL_CHUNK_BYTES);
        assert_eq!(ChunkSizer::default().bytes(300), 300);
    }
}
