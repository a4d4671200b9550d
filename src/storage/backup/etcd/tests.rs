//! Tests with synthetic etcd snapshots: data that exceed ConureDB's limits, and edge cases.

use std::io::Cursor;

use bytes::Bytes;

use super::*;
use crate::storage::bolt::fixtures::{branch, bucket, file, inline, leaf};
use crate::storage::bolt::page::{Header, IS_BUCKET};
use crate::storage::disk::MemDisk;
use crate::storage::kv::Kv;
use crate::types::{ClusterId, Key};

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

const LEASE: i64 = 77;

fn change(revision: u64, ordinal: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &ordinal.to_be_bytes()].concat()
}

fn put(revision: u64, ordinal: u64, key: &[u8], value: &[u8], lease: i64) -> (Vec<u8>, Vec<u8>) {
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    let number = revision as i64;
    let record =
        KeyValue { key, create_revision: number, mod_revision: number, version: 1, value, lease };
    let mut message = Vec::new();
    record.write(&mut message);
    (change(revision, ordinal), message)
}

fn delete(revision: u64, key: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let mut message = Vec::new();
    KeyValue { key: Bytes::copy_from_slice(key), ..KeyValue::default() }.write(&mut message);
    ([&change(revision, 0)[..], b"t"].concat(), message)
}

/// Imports a snapshot that has these changes and one lease, and was last compacted at `compacted`.
fn import(changes: &Pairs, compacted: u64) -> (MemDisk, Result<FromEtcd, RestoreError>) {
    import_with(changes, compacted, Vec::new(), Vec::new())
}

fn import_with(
    changes: &Pairs,
    compacted: u64,
    auth: Pairs,
    extension: Pairs,
) -> (MemDisk, Result<FromEtcd, RestoreError>) {
    let lease = bolt::Lease { id: LEASE, ttl: 60 }.write();
    let leaf_of = |pairs: &[(Vec<u8>, Vec<u8>)]| {
        leaf(&Vec::from_iter(pairs.iter().map(|(key, value)| (&key[..], &value[..], 0))))
    };
    let small = |pairs: Pairs| inline(&leaf_of(&pairs));
    // Page 2 lists the buckets, and page 3 the leaves of the changes.
    let buckets = [
        (&b"auth"[..], small(auth)),
        (b"conuredb", small(extension)),
        (b"key", if changes.is_empty() { small(Vec::new()) } else { bucket(3) }),
        (b"lease", small(vec![(LEASE.to_be_bytes().to_vec(), lease)])),
        (b"meta", small(vec![(b"finishedCompactRev".to_vec(), change(compacted, 0))])),
    ];
    let (mut pages, mut numbers, mut next) =
        (Vec::from_iter(changes.chunks(50_000).map(leaf_of)), Vec::new(), 4);
    for page in &pages {
        numbers.push(next);
        next += (size_of::<Header>() + page.2.len()).div_ceil(4_096) as u64;
    }
    let buckets = buckets.each_ref().map(|(name, value)| (*name, &value[..], IS_BUCKET));
    pages.splice(..0, [leaf(&buckets), branch(&numbers)]);
    let snapshot = Cursor::new(file(4_096, &pages));
    let disk = MemDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let (node_id, cluster_id, membership) = (1, ClusterId(1), Bytes::new());
    let node = NewNode { name: "node1".into(), node_id, cluster_id, membership, now_ms: 1_000_000 };
    (
        disk,
        import_etcd(
            &shared,
            EtcdImportOptions {
                store: StoreOptions { cache_bytes: 1 << 20 },
                ..Default::default()
            },
            &node,
            snapshot,
        )
        .map(|(summary, _)| summary),
    )
}

#[test]
fn all_limit_violations_are_reported_together_and_no_file_remains() {
    let mut changes = vec![
        put(2, 0, &[b'k'; MAX_KEY_BYTES], b"just fits", 0),
        put(3, 0, &[b'l'; MAX_KEY_BYTES + 1], b"", 0),
        put(4, 0, b"large", &vec![0; MAX_VALUE_BYTES + 1], 0),
        put(5, 0, b"was large", &vec![0; MAX_VALUE_BYTES + 1], 0),
        put(6, 0, b"was large", b"", 0),
    ];
    for number in 0..=MAX_LEASE_KEYS {
        changes.push(put(7, number, format!("of a lease/{number}").as_bytes(), b"", LEASE));
    }
    let (disk, refused) = import(&changes, 1);
    let refused = refused.expect_err("the snapshot exceeds several limits").to_string();
    for part in ["lll…\" of 4097 bytes", "\"large\" with a value of 67108865", "with 250001 keys"]
    {
        assert!(refused.contains(part), "{refused}");
    }
    assert!(!refused.contains("was large") && !refused.contains("kkk"), "{refused}");
    assert_eq!(disk.list().unwrap(), Vec::<String>::new());
}

