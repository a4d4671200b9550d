//! Tests of individual rules of the free map. `model` checks the invariants across all operations.

mod corruption;
mod serialize;

use std::cell::Cell;
use std::collections::BTreeMap;

use super::serialize::SerializedMap;
use super::*;

/// A fake disk with the last map page written to each page number. It counts reads and can fail them.
#[derive(Default)]
pub(crate) struct FakeMapPages {
    pub written: BTreeMap<u64, (PageRef, Vec<u8>)>,
    pub reads: Cell<u32>,
    pub fails_at: Cell<Option<u32>>,
}

impl MapPages for FakeMapPages {
    fn payload(&self, at: PageRef) -> Result<Vec<u8>, StorageError> {
        self.reads.set(self.reads.get() + 1);
        if self.fails_at.get().is_some_and(|read| self.reads.get() >= read) {
            let source = std::io::ErrorKind::Other.into();
            let (file, action, offset) = ("pages".into(), "read", at.offset());
            return Err(StorageError::Io { file, action, offset, source });
        }
        match self.written.get(&at.number) {
            Some((page, payload)) if *page == at => Ok(payload.clone()),
            other => panic!("read of {at} found {other:?}"),
        }
    }

    fn damaged(&self, at: PageRef, found: String) -> StorageError {
        let expected = "a free map".into();
        StorageError::Corrupt { file: "pages".into(), offset: at.offset(), expected, found }
    }
}

impl FakeMapPages {
    pub(crate) fn write(&mut self, serialized: &SerializedMap) {
        for (page, payload) in serialized.pages.iter().chain(&serialized.root) {
            self.written.insert(page.number, (*page, payload.clone()));
        }
    }

    /// Opens a map that was written here.
    pub(crate) fn open(&self, root: PageRef, end: u64) -> Freemap {
        Freemap::decode_root(root, &self.payload(root).unwrap(), end).unwrap()
    }
}

fn page(number: u64, birth: TxnId) -> PageRef {
    PageRef { number, birth, span: 1 }
}

fn extent(number: u64, span: u32) -> PageRef {
    PageRef { number, birth: 1, span }
}

/// Creates a map with `pages` live pages after the meta pages.
fn full_map(pages: u32) -> Freemap {
    let mut map = Freemap::new();
    let end = META_PAGES + u64::from(pages);
    while map.end() < end {
        let group_remainder = GROUP_PAGES - map.end() % GROUP_PAGES;
        let before = map.end();
        assert_eq!(allocate(&mut map, group_remainder.min(end - before) as u32), before);
    }
    map
}

fn allocate(map: &mut Freemap, span: u32) -> u64 {
    map.allocate(span, &FakeMapPages::default()).unwrap()
}

/// Serializes the map, writes it and marks it durable.
fn checkpoint(map: &mut Freemap, pages: &mut FakeMapPages, sequence: u64) -> SerializedMap {
    let serialized = map.serialize(sequence, pages).unwrap();
    pages.write(&serialized);
    map.commit_serialized();
    serialized
}

#[test]
fn page_is_held_only_by_roots_that_contain_it() {
    let mut map = full_map(8);
    map.hold(3);
    map.hold(7);
    assert!(map.retire(page(2, 4), 6), "created and retired between two holders");
    assert!(!map.retire(page(3, 2), 6), "held by root 3");
    assert!(!map.retire(page(4, 2), 9), "held by both roots");
    assert!(!map.retire(page(5, 7), 8), "held by root 7");
    assert!(map.retire(page(6, 4), 7), "7 is the first root without it");
    assert_eq!((map.free_pages(), map.held_pages()), (2, 3));
    assert!([2, 3, 4, 5, 6].iter().all(|&number| !map.is_live(page(number, 0))));
    map.hold(7);
    assert_eq!(map.release(7), [], "held twice");
    assert_eq!(map.release(7), [page(5, 7)]);
    assert_eq!(map.release(3), [page(3, 2), page(4, 2)]);
    assert_eq!(map.held_pages(), 0);
    assert_eq!(map.free_runs(), [(2, 5)], "adjacent runs must be merged");
}

