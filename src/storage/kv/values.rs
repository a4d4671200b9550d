//! The stored form of values, which is the only part of a store that differs between nodes.
//!
//! A record's value may be compressed, and keeps its form when it moves to history, a snapshot or a backup. The log and all
//! messages carry plain values. The `SYSTEM` tree holds what belongs to the stored form:
//!
//! ```text
//! "compression/dictionary/" id u32 big-endian → a zstd dictionary
//! "compression/examined"                      → revision u64: the plain values up to it do not compress without a dictionary
//! "compression/newest"                        → id u32: the dictionary for new values, if it exists
//! "compression/saved"                         → bytes saved in the records i64 · in history i64
//! ```
//!
//! A dictionary is committed before the first value that uses it, and removed after the last (`recompress`). Every state can
//! therefore decode its own values.

mod entry;
mod recompress;
mod sample;
mod verify;

use bytes::{Buf, Bytes};

pub(super) use self::entry::ValueSize;
pub use self::recompress::Recompression;
use super::layout::{BadBytes, EncodedRecord, StoredRecord};
use super::{KV, Kv, KvSnapshot, SYSTEM, bad_value};
use crate::eventual::Stamp;
use crate::storage::compression::{Compressor, Dictionary, DictionaryId, EncodedValue};
use crate::storage::engine::{IS_ROCKSDB, WriteTxn};
use crate::storage::error::StorageError;
use crate::storage::migrate::Rules;
use crate::storage::pages::large_reads;
use crate::storage::record_head::PLAIN_LEN_BYTES;
use crate::storage::{StoredValue, TreeId};
use crate::types::{Compression, KeyRange};

const LOCAL_PREFIX: &[u8] = b"compression/";
const DICTIONARY_PREFIX: &[u8] = b"compression/dictionary/";
const EXAMINED: &[u8] = b"compression/examined";
const NEWEST_DICTIONARY: &[u8] = b"compression/newest";
const SAVED: &[u8] = b"compression/saved";

/// The size of the keys, the values and the history of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataSize {
    /// The size without compression, which is the same on all nodes.
    pub plain_bytes: u64,
    pub stored_bytes: u64,
}

/// The bytes that compression saves, or a change of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedBytes {
    pub records: i64,
    pub history: i64,
}

impl SavedBytes {
    pub(crate) fn move_to_history(&mut self, bytes: u64) {
        self.records -= bytes as i64;
        self.history += bytes as i64;
    }

    /// Adds this change to the stored totals.
    pub(crate) fn add_to_store(self, txn: &mut WriteTxn<'_>) -> Result<(), StorageError> {
        if self == SavedBytes::default() {
            return Ok(());
        }
        let stored = SavedBytes::decode(txn.get(SYSTEM, SAVED)?)?;
        let records = stored.records.wrapping_add(self.records);
        SavedBytes { records, history: stored.history.wrapping_add(self.history) }.store(txn)
    }

    /// Records that history was dropped without being read.
    pub(crate) fn clear_history(txn: &mut WriteTxn<'_>) -> Result<(), StorageError> {
        SavedBytes { history: 0, ..SavedBytes::decode(txn.get(SYSTEM, SAVED)?)? }.store(txn)
    }

    fn store(self, txn: &mut WriteTxn<'_>) -> Result<(), StorageError> {
        if self == SavedBytes::default() {
            return txn.delete(SYSTEM, SAVED).map(drop);
        }
        txn.put(SYSTEM, SAVED, [self.records, self.history].map(i64::to_le_bytes).as_flattened())
            .map(drop)
    }

    fn decode(stored: Option<Bytes>) -> Result<SavedBytes, StorageError> {
        match stored {
            None => Ok(SavedBytes::default()),
            Some(mut bytes) if bytes.len() == 16 => {
                Ok(SavedBytes { records: bytes.get_i64_le(), history: bytes.get_i64_le() })
            }
            Some(_) => {
                Err(bad_value(BadBytes("the savings of compression have an invalid length")))
            }
        }
    }
}

