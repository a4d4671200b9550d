//! Range checksums and digests of versions, which detect whether two nodes have diverged.

use std::ops::ControlFlow;

use sha2::{Digest as _, Sha256};

use super::Replica;
use super::read::{Version, copy_key};
use super::resync::key_bounds;
use crate::eventual::{Dot, Stamp};
use crate::storage::error::StorageError;
use crate::storage::kv::view::KvSnapshot;
use crate::types::Key;

/// The number of keys that one range checksum covers.
pub const KEYS_PER_CHECKSUM: usize = 4_096;

/// The size of the digest's buffer. BLAKE3 hashes 16 KiB in parallel if it receives them in one call.
const DIGEST_BUFFER_BYTES: usize = 16 * 1024;

/// The checksum of the versions in a key range.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RangeChecksum {
    /// The last key of the range, or `None` if it is unbounded.
    pub to: Option<Key>,
    pub sum: u128,
}

/// An incrementally computed digest of a node's data, for comparison with other nodes.
#[derive(Debug, Clone, Default)]
pub struct Digest {
    pub keys: u64,
    hasher: blake3::Hasher,
    buffer: Vec<u8>,
}

impl Digest {
    pub fn finish(mut self) -> u128 {
        truncate_hash(self.hasher.update(&self.buffer).finalize().as_bytes())
    }

    fn add(&mut self, key: &[u8], stamp: &Stamp) {
        self.keys += 1;
        encode_version(key, stamp, |bytes| self.buffer.extend_from_slice(bytes));
        if self.buffer.len() >= DIGEST_BUFFER_BYTES {
            self.hasher.update(&self.buffer[..DIGEST_BUFFER_BYTES]);
            self.buffer.drain(..DIGEST_BUFFER_BYTES);
        }
    }
}

impl KvSnapshot {
    /// Returns the checksums of at most `max_count` consecutive ranges after `after`, each of up to `KEYS_PER_CHECKSUM`
    /// keys.
    pub fn range_checksums(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        max_count: usize,
    ) -> Result<Vec<RangeChecksum>, StorageError> {
        let (mut checksums, mut hasher, mut count) = (Vec::new(), Sha256::new(), 0);
        let stopped = self.visit_retained(
            replica,
            key_bounds(after, &None),
            |Version { key, meta, .. }| {
                add(&mut hasher, key, &meta.stamp);
                count += 1;
                if count < KEYS_PER_CHECKSUM {
                    return Ok(ControlFlow::Continue(()));
                }
                count = 0;
                let checksum = finish(std::mem::take(&mut hasher));
                checksums.push(RangeChecksum { to: Some(copy_key(key)?), sum: checksum });
                Ok(if checksums.len() < max_count {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            },
        )?;
        if stopped.is_none() {
            checksums.push(RangeChecksum { to: None, sum: finish(hasher) });
        }
        Ok(checksums)
    }

    /// Returns the checksum of the versions in `(after, to]`.
    pub fn range_checksum(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        to: &Option<Key>,
    ) -> Result<u128, StorageError> {
        let mut hasher = Sha256::new();
        self.visit_retained(replica, key_bounds(after, to), |Version { key, meta, .. }| {
            add(&mut hasher, key, &meta.stamp);
            Ok(ControlFlow::<()>::Continue(()))
        })?;
        Ok(finish(hasher))
    }

    /// Scans up to `max_count` versions after `after` and adds them to `digest`, except tombstones and versions that
    /// have expired at `now_ms`. Returns the last key scanned, or `None` if the scan is complete.
    pub fn digest(
        &self,
        replica: &Replica,
        now_ms: u64,
        after: &Option<Key>,
        max_count: usize,
        digest: &mut Digest,
    ) -> Result<Option<Key>, StorageError> {
        let mut scanned = 0;
        self.visit_retained(replica, key_bounds(after, &None), |Version { key, meta, .. }| {
            if !meta.is_deleted && meta.end_ms.is_none_or(|end_ms| end_ms > now_ms) {
                digest.add(key, &meta.stamp);
            }
            scanned += 1;
            Ok(match scanned >= max_count {
                true => ControlFlow::Break(copy_key(key)?),
                false => ControlFlow::Continue(()),
            })
        })
    }
}

fn add(hasher: &mut Sha256, key: &[u8], stamp: &Stamp) {
    encode_version(key, stamp, |bytes| hasher.update(bytes));
}

/// Passes the bytes that represent a version in a checksum to `write`.
fn encode_version(key: &[u8], Stamp { time, name, .. }: &Stamp, mut write: impl FnMut(&[u8])) {
    let Dot { origin, revision, ordinal } = name;
    write(&(key.len() as u64).to_le_bytes());
    write(key);
    for number in [time.number(), origin.number(), *revision, u64::from(*ordinal)] {
        write(&number.to_le_bytes());
    }
}

fn finish(hasher: Sha256) -> u128 {
    truncate_hash(&hasher.finalize().into())
}

fn truncate_hash(hash: &[u8; 32]) -> u128 {
    u128::from_be_bytes(*hash.first_chunk().expect("the hash is longer than 16 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eventual::{HybridTimestamp, Origin};

    #[test]
    fn buffered_digest_equals_unbuffered_hash() {
        let (mut digest, mut all) = (Digest::default(), Vec::new());
        for revision in 0..1_000 {
            let dot = Dot { origin: Origin::from_number(7), revision, ordinal: 0 };
            let stamp = Stamp::for_write(None, HybridTimestamp::at_ms(revision), dot);
            let key = vec![b'k'; 1 + 4 * revision as usize];
            digest.add(&key, &stamp);
            encode_version(&key, &stamp, |bytes| all.extend_from_slice(bytes));
        }
        assert_eq!(
            (digest.keys, digest.finish()),
            (1_000, truncate_hash(blake3::hash(&all).as_bytes()))
        );
    }
}
