//! The project's engine: the tree of `conure.db` for loads and reads, and the state machine ([`machine`]) for batches.

mod machine;

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use conuredb::storage::TreeId;
use conuredb::storage::backup::Export;
use conuredb::storage::cursor::Bounds;
use conuredb::storage::disk::{Disk, FileDisk};
use conuredb::storage::kv::layout::{KvMetadata, RECORD_HEAD_BYTES, encode_record_head};
use conuredb::storage::kv::{FILE, Kv, KvSnapshot};
use conuredb::storage::snapshot::{Reader, Snapshot};
use conuredb::storage::store::{Store, StoreOptions};
use conuredb::storage::txn::PREFETCH_KEYS;
use conuredb::types::{End, KeyRange, Record};

pub use self::machine::ConureMachine;
use super::{Options, Order, Pair, Seen, Tree, View};
use crate::error::Failure;

/// The tree that is loaded and read, which in the state machine's file is that of the records.
const TREE: TreeId = TreeId::new(0);

/// The file of a tree that has the pairs of the run as they are. The state machine's records have a
/// head each, which no other engine stores; its file is made of this one when it is first opened.
const PLAIN_FILE: &str = "plain.db";

/// Where the tree's file is, without the log.
pub fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}

fn disk(dir: &Path) -> Result<Arc<dyn Disk>, Failure> {
    Ok(Arc::new(FileDisk::open(data_dir(dir))?))
}

fn store_options(options: Options) -> StoreOptions {
    StoreOptions { cache_bytes: options.cache_bytes }
}

pub struct ConureTree {
    store: Store,
    reader: Reader,
    /// Bytes before each value.
    head_len: usize,
}

impl ConureTree {
    pub fn open(dir: &Path, options: Options) -> Result<ConureTree, Failure> {
        let disk = disk(dir)?;
        let (file, head_len) = match disk.list()?.iter().any(|name| name == FILE) {
            true => (FILE, RECORD_HEAD_BYTES),
            false => (PLAIN_FILE, 0),
        };
        let store = Store::open(&disk, file, store_options(options))?;
        Ok(ConureTree { reader: store.reader(), store, head_len })
    }
}

/// Makes the state machine's file of the plain tree, unless it is there.
fn make_records(disk: &Arc<dyn Disk>, options: Options) -> Result<(), Failure> {
    let names = disk.list()?;
    let has = |file: &str| names.iter().any(|name| name == file);
    if has(FILE) || !has(PLAIN_FILE) {
        return Ok(());
    }
    let plain = Store::open(disk, PLAIN_FILE, store_options(options))?;
    let mut store = Store::open(disk, FILE, store_options(options))?;
    let record = Record {
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        end: End::Never,
        value: Bytes::new(),
    };
    let (head, len) = encode_record_head(&record.into());
    let mut txn = store.begin();
    for pair in plain.snapshot().range(TREE, Bounds::ALL) {
        let (key, value) = pair?;
        txn.put_parts(TREE, &key, &head[..len], &value)?;
    }
    // As if one command had written all of them, and its changes were trimmed since.
    txn.set_metadata(KvMetadata { revision: 1, trimmed: 1, ..KvMetadata::default() }.encode());
    txn.commit()?;
    checkpoint(&mut store)?;
    Ok(disk.remove(PLAIN_FILE)?)
}

fn checkpoint(store: &mut Store) -> Result<(), Failure> {
    if let Some(checkpoint) = store.begin_checkpoint()? {
        store.finish_checkpoint(checkpoint.write())?;
    }
    Ok(())
}

impl Tree for ConureTree {
    fn load(&mut self, pairs: &mut dyn Iterator<Item = Pair>, order: Order) -> Result<(), Failure> {
        let mut txn = self.store.begin();
        loop {
            let window: Vec<Pair> = (&mut *pairs).take(PREFETCH_KEYS).collect();
            if window.is_empty() {
                break;
            }
            // As the state machine does with a batch. Keys in order all go to the last leaf.
            if let Order::Random = order {
                let keys: Vec<&[u8]> = window.iter().map(|pair| &pair.key[..]).collect();
                txn.prefetch(TREE, &keys)?;
            }
            for Pair { key, value } in &window {
                txn.put(TREE, key, value)?;
            }
        }
        txn.commit()?;
        checkpoint(&mut self.store)
    }

    fn view(&self) -> Result<Box<dyn View + '_>, Failure> {
        Ok(Box::new(self.reader.snapshot()))
    }

    fn get_fresh(&self, key: &[u8], seen: Seen<'_>) -> Result<(), Failure> {
        self.reader.peek().read(TREE, key, |value| seen(&value[self.head_len..]))?;
        Ok(())
    }
}

impl View for Snapshot {
    fn get(&self, key: &[u8], seen: Seen<'_>) -> Result<(), Failure> {
        self.read(TREE, key, seen)?;
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        limit: usize,
        seen: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), Failure> {
        let range = KeyRange { start: Bytes::copy_from_slice(start), end: None };
        let mut left = limit;
        let walked = self.range(TREE, range).visit(|entry| {
            // Short values are lent where they lie; long ones are read.
            if entry.head().len() == entry.value_len() {
                seen(entry.key, entry.head());
            } else {
                match entry.value() {
                    Ok(value) => seen(entry.key, &value.into_bytes()),
                    Err(error) => return ControlFlow::Break(Err(error)),
                }
            }
            left -= 1;
            if left == 0 { ControlFlow::Break(Ok(())) } else { ControlFlow::Continue(()) }
        });
        Ok(walked?.unwrap_or(Ok(()))?)
    }
}

/// The file of [`data_dir`] with all of the state.
pub const STATE_FILE: &str = FILE;

/// The state that a machine left, pinned.
pub fn open_state(dir: &Path, options: Options) -> Result<KvSnapshot, Failure> {
    Ok(Kv::open(disk(dir)?, store_options(options))?.reader().snapshot())
}

/// Sends a state as it goes to another node.
pub fn stream(
    state: &KvSnapshot,
    to: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> Result<(), Failure> {
    let mut export = Export::new(state.clone());
    while let Some(piece) = export.next_piece()? {
        to(&piece)?;
    }
    Ok(())
}
