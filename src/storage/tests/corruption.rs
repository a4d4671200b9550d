//! Corruption tests: flipped bits, lost and misdirected writes, torn meta pages and foreign files.

use super::crash::populated_disk;
use super::*;
use crate::storage::btree::node::{NodeMut, Summary, Totals};
use crate::storage::migrate::formats::Formats;
use crate::storage::pages::cache::pin;
use crate::storage::pages::page::PAGE_BYTES;

/// Opens a corrupted disk image and reads all of it. The data must be correct or be rejected as corrupt, never wrong.
/// Returns whether the corruption was detected.
fn is_detected(image: BTreeMap<String, Vec<u8>>, model: &Model, context: &str) -> bool {
    let disk = MemDisk::from_contents(image);
    let read = open(&disk).and_then(|mut store| {
        let found = contents(&store.snapshot())?;
        store.check()?;
        Ok(found)
    });
    match read {
        Ok(found) => {
            assert!(&found == model, "{context}: returned wrong data");
            false
        }
        Err(error) => {
            assert!(error.is_corrupt(), "{context}: {error}");
            assert!(error.to_string().contains("memory:conure.db"), "{error}");
            true
        }
    }
}

#[test]
fn bit_flip_in_any_live_page_is_detected() {
    let (disk, model) = populated_disk();
    let good = disk.contents();
    let live = open(&disk).unwrap().stats().live_bytes / PAGE_BYTES as u64;
    let rng = &mut rng(23);
    let mut detected = std::collections::BTreeSet::new();
    // Skip the meta pages: if one is corrupt, as after a torn write, the store uses the other.
    for sector in 2 * PAGE_BYTES / 512..good[FILE].len() / 512 {
        let mut bad = good.clone();
        let byte = sector * 512 + rng.random_range(0..512);
        bad.get_mut(FILE).unwrap()[byte] ^= 1 << rng.random_range(0..8);
        if is_detected(bad, &model, &format!("byte {byte}")) {
            detected.insert(byte / PAGE_BYTES);
        }
    }
    assert_eq!(detected.len() as u64, live - 2, "expected every live page except the meta pages");
}

#[test]
fn lost_and_misdirected_writes_are_detected() {
    let (disk, model) = populated_disk();
    let old = disk.contents();
    let mut store = open(&disk).unwrap();
    let rewritten: Model = model.keys().map(|key| (key.clone(), vec![9; 300])).collect();
    for _ in 0..2 {
        // Twice, so that the pages of the first state are overwritten.
        put_all(&mut store, rewritten.iter().map(|(key, value)| (&key[..], &value[..])));
        checkpoint(&mut store).unwrap();
    }
    let new = disk.contents();
    let pages = new[FILE].len() / PAGE_BYTES;
    let old_pages = old[FILE].len() / PAGE_BYTES;
    let page = |number: usize| number * PAGE_BYTES..(number + 1) * PAGE_BYTES;
    let (mut lost, mut misdirected) = (0, 0);
    for number in 2..pages {
        if number < old_pages && old[FILE][page(number)] != new[FILE][page(number)] {
            let mut bad = new.clone();
            let before = &old[FILE][page(number)];
            bad.get_mut(FILE).unwrap()[page(number)].copy_from_slice(before);
            lost += usize::from(is_detected(bad, &rewritten, &format!("page {number} lost")));
        }
        let mut bad = new.clone();
        let other = &new[FILE][page(2 + (number + 1) % (pages - 2))];
        bad.get_mut(FILE).unwrap()[page(number)].copy_from_slice(other);
        misdirected +=
            usize::from(is_detected(bad, &rewritten, &format!("page {number} misdirected")));
    }
    assert!(lost > 10 && misdirected > 10, "{lost} and {misdirected}");
}

