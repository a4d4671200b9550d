//! Recompression: bringing the existing values into the form that the node's setting asks for.
//!
//! It trains a dictionary if the setting has one, rewrites the records, rewrites history, and then removes all other dictionaries.
//! This order lets no old value escape. From the start of the rewrite, new values have the new form, and an old value can only move
//! from the records to the end of history. Each tree is rewritten up to the key that was its last when its turn came.
//!
//! Each step has two halves. [`Recompression::prepare`] reads and compresses on any thread, and [`Kv::commit_recompression`]
//! stores the result in a commit that takes no revision. Every state in between is valid, so a crash needs no repair.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::entry::{ValueEntry, ValueSize};
use super::sample::Sampler;
use super::{EXAMINED, NEWEST_DICTIONARY, SavedBytes, ValueEncoder, dictionary_id, dictionary_key};
use crate::knobs;
use crate::storage::TreeId;
use crate::storage::compression::{DictionaryId, EncodedValue, MAX_DICTIONARIES, VALUE_BYTES};
use crate::storage::engine::{EntryRef, IS_ROCKSDB, Reader, WriteTxn};
use crate::storage::error::StorageError;
use crate::storage::kv::change::ChangeId;
use crate::storage::kv::layout::{self, BadBytes};
use crate::storage::kv::{CHANGES, KV, Kv, KvSnapshot, SYSTEM, bad_value};
use crate::storage::store::cursor::Bounds;
use crate::types::{Compression, Revision};

/// The work of a step, in bytes of plain values: a few milliseconds.
pub(crate) const STEP_BYTES: usize = 512 << 10;

/// The cost of visiting an entry, and of rewriting it, in the same unit.
pub(crate) const ENTRY_COST_BYTES: usize = 64;
const REWRITE_COST_BYTES: usize = 1 << 10;

/// A recompression in progress; see [`Kv::begin_recompression`].
pub struct Recompression {
    /// See `Kv::recompression_number`.
    number: u64,
    reader: Reader,
    /// The revision of the store when it began.
    revision: Revision,
    phase: Phase,
    rewriter: Rewriter,
}

enum Phase {
    Sampling(Sampler),
    /// The next commit makes this dictionary, or none, the one for new values.
    Adopting(Option<Vec<u8>>),
    Rewriting(Scan),
    /// The tree has been read to its end, and the last of its entries have yet to be committed.
    Rewritten(TreeId),
}

/// A pass over the entries that a tree had at its start.
pub(crate) struct Scan {
    tree: TreeId,
    remaining: Bounds,
}

/// Converts entries, and holds them until they are committed.
struct Rewriter {
    encoder: ValueEncoder,
    /// Whether the store has any dictionary. If not, all frames have the same form.
    has_dictionaries: bool,
    /// The revision up to which an earlier recompression has tried all values in the same way.
    examined: Option<Revision>,
    prepared: Vec<Rewrite>,
}

struct Rewrite {
    key: Bytes,
    entry: ValueEntry,
    /// The new stored length minus the old.
    growth_bytes: i64,
}

impl Kv {
    /// Begins a recompression, and cancels any other. Returns `None` if there can be nothing to do. The caller alternates
    /// [`Recompression::prepare`] and [`Kv::commit_recompression`], and may stop at any time.
    pub fn begin_recompression(&mut self) -> Result<Option<Recompression>, StorageError> {
        self.cancel_recompression();
        let (state, setting) = (self.reader.snapshot(), self.compression());
        let dictionaries = state.dictionary_count()?;
        let is_plain = dictionaries == 0 && state.saved_bytes()? == SavedBytes::default();
        if IS_ROCKSDB
            || !state.metadata.rules().compresses_values
            || setting == Compression::Off && is_plain
        {
            return Ok(None);
        }
        if setting != Compression::Value && state.snapshot.get(SYSTEM, EXAMINED)?.is_some() {
            let mut txn = self.store.begin();
            txn.delete(SYSTEM, EXAMINED)?;
            txn.commit()?;
        }
        let phase = match setting {
            Compression::Dictionary if dictionaries < MAX_DICTIONARIES => {
                Phase::Sampling(Sampler::new(&state)?)
            }
            Compression::Dictionary => Phase::Rewriting(Scan::new(&state, KV)?),
            Compression::Off | Compression::Value => Phase::Adopting(None),
        };
        let (number, reader) = (self.recompression_number, self.store.reader());
        Ok(Some(Recompression {
            number,
            reader,
            revision: state.revision(),
            phase,
            rewriter: self.load_rewriter()?,
        }))
    }