/// The writer's choice of the form in which new values are stored.
pub(crate) struct ValueEncoder {
    setting: Compression,
    compressor: Compressor,
}

impl ValueEncoder {
    /// Returns an encoder that uses `dictionary`, unless that is malformed. With RocksDB, it does not compress.
    pub(crate) fn with_dictionary(setting: Compression, dictionary: Option<&[u8]>) -> ValueEncoder {
        let setting = if IS_ROCKSDB { Compression::Off } else { setting };
        ValueEncoder {
            setting,
            compressor: dictionary.and_then(Compressor::with_dictionary).unwrap_or_default(),
        }
    }

    /// Returns the encoder for `state`. An unreadable dictionary is not used, and the read reports its corruption.
    pub(super) fn load(setting: Compression, state: &KvSnapshot) -> ValueEncoder {
        let dictionary = if setting == Compression::Dictionary {
            state.newest_dictionary().ok().flatten()
        } else {
            None
        };
        ValueEncoder::with_dictionary(setting, dictionary.as_deref())
    }

    /// Returns an encoder that continues as `state` was written, for tools that do not know the node's setting.
    pub(super) fn like(state: &KvSnapshot) -> ValueEncoder {
        let has_compressed = state.saved_bytes().is_ok_and(|saved| saved != SavedBytes::default());
        ValueEncoder::load(
            if has_compressed { Compression::Dictionary } else { Compression::Off },
            state,
        )
    }

    /// Returns the bytes to store for the value of a new record, and its plain length if they are a frame.
    #[inline]
    pub(crate) fn encode<'v>(
        &'v mut self,
        value: &'v [u8],
        rules: &Rules,
        saved: &mut SavedBytes,
    ) -> (&'v [u8], Option<u32>) {
        if self.setting != Compression::Off
            && rules.compresses_values
            && let Some(frame) = self.compressor.compress_with_backoff(value)
        {
            saved.records += (value.len() - frame.len() - PLAIN_LEN_BYTES) as i64;
            return (frame, Some(value.len() as u32));
        }
        (value, None)
    }
}

impl Kv {
    /// Sets how new values are stored. Until then, they are compressed if the store has compressed ones.
    pub fn set_compression(&mut self, setting: Compression) {
        self.cancel_recompression();
        let state = self.reader.snapshot();
        // A node must know of a corrupt dictionary before a client reads a value that needs it.
        state.corrupt_dictionaries();
        self.encoder = ValueEncoder::load(setting, &state);
    }

    /// Sets how a tool that replays a log stores values. Unless `setting` is `Off`, it uses the dictionary that the store was using.
    pub fn set_replay_compression(&mut self, setting: Compression) {
        self.set_compression(if setting == Compression::Off {
            setting
        } else {
            Compression::Dictionary
        });
    }

    /// Returns how new values are stored.
    pub fn compression(&self) -> Compression {
        self.encoder.setting
    }
}

impl KvSnapshot {
    /// Returns the size of the data, unless the tree lacks totals.
    pub fn data_size(&self) -> Result<Option<DataSize>, StorageError> {
        let Some(usage) = self.usage_from_totals(&KeyRange::default())? else { return Ok(None) };
        let plain_bytes = usage.bytes.saturating_add(self.metadata.change_bytes);
        let SavedBytes { records, history } = self.saved_bytes()?;
        let stored_bytes = plain_bytes.saturating_sub_signed(records.saturating_add(history));
        Ok(Some(DataSize { plain_bytes, stored_bytes }))
    }

    /// Returns the size of history as this node stores it.
    pub fn stored_history_bytes(&self) -> Result<u64, StorageError> {
        Ok(self.metadata.change_bytes.saturating_sub_signed(self.saved_bytes()?.history))
    }

    /// Returns the number of dictionaries.
    pub fn dictionary_count(&self) -> Result<usize, StorageError> {
        Ok(self.dictionary_keys()?.len())
    }

