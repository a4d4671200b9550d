//! Compression of single values, each into one zstd frame, with or without a dictionary.
//!
//! A frame names its dictionary, and the record's head holds the plain length. `kv::values` decides what is compressed and stores
//! the dictionaries. The output of zstd differs between its versions, so nothing that is replicated may depend on it.

pub(crate) mod training;

use std::cell::RefCell;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

use super::record_head::PLAIN_LEN_BYTES;

/// The lengths of the values that are compressed. Shorter ones gain little, and longer ones would hold up applying. The upper
/// limit is part of the format: it bounds what a reader allocates.
pub(crate) const VALUE_BYTES: RangeInclusive<usize> = 128..=2 << 20;

/// The levels of zstd without and with a dictionary. docs/design/storage.md compares the alternatives.
const LEVEL: i32 = 1;
const DICTIONARY_LEVEL: i32 = 3;

/// A value is stored compressed if that saves at least `1 / MIN_SAVING_DIVISOR` of it.
const MIN_SAVING_DIVISOR: usize = 8;

/// After this many consecutive values of a size class have not shrunk, about one in [`BACKOFF_INTERVAL`] is tried.
const FAILURES_BEFORE_BACKOFF: u8 = 16;
const BACKOFF_INTERVAL: u64 = 32;

/// The most dictionaries in a store. It has more than one only if compactions were interrupted.
pub(crate) const MAX_DICTIONARIES: usize = 16;

/// The id of a dictionary. A file never uses one twice.
pub(crate) type DictionaryId = NonZeroU32;

/// A value as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EncodedValue {
    pub bytes: Bytes,
    /// The length of the client's value, if `bytes` is a frame.
    pub plain_len: Option<u32>,
}

impl EncodedValue {
    pub(crate) fn plain(bytes: Bytes) -> EncodedValue {
        EncodedValue { bytes, plain_len: None }
    }

    /// Returns the dictionary that decoding needs.
    pub(crate) fn dictionary(&self) -> Option<DictionaryId> {
        self.plain_len.and_then(|_| zstd_safe::get_dict_id_from_frame(&self.bytes))
    }

    /// Returns the space that the value takes in its record.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.bytes.len() + self.plain_len.map_or(0, |_| PLAIN_LEN_BYTES)
    }

    /// Returns the client's value.
    ///
    /// # Errors
    /// Fails with a description of what was found, unless the frame yields exactly the plain length.
    pub(crate) fn decode(self, dictionary: Option<&Dictionary>) -> Result<Bytes, &'static str> {
        thread_local! {
            static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
        }
        let Some(plain_len) = self.plain_len.map(|len| len as usize) else { return Ok(self.bytes) };
        if !VALUE_BYTES.contains(&plain_len) {
            return Err("an invalid plain length");
        }
        let mut plain = Vec::with_capacity(plain_len);
        let decoded = CONTEXT.with_borrow_mut(|context| match dictionary {
            Some(dictionary) => {
                context.decompress_using_ddict(&mut plain, &self.bytes, &dictionary.decoder)
            }
            None => context.decompress(&mut plain, &self.bytes),
        });
        match decoded {
            Ok(len) if len == plain_len => Ok(plain.into()),
            Ok(_) => Err("a frame of another length"),
            Err(_) => Err("an invalid frame"),
        }
    }
}

/// A dictionary that is prepared for decoding.
pub(crate) struct Dictionary {
    id: DictionaryId,
    decoder: DDict<'static>,
}

impl Dictionary {
    /// Prepares a stored dictionary. Returns `None` if it is malformed or has another id.
    pub(crate) fn new(id: DictionaryId, bytes: &[u8]) -> Option<Dictionary> {
        let decoder = DDict::try_create(bytes).filter(|it| it.get_dict_id() == Some(id))?;
        Some(Dictionary { id, decoder })
    }
}

/// The dictionaries of one file that were prepared last. Reading takes no lock.
#[derive(Default)]
pub(crate) struct DictionaryCache {
    prepared: ArcSwap<Vec<Arc<Dictionary>>>,
    /// The id of a dictionary that is corrupt, or 0.
    corrupt_id: AtomicU32,
}

