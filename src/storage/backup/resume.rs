//! The resumption of a snapshot stream.
//!
//! A resumable import stores its [`StreamPosition`] in the store that it builds, in the same commit as each chunk. Every checkpoint
//! of that store thus says exactly what it holds, and the file survives a restart. The last chunk removes the entry again.
//!
//! The source continues the same pinned state at that position. The checksum still covers the whole stream. Since it cannot show that
//! the source continued at the wrong key, the number of records in the last chunk is taken from the source's trees, and is compared
//! with the receiver's.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::staging::StagingStore;
use super::{CHUNK_BYTES, Export, Import, RECORDS, StreamValidator, TRAILER};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::TreeId;
use crate::storage::disk::Disk;
use crate::storage::engine::{IS_ROCKSDB, WriteTxn};
use crate::storage::error::StorageError;
use crate::storage::kv::{Kv, KvSnapshot, SYSTEM};
use crate::storage::node_file::INCOMING_PREFIX;
use crate::storage::store::StoreOptions;
use crate::storage::store::cursor::Bounds;
use crate::{codec, knobs};

/// The key of the [`Resumption`] in the system tree.
const KEY: &[u8] = b"import/position";

/// The start of the label in the name of a resumable import's file.
const FILE_LABEL: &str = "snapshot-";

/// The end of the part of a stream that an import has accepted. The default is the start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StreamPosition {
    /// The numbers of chunks, records and bytes so far.
    pub chunks: u64,
    pub records: u64,
    pub bytes: u64,
    crc: u32,
    version: u8,
    /// The tree and the key of the last record.
    pub(super) last_record: Option<(u8, Vec<u8>)>,
    last_chunk_bytes: u64,
}

/// The label and the position that a resumable import stores with its data.
#[derive(Serialize, Deserialize)]
pub(super) struct Resumption {
    /// The caller's description of the snapshot.
    label: Bytes,
    position: StreamPosition,
}

impl Resumption {
    pub(super) fn note_record(&mut self, tree: TreeId, key: &[u8]) {
        let (last_tree, last_key) = self.position.last_record.get_or_insert_default();
        *last_tree = tree.index() as u8;
        key.clone_into(last_key);
    }

    /// Stores the position after a chunk that `validator` has accepted.
    pub(super) fn advance(
        &mut self,
        txn: &mut WriteTxn<'_>,
        validator: &StreamValidator,
        chunk_bytes: u64,
    ) -> Result<(), StorageError> {
        let position = &mut self.position;
        *position = StreamPosition {
            bytes: position.bytes + chunk_bytes,
            last_record: position.last_record.take(),
            last_chunk_bytes: chunk_bytes,
            ..validator.position()
        };
        if validator.metadata.is_some() {
            return txn.delete(SYSTEM, KEY).map(drop);
        }
        let what = "the position of a snapshot cannot be encoded";
        let encoded = codec::encode(&*self).map_err(|_| StorageError::BadValue { what })?;
        txn.put(SYSTEM, KEY, &encoded).map(drop)
    }
}

impl StreamValidator {
    /// Continues the validation of a stream at a position before its last chunk.
    pub fn at(position: &StreamPosition) -> StreamValidator {
        let StreamPosition { chunks, records, crc, version, .. } = *position;
        let crc = crc32fast::Hasher::new_with_initial(crc);
        StreamValidator { version, sequence: chunks, records, crc, metadata: None }
    }

    /// Returns the fields of the position that [`StreamValidator::at`] needs.
    pub fn position(&self) -> StreamPosition {
        let (crc, version) = (self.crc.clone().finalize(), self.version);
        StreamPosition {
            chunks: self.sequence,
            records: self.records,
            crc,
            version,
            ..Default::default()
        }
    }
}

impl Import {
    /// Begins an import that outlives the process, until it is finished or [discarded](Import::discard). `id` must be unique.
    pub fn begin_resumable(kv: &Kv, id: u64, label: Bytes) -> Result<Import, StorageError> {
        let file_label = format!("{FILE_LABEL}{id:016x}");
        let mut import =
            Import::of_store(StagingStore::begin(kv.disk(), kv.options().clone(), file_label)?);
        import.staging.file.is_kept = !IS_ROCKSDB;
        import.resumption = Some(Resumption { label, position: StreamPosition::default() });
        Ok(import)
    }

    /// Returns the import that an earlier process has left, with its label. Removes those that cannot be continued.
    pub fn find_interrupted(kv: &Kv) -> Option<(Import, Bytes)> {
        let names = kv.disk().list().ok()?.into_iter().filter(|name| is_resumable_file(name));
        let mut imports =
            Vec::from_iter(names.filter_map(|name| reopen(kv.disk(), kv.options(), name)));
        let mut import = imports.pop()?;
        import.staging.file.is_kept = true;
        let label = import.resumption.as_ref()?.label.clone();
        Some((import, label))
    }

    /// Returns the position of a resumable import.
    pub fn position(&self) -> Option<&StreamPosition> {
        Some(&self.resumption.as_ref()?.position)
    }

    /// Returns whether the last chunk has arrived.
    pub fn is_complete(&self) -> bool {
        self.validator.metadata.is_some()
    }

    /// Makes the position durable. A complete import has none, and keeps its last one until it is finished.
    pub fn save_position(&mut self) -> Result<(), StorageError> {
        if self.is_complete() { Ok(()) } else { self.staging.checkpoint() }
    }

    /// Aborts the import, and removes its file.
    pub fn discard(mut self) {
        self.staging.file.is_kept = false;
    }
}

pub(super) fn is_resumable_file(name: &str) -> bool {
    !IS_ROCKSDB
        && name.strip_prefix(INCOMING_PREFIX).is_some_and(|rest| rest.starts_with(FILE_LABEL))
        && name.ends_with(".db")
}

/// Opens the file of an import. It is removed on failure, and when the result is dropped.
fn reopen(disk: &Arc<dyn Disk>, options: &StoreOptions, name: String) -> Option<Import> {
    let mut import = Import::of_store(StagingStore::open(disk, options.clone(), name).ok()?);
    let stored = import.staging.store.snapshot().get(SYSTEM, KEY).ok()??;
    let resumption: Resumption = codec::decode(&stored).ok()?;
    import.validator = StreamValidator::at(&resumption.position);
    import.resumption = Some(resumption);
    Some(import)
}

impl Export {
    /// Continues the stream of `state` after `position`. Each chunk is the same as without the interruption.
    pub fn resume(state: KvSnapshot, position: &StreamPosition) -> Export {
        let mut export = Export::new(state);
        export.chunk_bytes = CHUNK_BYTES >> knobs::get().snapshot_chunk_shift;
        if position.chunks == 0 {
            return export;
        }
        // Only the last chunk of records is short.
        let has_all_records =
            position.chunks > 1 && position.last_chunk_bytes < export.chunk_bytes as u64;
        export.next_kind = if has_all_records { TRAILER } else { RECORDS };
        export.crc = crc32fast::Hasher::new_with_initial(position.crc);
        export.records = position.records;
        if let Some((last_tree, key)) = &position.last_record
            && let Some(tree) = export.trees.nth(usize::from(*last_tree))
        {
            let bounds = Bounds {
                start: Bound::Excluded(Bytes::copy_from_slice(key)),
                end: Bound::Unbounded,
            };
            export.range = Some((tree, export.state.entries_within(tree, bounds)));
        }
        if planted(PlantedBug::ResumedAtWrongKey) {
            export.range = None;
        } else {
            export.total_records = Some(export.state.entry_count());
        }
        export
    }
}
