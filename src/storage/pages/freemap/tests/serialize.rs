//! Tests of serializing the free map: success, failure and reopening.

use super::*;

#[test]
fn unchanged_map_serializes_nothing() {
    let mut map = Freemap::new();
    let serialized = map.serialize(1, &FakeMapPages::default()).unwrap();
    assert!(serialized.root.is_none() && serialized.pages.is_empty());
    map.commit_serialized();
    assert_eq!((map.root(), map.end(), map.free_pages()), (None, META_PAGES, 0));
}

#[test]
fn only_changed_groups_are_written_and_loading_is_lazy() {
    let mut pages = FakeMapPages::default();
    let mut map = full_map(5 * GROUP_PAGES as u32);
    map.free(extent(100, 50));
    let first = checkpoint(&mut map, &mut pages, 1);
    assert_eq!(first.pages.len(), 6);
    let root = first.root.unwrap().0;
    assert_eq!((map.root(), root.number), (Some(root), 100), "the lowest free page");
    assert_eq!(map.free_runs()[0], (107, 43));

    let mut map = pages.open(root, first.end);
    pages.reads.set(0);
    assert_eq!((map.free_pages(), map.end()), (43, first.end));
    let far = page(3 * GROUP_PAGES + 7, 1);
    map.ensure_loaded(far, &pages).unwrap();
    map.hold(1);
    assert!(!map.retire(far, 2));
    assert_eq!(pages.reads.get(), 1);
    let second = checkpoint(&mut map, &mut pages, 2);
    let numbers: Vec<u64> = second.pages.iter().map(|(page, _)| page.number).collect();
    assert_eq!(
        numbers,
        [108, 109],
        "expected the changed group and the group that contains its map page"
    );
    assert_eq!(pages.reads.get(), 2);
    assert_eq!(map.map_pages().count(), 7);

    let third = checkpoint(&mut map, &mut pages, 3);
    assert!(third.root.is_none(), "nothing changed");
    let mut map = pages.open(second.root.unwrap().0, second.end);
    map.load_all(&pages).unwrap();
    assert_eq!(map.free_runs(), [(100, 2), (104, 1), (110, 40), (far.number, 1)]);
}

#[test]
fn aborted_serialization_restores_previous_map() {
    let mut pages = FakeMapPages::default();
    let mut map = full_map(100);
    let first = checkpoint(&mut map, &mut pages, 1);
    let before: Vec<PageRef> = map.map_pages().collect();
    map.free(page(50, 1));
    let failed = map.serialize(2, &pages).unwrap();
    assert_eq!(map.map_pages().count(), 4, "both maps");
    map.abort_serialized();
    assert_eq!(map.map_pages().collect::<Vec<_>>(), before);
    assert!(before.iter().all(|&page| map.is_live(page)));
    assert_eq!(map.root(), first.root.map(|(root, _)| root));
    let retry = map.serialize(2, &pages).unwrap();
    assert_eq!(retry.root, failed.root, "the changes must be serialized again");
    assert_eq!(retry.pages, failed.pages);
}

#[test]
fn read_error_during_serialization_changes_nothing() {
    let mut pages = FakeMapPages::default();
    let mut map = full_map(4 * GROUP_PAGES as u32);
    let first = checkpoint(&mut map, &mut pages, 1);
    let mut map = pages.open(first.root.unwrap().0, first.end);
    map.ensure_loaded(page(9, 1), &pages).unwrap();
    map.free(page(9, 1));
    let before: Vec<PageRef> = map.map_pages().collect();
    pages.fails_at.set(Some(0));
    assert!(map.serialize(2, &pages).is_err());
    assert_eq!(map.map_pages().collect::<Vec<_>>(), before);
    assert_eq!((map.end(), map.free_pages()), (first.end, 1));
    pages.fails_at.set(None);
    checkpoint(&mut map, &mut pages, 2);
    map.load_all(&pages).unwrap();
    assert_eq!(map.free_pages(), map.free_runs().iter().map(|run| run.1).sum::<u64>());
}

#[test]
fn map_pages_do_not_block_truncation() {
    let mut pages = FakeMapPages::default();
    let mut map = full_map(3 * GROUP_PAGES as u32);
    map.hold(1);
    checkpoint(&mut map, &mut pages, 1);
    assert_eq!(map.map_pages().map(|page| page.end()).max(), Some(map.end()));
    map.free(extent(102, 3 * GROUP_PAGES as u32 - 100));
    assert!(map.tail_pages() > 2 * GROUP_PAGES);
    for sequence in 2..4 {
        map.truncate_tail();
        checkpoint(&mut map, &mut pages, sequence);
    }
    assert_eq!((map.end(), map.groups.len()), (106, 1), "expected space for two copies of the map");
    assert_eq!(map.tail_pages(), 2);
}

/// Asserts that the reopened map has the same free pages as `map`, which must have no held pages.
fn assert_reopens(map: &Freemap, pages: &FakeMapPages, serialized: &SerializedMap) {
    let mut opened = pages.open(map.root().unwrap(), serialized.end);
    opened.load_all(pages).unwrap();
    assert_eq!(opened.free_runs(), map.free_runs());
    assert_eq!(opened.free_pages(), map.free_pages());
}

#[test]
fn group_changed_by_serialization_is_written_too() {
    let mut pages = FakeMapPages::default();
    let mut map = full_map(6 * GROUP_PAGES as u32 - 2);
    map.free(extent(100, 4));
    map.free(extent(2 * GROUP_PAGES, 3));
    checkpoint(&mut map, &mut pages, 1);
    assert_eq!(map.groups[3].page, Some(page(2 * GROUP_PAGES, 1)));
    map.free(extent(3 * GROUP_PAGES, 10));
    let serialized = checkpoint(&mut map, &mut pages, 2);
    assert_eq!(
        serialized.pages.len(),
        3,
        "expected the groups of the old map root, the freed extent and the old map page"
    );
    assert_reopens(&map, &pages, &serialized);
}

#[test]
fn emptied_group_releases_its_page_on_truncation() {
    let mut pages = FakeMapPages::default();
    let mut map = full_map(3 * GROUP_PAGES as u32 - 2);
    map.free(extent(100, 3));
    map.free(page(GROUP_PAGES, 1));
    checkpoint(&mut map, &mut pages, 1);
    assert_eq!(map.groups[2].page, Some(page(GROUP_PAGES, 1)));
    map.free(extent(10, 20));
    map.free(extent(GROUP_PAGES + 1, 2 * GROUP_PAGES as u32 - 1));
    let serialized = checkpoint(&mut map, &mut pages, 2);
    assert!(map.groups[1].page.is_some() && !map.groups[1].has_live());
    assert_reopens(&map, &pages, &serialized);
    map.truncate_tail();
    let serialized = checkpoint(&mut map, &mut pages, 3);
    assert_eq!((map.end(), map.groups.len()), (GROUP_PAGES, 1));
    assert_reopens(&map, &pages, &serialized);
}