    /// Ends the recompression in progress, if any.
    pub fn cancel_recompression(&mut self) {
        self.recompression_number += 1;
    }

    /// Returns whether `job` was begun last, and in the current file.
    pub fn is_recompressing(&self, job: &Recompression) -> bool {
        job.number == self.recompression_number
    }

    /// Stores what `job` has prepared. Returns it for its next step, unless it has finished or was cancelled.
    pub fn commit_recompression(
        &mut self,
        mut job: Recompression,
    ) -> Result<Option<Recompression>, StorageError> {
        if !self.is_recompressing(&job) {
            return Ok(None);
        }
        self.store_rewrites(std::mem::take(&mut job.rewriter.prepared))?;
        job.phase = match job.phase {
            Phase::Adopting(dictionary) => {
                self.adopt_dictionary(dictionary)?;
                job.rewriter = self.load_rewriter()?;
                Phase::Rewriting(Scan::new(&self.reader.snapshot(), KV)?)
            }
            Phase::Rewritten(KV) => Phase::Rewriting(Scan::new(&self.reader.snapshot(), CHANGES)?),
            Phase::Rewritten(_) => {
                self.remove_dictionaries_except(job.rewriter.encoder.compressor.dictionary())?;
                self.record_examined(job.revision)?;
                return Ok(None);
            }
            unfinished => unfinished,
        };
        Ok(Some(job))
    }

    /// Gives new values and a rewrite the same dictionary. Unlike the opening of a store, it fails if that cannot be read. A
    /// corrupt one is left out, so that the rewrite can replace it.
    fn load_rewriter(&mut self) -> Result<Rewriter, StorageError> {
        let (state, setting) = (self.reader.snapshot(), self.compression());
        let dictionary =
            match (setting == Compression::Dictionary).then(|| state.newest_dictionary()) {
                Some(Err(error)) if error.is_corrupt() => None,
                loaded => loaded.transpose()?.flatten(),
            };
        self.encoder = ValueEncoder::with_dictionary(setting, dictionary.as_deref());
        let encoder = ValueEncoder::with_dictionary(setting, dictionary.as_deref());
        Ok(Rewriter {
            encoder,
            has_dictionaries: state.dictionary_count()? > 0,
            examined: state
                .snapshot
                .get(SYSTEM, EXAMINED)?
                .and_then(|it| it[..].try_into().ok())
                .map(u64::from_le_bytes),
            prepared: Vec::new(),
        })
    }

    /// Records that the values up to `revision` that are still plain do not compress, so that the next recompression skips them.
    fn record_examined(&mut self, revision: Revision) -> Result<(), StorageError> {
        if self.compression() != Compression::Value
            || !self.reader.snapshot().metadata.rules().records_examined_values
        {
            return Ok(());
        }
        let mut txn = self.store.begin();
        txn.put(SYSTEM, EXAMINED, &revision.to_le_bytes())?;
        txn.commit().map(drop)
    }

