//! The choice of keys, and their expected values.
//!
//! Each key is written by only one client, which therefore knows its latest value. Every response can thus be verified
//! byte for byte, during and after a round.

use std::cell::RefCell;

use bytes::Bytes;

use super::args::Dist;
use super::client::Pair;
use super::samples::Samples;
use crate::data::{Rng, Values};

/// All keys of a system, with the write count of each.
pub struct Keys {
    values: Values,
    samples: Option<Samples>,
    /// The write count by key number; 0 for a key that was never written.
    generations: RefCell<Vec<u32>>,
    /// Whether the system started empty. Nodes that were already running may have keys from earlier runs.
    started_empty: bool,
}

impl Keys {
    /// Creates the model of `count` unwritten keys. Unless `started_empty`, keys from earlier runs are tolerated.
    pub fn new(count: u32, value_bytes: u32, seed: u64, started_empty: bool) -> Keys {
        Keys {
            values: Values::new(value_bytes as usize, seed),
            samples: None,
            generations: RefCell::new(vec![0; count as usize]),
            started_empty,
        }
    }

    /// Uses `samples` instead of random values.
    pub fn with_samples(self, samples: Option<Samples>) -> Keys {
        Keys { samples, ..self }
    }

    fn value(&self, number: usize, generation: u32) -> Bytes {
        match &self.samples {
            Some(samples) => samples.value(number, generation),
            None => self.values.value(number, generation),
        }
    }

    pub fn len(&self) -> usize {
        self.generations.borrow().len()
    }

    /// The number of digits at the end of a key.
    pub const DIGITS: usize = 10;

    pub fn name(number: usize) -> String {
        format!("bench-{number:0digits$}", digits = Self::DIGITS)
    }

    /// Returns the write count of each key.
    pub fn generations(&self) -> Vec<u32> {
        self.generations.borrow().clone()
    }

    /// Returns the value for the next write of a key.
    pub fn next_value(&self, number: usize) -> Bytes {
        self.value(number, self.generations.borrow()[number] + 1)
    }

    /// Records that the write of `next_value` was acknowledged.
    pub fn record_write(&self, number: usize) {
        self.generations.borrow_mut()[number] += 1;
    }

    /// Checks a read against the key's latest write.
    pub fn check(&self, number: usize, found: Option<&Bytes>) -> Result<(), String> {
        let generation = self.generations.borrow()[number];
        let expected = (generation > 0).then(|| self.value(number, generation));
        match (found, expected) {
            (None, None) => Ok(()),
            (Some(_), None) if !self.started_empty => Ok(()),
            (Some(_), None) => Err("found a value that was never written".into()),
            (Some(found), Some(expected)) if *found == expected => Ok(()),
            (None, Some(_)) => {
                Err(format!("the key is missing after {generation} acknowledged writes"))
            }
            (Some(found), Some(_)) => Err(format!(
                "the value of {} bytes does not match write number {generation}",
                found.len()
            )),
        }
    }

    /// Checks that a scan of `limit` keys from `first` returned exactly the expected pairs, in order.
    pub fn check_scan(&self, first: usize, limit: usize, found: &[Pair]) -> Result<(), String> {
        let expected = first..self.len().min(first + limit);
        let found = match self.started_empty {
            true => found,
            false => &found[..found.len().min(expected.len())],
        };
        if found.len() != expected.len() {
            return Err(format!("got {} keys, expected {}", found.len(), expected.len()));
        }
        for (number, (key, value)) in expected.zip(found) {
            if *key != Keys::name(number) {
                return Err(format!("got key {key:?}, expected {}", Keys::name(number)));
            }
            self.check(number, Some(value))
                .map_err(|reason| format!("{}: {reason}", Keys::name(number)))?;
        }
        Ok(())
    }
}

/// A random generator of key numbers for one of `clients` clients. It yields only the keys that this client owns.
pub struct KeyPicker {
    rng: Rng,
    dist: Dist,
    keys: usize,
    client: usize,
    clients: usize,
}

impl KeyPicker {
    pub fn new(rng: Rng, dist: Dist, keys: usize, client: usize, clients: usize) -> KeyPicker {
        KeyPicker { rng, dist, keys, client, clients }
    }

