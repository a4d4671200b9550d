//! Tests of transferring an overflow page from one entry to another without copying it.

use super::*;
use crate::storage::pages::page::PAGE_BYTES;
use crate::storage::store::txn::Present;

static LARGE_VALUE: [u8; 50_000] = [7; 50_000];

/// Puts `value` at a key of [`T`], and moves the previous value to the key `history_key` of [`U`].
fn overwrite(store: &mut Store, value: &[u8], history_key: &[u8]) {
    let mut txn = store.begin();
    let kept = txn.replace(T, b"key", value, |current, head| {
        head.extend_from_slice(b"new ");
        Ok(current.is_none_or(|current| current.keep_body()))
    });
    if let Some(kept) = kept.unwrap() {
        assert_eq!(kept.len_bytes(), LARGE_VALUE.len());
        assert!(!txn.put_kept(U, history_key, b"former", kept).unwrap());
    }
    txn.commit().unwrap();
}

#[test]
fn overflow_page_moves_without_read_or_rewrite() {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    overwrite(&mut store, &LARGE_VALUE, b"");
    checkpoint(&mut store).unwrap();
    drop(store);

    let mut store = open(&disk).unwrap();
    let before = store.snapshot();
    let calls = disk.calls();
    overwrite(&mut store, b"short", b"1");
    assert_eq!(disk.calls() - calls, 2, "only the leaf and the free map may be read");
    assert_eq!(store.dirty_bytes(), 2 * PAGE_BYTES as u64, "expected one dirty leaf per tree");
    checkpoint(&mut store).unwrap();
    store.check().unwrap();
    assert_eq!(before.get(T, b"key").unwrap().unwrap(), [&b"new "[..], &LARGE_VALUE].concat());
    drop((before, store));

    let mut store = open(&disk).unwrap();
    let state = store.snapshot();
    assert_eq!(state.get(T, b"key").unwrap().unwrap(), "new short");
    let previous = state.get_stored(U, b"1").unwrap().unwrap();
    assert_eq!((&previous.head[..], &previous.body[..]), (&b"former"[..], &LARGE_VALUE[..]));
    drop(state);
    let mut txn = store.begin();
    txn.delete(U, b"1").unwrap();
    txn.commit().unwrap();
    store.check().unwrap();
}

#[test]
fn fresh_overflow_page_moves_and_rolls_back() {
    let mut store = open(&MemDisk::new()).unwrap();
    overwrite(&mut store, &LARGE_VALUE, b"");
    let mut txn = store.begin();
    for history_key in [b"1", b"2"] {
        let keep_body =
            |current: Option<Present<'_>>, _: &mut Vec<u8>| Ok(current.unwrap().keep_body());
        let kept = txn.replace(T, b"key", &LARGE_VALUE, keep_body).unwrap().unwrap();
        txn.put_kept(U, history_key, b"former", kept).unwrap();
    }
    drop(txn);
    store.check().unwrap();
    assert_eq!((store.snapshot().len(T), store.snapshot().len(U)), (1, 0));
    for history_key in [b"1", b"2", b"3"] {
        overwrite(&mut store, &LARGE_VALUE, history_key);
    }
    store.check().unwrap();
    let state = store.snapshot();
    for history_key in [b"1", b"2", b"3"] {
        assert_eq!(state.get_stored(U, history_key).unwrap().unwrap().body, &LARGE_VALUE[..]);
    }
}

#[test]
fn declined_replace_keeps_no_overflow_page() {
    let mut store = open(&MemDisk::new()).unwrap();
    overwrite(&mut store, &LARGE_VALUE, b"");
    let mut txn = store.begin();
    let decline = |current: Option<Present<'_>>, _: &mut Vec<u8>| {
        assert!(current.unwrap().keep_body());
        Ok(false)
    };
    assert!(txn.replace(T, b"key", b"", decline).unwrap().is_none());
    txn.put(T, b"key", b"").unwrap();
    txn.commit().unwrap();
    store.check().unwrap();
}

#[test]
fn long_remainders_save_half_a_page_from_format_9_on() {
    for (format, half_pages_each) in [(8, 4), (9, 3)] {
        let (disk, value) = (MemDisk::new(), Vec::from_iter((0..6_040).map(|at| (at % 251) as u8)));
        let mut store = open(&disk).unwrap();
        let mut txn = store.begin();
        txn.set_format(format);
        let mut keys = Vec::from_iter((0..200).map(|number| vec![number]));
        keys.extend((200..204).map(|number| vec![number; crate::storage::MAX_TREE_KEY_BYTES]));
        keys.iter().try_for_each(|key| txn.put(U, key, &value).map(drop)).unwrap();
        txn.commit().unwrap();
        checkpoint(&mut store).unwrap();
        drop(store);

        let mut store = open(&disk).unwrap();
        store.check().unwrap();
        assert_eq!(
            store.stats().live_bytes as usize / keys.len() / (PAGE_BYTES / 2),
            half_pages_each
        );
        assert!(keys.iter().all(|key| store.snapshot().get(U, key).unwrap().unwrap() == value));
    }
}