    /// Decodes the record of `key` with its value and, in an eventually consistent store, its stamp.
    #[inline]
    pub(super) fn decode_record(
        &self,
        key: &[u8],
        stored: StoredValue,
    ) -> Result<(StoredRecord, Option<Stamp>), StorageError> {
        let EncodedRecord { mut stored, stamp, value } =
            EncodedRecord::parse(stored).map_err(bad_value)?;
        stored.record.value = self.decode_value(KV, key, value)?;
        Ok((stored, stamp))
    }

    /// Returns the client's value in the entry `key` of `tree`.
    ///
    /// # Errors
    /// A value that cannot be decoded is corruption, and is recorded like a corrupt page.
    #[inline]
    pub(super) fn decode_value(
        &self,
        tree: TreeId,
        key: &[u8],
        value: EncodedValue,
    ) -> Result<Bytes, StorageError> {
        let Some(plain_len) = value.plain_len else { return Ok(value.bytes) };
        large_reads::check(plain_len as usize)?;
        let corrupt =
            |found: &str| self.snapshot.corrupt_entry(tree, key, "a compressed value", found);
        let decoded = match value.dictionary() {
            None => value.decode(None),
            Some(id) => self.with_dictionary(id, |dictionary| value.decode(Some(dictionary)))?,
        };
        decoded.map_err(corrupt)
    }

    /// Calls `read` with a dictionary. One that is missing or invalid is corruption.
    #[inline]
    fn with_dictionary<T>(
        &self,
        id: DictionaryId,
        read: impl FnOnce(&Dictionary) -> T,
    ) -> Result<T, StorageError> {
        let (cache, load) = (self.snapshot.dictionaries(), || {
            let key = dictionary_key(id);
            let stored = self.snapshot.get(SYSTEM, &key)?;
            stored.and_then(|bytes| Dictionary::new(id, &bytes)).ok_or_else(|| {
                self.snapshot.corrupt_entry(
                    SYSTEM,
                    &key,
                    "a dictionary",
                    "a missing or invalid one",
                )
            })
        });
        cache.with(id, load, read).inspect_err(|error| {
            if error.is_corrupt() {
                cache.record_corruption(id);
            }
        })
    }

    /// Loads all dictionaries, and returns the ids of those that are corrupt.
    pub(super) fn corrupt_dictionaries(&self) -> Vec<DictionaryId> {
        let keys = self.dictionary_keys().unwrap_or_default();
        let is_corrupt =
            |id: &DictionaryId| self.with_dictionary(*id, |_| ()).is_err_and(|it| it.is_corrupt());
        keys.iter().filter_map(|key| dictionary_id(key)).filter(is_corrupt).collect()
    }

    fn saved_bytes(&self) -> Result<SavedBytes, StorageError> {
        SavedBytes::decode(self.snapshot.get(SYSTEM, SAVED)?)
    }

    /// Returns the last id that was given to a dictionary, or that marks the end of their use.
    fn newest_dictionary_id(&self) -> Result<Option<DictionaryId>, StorageError> {
        let Some(stored) = self.snapshot.get(SYSTEM, NEWEST_DICTIONARY)? else { return Ok(None) };
        let id = stored[..]
            .try_into()
            .map_err(|_| bad_value(BadBytes("a dictionary ID has an invalid length")))?;
        Ok(DictionaryId::new(u32::from_le_bytes(id)))
    }

    fn newest_dictionary(&self) -> Result<Option<Bytes>, StorageError> {
        self.newest_dictionary_id()?
            .map_or(Ok(None), |id| self.snapshot.get(SYSTEM, &dictionary_key(id)))
    }

    fn dictionary_keys(&self) -> Result<Vec<Bytes>, StorageError> {
        self.snapshot.range(SYSTEM, KeyRange::prefix(DICTIONARY_PREFIX)).keys().collect()
    }
}

fn dictionary_key(id: DictionaryId) -> Vec<u8> {
    [DICTIONARY_PREFIX, &id.get().to_be_bytes()].concat()
}

fn dictionary_id(key: &[u8]) -> Option<DictionaryId> {
    DictionaryId::new(u32::from_be_bytes(key.strip_prefix(DICTIONARY_PREFIX)?.try_into().ok()?))
}
