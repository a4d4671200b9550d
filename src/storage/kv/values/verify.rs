//! Decoding of a whole store, to check it or to compare it with that of another node.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::entry::{VALUE_TREES, ValueEntry, ValueSize};
use super::{LOCAL_PREFIX, SavedBytes, dictionary_key};
use crate::storage::TreeId;
use crate::storage::compression::EncodedValue;
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::kv::layout::BadBytes;
use crate::storage::kv::{KV, KvSnapshot, SYSTEM, bad_value};

impl KvSnapshot {
    /// Returns a digest of the whole state, which is the same on all nodes however they store their values.
    ///
    /// # Errors
    /// Fails if an entry cannot be read or decoded, or if the recorded savings of compression are wrong.
    pub fn plain_digest(&self) -> Result<[u8; 32], StorageError> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.metadata());
        self.uncached().visit_plain_entries(|tree, key, value| {
            let lengths =
                [tree.index(), key.len(), value.len()].map(|len| (len as u64).to_le_bytes());
            hasher.update(lengths.as_flattened()).update(key).update(&value);
        })?;
        Ok(hasher.finalize().into())
    }

    /// Calls `visit` with each entry as a node without compression would store it.
    pub(crate) fn visit_plain_entries(
        &self,
        mut visit: impl FnMut(TreeId, &[u8], Bytes),
    ) -> Result<(), StorageError> {
        let mut saved = SavedBytes::default();
        for tree in TreeId::all() {
            let failure = self.entries(tree).visit(|entry| {
                if tree == SYSTEM && entry.key.starts_with(LOCAL_PREFIX) {
                    return ControlFlow::Continue(());
                }
                let total = if tree == KV { &mut saved.records } else { &mut saved.history };
                *total += ValueSize::of(tree, &entry).map_or(0, |size| size.saved_bytes as i64);
                match self.plain_entry(tree, &entry) {
                    Ok(plain) => visit(tree, entry.key, plain),
                    Err(error) => return ControlFlow::Break(error),
                }
                ControlFlow::Continue(())
            })?;
            failure.map_or(Ok(()), Err)?;
        }
        if saved != self.saved_bytes()? {
            return Err(bad_value(BadBytes("the savings of compression do not match the values")));
        }
        Ok(())
    }

    /// Returns the key of each corrupt dictionary with the number of values, in the records and in history, that need it. Values
    /// beyond a corrupt page are not counted.
    pub(crate) fn values_of_corrupt_dictionaries(&self) -> Vec<(Vec<u8>, u64)> {
        let mut counts =
            BTreeMap::from_iter(self.corrupt_dictionaries().into_iter().map(|id| (id, 0)));
        if counts.is_empty() {
            return Vec::new();
        }
        for tree in VALUE_TREES {
            // The traversal reports the page at which a scan fails.
            let _ = self.entries(tree).visit(|entry| {
                if ValueSize::of(tree, &entry).is_some_and(|size| size.is_compressed)
                    && let Ok(mut parsed) = ValueEntry::read(tree, &entry)
                    && let Some(count) =
                        parsed.value_mut().dictionary().and_then(|id| counts.get_mut(&id))
                {
                    *count += 1;
                }
                ControlFlow::<()>::Continue(())
            });
        }
        counts.into_iter().map(|(id, count)| (dictionary_key(id), count)).collect()
    }

    /// Decodes every compressed value, and calls `report` for each entry that fails.
    pub(crate) fn check_values(
        &self,
        on_read: &dyn Fn(u64),
        mut report: impl FnMut(TreeId, &[u8], StorageError),
    ) -> Result<(), StorageError> {
        for tree in VALUE_TREES {
            self.entries(tree).visit(|entry| {
                on_read((entry.key.len() + entry.value_len()) as u64);
                if ValueSize::of(tree, &entry).is_some_and(|size| size.is_compressed)
                    && let Err(error) = self.plain_entry(tree, &entry)
                {
                    report(tree, entry.key, error);
                }
                ControlFlow::<()>::Continue(())
            })?;
        }
        Ok(())
    }

    fn plain_entry(&self, tree: TreeId, entry: &EntryRef<'_>) -> Result<Bytes, StorageError> {
        if !ValueSize::of(tree, entry).is_some_and(|size| size.is_compressed) {
            return Ok(entry.value()?.into_bytes());
        }
        let mut parsed = ValueEntry::read(tree, entry)?;
        let value = parsed.value_mut();
        *value = EncodedValue::plain(self.decode_value(tree, entry.key, std::mem::take(value))?);
        Ok(parsed.encode(|head, body| [head, body].concat().into()))
    }
}
