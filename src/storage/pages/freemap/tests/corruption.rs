//! Tests of map pages that have a valid checksum but invalid contents.

use super::*;

#[test]
fn corrupt_map_root_is_rejected() {
    let at = page(5, 9);
    let entry = |number: u64, free: u32| {
        let mut entry = vec![0; PageRef::ENCODED_BYTES + 4];
        page(number, 9).encode(&mut entry);
        entry[PageRef::ENCODED_BYTES..].copy_from_slice(&free.to_le_bytes());
        entry
    };
    let end = GROUP_PAGES + 10;
    let decode = |payload: &[u8], end| Freemap::decode_root(at, payload, end).map(|_| ());
    let payload = [entry(6, 30_000), vec![0; PageRef::ENCODED_BYTES], vec![10, 0, 0, 0]].concat();
    decode(&payload, end).unwrap();
    for len in 0..payload.len() {
        decode(&payload[..len], end).unwrap_err();
    }
    decode(&payload, end - 10).unwrap_err();
    decode(&payload, end - 1).unwrap_err();
    decode(&payload, u64::MAX).unwrap_err();
    let decode_error = |first: Vec<u8>| decode(&[first, entry(7, 5)].concat(), end).unwrap_err();
    decode(&[entry(6, 30_000), entry(7, 5)].concat(), end).unwrap();
    let found = decode_error(entry(6, 32_513));
    assert!(found.contains("32513 free pages in group 0"), "{found}");
    decode_error(vec![0; PageRef::ENCODED_BYTES + 4]);
    for number in [1, 5, 7, end] {
        let found = decode_error(entry(number, 5));
        assert!(found.contains("past the end of the file (32522 pages)"), "{found}");
    }
    let mut long = entry(6, 5);
    long[PageRef::ENCODED_BYTES - 4] = 2;
    decode_error(long);
    let at = page(end, 9);
    assert!(Freemap::decode_root(at, &payload, end).is_err(), "the map root is past the end");
}

#[test]
fn corrupt_group_is_rejected() {
    let mut pages = FakeMapPages::default();
    let mut map = full_map(100);
    let serialized = checkpoint(&mut map, &mut pages, 1);
    let root = serialized.root.unwrap().0;
    let (at, good) = serialized.pages.into_iter().next().unwrap();
    let mut load_error = |corrupt: &dyn Fn(&mut Vec<u8>)| {
        let mut payload = good.clone();
        corrupt(&mut payload);
        pages.written.insert(at.number, (at, payload));
        let mut map = pages.open(root, serialized.end);
        match map.ensure_loaded(page(9, 1), &pages) {
            Err(StorageError::Corrupt { found, .. }) => found,
            other => panic!("{other:?}"),
        }
    };
    assert!(load_error(&|payload| payload.push(0)).contains("4065 bytes"));
    assert!(load_error(&|payload| payload.truncate(4_056)).contains("4056 bytes"));
    assert!(
        load_error(&|payload| payload[4_063] = 0x80)
            .contains("page 32511 past the end of the file (104 pages)")
    );
    assert!(
        load_error(&|payload| payload[3] = 0x7f)
            .contains("1 free pages, but the map root records 0")
    );
    let map_page_free = Freemap::decode_root(root, &[0; 24], serialized.end);
    assert!(map_page_free.is_err());
}

#[test]
fn group_with_free_meta_or_map_page_is_rejected() {
    let mut pages = FakeMapPages::default();
    let mut map = full_map(100);
    map.free(page(50, 1));
    map.free(page(51, 1));
    map.free(page(52, 1));
    let serialized = checkpoint(&mut map, &mut pages, 1);
    let root = serialized.root.unwrap().0;
    let (at, good) = serialized.pages.into_iter().next().unwrap();
    assert_eq!((root.number, at.number), (50, 51));
    let swapped = |freed: usize| {
        let mut payload = good.clone();
        payload[freed / 8] &= !(1 << (freed % 8));
        payload[52 / 8] |= 1 << (52 % 8);
        payload
    };
    pages.written.insert(at.number, (at, swapped(1)));
    let error = pages.open(root, serialized.end).load_all(&pages).unwrap_err().to_string();
    assert!(error.contains("the meta pages marked as free"), "{error}");
    pages.written.insert(at.number, (at, swapped(51)));
    let mut map = pages.open(root, serialized.end);
    map.ensure_loaded(page(9, 1), &pages).unwrap();
    map.free(page(9, 1));
    let error = map.serialize(2, &pages).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("a map page that is marked as free"), "{error}");
    assert_eq!(map.root(), Some(root));
}

#[test]
fn page_past_end_of_file_is_rejected() {
    let mut map = full_map(10);
    let error = map.ensure_loaded(extent(10, 3), &FakeMapPages::default()).unwrap_err();
    assert!(
        error.is_corrupt() && error.to_string().contains("past the end of the file (12 pages)")
    );
}
