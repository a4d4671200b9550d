//! Checks written pages against bbolt's consistency rules, and the contents of the buckets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use zerocopy::FromBytes;

use super::*;
use crate::storage::bolt::page::{BRANCH, BranchElement, Header, LEAF, LeafElement};
use crate::storage::cancellation;
use crate::storage::disk::MemDisk;
use crate::storage::kv::{Entry, Kv, Payload};
use crate::storage::store::StoreOptions;
use crate::types::{Command, Condition, Key, Lifetime, Operation};

/// Reads a structure from a page.
fn read_struct<T: FromBytes>(bytes: &[u8], at: usize) -> T {
    T::read_from_prefix(&bytes[at..]).expect("it is long enough").0
}

/// Reads trees and records the pages that they use.
struct Reader<'f> {
    file: &'f [u8],
    pages: BTreeSet<u64>,
}

impl Reader<'_> {
    /// Collects the entries of the subtree at `page`, and returns its height.
    fn read(&mut self, page: u64, entries: &mut Vec<(Vec<u8>, Vec<u8>)>) -> usize {
        let bytes = &self.file[page as usize * PAGE_BYTES..];
        let header: Header = read_struct(bytes, 0);
        let count = usize::from(header.count.get());
        assert_eq!(header.page.get(), page);
        for page in page..=page + u64::from(header.overflow.get()) {
            assert!(self.pages.insert(page), "page {page} is referenced twice");
        }
        let at = |index| size_of::<Header>() + index * size_of::<LeafElement>();
        if header.flags.get() == LEAF {
            for index in 0..count {
                let element: LeafElement = read_struct(bytes, at(index));
                let key = &bytes[at(index) + element.position.get() as usize..];
                let (key, value) = key.split_at(element.key_bytes.get() as usize);
                entries.push((key.to_vec(), value[..element.value_bytes.get() as usize].to_vec()));
            }
            return 1;
        }
        assert!(header.flags.get() == BRANCH && count >= 2, "{header:?}");
        let mut levels = BTreeSet::new();
        for index in 0..count {
            let element: BranchElement = read_struct(bytes, at(index));
            let key = &bytes[at(index) + element.position.get() as usize..];
            let first = entries.len();
            levels.insert(self.read(element.child.get(), entries));
            assert_eq!(entries[first].0, key[..element.key_bytes.get() as usize]);
        }
        assert_eq!(levels.len(), 1, "all leaves have the same depth");
        1 + levels.first().expect("it has children")
    }
}

