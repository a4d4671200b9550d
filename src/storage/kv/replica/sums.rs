//! Sums over versions, by which two nodes find out whether they have the same.

use std::ops::ControlFlow;

use sha2::{Digest as _, Sha256};

use super::Replica;
use super::compare::between;
use super::read::{Version, key_of};
use crate::eventual::{Dot, Stamp};
use crate::storage::error::StorageError;
use crate::storage::kv::view::KvSnapshot;
use crate::types::Key;

/// Keys whose versions are summed up together.
const SUM_KEYS: usize = 4_096;

/// BLAKE3 works on sixteen kibibytes side by side, if it gets them at once.
const GATHERED_BYTES: usize = 16 * 1024;

/// A range's last key, and a sum over its versions.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Sum {
    /// Nothing where the range has no end.
    pub to: Option<Key>,
    pub sum: u128,
}

/// What tells whether two nodes have the same data, in the making.
#[derive(Debug, Clone, Default)]
pub struct Digest {
    pub keys: u64,
    sum: blake3::Hasher,
    gathered: Vec<u8>,
}

impl Digest {
    pub fn finish(mut self) -> u128 {
        first_of(self.sum.update(&self.gathered).finalize().as_bytes())
    }

    fn add(&mut self, key: &[u8], stamp: &Stamp) {
        self.keys += 1;
        spell(key, stamp, |bytes| self.gathered.extend_from_slice(bytes));
        if self.gathered.len() >= GATHERED_BYTES {
            self.sum.update(&self.gathered[..GATHERED_BYTES]);
            self.gathered.drain(..GATHERED_BYTES);
        }
    }
}

impl KvSnapshot {
    /// Sums over the versions behind `after`, each over as many keys as make a piece, of at most so many pieces.
    pub fn sums(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        most: usize,
    ) -> Result<Vec<Sum>, StorageError> {
        let (mut sums, mut sum, mut count) = (Vec::new(), Sha256::new(), 0);
        let stopped =
            self.visit_held(replica, between(after, &None), |Version { key, held, .. }| {
                add(&mut sum, key, &held.stamp);
                count += 1;
                if count < SUM_KEYS {
                    return Ok(ControlFlow::Continue(()));
                }
                count = 0;
                let sum = finish(std::mem::take(&mut sum));
                sums.push(Sum { to: Some(key_of(key)?), sum });
                Ok(if sums.len() < most {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            })?;
        if stopped.is_none() {
            sums.push(Sum { to: None, sum: finish(sum) });
        }
        Ok(sums)
    }

    /// The sum over the versions behind `after` up to `to`.
    pub fn sum(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        to: &Option<Key>,
    ) -> Result<u128, StorageError> {
        let mut sum = Sha256::new();
        self.visit_held(replica, between(after, to), |Version { key, held, .. }| {
            add(&mut sum, key, &held.stamp);
            Ok(ControlFlow::<()>::Continue(()))
        })?;
        Ok(finish(sum))
    }

    /// Adds to a digest so many of the versions behind `after`. Those that cannot be read at `now_ms`, deletions among them, are
    /// no part of it. Returns the last key that was looked at; nothing when there are no more.
    pub fn digest(
        &self,
        replica: &Replica,
        now_ms: u64,
        after: &Option<Key>,
        most: usize,
        digest: &mut Digest,
    ) -> Result<Option<Key>, StorageError> {
        let mut looked_at = 0;
        self.visit_held(replica, between(after, &None), |Version { key, held, .. }| {
            if !held.is_deleted && held.end_ms.is_none_or(|end_ms| end_ms > now_ms) {
                digest.add(key, &held.stamp);
            }
            looked_at += 1;
            Ok(match looked_at >= most {
                true => ControlFlow::Break(key_of(key)?),
                false => ControlFlow::Continue(()),
            })
        })
    }
}

fn add(sum: &mut Sha256, key: &[u8], stamp: &Stamp) {
    spell(key, stamp, |bytes| sum.update(bytes));
}

/// Gives the bytes that stand for a version in a sum.
fn spell(key: &[u8], Stamp { time, name, .. }: &Stamp, mut take: impl FnMut(&[u8])) {
    let Dot { origin, revision, ordinal } = name;
    take(&(key.len() as u64).to_le_bytes());
    take(key);
    for number in [time.number(), origin.number(), *revision, u64::from(*ordinal)] {
        take(&number.to_le_bytes());
    }
}

fn finish(sum: Sha256) -> u128 {
    first_of(&sum.finalize().into())
}

fn first_of(hash: &[u8; 32]) -> u128 {
    u128::from_be_bytes(*hash.first_chunk().expect("sixteen of 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eventual::{Moment, Origin};

    #[test]
    fn a_digest_has_every_byte_once_however_it_was_gathered() {
        let (mut digest, mut all) = (Digest::default(), Vec::new());
        for revision in 0..1_000 {
            let dot = Dot { origin: Origin::from_number(7), revision, ordinal: 0 };
            let stamp = Stamp::over(None, Moment::at_ms(revision), dot);
            let key = vec![b'k'; 1 + 4 * revision as usize];
            digest.add(&key, &stamp);
            spell(&key, &stamp, |bytes| all.extend_from_slice(bytes));
        }
        assert_eq!(
            (digest.keys, digest.finish()),
            (1_000, first_of(blake3::hash(&all).as_bytes()))
        );
    }
}
