//! Snapshot reception: the chunks of a real snapshot, patched, with a recomputed checksum.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use conure_storage::storage::backup::{Export, Import};
use conure_storage::storage::disk::MemDisk;
use conure_storage::storage::kv::{Kv, KvSnapshot};
use conure_storage::storage::store::StoreOptions;

use super::patch::patches;
use super::store::{populated_store, read_all};

static CHUNKS: LazyLock<Vec<Vec<u8>>> =
    LazyLock::new(|| export(populated_store().0.reader().snapshot()));

pub fn decode(input: &[u8]) {
    install_patched(CHUNKS.clone(), input);
}

pub fn export(state: KvSnapshot) -> Vec<Vec<u8>> {
    let mut export = Export::new(state);
    std::iter::from_fn(|| export.next_chunk().expect("MemDisk does not fail")).collect()
}

/// Imports the patched chunks, installs the snapshot and reads all of it.
pub fn install_patched(mut chunks: Vec<Vec<u8>>, input: &[u8]) {
    let count = chunks.len();
    for patch in patches(input) {
        patch.apply(&mut chunks[patch.target_index(count)]);
    }
    let mut crc = crc32fast::Hasher::new();
    let (last, before) = chunks.split_last_mut().expect("a snapshot has at least one chunk");
    before.iter().for_each(|chunk| crc.update(chunk));
    let end = last.len() - 4;
    crc.update(&last[..end]);
    last[end..].copy_from_slice(&crc.finalize().to_le_bytes());

    let options = StoreOptions { cache_bytes: 1 << 20 };
    let mut kv = Kv::open(Arc::new(MemDisk::new()), options)
        .expect("failed to open a store on an empty disk");
    let mut import = Import::begin(&kv, 1).expect("MemDisk does not fail");
    for (sequence, chunk) in chunks.into_iter().enumerate() {
        if import.apply_chunk(sequence as u64, Bytes::from(chunk)).is_err() {
            return;
        }
    }
    if import.finish().is_ok() && import.install(&mut kv).is_ok() {
        read_all(&kv.reader().snapshot());
    }
}
