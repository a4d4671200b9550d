//! A uniform sample of the live values, for training a dictionary.
//!
//! A scan of the records' heads keeps the keys with the smallest hashes (bottom-k sampling), and only their values are read.

use std::collections::BinaryHeap;

use bytes::Bytes;

use super::entry::ValueSize;
use super::recompress::{ENTRY_COST_BYTES, STEP_BYTES, Scan};
use crate::knobs;
use crate::storage::compression::training::{self, MAX_SAMPLE_BYTES, MAX_VALUE_SAMPLE_BYTES};
use crate::storage::compression::{DictionaryId, VALUE_BYTES};
use crate::storage::error::StorageError;
use crate::storage::kv::{KV, KvSnapshot};

/// The cost of reading a value at a random position, in the unit of [`STEP_BYTES`].
const READ_COST_BYTES: usize = 8 << 10;

/// A sample in progress.
pub(crate) struct Sampler {
    scan: Option<Scan>,
    /// The chosen keys whose values have yet to be read, and their total size.
    chosen: BinaryHeap<Candidate>,
    chosen_bytes: usize,
    /// The number and the size of all values that could have been chosen.
    value_count: u64,
    value_bytes: u64,
    history_bytes: u64,
    samples: Vec<Bytes>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    hash: [u8; 32],
    key: Vec<u8>,
    /// The length of the key and of the sample.
    len_bytes: usize,
}

impl Sampler {
    pub(crate) fn new(state: &KvSnapshot) -> Result<Sampler, StorageError> {
        Ok(Sampler {
            scan: Some(Scan::new(state, KV)?),
            chosen: BinaryHeap::new(),
            chosen_bytes: 0,
            value_count: 0,
            value_bytes: 0,
            history_bytes: state.metadata.change_bytes,
            samples: Vec::new(),
        })
    }

    /// Runs one step, and returns whether the sample is complete.
    pub(crate) fn step(&mut self, state: &KvSnapshot) -> Result<bool, StorageError> {
        let Some(mut scan) = self.scan.take() else { return self.read_values(state) };
        let is_complete = scan.step(state, |entry| {
            if let Some(size) =
                ValueSize::of(KV, entry).filter(|it| VALUE_BYTES.contains(&it.plain_len))
            {
                self.offer(entry.key, size.plain_len);
            }
            Ok(ENTRY_COST_BYTES)
        })?;
        self.scan = (!is_complete).then_some(scan);
        Ok(false)
    }

    /// Trains a dictionary, if one is worthwhile. History is assumed to hold values like the live ones.
    pub(crate) fn train(&self, id: DictionaryId) -> Option<Vec<u8>> {
        let mean_bytes = self.value_bytes.checked_div(self.value_count)?;
        let value_count = self.value_count + self.history_bytes / mean_bytes;
        // A simulated store has too few values for a dictionary, so each counts several times.
        let copies = 1 + knobs::get().compaction_shift as usize;
        let samples =
            Vec::from_iter(self.samples.iter().cycle().take(copies * self.samples.len()).cloned());
        training::train(&samples, copies as u64 * value_count, id)
    }

    fn offer(&mut self, key: &[u8], value_len: usize) {
        self.value_count += 1;
        self.value_bytes += value_len as u64;
        let len_bytes = key.len() + value_len.min(MAX_VALUE_SAMPLE_BYTES);
        self.chosen.push(Candidate {
            hash: blake3::hash(key).into(),
            key: key.to_vec(),
            len_bytes,
        });
        self.chosen_bytes += len_bytes;
        while self.chosen_bytes > MAX_SAMPLE_BYTES
            && let Some(largest) = self.chosen.pop()
        {
            self.chosen_bytes -= largest.len_bytes;
        }
    }

    fn read_values(&mut self, state: &KvSnapshot) -> Result<bool, StorageError> {
        let mut cost = 0;
        while cost < STEP_BYTES {
            let Some(Candidate { key, len_bytes, .. }) = self.chosen.pop() else { return Ok(true) };
            // The key may have been written or deleted since it was chosen.
            let value =
                state.get_stored(&key)?.map(|stored| stored.record.value).unwrap_or_default();
            if VALUE_BYTES.contains(&value.len()) {
                self.samples
                    .push(Bytes::copy_from_slice(&value[..value.len().min(len_bytes - key.len())]));
            }
            cost += READ_COST_BYTES + value.len();
        }
        Ok(false)
    }
}
