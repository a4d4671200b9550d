//! ConureDB's engine: the B-tree of `conure.db` for loads and reads, and the state machine ([`machine`]) for batches.

mod machine;

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use conure_storage::storage::TreeId;
use conure_storage::storage::backup::Export;
use conure_storage::storage::disk::{Disk, FileDisk};
use conure_storage::storage::kv::layout::{KvMetadata, RECORD_HEAD_BYTES, encode_record_head};
use conure_storage::storage::kv::{FILE, Kv, KvSnapshot};
use conure_storage::storage::store::cursor::Bounds;
use conure_storage::storage::store::snapshot::{Reader, Snapshot};
use conure_storage::storage::store::txn::PREFETCH_KEYS;
use conure_storage::storage::store::{Store, StoreOptions};
use conuredb::types::{KeyRange, Record};

pub use self::machine::ConureMachine;
use super::{Options, Order, Pair, Tree, ValueVisitor, View};
use crate::error::EngineError;

/// The tree that is loaded and read. In the state machine's file it holds the records.
const TREE: TreeId = TreeId::new(0);

/// The file of plain key-value pairs, without ConureDB's per-record headers, so that it is comparable to the files of
/// the other engines. When the state machine is first opened, the file is converted to its format, which has these
/// headers.
const PLAIN_FILE: &str = "plain.db";

/// Returns the directory of the tree's file, which excludes the log.
pub fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}

fn disk(dir: &Path) -> Result<Arc<dyn Disk>, EngineError> {
    Ok(Arc::new(FileDisk::open(data_dir(dir))?))
}

fn store_options(options: Options) -> StoreOptions {
    StoreOptions { cache_bytes: options.cache_bytes }
}

pub struct ConureTree {
    store: Store,
    reader: Reader,
    /// The size of the header before each value.
    header_len: usize,
}

impl ConureTree {
    pub fn open(dir: &Path, options: Options) -> Result<ConureTree, EngineError> {
        let disk = disk(dir)?;
        let (file, header_len) = match disk.list()?.iter().any(|name| name == FILE) {
            true => (FILE, RECORD_HEAD_BYTES),
            false => (PLAIN_FILE, 0),
        };
        let store = Store::open(&disk, file, store_options(options))?;
        Ok(ConureTree { reader: store.reader(), store, header_len })
    }
}

/// Converts the plain tree to the state machine's file, unless that exists.
fn convert_to_records(disk: &Arc<dyn Disk>, options: Options) -> Result<(), EngineError> {
    let names = disk.list()?;
    let has = |file: &str| names.iter().any(|name| name == file);
    if has(FILE) || !has(PLAIN_FILE) {
        return Ok(());
    }
    let plain = Store::open(disk, PLAIN_FILE, store_options(options))?;
    let mut store = Store::open(disk, FILE, store_options(options))?;
    let record = Record { create_revision: 1, mod_revision: 1, version: 1, ..Record::default() };
    let (header, len) = encode_record_head(&record.into());
    let mut txn = store.begin();
    for pair in plain.snapshot().range(TREE, Bounds::ALL) {
        let (key, value) = pair?;
        txn.put_parts(TREE, &key, &header[..len], &value)?;
    }
    // As if one command had written all records, and its history had been trimmed.
    txn.set_metadata(KvMetadata { revision: 1, trimmed: 1, ..KvMetadata::default() }.encode());
    txn.commit()?;
    checkpoint(&mut store)?;
    Ok(disk.remove(PLAIN_FILE)?)
}

fn checkpoint(store: &mut Store) -> Result<(), EngineError> {
    if let Some(checkpoint) = store.begin_checkpoint()? {
        store.finish_checkpoint(checkpoint.write())?;
    }
    Ok(())
}

impl Tree for ConureTree {
    fn load(
        &mut self,
        pairs: &mut dyn Iterator<Item = Pair>,
        order: Order,
    ) -> Result<(), EngineError> {
        let mut txn = self.store.begin();
        loop {
            let batch: Vec<Pair> = (&mut *pairs).take(PREFETCH_KEYS).collect();
            if batch.is_empty() {
                break;
            }
            // Prefetch as the state machine does for a batch. Sorted keys need no prefetching, because they all go to
            // the last leaf.
            if let Order::Random = order {
                let keys: Vec<&[u8]> = batch.iter().map(|pair| &pair.key[..]).collect();
                txn.prefetch(TREE, &keys)?;
            }
            for Pair { key, value } in &batch {
                txn.put(TREE, key, value)?;
            }
        }
        txn.commit()?;
        checkpoint(&mut self.store)
    }

    fn view(&self) -> Result<Box<dyn View + '_>, EngineError> {
        Ok(Box::new(self.reader.snapshot()))
    }

    fn get_fresh(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        self.reader.peek().read(TREE, key, |value| visit(&value[self.header_len..]))?;
        Ok(())
    }
}

impl View for Snapshot {
    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        self.read(TREE, key, visit)?;
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        limit: usize,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), EngineError> {
        let range = KeyRange { start: Bytes::copy_from_slice(start), end: None };
        let mut remaining = limit;
        let result = self.range(TREE, range).visit(|entry| {
            // Small values are borrowed in place; large ones must be read.
            if entry.head().len() == entry.value_len() {
                visit(entry.key, entry.head());
            } else {
                match entry.value() {
                    Ok(value) => visit(entry.key, &value.into_bytes()),
                    Err(error) => return ControlFlow::Break(Err(error)),
                }
            }
            remaining -= 1;
            if remaining == 0 { ControlFlow::Break(Ok(())) } else { ControlFlow::Continue(()) }
        });
        Ok(result?.unwrap_or(Ok(()))?)
    }
}

/// The file in [`data_dir`] that holds the whole state.
pub const STATE_FILE: &str = FILE;

/// Opens the state machine's file and returns a snapshot of it.
pub fn open_state(dir: &Path, options: Options) -> Result<KvSnapshot, EngineError> {
    Ok(Kv::open(disk(dir)?, store_options(options))?.reader().snapshot())
}

/// Streams a snapshot in the format in which it is sent to another node.
pub fn stream_snapshot(
    state: &KvSnapshot,
    sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> Result<(), EngineError> {
    let mut export = Export::new(state.clone());
    while let Some(chunk) = export.next_chunk()? {
        sink(&chunk)?;
    }
    Ok(())
}
