//! Keys and values generated from one seed, identical for every engine and every process of a run.
//!
//! A value is a slice of a pool of random bytes, selected by its key's number and its *generation* (0 as loaded,
//! incremented by each overwrite). A value therefore costs nothing to generate and one comparison to verify, and does
//! not compress within a page.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};

use crate::cli::{DataArgs, KeyShape};
use crate::engines::Pair;

/// The length of a random key.
const RANDOM_KEY_BYTES: usize = 24;

/// The minimum size of the pool. With large values it is several times the value size.
const POOL_BYTES: usize = 4 << 20;

/// SplitMix64: portable, and fast enough not to affect measurements.
#[derive(Clone)]
pub struct Rng(u64);

impl Rng {
    /// Creates the generator for one of the independent sequences of `seed`.
    pub fn new(seed: u64, sequence: u64) -> Rng {
        Rng(mix(seed ^ mix(sequence)))
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// Returns a nearly uniform number in `0..bound`. The bias is below `bound / 2^64`.
    pub fn below(&mut self, bound: usize) -> usize {
        ((u128::from(self.next()) * bound as u128) >> 64) as usize
    }
}

/// Mixes the bits of `z`. This is a bijection on 64-bit integers.
fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// The values of numbered keys.
pub struct Values {
    pool: Bytes,
    value_bytes: usize,
    seed: u64,
}

impl Values {
    pub fn new(value_bytes: usize, seed: u64) -> Values {
        Values::from_rng(Rng::new(seed, 0), value_bytes, seed)
    }

    fn from_rng(mut rng: Rng, value_bytes: usize, seed: u64) -> Values {
        let mut pool = BytesMut::new();
        while pool.len() < POOL_BYTES.max(4 * value_bytes) {
            pool.extend_from_slice(&rng.next().to_le_bytes());
        }
        Values { pool: pool.freeze(), value_bytes, seed }
    }

    /// Returns the value of key `number` in `generation`.
    pub fn value(&self, number: usize, generation: u32) -> Bytes {
        let hash = mix(self.seed ^ mix((number as u64) << 32 | u64::from(generation)));
        self.slice_of_pool(hash, self.value_bytes)
    }

    fn slice_of_pool(&self, hash: u64, len: usize) -> Bytes {
        let start = (hash % (self.pool.len() - len) as u64) as usize;
        self.pool.slice(start..start + len)
    }
}

/// The keys by number, and the values.
pub struct Data {
    keys: Bytes,
    /// The end offset of each key in `keys`.
    ends: Vec<usize>,
    values: Values,
    pub seed: u64,
    /// Whether [`Data::read`] reads all of a value.
    pub read_whole: bool,
}

impl Data {
    pub fn new(args: &DataArgs) -> Data {
        let mut rng = Rng::new(args.seed, 0);
        let mut keys = BytesMut::new();
        let mut ends = Vec::with_capacity(args.keys as usize);
        for number in 0..u64::from(args.keys) {
            match args.key_shape {
                KeyShape::Random => {
                    let words: [u64; RANDOM_KEY_BYTES / 8] = std::array::from_fn(|_| rng.next());
                    words.iter().for_each(|word| keys.extend_from_slice(&word.to_be_bytes()));
                }
                KeyShape::Path => keys.extend_from_slice(path(number, &mut rng).as_bytes()),
            }
            ends.push(keys.len());
        }
        let values = Values::from_rng(rng, args.value_bytes as usize, args.seed);
        Data { keys: keys.freeze(), ends, values, seed: args.seed, read_whole: false }
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn value_bytes(&self) -> usize {
        self.values.value_bytes
    }

    /// Touches a value as the run requires: one byte, or all of it with `read_whole`.
    pub fn read(&self, value: &[u8]) {
        black_box(value.get(value.len() / 2));
        if self.read_whole {
            let (words, rest) = value.as_chunks();
            let sum = |sum: u64, word: &[u8; 8]| sum.wrapping_add(u64::from_le_bytes(*word));
            black_box((words.iter().fold(0, sum), rest));
        }
    }

    fn key_range(&self, number: usize) -> std::ops::Range<usize> {
        number.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[number]
    }

    pub fn key(&self, number: usize) -> &[u8] {
        &self.keys[self.key_range(number)]
    }

    pub fn key_bytes(&self, number: usize) -> Bytes {
        self.keys.slice(self.key_range(number))
    }

    /// Returns the value of key `number` in `generation`.
    pub fn value(&self, number: usize, generation: u32) -> Bytes {
        self.values.value(number, generation)
    }

    /// Returns `len` random bytes. `len` must be less than the size of the pool.
    pub fn random_bytes(&self, number: usize, len: usize) -> Bytes {
        self.values.slice_of_pool(mix(number as u64), len)
    }

    pub fn pair(&self, number: usize, generation: u32) -> Pair {
        Pair { key: self.key_bytes(number), value: self.value(number, generation) }
    }

    /// Returns all key numbers, sorted by key.
    pub fn sorted(&self) -> Vec<u32> {
        let mut numbers: Vec<u32> = (0..self.len() as u32).collect();
        numbers.sort_unstable_by(|&a, &b| self.key(a as usize).cmp(self.key(b as usize)));
        numbers
    }

    /// Returns the total size of these keys and their values.
    pub fn payload_bytes(&self, numbers: impl Iterator<Item = usize>) -> u64 {
        numbers.map(|number| (self.key_range(number).len() + self.value_bytes()) as u64).sum()
    }
}

/// Generates a path-like key as applications use them: few distinct prefixes, and a name that `number` makes unique.
fn path(number: u64, rng: &mut Rng) -> String {
    const KINDS: [&str; 4] = ["invoices", "attachments", "audit-records", "preferences"];
    const LEAVES: [&str; 3] = ["meta.json", "content.json", "versions/0001/content.json"];
    let (tenant, project) = (rng.below(200), rng.below(50));
    let (kind, leaf) = (KINDS[rng.below(KINDS.len())], LEAVES[rng.below(LEAVES.len())]);
    let name = mix(number);
    format!("/tenants/{tenant:04}/projects/{project:04}/{kind}/{name:016x}/{leaf}")
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn data(key_shape: KeyShape) -> Data {
        Data::new(&DataArgs { keys: 5_000, value_bytes: 150, key_shape, cache_mib: 1, seed: 3 })
    }

    #[test]
    fn keys_are_unique_and_have_documented_lengths() {
        for (shape, lengths) in [(KeyShape::Random, 24..=24), (KeyShape::Path, 60..=100)] {
            let data = data(shape);
            let keys: HashSet<&[u8]> = (0..data.len()).map(|number| data.key(number)).collect();
            assert_eq!(keys.len(), 5_000);
            for key in keys {
                assert!(lengths.contains(&key.len()), "{}", key.escape_ascii());
            }
        }
    }

    #[test]
    fn same_seed_gives_same_data_and_generations_differ() {
        let (a, b) = (data(KeyShape::Path), data(KeyShape::Path));
        for number in [0, 7, 4_999] {
            assert_eq!((a.key(number), a.value(number, 2)), (b.key(number), b.value(number, 2)));
            assert_ne!(a.value(number, 2), a.value(number, 3));
        }
    }
}
