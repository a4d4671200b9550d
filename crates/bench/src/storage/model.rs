//! A model of a database: the expected value of every key, and the sequence of writes, which is the same for every
//! engine.

use std::hint::black_box;

use bytes::Bytes;

use crate::data::{Data, Rng};
use crate::engines::{EngineKind, Pair};
use crate::error::BenchError;

/// The generation of a key that was deleted.
const DELETED: u32 = u32::MAX;

/// The random sequence that selects the keys to write.
const WRITE_SEQUENCE: u64 = 1;

#[derive(Clone)]
pub struct Model {
    generations: Vec<u32>,
    next_generation: u32,
    rng: Rng,
}

impl Model {
    /// Creates the model of a freshly loaded database.
    pub fn new(data: &Data) -> Model {
        let rng = Rng::new(data.seed, WRITE_SEQUENCE);
        // Touch the memory now. Pages faulted in later would count as the engine's memory.
        let mut generations = vec![DELETED; data.len()];
        black_box(&mut generations).fill(0);
        Model { generations, next_generation: 1, rng }
    }

    /// Generates `count` random overwrites and records them in the model.
    pub fn overwrites(&mut self, data: &Data, count: usize) -> Vec<Pair> {
        let generation = self.next_generation;
        self.next_generation += 1;
        let mut overwrite = || {
            let number = self.rng.below(self.generations.len());
            self.generations[number] = generation;
            data.pair(number, generation)
        };
        (0..count).map(|_| overwrite()).collect()
    }

    /// Generates `count` random overwrites of live keys and records them in the model.
    pub fn overwrite_live(&mut self, data: &Data, count: usize) -> Vec<Pair> {
        let generation = self.next_generation;
        self.next_generation += 1;
        let mut overwrite = || loop {
            let number = self.rng.below(self.generations.len());
            if self.generations[number] != DELETED {
                self.generations[number] = generation;
                return data.pair(number, generation);
            }
        };
        (0..count).map(|_| overwrite()).collect()
    }

    /// Marks every second key as deleted and returns those keys.
    pub fn delete_half(&mut self, data: &Data) -> Vec<Bytes> {
        let delete = |(number, generation): (usize, &mut u32)| {
            *generation = DELETED;
            data.key_bytes(number)
        };
        self.generations.iter_mut().enumerate().step_by(2).map(delete).collect()
    }

    /// Returns the numbers of the live keys.
    pub fn live(&self) -> impl Iterator<Item = usize> + '_ {
        let live = |(number, generation): (usize, &u32)| (*generation != DELETED).then_some(number);
        self.generations.iter().enumerate().filter_map(live)
    }

    /// Checks the value that `engine` returned for a key against the model.
    pub fn check(
        &self,
        data: &Data,
        number: usize,
        found: Option<&[u8]>,
        (engine, workload): (EngineKind, &'static str),
    ) -> Result<(), BenchError> {
        let generation = self.generations[number];
        let reason = match found {
            None if generation == DELETED => return Ok(()),
            Some(_) if generation == DELETED => "the key was deleted but still exists",
            None => "the key is missing",
            Some(value) if *value == data.value(number, generation)[..] => return Ok(()),
            Some(_) => "the value does not match the last write",
        };
        Err(BenchError::WrongData { engine, workload, key: data.key(number).to_vec(), reason })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{DataArgs, KeyShape};

    #[test]
    fn model_detects_stale_missing_and_resurrected_keys() {
        let key_shape = KeyShape::Random;
        let args = DataArgs { keys: 1_000, value_bytes: 20, key_shape, cache_mib: 1, seed: 5 };
        let data = Data::new(&args);
        let mut model = Model::new(&data);
        let context = (EngineKind::Raw, "test");
        let old = data.value(3, 0);
        model.check(&data, 3, Some(&old), context).expect("the loaded value should match");
        let newest: Vec<Pair> = (0..100).flat_map(|_| model.overwrites(&data, 100)).collect();
        let last = newest.iter().rev().find(|pair| *pair.key == *data.key(3));
        let last = last.expect("10,000 writes to 1,000 keys should include key 3");
        model.check(&data, 3, Some(&last.value), context).expect("the last write should match");
        model.check(&data, 3, Some(&old), context).expect_err("a stale value should fail");
        model.check(&data, 3, None, context).expect_err("a missing key should fail");

        assert_eq!(model.delete_half(&data).len(), 500);
        assert_eq!(model.live().count(), 500);
        model.check(&data, 4, None, context).expect("a deleted key should be absent");
        model.check(&data, 4, Some(&old), context).expect_err("a resurrected key should fail");
        model.overwrite_live(&data, 5_000);
        assert_eq!(model.live().count(), 500, "deleted keys must stay deleted");
    }
}
