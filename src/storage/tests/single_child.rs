//! Trees with branches that have a single child, as release 0.4 could write them.

use super::compact::compact;
use super::*;
use crate::storage::btree::node::Node;
use crate::storage::btree::rebalance::{build_root, replace_child};
use crate::storage::btree::split::{NodeCopies, Replacement, build_ranges};
use crate::storage::migrate::formats::Formats;
use crate::storage::pages::cache::pin;
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;
use crate::types::KeyRange;

const KEYS: u32 = 400;

/// Returns a key that shares a long prefix with only a few others. The separators are thus long, and the tree is deep.
fn key(number: u32) -> Vec<u8> {
    format!("{:03}{}{number:03}", number / 8, "-".repeat(900)).into()
}

/// Splits one child off a random branch on the path to `key`.
fn degrade(
    draft: &mut Draft,
    at: PageRef,
    key: &[u8],
    rng: &mut StdRng,
) -> Result<Replacement, StorageError> {
    let guard = &pin();
    let page = draft.page(at, guard)?.to_vec();
    let node = Node::new(&page);
    if node.is_leaf() {
        return Ok(Replacement::single(at));
    }
    if node.count() > 1 && rng.random_ratio(1, u32::from(node.level()).pow(2)) {
        let copies = NodeCopies::new(draft, &[at], node.level(), guard)?;
        let split = if rng.random() { 1 } else { node.count() - 1 };
        draft.discard(at)?;
        return build_ranges(
            draft,
            node.level(),
            &copies.cells(),
            vec![0..split, split..node.count()],
            guard,
        );
    }
    let slot = node.child_slot(key);
    let replacement = degrade(draft, node.child(slot), key, rng)?;
    replace_child(draft, at, slot, replacement, false, guard)
}

fn degraded_store(rng: &mut StdRng) -> (Store, Model) {
    let disk = MemDisk::new();
    let mut store = open(&disk).unwrap();
    let model: Model = (0..KEYS).map(|number| (key(number), vec![0; 900])).collect();
    put_all(&mut store, model.iter().map(|(key, value)| (&key[..], &value[..])));
    let mut txn = store.begin();
    for _ in 0..60 {
        let degraded = txn.change(T, |draft, tree| {
            let (root, guard) = (tree.root.unwrap(), &pin());
            let level = Node::new(&draft.node(root, guard)?).level();
            let replacement = degrade(draft, root, &key(rng.random_range(0..KEYS)), rng)?;
            build_root(draft, level, replacement, guard).map(|root| tree.root = root)
        });
        degraded.unwrap();
    }
    txn.set_format(Formats::NEWEST.store);
    txn.commit().unwrap();
    checkpoint(&mut store).unwrap();
    assert!(has_single_child(&mut store));
    drop(store);
    (open(&disk).unwrap(), model)
}

/// Checks the store, and panics on any other problem.
fn has_single_child(store: &mut Store) -> bool {
    let result = store.check();
    result
        .inspect_err(|error| assert!(error.to_string().contains("a single child"), "{error}"))
        .is_err()
}

#[test]
fn read_starts_one_compaction_that_repairs_all_branches() {
    for seed in 0..test_size(8, 100) {
        let (mut store, model) = degraded_store(&mut rng(seed));
        assert!(!store.wants_compaction());
        assert_matches_model(&store.snapshot(), &model);
        assert!(store.wants_compaction());
        compact(&mut store, |_| {});
        assert!(!has_single_child(&mut store) && !store.wants_compaction(), "seed {seed}");
        assert_matches_model(&store.snapshot(), &model);
    }
}

#[test]
fn every_kind_of_change_works_before_the_repair() {
    for seed in 0..test_size(2, 30) {
        let rng = &mut rng(seed);
        let (mut store, mut model) = degraded_store(rng);
        for round in 0..60 {
            let number = rng.random_range(0..KEYS + 20);
            let mut txn = store.begin();
            match rng.random_range(0..4) {
                0 => {
                    txn.put(T, &key(number), &[0; 1_200]).unwrap();
                    model.insert(key(number), vec![0; 1_200]);
                }
                1 => assert_eq!(
                    txn.delete(T, &key(number)).unwrap(),
                    model.remove(&key(number)).is_some()
                ),
                2 => {
                    let range =
                        KeyRange { start: key(number).into(), end: Some(key(number + 15).into()) };
                    model.retain(|key, _| !range.contains(key));
                    txn.delete_range(T, range).unwrap();
                }
                _ => {
                    txn.delete_below(T, &key(round)).unwrap();
                    model = model.split_off(&key(round));
                }
            }
            txn.commit().unwrap();
            store.add_totals(8).unwrap();
            has_single_child(&mut store);
            assert_matches_model(&store.snapshot(), &model);
            assert_eq!(
                store.snapshot().range(T, Bounds::ALL).rev().count(),
                model.len(),
                "seed {seed}"
            );
        }
    }
}