    pub fn next(&mut self) -> usize {
        // Keys of a client: client, client + clients, client + 2 * clients …
        let owned = (self.keys - self.client).div_ceil(self.clients);
        let rank = match self.dist {
            Dist::Uniform => self.rng.below(owned),
            Dist::Zipf => {
                // Inverse transform sampling of the continuous distribution with density 1/x from 1 to `owned + 1`.
                let uniform = self.rng.next() as f64 / u64::MAX as f64;
                let rank = ((owned + 1) as f64).powf(uniform) - 1.0;
                (rank as usize).min(owned - 1)
            }
        };
        rank * self.clients + self.client
    }

    /// Flips a fair coin.
    pub fn flip_coin(&mut self) -> bool {
        self.rng.next().is_multiple_of(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_pick_disjoint_keys_that_cover_all() {
        let picked = |client| {
            let mut picker =
                KeyPicker::new(Rng::new(1, client as u64), Dist::Uniform, 10, client, 3);
            (0..1_000).map(|_| picker.next()).collect::<std::collections::BTreeSet<_>>()
        };
        assert_eq!(picked(0), [0, 3, 6, 9].into());
        assert_eq!(picked(1), [1, 4, 7].into());
        assert_eq!(picked(2), [2, 5, 8].into());
    }

    #[test]
    fn zipf_favours_low_ranks() {
        let mut picker = KeyPicker::new(Rng::new(7, 0), Dist::Zipf, 1_000, 0, 1);
        let mut counts = [0u32; 1_000];
        (0..100_000).for_each(|_| counts[picker.next()] += 1);
        // ln 2 / ln 1001 and ln (11 / 10) / ln 1001 of 100,000.
        assert!((9_500..10_600).contains(&counts[0]), "{}", counts[0]);
        assert!((1_200..1_600).contains(&counts[9]), "{}", counts[9]);
    }

    #[test]
    fn check_rejects_missing_stale_and_unwritten_values() {
        let keys = Keys::new(2, 32, 1, true);
        keys.check(0, None).unwrap();
        let first = keys.next_value(0);
        keys.check(0, Some(&first)).unwrap_err();
        keys.record_write(0);
        keys.check(0, Some(&first)).unwrap();
        keys.check(0, None).unwrap_err();
        let second = keys.next_value(0);
        keys.record_write(0);
        keys.check(0, Some(&first)).unwrap_err();
        keys.check(0, Some(&second)).unwrap();
    }

    #[test]
    fn leftover_keys_are_tolerated_only_on_existing_clusters() {
        let (first, second) = (Keys::new(2, 32, 1, true), Keys::new(2, 32, 2, false));
        let leftover = first.next_value(0);
        first.check(0, Some(&leftover)).unwrap_err();
        second.check(0, Some(&leftover)).unwrap();
        second.record_write(0);
        second.check(0, Some(&leftover)).unwrap_err();
        second.record_write(1);
        let pair = |number| (Bytes::from(Keys::name(number)), second.values.value(number, 1));
        second.check_scan(1, 2, &[pair(1), pair(2)]).unwrap();
        second.check_scan(1, 2, &[]).unwrap_err();
    }

    #[test]
    fn check_scan_requires_all_keys_in_order_with_their_values() {
        let keys = Keys::new(5, 32, 1, true);
        let pair = |number| (Bytes::from(Keys::name(number)), keys.next_value(number));
        let pairs: Vec<Pair> = (0..5).map(pair).collect();
        (0..5).for_each(|number| keys.record_write(number));
        keys.check_scan(1, 3, &pairs[1..4]).unwrap();
        keys.check_scan(3, 3, &pairs[3..]).unwrap();
        keys.check_scan(1, 3, &pairs[1..3]).unwrap_err();
        keys.check_scan(0, 3, &pairs[1..4]).unwrap_err();
        let other = [pairs[1].clone(), (pairs[2].0.clone(), pairs[3].1.clone())];
        keys.check_scan(1, 2, &other).unwrap_err();
    }
}
