//! Import of an etcd snapshot: a real bbolt file with patched pages is restored into a data directory.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use conure_storage::storage::backup::etcd::{EtcdImportOptions, import_etcd};
use conure_storage::storage::backup::restore::NewNode;
use conure_storage::storage::bolt::page::{Header, Meta};
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::kv::Kv;
use conure_storage::storage::store::StoreOptions;
use conuredb::types::ClusterId;

use super::patch::patches;
use super::store::read_all;

static SNAPSHOT_FILE: &[u8] = include_bytes!("../../tests/etcd/snapshot/saved.db");

const PAGE_BYTES: usize = 4_096;

/// The end of a meta page's fields, the last of which is its checksum.
const META_END: usize = size_of::<Header>() + size_of::<Meta>();
const META_CHECKSUM_OFFSET: usize = META_END - 8;

/// Imports the patched file, and reads the whole resulting store.
pub fn decode(input: &[u8]) {
    // Strip the snapshot's trailing checksum, which a plain database file does not have.
    let mut file = SNAPSHOT_FILE[..SNAPSHOT_FILE.len() - 32].to_vec();
    let pages = file.len() / PAGE_BYTES;
    for patch in patches(input) {
        let start = patch.target_index(pages) * PAGE_BYTES;
        patch.apply(&mut file[start..start + PAGE_BYTES]);
    }
    for start in [0, PAGE_BYTES] {
        let hash = fnv(&file[start + size_of::<Header>()..start + META_CHECKSUM_OFFSET]);
        file[start + META_CHECKSUM_OFFSET..start + META_END].copy_from_slice(&hash.to_le_bytes());
    }
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let options = StoreOptions { cache_bytes: 1 << 20 };
    let node = NewNode {
        name: "node1".into(),
        node_id: 1,
        cluster_id: ClusterId(1),
        membership: Bytes::new(),
        now_ms: 1_800_000_000_000,
    };
    if import_etcd(
        &disk,
        EtcdImportOptions { store: options.clone(), ..Default::default() },
        &node,
        Cursor::new(file),
    )
    .is_ok()
    {
        let kv = Kv::open(disk, options).expect("failed to open the restored store");
        read_all(&kv.reader().snapshot());
    }
}

/// Computes 64-bit FNV-1a, the checksum of bbolt's meta pages.
fn fnv(bytes: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, add)
}