#[test]
fn one_torn_meta_page_falls_back_and_two_fail() {
    let (disk, model) = populated_disk();
    for meta in 0..2 {
        let mut torn = disk.contents();
        torn.get_mut(FILE).unwrap()[meta * PAGE_BYTES + 20] ^= 1;
        let store = open(&MemDisk::from_contents(torn)).unwrap();
        let found = contents(&store.snapshot()).unwrap();
        assert!(
            found == model || found.len() == model.len() / 2,
            "expected the current or the previous root"
        );
    }
    let mut torn = disk.contents();
    (0..2).for_each(|meta| torn.get_mut(FILE).unwrap()[meta * PAGE_BYTES + 20] ^= 1);
    let error = open(&MemDisk::from_contents(torn)).err().unwrap();
    assert!(matches!(error, StorageError::NoMeta { .. }), "{error}");
}

#[test]
fn foreign_newer_and_empty_files_have_specific_errors() {
    let open_error = |content: Vec<u8>| {
        open(&MemDisk::from_contents([(FILE.to_owned(), content)].into())).err().unwrap()
    };
    std::assert_matches!(
        open_error(b"SQLite format 3\0".repeat(1_000)),
        StorageError::Foreign { .. }
    );
    std::assert_matches!(open_error(vec![0; 3 * PAGE_BYTES]), StorageError::Foreign { .. });
    std::assert_matches!(open_error(Vec::new()), StorageError::NoMeta { .. });
    std::assert_matches!(open_error(b"RocksDB ".repeat(1_024)), StorageError::InRocksDb { .. });

    let disk = MemDisk::new();
    drop(open(&disk).unwrap());
    let mut newer = disk.contents().remove(FILE).unwrap();
    newer[8] = 13; // the first meta page's version; the checksum is fixed below
    let checksummed = [&newer[..12], &newer[16..512]].concat();
    newer[12..16].copy_from_slice(&crc32fast::hash(&checksummed).to_le_bytes());
    let error = open_error(newer);
    assert!(
        matches!(error, StorageError::OtherVersion { found: 13, supported: 12, .. }),
        "{error}"
    );
}

#[test]
fn corrupt_nodes_with_valid_checksum_never_panic() {
    use crate::storage::btree::node::Node;
    use crate::storage::pages::page::{reference, seal, verify};
    let (disk, _) = populated_disk();
    let file = &disk.contents()[FILE];
    let rng = &mut rng(24);
    let mut valid = 0;
    for round in 0..60_000 {
        let number = rng.random_range(2..file.len() / PAGE_BYTES);
        let mut page = file[number * PAGE_BYTES..(number + 1) * PAGE_BYTES].to_vec();
        // A node's structural bytes are concentrated at both ends. Half of the time, corrupt a byte near its start.
        for _ in 0..rng.random_range(1..4) {
            let within = if rng.random() { 28..100 } else { 28..PAGE_BYTES };
            page[rng.random_range(within)] = rng.random();
        }
        seal(&mut page);
        let at = reference(&page);
        if at.span != 1 || page[7] > 2 || verify(&page, at).is_err() {
            continue;
        }
        if Node::validate(&page).is_ok() {
            let node = Node::new(&page);
            assert!(node.used_bytes() <= PAGE_BYTES, "round {round}");
            let keys = node.keys();
            assert_eq!(node.cells(&keys).count(), node.count());
            let _ = node.search(&random_bytes(rng, 20));
            let _ = node.child_slot(&random_bytes(rng, 20));
            valid += 1;
        }
    }
    assert!(valid > 1_000, "{valid}");
}

#[test]
fn check_finds_wrong_totals() {
    let mut store = open(&MemDisk::new()).unwrap();
    let mut txn = store.begin();
    txn.set_format(Formats::NEWEST.store);
    (0..100_u8).for_each(|key| assert!(!txn.put(T, &[key], &[0; 200]).unwrap()));
    txn.commit().unwrap();
    store.check().unwrap();
    let mut txn = store.begin();
    let damage = |page: &mut [u8]| {
        assert!(NodeMut::new(page).set_summary(1, Summary::Known(Totals::default())))
    };
    txn.change(T, |draft, tree| {
        draft.edit(tree.root.unwrap(), &pin(), damage).map(|root| tree.root = Some(root))
    })
    .unwrap();
    txn.commit().unwrap();
    let error = store.check().unwrap_err().to_string();
    assert!(error.contains("the totals in its parent"), "{error}");
}