    fn adopt_dictionary(&mut self, dictionary: Option<Vec<u8>>) -> Result<(), StorageError> {
        let state = self.reader.snapshot();
        if dictionary.is_none() && state.dictionary_count()? == 0 {
            return Ok(());
        }
        let id = next_dictionary_id(&state)?;
        let mut txn = self.store.begin();
        txn.put(SYSTEM, NEWEST_DICTIONARY, &id.get().to_le_bytes())?;
        if let Some(dictionary) = dictionary {
            knobs::probe("dictionary_adopted");
            txn.put(SYSTEM, &dictionary_key(id), &dictionary)?;
        }
        txn.commit().map(drop)
    }

    fn store_rewrites(&mut self, rewrites: Vec<Rewrite>) -> Result<(), StorageError> {
        if rewrites.is_empty() {
            return Ok(());
        }
        knobs::probe("values_recompressed");
        let (mut txn, mut saved) = (self.store.begin(), SavedBytes::default());
        for rewrite in rewrites {
            rewrite.store(&mut txn, &mut saved)?;
        }
        saved.add_to_store(&mut txn)?;
        txn.commit().map(drop)
    }

    fn remove_dictionaries_except(
        &mut self,
        kept: Option<DictionaryId>,
    ) -> Result<(), StorageError> {
        let state = self.reader.snapshot();
        let (keys, kept) = (state.dictionary_keys()?, kept.map(dictionary_key));
        let mut txn = self.store.begin();
        for key in keys.iter().filter(|key| kept.as_deref() != Some(key)) {
            knobs::probe("dictionary_removed");
            txn.delete(SYSTEM, key)?;
            dictionary_id(key).inspect(|id| state.snapshot.dictionaries().forget_corruption(*id));
        }
        txn.commit().map(drop)
    }
}

impl Recompression {
    /// Does the reading and the computation of the next step, in the newest state. After an error the job must be dropped.
    pub fn prepare(&mut self) -> Result<(), StorageError> {
        let state = KvSnapshot::new(self.reader.snapshot()).uncached();
        match &mut self.phase {
            Phase::Sampling(sampler) => {
                if sampler.step(&state)? {
                    self.phase = Phase::Adopting(sampler.train(next_dictionary_id(&state)?));
                }
            }
            Phase::Rewriting(scan) => {
                let tree = scan.tree;
                if scan.step(&state, |entry| self.rewriter.examine(&state, tree, entry))? {
                    self.phase = Phase::Rewritten(tree);
                }
            }
            Phase::Adopting(_) | Phase::Rewritten(_) => {}
        }
        Ok(())
    }

    /// Returns whether the prepared step adds a dictionary.
    pub fn adds_dictionary(&self) -> bool {
        matches!(self.phase, Phase::Adopting(Some(_)))
    }

    /// Returns whether values are being rewritten with a dictionary.
    pub fn uses_dictionary(&self) -> bool {
        self.rewriter.encoder.compressor.dictionary().is_some()
    }

    /// Returns by how many bytes the prepared step makes the values longer.
    pub fn growth_bytes(&self) -> i64 {
        self.rewriter.prepared.iter().map(|rewrite| rewrite.growth_bytes).sum()
    }
}

impl Scan {
    pub(crate) fn new(state: &KvSnapshot, tree: TreeId) -> Result<Scan, StorageError> {
        let last = state
            .entries(tree)
            .visit_back(|entry| ControlFlow::Break(Bytes::copy_from_slice(entry.key)))?;
        Ok(Scan {
            tree,
            remaining: Bounds {
                start: Bound::Unbounded,
                end: Bound::Included(last.unwrap_or_default()),
            },
        })
    }