#[test]
fn allocation_prefers_recently_freed_then_address_order() {
    let mut map = full_map(8);
    for number in [9, 3, 5] {
        map.free(page(number, 1));
    }
    assert_eq!([allocate(&mut map, 1), allocate(&mut map, 1)], [3, 5]);
    map.free(page(3, 1));
    assert_eq!(allocate(&mut map, 1), 9, "the sweep must not move backward");
    assert!(map.retire(page(7, 1), 2) && map.retire(page(8, 1), 2));
    assert_eq!(map.free_pages(), 3);
    assert_eq!(map.free_runs(), [(3, 1), (7, 2)]);
    assert_eq!([allocate(&mut map, 1), allocate(&mut map, 1)], [8, 7]);
    assert_eq!(allocate(&mut map, 1), 3, "free pages must be used before the file grows");
    assert_eq!(allocate(&mut map, 1), 10);
}

#[test]
fn extents_are_allocated_first_fit() {
    let mut map = full_map(40);
    map.free(extent(5, 3));
    map.free(extent(10, 8));
    map.free(extent(38, 4));
    assert_eq!(allocate(&mut map, 4), 10);
    assert_eq!(allocate(&mut map, 4), 14);
    assert_eq!(allocate(&mut map, 6), 38, "the extent must start in the free tail");
    assert_eq!((map.end(), map.free_runs()), (44, vec![(5, 3)]));
    map.free(extent(10, 4));
    assert_eq!(
        allocate(&mut map, 4),
        10,
        "a group must be searched again after pages were freed in it"
    );
}

#[test]
fn extent_crosses_group_boundary_only_if_needed() {
    let group = GROUP_PAGES as u32;
    let mut map = full_map(group - 12);
    assert_eq!(allocate(&mut map, 20), GROUP_PAGES);
    assert_eq!(
        map.free_runs(),
        [(GROUP_PAGES - 10, 10)],
        "the pages before the group boundary must stay free"
    );
    let huge = extent(allocate(&mut map, 2 * group + 5), 2 * group + 5);
    assert_eq!(huge.number, 2 * GROUP_PAGES);
    assert_eq!((map.end(), map.groups.len()), (huge.end(), 5));
    assert!(map.is_live(huge));
    assert_eq!(allocate(&mut map, group - 20), GROUP_PAGES + 20);
    assert_eq!(allocate(&mut map, 10), GROUP_PAGES - 10);
    map.hold(1);
    assert!(!map.retire(huge, 2));
    assert_eq!((map.free_pages(), map.held_pages()), (0, u64::from(huge.span)));
    assert_eq!(map.release(1), [huge]);
    assert_eq!(map.free_runs(), [(huge.number, u64::from(huge.span))]);
    assert_eq!(allocate(&mut map, group), 2 * GROUP_PAGES);
    map.truncate_tail();
    assert_eq!((map.end(), map.free_pages()), (3 * GROUP_PAGES, 0));
}

#[test]
fn truncation_includes_recently_freed_pages_and_stops_at_held_page() {
    let mut map = full_map(3 * GROUP_PAGES as u32);
    let end = map.end();
    map.hold(1);
    for number in (100..end).rev().filter(|number| number % 7 > 0) {
        assert!(map.retire(page(number, 2), 3));
    }
    map.hold(5);
    let held = page(700, 5);
    assert!(!map.retire(held, 6));
    for number in (707..end).step_by(7) {
        map.free(page(number, 2));
    }
    assert_eq!(map.tail_pages(), end - 701);
    map.truncate_tail();
    assert_eq!((map.end(), map.tail_pages()), (701, 0));
    assert_eq!(map.release(5), [held]);
    map.truncate_tail();
    assert_eq!(map.end(), 694);
    assert_eq!(map.free_pages(), map.free_runs().iter().map(|run| run.1).sum::<u64>());
    for _ in 0..map.free_pages() {
        assert!(allocate(&mut map, 1) < 694, "a truncated page was allocated");
    }
    assert_eq!((map.end(), allocate(&mut map, 1)), (694, 694));
}

#[test]
#[should_panic = "page 7 is freed twice"]
fn double_free_panics() {
    let mut map = full_map(10);
    map.free(page(7, 1));
    map.free(page(7, 1));
}

#[test]
#[should_panic = "page 6 is freed twice"]
fn retiring_partly_free_extent_panics() {
    let mut map = full_map(10);
    map.free(page(7, 1));
    map.retire(extent(6, 3), 2);
}

#[test]
#[should_panic = "root 4 is released but not held"]
fn double_release_panics() {
    let mut map = full_map(10);
    map.hold(4);
    map.release(4);
    map.release(4);
}