#[test]
fn import_uses_the_compacted_revision_and_keeps_keys_of_missing_leases() {
    let (disk, summary) =
        import(&vec![put(2, 3, b"a", b"1", 999), put(3, 0, b"b", b"2", LEASE)], 9);
    let summary = summary.unwrap();
    assert_eq!((summary.revision, summary.keys, summary.leases), (9, 2, 1));
    let kv = Kv::open(Arc::new(disk), StoreOptions::default()).unwrap();
    let state = kv.reader().snapshot();
    assert_eq!((state.revision(), state.oldest_revision()), (9, 9));
    let expiry = |key: &'static [u8]| {
        let found = state.get(&Key::new(key).unwrap()).unwrap();
        found.expect("the key exists").end
    };
    let lease = LeaseId::new(LEASE as u64).unwrap();
    assert_eq!([expiry(b"a"), expiry(b"b")], [Expiry::Never, Expiry::WithLease(lease)]);
    let keys: Vec<Key> = state.lease_keys(lease, None).map(|key| key.unwrap()).collect();
    assert_eq!(keys, [Key::new(&b"b"[..]).unwrap()]);
}

#[test]
fn malformed_changes_are_reported_as_corruption() {
    let good = put(2, 0, b"a", b"1", 0);
    let later = put(5, 0, b"a", b"1", 0);
    for (expected, change) in [
        ("no revision", (b"short".to_vec(), good.1.clone())),
        ("no key", (good.0.clone(), b"\x10\x02".to_vec())),
        ("no key", (good.0.clone(), b"\x0a\xff\xff\xff\xff\x0f".to_vec())),
        ("a record cannot be decoded", (good.0.clone(), [&good.1[..], b"\xff"].concat())),
        ("a record cannot be decoded", (good.0.clone(), later.1)),
    ] {
        let refused = import(&vec![change], 1).1.expect_err(expected).to_string();
        assert!(refused.contains(expected), "{refused}");
    }
}

#[test]
fn a_revision_bump_raises_the_revision_and_adds_no_key() {
    let changes = vec![put(2, 0, b"a", b"1", 0), (change(1_000_000_002, 0), Vec::new())];
    let summary = import(&changes, 1).1.unwrap();
    assert_eq!((summary.revision, summary.keys), (1_000_000_002, 1));
}

#[test]
fn only_long_keys_that_are_live_are_refused() {
    let long = |last: u8| [&[b'k'; MAX_KEY_BYTES][..], &[last]].concat();
    let mut changes = vec![
        put(2, 0, &long(1), b"", 0),
        put(3, 0, &long(1)[..MAX_KEY_BYTES], b"", 0),
        delete(4, &long(1)),
        // A compaction keeps the tombstones of its own revision.
        delete(5, &long(2)),
    ];
    let summary = import(&changes, 1).1.expect("no long key is live");
    assert_eq!((summary.revision, summary.keys), (5, 1));

    changes.extend([put(6, 0, &long(1), b"", 0), put(7, 0, &long(2), b"", 0), delete(8, &long(2))]);
    let refused = import(&changes, 1).1.expect_err("one is live").to_string();
    assert!(refused.contains("of 4097 bytes"), "{refused}");
}

#[test]
fn bump_counts_from_the_saved_revision_unless_etcd_has_run_on_the_file() {
    let own = bolt::Extension {
        quotas: Vec::new(),
        revision: 500,
        clock_ms: 0,
        clock_ahead_ms: 0,
        access: Default::default(),
    };
    let own = vec![(b"v1".to_vec(), crate::codec::encode(&own).unwrap())];
    let changes = vec![put(2, 0, b"k", b"v", 0), (change(1_002, 0), Vec::new())];
    for (auth, revision) in
        [(Vec::new(), 1_500), (vec![(b"authRevision".to_vec(), vec![0; 8])], 1_002)]
    {
        assert_eq!(import_with(&changes, 500, auth, own.clone()).1.unwrap().revision, revision);
    }
}
