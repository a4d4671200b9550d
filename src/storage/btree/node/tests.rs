//! Tests of nodes against a sorted map as the model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::storage::pages::page::{self, PageKind};

const NODE_REF: PageRef = PageRef { number: 7, birth: 3, span: 1 };

fn leaf(cells: &[Cell<'_>]) -> Vec<u8> {
    let mut bytes = vec![0; PAGE_BYTES];
    page::init(&mut bytes, PageKind::Leaf, NODE_REF);
    NodeMut::fill(&mut bytes, 0, cells);
    bytes
}

fn branch(keys: &[&[u8]]) -> Vec<u8> {
    let mut bytes = vec![0; PAGE_BYTES];
    page::init(&mut bytes, PageKind::Branch, NODE_REF);
    let child = |number| PageRef { number, birth: 2, span: 1 };
    let cells: Vec<_> = keys
        .iter()
        .enumerate()
        .map(|(nth, key)| Cell {
            key,
            payload: Payload::Child(
                child(100 + nth as u64),
                [Summary::Absent, Summary::Pending][nth % 2],
            ),
        })
        .collect();
    NodeMut::fill(&mut bytes, 1, &cells);
    bytes
}

/// Generates keys that share prefixes, have equal heads, or are shorter than a head.
fn keys() -> impl Strategy<Value = Vec<u8>> {
    let part = prop_oneof![
        Just(&b""[..]),
        Just(&b"\0"[..]),
        Just(&b"\0\0\0\0"[..]),
        Just(&b"a"[..]),
        Just(&b"abcd"[..]),
        Just(&b"abce"[..]),
        Just(&b"\xff"[..]),
    ];
    (proptest::collection::vec(part, 0..4), proptest::collection::vec(any::<u8>(), 0..2))
        .prop_map(|(parts, tail)| [parts.concat(), tail].concat())
}

proptest! {
    #[test]
    fn leaf_search_matches_model(
        prefix in prop_oneof![Just(""), Just("p"), Just("/a/long/path/")],
        entries in proptest::collection::btree_map(keys(), proptest::collection::vec(any::<u8>(), 0..9), 1..40),
        probes in proptest::collection::vec(keys(), 20),
        removed in proptest::collection::vec(any::<proptest::sample::Index>(), 0..20),
    ) {
        let whole = |key: &[u8]| [prefix.as_bytes(), key].concat();
        let mut map: BTreeMap<Vec<u8>, Vec<u8>> =
            entries.into_iter().map(|(key, value)| (whole(&key), value)).collect();
        let cells: Vec<_> =
            map.iter().map(|(key, value)| Cell { key, payload: Payload::Inline(value) }).collect();
        prop_assert!(node_bytes(0, &cells) <= PAGE_BYTES);
        let mut bytes = leaf(&cells);
        prop_assert_eq!(Node::new(&bytes).used_bytes(), node_bytes(0, &cells));
        let first = map.keys().next().unwrap().clone();
        for index in removed {
            let key = map.keys().nth(index.index(map.len())).unwrap().clone();
            if key == first {
                continue; // keeps a leaf from becoming empty
            }
            let value = map.remove(&key).unwrap();
            let slot = Node::new(&bytes).search(&key).unwrap();
            NodeMut::new(&mut bytes).remove(slot);
            if value.len().is_multiple_of(2) {
                // Reinsert the key with another value.
                let value = [&value[..], b"again"].concat();
                let cell = Cell { key: &key, payload: Payload::Inline(&value) };
                prop_assert!(Node::new(&bytes).has_room_for(&cell, 0));
                NodeMut::new(&mut bytes).insert(slot, &cell);
                map.insert(key, value);
            }
        }
        prop_assert_eq!(Node::validate(&bytes), Ok(()));
        let node = Node::new(&bytes);
        let keys = node.keys();
        let found: BTreeMap<_, _> = node
            .cells(&keys)
            .map(|cell| match cell.payload {
                Payload::Inline(value) => (cell.key.to_vec(), value.to_vec()),
                other => panic!("{other:?}"),
            })
            .collect();
        prop_assert_eq!(&found, &map);
        for probe in probes.iter().map(|key| whole(key)).chain(map.keys().cloned()).chain(probes.clone()) {
            let place = map.range(..probe.clone()).count();
            let expected = if map.contains_key(&probe) { Ok(place) } else { Err(place) };
            prop_assert_eq!(node.search(&probe), expected, "{:?}", probe);
        }
    }

    #[test]
    fn branch_search_finds_covering_child(
        prefix in prop_oneof![Just(""), Just("/a/long/path/")],
        separators in proptest::collection::btree_set(keys(), 1..40),
        probes in proptest::collection::vec(keys(), 20),
    ) {
        let whole = |key: &[u8]| [prefix.as_bytes(), key].concat();
        let separators: Vec<_> =
            separators.iter().filter(|key| !key.is_empty()).map(|key| whole(key)).collect();
        prop_assume!(!separators.is_empty());
        let mut all = vec![&b""[..]];
        all.extend(separators.iter().map(|key| &key[..]));
        let bytes = branch(&all);
        prop_assert_eq!(Node::validate(&bytes), Ok(()));
        let node = Node::new(&bytes);
        for probe in probes.iter().map(|key| whole(key)).chain(separators.clone()).chain(probes.clone()) {
            let slot = separators.iter().filter(|separator| **separator <= probe).count();
            prop_assert_eq!(node.child_slot(&probe), slot, "{:?}", probe);
            prop_assert_eq!(node.child(slot).number, 100 + slot as u64);
        }
        for (slot, key) in all.iter().enumerate() {
            prop_assert_eq!(&node.key(slot), key);
        }
    }

    #[test]
    fn corrupt_node_is_rejected_or_safe_to_read(
        flips in proptest::collection::vec((28..PAGE_BYTES, any::<u8>()), 1..4),
    ) {
        let keys: Vec<Vec<u8>> = (0..30_u8).map(|n| vec![b'k', n, n, n, n, n]).collect();
        let page = PageRef { number: 9, birth: 1, span: 1 };
        let cells: Vec<_> = keys
            .iter()
            .enumerate()
            .map(|(nth, key)| Cell {
                key,
                payload: match nth % 3 {
                    0 => Payload::Overflow { head: b"head", len_bytes: 3_000, page, remainder: &[] },
                    _ => Payload::Inline(b"value"),
                },
            })
            .collect();
        let mut bytes = leaf(&cells);
        prop_assert_eq!(Node::validate(&bytes), Ok(()));
        flips.iter().for_each(|&(at, with)| bytes[at] ^= with);
        if Node::validate(&bytes).is_ok() {
            let node = Node::new(&bytes);
            let keys = node.keys();
            prop_assert_eq!(node.cells(&keys).count(), node.count());
            let _ = node.search(b"k\x05\x05\x05");
        }
    }
}

#[test]
fn set_value_handles_every_payload_size() {
    let page = PageRef { number: 9, birth: 1, span: 1 };
    let mut bytes = leaf(&[
        Cell { key: b"aa", payload: Payload::Inline(b"one") },
        Cell { key: b"ab", payload: Payload::Inline(b"two") },
    ]);
    for payload in [
        Payload::Inline(b"six"),
        Payload::Inline(b"seven"),
        Payload::Overflow { head: b"he", len_bytes: 2_000, page, remainder: &[] },
        Payload::Inline(b""),
    ] {
        NodeMut::new(&mut bytes).set_value(1, &Cell { key: b"ab", payload });
        assert_eq!(Node::validate(&bytes), Ok(()));
        assert_eq!(Node::new(&bytes).payload(1), payload);
        assert_eq!(Node::new(&bytes).payload(0), Payload::Inline(b"one"));
    }
}
