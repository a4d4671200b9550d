//! Cases that the state machine's tests do not cover: ranges from both ends over uncommitted changes, and directories
//! that are missing, left over, corrupt or written by the other engine.
#![allow(clippy::disallowed_methods)] // the files are RocksDB's

use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::range::Source;
use super::{Range, Store};
use crate::storage::TreeId;
use crate::storage::disk::{Disk, FileDisk, MemDisk};
use crate::storage::error::StorageError;
use crate::storage::kv::FILE;
use crate::storage::store::cursor::Bounds;
use crate::storage::store::{self, StoreOptions};

/// The tree under test. It lies between two others, whose entries must not be visible.
const T: TreeId = TreeId::new(1);

fn open(disk: &Arc<dyn Disk>) -> Result<Store, StorageError> {
    Store::open(disk, FILE, StoreOptions { cache_bytes: 1 << 20 })
}

fn checkpoint(store: &mut Store) {
    if let Some(checkpoint) = store.begin_checkpoint().unwrap() {
        store.finish_checkpoint(checkpoint.write()).unwrap();
    }
}

fn folders(temp_dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(temp_dir).unwrap().map(|entry| entry.unwrap());
    let folders = entries.filter(|entry| entry.path().is_dir());
    let mut names: Vec<String> =
        folders.map(|folder| folder.file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Consumes a range, picking an end at random for each entry.
fn drain<S: Source>(mut range: Range<S>, rng: &mut StdRng) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut front, mut back) = (Vec::new(), Vec::new());
    loop {
        let (next, side) = match rng.random() {
            true => (range.next(), &mut front),
            false => (range.next_back(), &mut back),
        };
        match next {
            Some(entry) => {
                let (key, value) = entry.unwrap();
                side.push((key.to_vec(), value.to_vec()));
            }
            None => break,
        }
    }
    back.reverse();
    front.extend(back);
    front
}

#[test]
fn ranges_match_a_map_from_both_ends_with_uncommitted_changes() {
    for seed in 0..20 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let mut store = open(&disk).unwrap();
        let mut map = BTreeMap::<Vec<u8>, Vec<u8>>::new();
        for round in 0..30 {
            let before = map.clone();
            let mut txn = store.begin();
            for tree in [0, 2].map(TreeId::new) {
                txn.put(tree, &[round], b"another tree's").unwrap();
            }
            for _ in 0..rng.random_range(0..20) {
                let key = vec![rng.random_range(0..40); rng.random_range(0..3)];
                match rng.random_range(0..10) {
                    0..6 => {
                        let value = vec![round; rng.random_range(0..2_000)];
                        let was_present = txn.put(T, &key, &value).unwrap();
                        assert_eq!(was_present, map.insert(key, value).is_some(), "seed {seed}");
                    }
                    6..9 => {
                        let was_present = txn.delete(T, &key).unwrap();
                        assert_eq!(was_present, map.remove(&key).is_some(), "seed {seed}");
                    }
                    _ => {
                        let count = txn.delete_below(T, &key).unwrap();
                        let kept = map.split_off(&key);
                        assert_eq!(count, map.len() as u64, "seed {seed}");
                        map = kept;
                    }
                }
                let low = vec![rng.random_range(0..40)];
                let start = Bound::Excluded(low.clone().into());
                let found = txn.range(T, Bounds { start, ..Bounds::ALL }).unwrap();
                let mut expected = map.clone();
                expected.retain(|key, _| *key > low);
                assert!(drain(found, rng).into_iter().eq(expected), "seed {seed}");
                assert_eq!(txn.len(T).unwrap(), map.len() as u64);
            }
            if rng.random_ratio(3, 4) {
                txn.commit().unwrap();
            } else {
                map = before;
            }
            let found = drain(store.snapshot().range(T, Bounds::ALL), rng);
            assert!(found.into_iter().eq(map.clone()), "seed {seed}");
        }
    }
}

#[test]
fn each_engine_rejects_the_file_of_the_other() {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    drop(store::Store::open(&disk, FILE, StoreOptions::default()).unwrap());
    let error = open(&disk).err().expect("the B-tree's file should be refused");
    assert!(matches!(error, StorageError::NotInRocksDb { .. }), "{error}");

    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    drop(open(&disk).unwrap());
    let refused = store::Store::open(&disk, FILE, StoreOptions::default()).err();
    std::assert_matches!(refused, Some(StorageError::InRocksDb { .. }));
}

#[test]
fn unreferenced_directory_is_removed_after_its_last_reader() {
    let temp_dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(temp_dir.path()).unwrap());
    let mut old = open(&disk).unwrap();
    let mut txn = old.begin();
    txn.put(T, b"key", b"old").unwrap();
    txn.commit().unwrap();
    let pinned = old.snapshot();
    let received = Store::open(&disk, "incoming-1.db", StoreOptions::default()).unwrap();
    assert_eq!(folders(temp_dir.path()), ["rocks", "rocks-1"]);

    drop(received);
    disk.rename("incoming-1.db", FILE).unwrap();
    let new = open(&disk).unwrap();
    drop(old);
    assert_eq!(pinned.get(T, b"key").unwrap().as_deref(), Some(&b"old"[..]));
    assert_eq!(folders(temp_dir.path()), ["rocks", "rocks-1"]);
    drop(pinned);
    assert_eq!(folders(temp_dir.path()), ["rocks-1"]);

    // A crash leaves a directory whose pointer file was never written.
    drop(new);
    fs::create_dir(temp_dir.path().join("rocks-7")).unwrap();
    let _new = open(&disk).unwrap();
    assert_eq!(folders(temp_dir.path()), ["rocks-1"]);
}

#[test]
fn missing_directory_and_flipped_bytes_are_corruption() {
    let temp_dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(temp_dir.path()).unwrap());
    let mut store = open(&disk).unwrap();
    let rng = &mut StdRng::seed_from_u64(1);
    let mut txn = store.begin();
    for key in 0..100_u8 {
        let mut value = vec![0; 1_000];
        rng.fill(&mut value[..]);
        txn.put(T, &[key], &value).unwrap();
    }
    txn.commit().unwrap();
    checkpoint(&mut store);
    drop(store);

    let rocks = temp_dir.path().join("rocks");
    let files = fs::read_dir(&rocks).unwrap().map(|file| file.unwrap().path());
    for file in files.filter(|file| file.extension().is_some_and(|it| it == "sst")) {
        let mut bytes = fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&file, bytes).unwrap();
    }
    let store = open(&disk).expect("only the middle of each file is corrupt");
    let refused = store.snapshot().range(T, Bounds::ALL).find_map(Result::err);
    assert!(refused.is_some_and(|error| error.is_corrupt()));
    assert!(store.reader().damage().is_some());
    drop(store);

    fs::remove_dir_all(&rocks).unwrap();
    assert!(open(&disk).is_err_and(|error| error.is_corrupt()));
}
