//! Compressed values, their lengths and their dictionary: a real snapshot of them, patched, with a recomputed checksum.

use std::sync::{Arc, LazyLock};

use conure_storage::storage::disk::MemDisk;
use conure_storage::storage::kv::{Entry, Kv};
use conure_storage::storage::store::StoreOptions;
use conuredb::types::{
    Command, Compression, Condition, Key, Lifetime, LogId, NEWEST_LEVEL, Operation,
};

use super::snapshot::{export, install_patched};

const KEYS: u64 = 120;

/// The chunks of a store with records and history, compressed with and without a dictionary.
static BASE: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let mut kv =
        Kv::open(Arc::new(MemDisk::new()), StoreOptions::default()).expect("MemDisk does not fail");
    let raise = Operation::Raise { level: NEWEST_LEVEL };
    kv.apply([entry(0, raise)].into_iter().chain((1..=KEYS).map(put)).collect())
        .expect("MemDisk does not fail");
    kv.set_compression(Compression::Dictionary);
    let mut recompression = kv.begin_recompression().expect("MemDisk does not fail");
    while let Some(mut job) = recompression {
        job.prepare().expect("MemDisk does not fail");
        recompression = kv.commit_recompression(job).expect("MemDisk does not fail");
    }
    assert_eq!(kv.reader().snapshot().dictionary_count().ok(), Some(1));
    kv.set_compression(Compression::Value);
    kv.apply((KEYS + 1..KEYS + 20).map(put).collect()).expect("MemDisk does not fail");
    export(kv.reader().snapshot())
});

pub fn decode(input: &[u8]) {
    install_patched(BASE.clone(), input);
}

fn entry(index: u64, operation: Operation) -> Entry {
    Entry {
        id: LogId { term: 1, index },
        payload: Command { time_ms: 0, request_id: None, operation }.into(),
    }
}

fn put(index: u64) -> Entry {
    let value =
        String::from_iter((0..40_u64).map(|field| format!("field {}: {index}, ", field.pow(7))));
    let key = Key::new(format!("key/{}", index % KEYS)).expect("the key is valid");
    entry(
        index,
        Operation::Put {
            key,
            value: value.into(),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        },
    )
}