    /// Passes entries to `visit`, which returns their cost, for one step. Returns whether the scan is complete.
    pub(crate) fn step(
        &mut self,
        state: &KvSnapshot,
        mut visit: impl FnMut(&EntryRef<'_>) -> Result<usize, StorageError>,
    ) -> Result<bool, StorageError> {
        let mut budget = STEP_BYTES >> knobs::get().compaction_shift;
        let last = state.snapshot.range(self.tree, self.remaining.clone()).visit(|entry| {
            match visit(&entry) {
                Ok(cost) if cost < budget => {
                    budget -= cost;
                    ControlFlow::Continue(())
                }
                result => ControlFlow::Break(result.map(|_| Bytes::copy_from_slice(entry.key))),
            }
        })?;
        let Some(last) = last.transpose()? else { return Ok(true) };
        self.remaining.start = Bound::Excluded(last);
        Ok(false)
    }
}

impl Rewriter {
    fn was_examined(&self, tree: TreeId, entry: &EntryRef<'_>) -> bool {
        let change = || match tree {
            KV => layout::decode_record_head(&mut entry.head()).map(|it| ChangeId::of(&it)),
            _ => ChangeId::decode(entry.key),
        };
        self.examined.is_some_and(|last| change().is_ok_and(|it| it.revision <= last))
    }

    /// Prepares the new form of an entry, if it has another. Returns the cost.
    fn examine(
        &mut self,
        state: &KvSnapshot,
        tree: TreeId,
        entry: &EntryRef<'_>,
    ) -> Result<usize, StorageError> {
        let is_off = self.encoder.setting == Compression::Off;
        let may_change = |size: &ValueSize| match size.is_compressed {
            true => is_off || self.has_dictionaries,
            false => {
                !is_off && VALUE_BYTES.contains(&size.plain_len) && !self.was_examined(tree, entry)
            }
        };
        let Some(size) = ValueSize::of(tree, entry).filter(may_change) else {
            return Ok(ENTRY_COST_BYTES);
        };
        let mut parsed = ValueEntry::read(tree, entry)?;
        let (value, compressor) = (parsed.value_mut(), &mut self.encoder.compressor);
        let old_bytes = value.stored_bytes();
        if size.is_compressed && !is_off && value.dictionary() == compressor.dictionary() {
            return Ok(ENTRY_COST_BYTES + old_bytes);
        }
        let plain = state.decode_value(tree, entry.key, std::mem::take(value))?;
        *value = if is_off { EncodedValue::plain(plain) } else { compressor.encode(plain) };
        if size.is_compressed || value.plain_len.is_some() {
            let growth_bytes = value.stored_bytes() as i64 - old_bytes as i64;
            self.prepared.push(Rewrite {
                key: Bytes::copy_from_slice(entry.key),
                entry: parsed,
                growth_bytes,
            });
        }
        Ok(REWRITE_COST_BYTES + size.plain_len)
    }
}

impl Rewrite {
    /// Stores the entry, unless it was replaced or trimmed since it was read.
    fn store(mut self, txn: &mut WriteTxn<'_>, saved: &mut SavedBytes) -> Result<(), StorageError> {
        let (tree, saved) = match &mut self.entry {
            ValueEntry::Record(record) => {
                let current = txn
                    .read_head(KV, &self.key, |mut head| layout::decode_stamped_head(&mut head))?;
                let current = current.transpose().map_err(bad_value)?;
                let Some((_, stamp)) =
                    current.filter(|(it, _)| ChangeId::of(it) == ChangeId::of(&record.stored))
                else {
                    return Ok(());
                };
                // A version may be reissued under another stamp without a change.
                record.stamp = stamp;
                (KV, &mut saved.records)
            }
            ValueEntry::Change(..) if txn.read_head(CHANGES, &self.key, |_| ())?.is_none() => {
                return Ok(());
            }
            ValueEntry::Change(..) => (CHANGES, &mut saved.history),
        };
        *saved -= self.growth_bytes;
        self.entry.encode(|head, body| txn.put_parts(tree, &self.key, head, body)).map(drop)
    }
}

fn next_dictionary_id(state: &KvSnapshot) -> Result<DictionaryId, StorageError> {
    let next =
        state.newest_dictionary_id()?.map_or(Some(DictionaryId::MIN), |id| id.checked_add(1));
    next.ok_or(bad_value(BadBytes("the dictionary IDs are exhausted")))
}