#[test]
fn trees_of_any_size_are_valid_and_match_the_counted_length() {
    let mut heights = BTreeSet::new();
    for count in [0, 1, 2, 123, 124, 125, 126, 247, 16_000] {
        // Two such values do not fit into one page.
        let value = [7; 2_100];
        let build = |mut pages: Pages| {
            let mut tree = Tree::default();
            for n in 0..count {
                let buffer = tree.put(&mut pages, 0, &revision_key(n, 0), value.len());
                if pages.is_writing() {
                    buffer.extend_from_slice(&value);
                }
            }
            (tree.finish(&mut pages), pages)
        };
        let (root, counted) = build(Pages::new(0, None));
        let (written_root, mut pages) = build(Pages::new(0, Some(Vec::new())));
        let file = pages.take();
        assert_eq!((root, counted.next), (written_root, pages.next));
        assert_eq!(file.len() as u64, counted.next * PAGE_BYTES as u64);
        let (mut reader, mut entries) = (Reader { file: &file, pages: BTreeSet::new() }, vec![]);
        heights.insert(reader.read(root, &mut entries));
        assert!(reader.pages.into_iter().eq(0..counted.next), "{count}: all pages are used");
        let expected = (0..count).map(|n| (revision_key(n, 0), value.to_vec()));
        assert!(entries.into_iter().eq(expected), "{count}");
    }
    assert_eq!(Vec::from_iter(heights), [1, 2, 3, 4]);
}

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Applies the operations, writes the state as a bbolt file, and returns its buckets.
fn buckets_after(operations: Vec<Operation>) -> BTreeMap<String, Pairs> {
    let options = StoreOptions { cache_bytes: 1 << 20 };
    let mut kv = Kv::open(Arc::new(MemDisk::new()), options).unwrap();
    let entries = (1..).zip(operations).map(|(index, operation)| Entry {
        id: LogId { term: 3, index },
        payload: Payload::Command(Command { time_ms: 0, request_id: None, operation }),
    });
    kv.apply(entries.collect()).unwrap();
    let mut writer = File::sorted_in_rounds(&kv.reader().snapshot(), &|_, _| {}).unwrap();
    let chunks = std::iter::from_fn(|| writer.next_chunk().unwrap());
    let file = chunks.collect::<Vec<_>>().concat();
    assert_eq!(file.len() as u64, writer.len_bytes());
    let scratch = MemDisk::new();
    let mut sorted =
        File::sorted_on(&kv.reader().snapshot(), Arc::new(scratch.clone()), &|_, _| {}).unwrap();
    assert!(
        std::iter::from_fn(|| sorted.next_chunk().unwrap()).collect::<Vec<_>>().concat() == file
    );
    drop(sorted);
    assert!(scratch.contents().is_empty());

    let metas =
        [0, 1].map(|page| read_struct::<Meta>(&file, page * PAGE_BYTES + size_of::<Header>()));
    assert!(metas.iter().all(|meta| meta.checksum.get() == meta.sum()));
    assert_eq!(metas.map(|meta| meta.transaction.get()), [0, 1]);
    let mut reader = Reader { file: &file, pages: BTreeSet::from([0, 1, FREE_LIST_PAGE]) };
    let mut buckets = Vec::new();
    reader.read(metas[0].root.root.get(), &mut buckets);
    let buckets = buckets.into_iter().map(|(name, bucket)| {
        let mut entries = Vec::new();
        reader.read(read_struct::<Bucket>(&bucket, 0).root.get(), &mut entries);
        (String::from_utf8(name).unwrap(), entries)
    });
    let buckets = buckets.collect();
    assert!(reader.pages.into_iter().eq(0..metas[0].pages.get()), "all pages are used");
    buckets
}

#[test]
fn file_contains_records_by_revision_leases_and_metadata() {
    let put = |key: &'static str, value: Vec<u8>| Operation::Put {
        key: Key::new(key).unwrap(),
        value: Bytes::from(value),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    };
    let long = vec![b'v'; 3 << 20];
    let delete = Key::new("d").unwrap();
    let buckets = buckets_after(vec![
        put("b", b"1".to_vec()),
        put("a", long.clone()),
        put("b", b"2".to_vec()),
        put("d", b"3".to_vec()),
        Operation::Delete { key: delete, condition: Condition::None },
        Operation::LeaseGrant { ttl_ms: 5_000 },
    ]);
    assert!(buckets.keys().map(String::as_str).eq(BUCKETS.map(|(name, _)| name)));
    let records = buckets["key"].iter().map(|(change, message)| {
        let KeyValue { key, create_revision, version, value, .. } =
            KeyValue::read(message).unwrap();
        (change.clone(), key, create_revision, version, value)
    });
    let a = (revision_key(2, 0), "a".into(), 2, 1, long.into());
    let b = (revision_key(3, 0), "b".into(), 1, 2, "2".into());
    assert!(records.eq([a, b]));
    assert_eq!(buckets["lease"].len(), 1);
    assert_eq!(bolt::Lease::read(&buckets["lease"][0].1).map(|lease| lease.ttl), Some(5));
    let number = |number: u64| number.to_be_bytes().to_vec();
    let metadata = [number(6), revision_key(5, 0), revision_key(5, 0), number(3)];
    assert!(buckets["meta"].iter().map(|(_, value)| value).eq(&metadata));
    assert!(buckets["members"].is_empty());
}

