//! The B-tree file: a real file with patched pages and recomputed checksums.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use conure_storage::storage::backup::Export;
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::inspect::survey::survey;
use conure_storage::storage::kv::{self, ChangeId, Entry, Kv, KvSnapshot, Payload};
use conure_storage::storage::store::StoreOptions;
use conuredb::types::{Command, Condition, Key, KeyRange, Lifetime, LogId, Operation, RequestId};

use super::patch::patches;

const PAGE_BYTES: usize = 4_096;

/// Bytes of a meta page that its checksum covers.
const META_BYTES: usize = 512;

/// A valid file with every kind of page, and the byte range of each extent (a page or a run of pages with one
/// checksum).
struct Base {
    file: Vec<u8>,
    extents: Vec<(usize, usize)>,
}

static BASE: LazyLock<Base> = LazyLock::new(|| {
    let disk = populated_store().1;
    let file = disk.contents().remove(kv::FILE).expect("the store file exists");
    let mut extents = vec![(0, PAGE_BYTES), (PAGE_BYTES, 2 * PAGE_BYTES)];
    let mut offset = 2 * PAGE_BYTES;
    while offset + PAGE_BYTES <= file.len() {
        let is_page = file[offset + 4..offset + 6] == *b"CB";
        let span = file[offset + 24..offset + 28].try_into().map(u32::from_le_bytes);
        let span = if is_page { span.expect("the slice has four bytes") as usize } else { 1 };
        let end = (offset + span.max(1) * PAGE_BYTES).min(file.len());
        extents.push((offset, end));
        offset = end;
    }
    Base { file, extents }
});

fn options() -> StoreOptions {
    StoreOptions { cache_bytes: 1 << 20 }
}

fn key(text: String) -> Key {
    Key::new(text.into_bytes()).expect("the key is valid")
}

fn entry(index: u64, operation: Operation) -> Entry {
    let request_id = Some(RequestId { client: format!("c{}", index % 7), sequence: index });
    let command = Command { time_ms: 1_000 + index, request_id, operation };
    Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) }
}

/// Builds a checkpointed store with long keys, large values, deletions, TTLs and sessions. It has no leases and no KVS
/// data.
pub fn populated_store() -> (Kv, MemDisk) {
    let disk = MemDisk::new();
    let mut kv = Kv::open(Arc::new(disk.clone()), options())
        .expect("failed to open a store on an empty disk");
    let put = |number: u64| {
        let long = if number.is_multiple_of(40) { "k".repeat(1_500) } else { String::new() };
        let len = if number.is_multiple_of(30) { 9_000 } else { 30 };
        Operation::Put {
            key: key(format!("key/{:03}{long}", number % 90)),
            value: Bytes::from(vec![number as u8; len]),
            condition: Condition::None,
            lifetime: match number % 5 {
                0 => Lifetime::Ttl { ms: 60_000 },
                _ => Lifetime::Unbounded,
            },
        }
    };
    let mut entries: Vec<Entry> = (1..=160).map(|index| entry(index, put(index))).collect();
    let range = KeyRange::prefix("key/01");
    entries.push(entry(161, Operation::DeleteRange { range }));
    let names = Bytes::from_static(b"n1 n2 n3");
    let membership = Payload::Membership { entry: names, members: vec![1, 2, 3] };
    entries.push(Entry { id: LogId { term: 1, index: 162 }, payload: membership });
    for batch in entries.chunks(40) {
        kv.apply(batch.to_vec()).expect("MemDisk does not fail");
        let checkpoint = kv.begin_checkpoint().expect("MemDisk does not fail");
        let checkpoint = checkpoint.expect("there are changes to checkpoint");
        kv.finish_checkpoint(checkpoint.write()).expect("MemDisk does not fail");
    }
    (kv, disk)
}

/// Opens the patched file, and reads it through every read path.
pub fn decode(input: &[u8]) {
    let Base { file, extents } = &*BASE;
    let mut file = file.clone();
    for patch in patches(input) {
        let (start, end) = extents[patch.target_index(extents.len())];
        patch.apply(&mut file[start..end]);
        update_checksum(&mut file[start..end], start);
    }
    let disk = MemDisk::from_contents(BTreeMap::from([(kv::FILE.to_string(), file)]));
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let _ = survey(&shared, &|_, _| {});
    if let Ok(kv) = Kv::open(shared, options()) {
        read_all(&kv.reader().snapshot());
    }
}

/// Recomputes the checksum of an extent.
fn update_checksum(bytes: &mut [u8], start: usize) {
    if start < 2 * PAGE_BYTES {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&bytes[..12]);
        hasher.update(&bytes[16..META_BYTES]);
        bytes[12..16].copy_from_slice(&hasher.finalize().to_le_bytes());
    } else {
        let checksum = crc32fast::hash(&bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
    }
}

/// Reads a state through every read path.
pub fn read_all(state: &KvSnapshot) {
    let mut export = Export::new(state.clone());
    while let Ok(Some(_)) = export.next_chunk() {}
    for reverse in [false, true] {
        let records = state.records(&KeyRange::default(), reverse, reverse);
        let _ = records.take_while(Result::is_ok).count();
    }
    let _ = (state.plain_digest(), state.data_size());
    let _ = state.applied_state();
    let _ = state.next_deadline_ms();
    if let Ok(changes) = state.changes(1, true) {
        let _ = changes.take_while(Result::is_ok).count();
    }
    for number in 0..5 {
        let key = key(format!("key/{:03}", number * 17));
        let _ = state.get(&key);
        let _ = state.get_at(&key, state.revision() / 2);
        if let Ok(versions) = state.versions(&key, ChangeId::after_revision(state.revision())) {
            let _ = versions.take_while(Result::is_ok).count();
        }
    }
}