impl DictionaryCache {
    /// Calls `read` with a dictionary, which comes from `load` unless it is cached.
    pub(crate) fn with<T, E>(
        &self,
        id: DictionaryId,
        load: impl FnOnce() -> Result<Dictionary, E>,
        read: impl FnOnce(&Dictionary) -> T,
    ) -> Result<T, E> {
        if let Some(cached) = self.prepared.load().iter().find(|cached| cached.id == id) {
            return Ok(read(cached));
        }
        let loaded = Arc::new(load()?);
        self.forget_corruption(id);
        self.prepared.rcu(|cached| {
            let others = cached.iter().filter(|other| other.id != id).take(MAX_DICTIONARIES - 1);
            Vec::from_iter(std::iter::once(&loaded).chain(others).cloned())
        });
        Ok(read(&loaded))
    }

    pub(crate) fn record_corruption(&self, id: DictionaryId) {
        self.corrupt_id.store(id.get(), Ordering::Relaxed);
    }

    /// Records that a dictionary could be read after all, or was removed.
    pub(crate) fn forget_corruption(&self, id: DictionaryId) {
        let _ = self.corrupt_id.compare_exchange(id.get(), 0, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(crate) fn has_corruption(&self) -> bool {
        self.corrupt_id.load(Ordering::Relaxed) != 0
    }
}

/// The state for compressing values. It allocates its memory for the first one.
#[derive(Default)]
pub(crate) struct Compressor {
    context: Option<CCtx<'static>>,
    dictionary: Option<CDict<'static>>,
    frame: Vec<u8>,
    /// For each power of two, the consecutive values of that length that were not compressed.
    failures: [u8; VALUE_BYTES.end().ilog2() as usize + 1],
    /// The state of a linear congruential generator. With a fixed interval, values that alternate could hide one kind forever.
    random: u64,
}

impl Compressor {
    /// Returns a compressor that uses a dictionary, or `None` if that is malformed.
    pub(crate) fn with_dictionary(bytes: &[u8]) -> Option<Compressor> {
        Some(Compressor {
            dictionary: Some(CDict::try_create(bytes, DICTIONARY_LEVEL)?),
            ..Compressor::default()
        })
    }

    pub(crate) fn dictionary(&self) -> Option<DictionaryId> {
        self.dictionary.as_ref()?.get_dict_id()
    }

    /// Returns the frame of `value`, if it is worth storing.
    pub(crate) fn compress(&mut self, value: &[u8]) -> Option<&[u8]> {
        self.fill_frame(value).then_some(&self.frame)
    }

    /// Works like [`Compressor::compress`], but skips most values while similar ones fail, as encrypted data does.
    #[inline]
    pub(crate) fn compress_with_backoff(&mut self, value: &[u8]) -> Option<&[u8]> {
        if !VALUE_BYTES.contains(&value.len()) {
            return None;
        }
        let class = value.len().ilog2() as usize;
        let failures = self.failures[class];
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let is_tried = failures < FAILURES_BEFORE_BACKOFF
            || (self.random >> 40).is_multiple_of(BACKOFF_INTERVAL);
        let has_shrunk = is_tried && self.fill_frame(value);
        self.failures[class] = if has_shrunk { 0 } else { failures.saturating_add(1) };
        has_shrunk.then_some(&self.frame)
    }

    /// Returns `value` in the form in which it should be stored.
    pub(crate) fn encode(&mut self, value: Bytes) -> EncodedValue {
        match self.compress(&value) {
            Some(frame) => EncodedValue {
                bytes: Bytes::copy_from_slice(frame),
                plain_len: Some(value.len() as u32),
            },
            None => EncodedValue::plain(value),
        }
    }

    /// Compresses `value`, and returns whether the frame is worth storing. After an error of zstd it is not.
    fn fill_frame(&mut self, value: &[u8]) -> bool {
        if !VALUE_BYTES.contains(&value.len()) {
            return false;
        }
        self.frame.clear();
        self.frame.reserve_exact(zstd_safe::compress_bound(value.len()));
        let context = self.context.get_or_insert_with(CCtx::create);
        let written = match &self.dictionary {
            Some(dictionary) => context.compress_using_cdict(&mut self.frame, value, dictionary),
            None => context.compress(&mut self.frame, value, LEVEL),
        };
        written.is_ok_and(|len| {
            len + PLAIN_LEN_BYTES <= value.len() - value.len() / MIN_SAVING_DIVISOR
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
