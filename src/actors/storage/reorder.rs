//! The reorder buffer of an incoming snapshot.
//!
//! The sender has many chunks in flight. When it changes connections, after a failure or a certificate renewal, chunks
//! may arrive twice or ahead of their predecessors.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::codec::MAX_ENCODED_BYTES;
use crate::storage::backup::ImportError;

/// The unacknowledged bytes at which a sender stops. It sustains 64 MiB/s up to a round-trip time of 500 ms.
pub(crate) const MAX_WINDOW_BYTES: usize = 32 * 1024 * 1024;

/// The maximum size of the buffered chunks. The last chunk of a window may be as large as a frame.
const MAX_BUFFERED_BYTES: usize = MAX_WINDOW_BYTES + MAX_ENCODED_BYTES;

/// The maximum number of buffered chunks. A window holds about 128.
const MAX_BUFFERED_CHUNKS: usize = 1024;

/// Accepts chunks in any order, and yields each once, in sequence.
#[derive(Default)]
pub(super) struct ReorderBuffer {
    next_sequence: u64,
    chunks: BTreeMap<u64, Bytes>,
    buffered_bytes: usize,
}

impl ReorderBuffer {
    pub(super) fn starting_at(next_sequence: u64) -> ReorderBuffer {
        ReorderBuffer { next_sequence, ..ReorderBuffer::default() }
    }

    /// Adds a chunk, unless it is a duplicate.
    ///
    /// # Errors
    ///
    /// Fails if more chunks are waiting for a predecessor than a sender's window can hold.
    pub(super) fn insert(&mut self, sequence: u64, chunk: Bytes) -> Result<(), ImportError> {
        if sequence < self.next_sequence || self.chunks.contains_key(&sequence) {
            return Ok(());
        }
        let is_full = self.chunks.len() >= MAX_BUFFERED_CHUNKS
            || self.buffered_bytes + chunk.len() > MAX_BUFFERED_BYTES;
        if is_full {
            return Err(ImportError::OutOfOrder { expected: self.next_sequence, found: sequence });
        }
        self.buffered_bytes += chunk.len();
        self.chunks.insert(sequence, chunk);
        Ok(())
    }

    /// Removes the next chunk in sequence, if it has arrived, and returns it with its sequence number.
    pub(super) fn pop(&mut self) -> Option<(u64, Bytes)> {
        let (sequence, chunk) = self.chunks.remove_entry(&self.next_sequence)?;
        self.next_sequence += 1;
        self.buffered_bytes -= chunk.len();
        Some((sequence, chunk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_yielded_once_and_in_sequence() {
        let (mut buffer, mut yielded) = (ReorderBuffer::default(), Vec::new());
        for sequence in [0, 3, 2, 3, 0, 1, 1, 2, 5, 4, 0_u8] {
            buffer.insert(sequence.into(), vec![sequence].into()).unwrap();
            while let Some((sequence, chunk)) = buffer.pop() {
                yielded.push((sequence, chunk[0]));
            }
        }
        assert_eq!(yielded, [(0, 0), (1, 1), (2, 2), (3, 3), (4, 4), (5, 5)]);
        assert_eq!((buffer.chunks.len(), buffer.buffered_bytes), (0, 0));
    }

    #[test]
    fn early_chunks_are_limited_in_number_and_size() {
        let accepted = |chunk: Bytes| {
            let mut buffer = ReorderBuffer::default();
            (1..5_000)
                .take_while(|sequence| buffer.insert(*sequence, chunk.clone()).is_ok())
                .count()
        };
        assert_eq!(accepted(Bytes::new()), MAX_BUFFERED_CHUNKS);
        assert_eq!(accepted(vec![0; 1 << 20].into()), MAX_BUFFERED_BYTES >> 20);
    }
}
