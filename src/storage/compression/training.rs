//! Training of a dictionary from sampled values.
//!
//! zstd builds a dictionary from verbatim pieces of the samples, so it would keep a session token long after its key was deleted.
//! The bytes that only few samples share are therefore shuffled among themselves first. That destroys such secrets, and keeps the
//! frequencies from which the entropy tables are built. A record that consists of common sequences can still be kept whole.

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::{Compressor, DictionaryId};
use crate::storage::btree::node::{MAX_INLINE_VALUE_BYTES, remainder_len};
use crate::storage::migrate::formats::Formats;
use crate::storage::pages::page::{HEADER_BYTES, PAGE_BYTES};

/// The most bytes that are sampled in total, and of each value.
pub(crate) const MAX_SAMPLE_BYTES: usize = 1 << 20;
pub(crate) const MAX_VALUE_SAMPLE_BYTES: usize = 16 << 10;

const MIN_SAMPLES: usize = 10;

/// One sample in this many is not trained on, and tests the dictionary.
const TEST_INTERVAL: usize = 5;

/// A dictionary has `1 / SIZE_DIVISOR` of the size of its samples, within these limits.
const SIZE_DIVISOR: usize = 8;
const MIN_DICTIONARY_BYTES: usize = 512;
const MAX_DICTIONARY_BYTES: usize = 64 << 10;

/// A byte is kept in place if it lies in a sequence of [`SEQUENCE_BYTES`] that [`MIN_SHARING_SAMPLES`] samples contain.
const SEQUENCE_BYTES: usize = 8;
const MIN_SHARING_SAMPLES: usize = 4;

/// A dictionary must save `1 / MIN_GAIN_DIVISOR` of the space, and [`MIN_GAIN_FACTOR`] times its own size, because the gain
/// is only an estimate.
const MIN_GAIN_DIVISOR: u64 = 10;
const MIN_GAIN_FACTOR: u64 = 2;

/// The approximate size of a leaf cell without its value.
const CELL_BYTES: usize = 64;

/// The position of the id in a zstd dictionary (RFC 8878, section 5).
const ID_RANGE: std::ops::Range<usize> = 4..8;

/// Trains a dictionary for a store with about `value_count` values like `samples`, which are in random order. Returns `None` if
/// none is worthwhile.
pub(crate) fn train(samples: &[Bytes], value_count: u64, id: DictionaryId) -> Option<Vec<u8>> {
    if samples.len() < MIN_SAMPLES {
        return None;
    }
    let (tests, samples) = samples.split_at(samples.len() / TEST_INTERVAL);
    let dictionary = build(samples, id)?;
    let space = |mut compressor: Compressor| -> u64 {
        let stored_len =
            |value: &Bytes| compressor.compress(value).map_or(value.len(), <[u8]>::len);
        tests.iter().map(stored_len).map(space_in_file).sum()
    };
    let without = space(Compressor::default());
    let gain = without.saturating_sub(space(Compressor::with_dictionary(&dictionary)?));
    let total_gain = gain.saturating_mul(value_count) / tests.len() as u64;
    let cost = (dictionary.len() + HEADER_BYTES).next_multiple_of(PAGE_BYTES) as u64;
    (gain >= without / MIN_GAIN_DIVISOR && total_gain >= MIN_GAIN_FACTOR * cost)
        .then_some(dictionary)
}

fn build(samples: &[Bytes], id: DictionaryId) -> Option<Vec<u8>> {
    let (mut bytes, lengths) = (samples.concat(), Vec::from_iter(samples.iter().map(Bytes::len)));
    let max_bytes = (bytes.len() / SIZE_DIVISOR).min(MAX_DICTIONARY_BYTES - HEADER_BYTES);
    if max_bytes < MIN_DICTIONARY_BYTES {
        return None;
    }
    shuffle_rare_bytes(&mut bytes, &lengths);
    let mut dictionary = zstd::dict::from_continuous(&bytes, &lengths, max_bytes).ok()?;
    dictionary.get_mut(ID_RANGE)?.copy_from_slice(&id.get().to_le_bytes());
    Some(dictionary)
}

/// Shuffles the bytes that lie in no common sequence. `bytes` holds samples of these `lengths`.
fn shuffle_rare_bytes(bytes: &mut [u8], lengths: &[usize]) {
    let is_common = find_common_bytes(bytes, lengths);
    // The seed is reproducible, yet unknown to anyone who lacks the samples.
    let mut random = StdRng::from_seed(blake3::hash(bytes).into());
    let mut rare: Vec<u8> = bytes
        .iter()
        .zip(&is_common)
        .filter(|(_, is_common)| !**is_common)
        .map(|(byte, _)| *byte)
        .collect();
    rare.shuffle(&mut random);
    let places = bytes.iter_mut().zip(is_common).filter(|(_, is_common)| !is_common);
    places.zip(rare).for_each(|((place, _), byte)| *place = byte);
}

/// Returns for each byte whether it lies in a sequence that enough samples share.
fn find_common_bytes(bytes: &[u8], lengths: &[usize]) -> Vec<bool> {
    let (mut starts, mut sample_of) = (Vec::new(), Vec::with_capacity(bytes.len()));
    for (sample, len) in (0_u32..).zip(lengths) {
        let start = sample_of.len();
        sample_of.resize(start + len, sample);
        starts
            .extend((start..(start + len + 1).saturating_sub(SEQUENCE_BYTES)).map(|at| at as u32));
    }
    let sequence =
        |start: u32| bytes[start as usize..].first_chunk().map(|it| u64::from_le_bytes(*it));
    starts.sort_unstable_by_key(|&start| (sequence(start), start));
    let mut is_common = vec![false; bytes.len()];
    for equal in starts.chunk_by(|&left, &right| sequence(left) == sequence(right)) {
        let samples =
            equal.chunk_by(|&left, &right| sample_of[left as usize] == sample_of[right as usize]);
        if samples.count() >= MIN_SHARING_SAMPLES {
            equal
                .iter()
                .for_each(|&start| is_common[start as usize..][..SEQUENCE_BYTES].fill(true));
        }
    }
    is_common
}

/// Estimates the space of a value of this length. A shorter one gains nothing while it needs as many pages.
fn space_in_file(len: usize) -> u64 {
    let in_leaf = |len: usize| PAGE_BYTES / (PAGE_BYTES / (len + CELL_BYTES));
    if len <= MAX_INLINE_VALUE_BYTES {
        return in_leaf(len) as u64;
    }
    let remainder = remainder_len(len, Formats::NEWEST.store);
    ((HEADER_BYTES + len - remainder).next_multiple_of(PAGE_BYTES) + in_leaf(remainder)) as u64
}