#[test]
fn keys_are_read_once_for_the_sort_which_leaves_the_disk_some_space() {
    let mut kv = Kv::open(Arc::new(MemDisk::new()), StoreOptions { cache_bytes: 1 << 20 }).unwrap();
    // The keys take three times the memory of the sort.
    let entries = (1..=3_000).map(|index| {
        let key = Key::new(format!("{:04000}", index * 7 % 3_001)).unwrap();
        let operation = Operation::Put {
            key,
            value: "v".into(),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        };
        let payload = Payload::Command(Command { time_ms: 0, request_id: None, operation });
        Entry { id: LogId { term: 1, index }, payload }
    });
    kv.apply(entries.collect()).unwrap();
    let (state, scratch, reads) = (kv.reader().snapshot(), MemDisk::new(), std::cell::Cell::new(0));
    let sort = || {
        File::sorted_on(&state, Arc::new(scratch.clone()), &|_, _| reads.update(|count| count + 1))
    };
    let contents = |mut file: File| {
        std::iter::from_fn(|| file.next_chunk().unwrap()).collect::<Vec<_>>().concat()
    };
    assert!(
        contents(sort().unwrap()) == contents(File::sorted_in_rounds(&state, &|_, _| {}).unwrap())
    );
    assert_eq!(reads.get(), 3_000);

    // A cancellation ends the scan, the merge after it, and the rounds.
    for (last_read, is_on_disk) in [(100, true), (3_000, true), (100, false)] {
        let reads = std::rc::Rc::new(std::cell::Cell::new(0));
        let (seen, progress) = (reads.clone(), |done, _| reads.set(done));
        let sort = || {
            let sorted = match is_on_disk {
                true => File::sorted_on(&state, Arc::new(scratch.clone()), &progress),
                false => File::sorted_in_rounds(&state, &progress),
            };
            assert!(sorted.is_err() && scratch.contents().is_empty());
        };
        assert!(cancellation::unless(move || seen.get() >= last_read, sort).is_none());
        assert!(reads.get() == last_read || !is_on_disk && reads.get() < 3_000);
    }

    scratch.set_capacity(Some(100 << 20));
    assert!(sort().is_err_and(|error| error.is_disk_full()) && scratch.contents().is_empty());
}

#[test]
#[cfg(not(feature = "rocksdb"))]
fn values_pass_through_the_sort_if_the_disk_has_room() {
    let mut kv = Kv::open(Arc::new(MemDisk::new()), StoreOptions { cache_bytes: 1 << 20 }).unwrap();
    let mut rng = <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(1);
    let entries = (1..=3_000).map(|index| {
        let mut random =
            |len| Vec::from_iter((0..len).map(|_| rand::RngExt::random::<u8>(&mut rng)));
        let value = match index % 100 {
            0 => random(20_000),
            1..50 => random(1_000),
            _ => vec![b'v'; 1_000],
        };
        let operation = Operation::Put {
            key: Key::new(format!("{:04}", index * 7 % 3_001)).unwrap(),
            value: value.into(),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        };
        let payload = Payload::Command(Command { time_ms: 0, request_id: None, operation });
        Entry { id: LogId { term: 1, index }, payload }
    });
    let raise = Operation::Raise { level: crate::types::NEWEST_LEVEL };
    let payload = Payload::Command(Command { time_ms: 0, request_id: None, operation: raise });
    kv.apply(vec![Entry { id: LogId { term: 1, index: 0 }, payload }]).unwrap();
    kv.apply(entries.collect()).unwrap();
    while kv.add_totals(1_000).unwrap() {}
    let state = kv.reader().snapshot();
    assert!(state.data_size().unwrap().is_some());
    let contents = |mut file: File| {
        std::iter::from_fn(|| file.next_chunk().unwrap()).collect::<Vec<_>>().concat()
    };
    for (capacity_bytes, has_values) in [(1 << 30, true), (130 << 20, false)] {
        let scratch = MemDisk::new();
        scratch.set_capacity(Some(capacity_bytes));
        let file = File::sorted_on(&state, Arc::new(scratch.clone()), &|_, _| {}).unwrap();
        let sorted_bytes: usize = scratch.contents().values().map(Vec::len).sum();
        assert_eq!(sorted_bytes > 1_400_000, has_values, "{sorted_bytes}");
        assert!(contents(file) == contents(File::sorted_in_rounds(&state, &|_, _| {}).unwrap()));
    }
}
