//! Tests of appends: sorted loads with every kind of key, mixed with other operations.

use rand::seq::IteratorRandom;

use super::*;
use crate::storage::btree;
use crate::storage::btree::node::MAX_TREE_KEY_BYTES;
use crate::storage::btree::overwrite::Body;
use crate::storage::store::root::Tree;
use crate::storage::verify::check::CheckReport;

pub(super) type KeyGenerator = fn(&mut StdRng, u32) -> Vec<u8>;

/// Key generators, each of which produces a different tree shape.
pub(super) const KEY_GENERATORS: [KeyGenerator; 6] = [
    |rng, _| random_bytes(rng, 24),
    |_, nth| format!("user/{nth:09}").into_bytes(),
    // Paths: directories of a few files each, so that the common prefix changes constantly.
    |_, nth| {
        format!("/{}/{}/f{nth:06}", "d".repeat(nth as usize / 700 % 60), nth / 37).into_bytes()
    },
    // Separators of 1,300 bytes: three children per branch.
    |rng, _| [&[b'k'; 1_300][..], &random_bytes(rng, 8)].concat(),
    // Some keys are longer than a page.
    |rng, nth| random_bytes(rng, if nth.is_multiple_of(9) { MAX_TREE_KEY_BYTES } else { 30 }),
    |rng, nth| random_bytes(rng, nth as usize % 5),
];

fn value(rng: &mut StdRng, nth: u32) -> Vec<u8> {
    // Every 50th value has an overflow page.
    let len = if nth % 50 == 49 { 3_000 } else { rng.random_range(0..200) };
    random_bytes(rng, len)
}

pub(super) fn generate_model(key: &KeyGenerator, count: u32, rng: &mut StdRng) -> Model {
    (0..count).map(|nth| (key(rng, nth), value(rng, nth))).collect()
}

/// Loads `model` in key order, with `batch` entries per transaction.
fn load(model: &Model, batch: usize) -> (Store, CheckReport) {
    let mut store = open(&MemDisk::new()).unwrap();
    let entries: Vec<_> = model.iter().map(|(key, value)| (&key[..], &value[..])).collect();
    entries.chunks(batch).for_each(|batch| put_all(&mut store, batch.iter().copied()));
    let report = store.check().unwrap();
    assert_matches_model(&store.snapshot(), model);
    (store, report)
}

#[test]
fn sorted_load_is_complete_and_modifiable() {
    for (shape, key_of) in KEY_GENERATORS.iter().enumerate() {
        for count in [0, 1, 2, 25, 300, 3_000] {
            println!("shape {shape}, {count} keys");
            let rng = &mut rng(shape as u64);
            let mut model = generate_model(key_of, count, rng);
            let (mut store, _) = load(&model, usize::MAX);
            let mut txn = store.begin();
            for nth in 0..count / 2 {
                let removed = model.keys().choose(rng).expect("half of the keys remain").clone();
                assert!(txn.delete(T, &removed).unwrap());
                model.remove(&removed);
                let (key, value) = (key_of(rng, nth), value(rng, nth));
                let was_present = txn.put(T, &key, &value).unwrap();
                assert_eq!(was_present, model.insert(key, value).is_some());
            }
            txn.commit().unwrap();
            store.check().unwrap();
            assert_matches_model(&store.snapshot(), &model);
        }
    }
}

/// The baseline uses one transaction per put, so it never takes the append fast path and grows by splits of the
/// rightmost leaf.
#[test]
fn appends_fill_leaves_as_well_as_rightmost_splits() {
    for (shape, key_of) in KEY_GENERATORS.iter().enumerate() {
        let model = generate_model(key_of, 3_000, &mut rng(100 + shape as u64));
        let (_, by_splits) = load(&model, 1);
        for batch in [40, usize::MAX] {
            let (_, by_appends) = load(&model, batch);
            assert!(
                by_appends.leaves <= by_splits.leaves && by_appends.branches <= by_splits.branches,
                "shape {shape}, {batch} per transaction: {by_appends:?}, by splits {by_splits:?}"
            );
        }
    }
}

#[derive(Clone, Copy)]
enum Change {
    Append,
    Overwrite,
    DeleteLast,
    DeleteAny,
    DeleteTail,
    Clear,
    Commit,
    RollBack,
}

/// Two trees are modified alternately in the same transactions, mostly at their right ends.
#[test]
fn appends_mixed_with_other_operations_match_model() {
    use Change::*;
    let weighted = [
        (Append, 300),
        (Overwrite, 20),
        (DeleteLast, 20),
        (DeleteAny, 20),
        (DeleteTail, 3),
        (Clear, 1),
        (Commit, 3),
        (RollBack, 2),
    ];
    let choices: Vec<Change> =
        weighted.iter().flat_map(|&(change, weight)| std::iter::repeat_n(change, weight)).collect();
    for seed in 0..super::test_size(8, 30) {
        println!("seed {seed}");
        let rng = &mut rng(seed);
        let mut store = open(&MemDisk::new()).unwrap();
        let mut committed = [Model::new(), Model::new()];
        let mut nth = 0_u32;
        for _ in 0..40 {
            let mut models = committed.clone();
            let mut txn = store.begin();
            let is_committed = loop {
                nth += 1;
                let which = rng.random_range(0..2);
                let (tree, model) = ([T, U][which], &mut models[which]);
                let last = model.keys().next_back().cloned();
                match (choices[rng.random_range(0..choices.len())], last) {
                    (Commit, _) => break true,
                    (RollBack, _) => break false,
                    (Clear, _) => {
                        txn.clear(tree).unwrap();
                        model.clear();
                    }
                    (DeleteLast, Some(last)) => {
                        assert!(txn.delete(tree, &last).unwrap());
                        model.remove(&last);
                    }
                    (DeleteAny, Some(_)) => {
                        let key = model.keys().choose(rng).expect("the tree is not empty").clone();
                        assert!(txn.delete(tree, &key).unwrap());
                        model.remove(&key);
                    }
                    (DeleteTail, Some(_)) => {
                        let from = model.keys().choose(rng).expect("the tree is not empty").clone();
                        let bounds = Bounds {
                            start: std::ops::Bound::Included(from.clone().into()),
                            end: std::ops::Bound::Unbounded,
                        };
                        let removed = model.split_off(&from);
                        assert_eq!(txn.delete_range(tree, bounds).unwrap(), removed.len() as u64);
                    }
                    (Overwrite, Some(last)) => {
                        let value = value(rng, nth);
                        assert!(txn.put(tree, &last, &value).unwrap());
                        model.insert(last, value);
                    }
                    _ => {
                        let padding = if nth.is_multiple_of(97) { 4_050 } else { 0 };
                        let key = [format!("{nth:08}").as_bytes(), &vec![b'g'; padding]].concat();
                        let value = value(rng, nth);
                        assert!(!txn.put(tree, &key, &value).unwrap());
                        model.insert(key, value);
                    }
                }
            };
            if is_committed {
                txn.commit().unwrap();
                committed = models;
            } else {
                drop(txn);
            }
            store.check().unwrap();
            assert_matches_model(&store.snapshot(), &committed[0]);
            assert_eq!(store.snapshot().len(U), committed[1].len() as u64);
        }
    }
}

/// Checks that appends take the fast path through the cached edge, which their results do not reveal.
#[test]
fn edge_is_cached_until_its_page_is_discarded() {
    let mut store = open(&MemDisk::new()).unwrap();
    store.draft.begin(0);
    let (draft, mut tree) = (&mut store.draft, Tree::default());
    let mut misses = 0;
    for nth in 0..20_000_u32 {
        let key = format!("{nth:09}");
        btree::replace(draft, &mut tree, key.as_bytes(), Body::Bytes(&[7; 100]), |_, _| Ok(true))
            .unwrap();
        misses += u32::from(draft.edges.for_root(tree.root.unwrap()).is_none());
    }
    assert!(misses < 2_000, "{misses} of 20000 appends left no cached edge");
    let root = tree.root.unwrap();
    let leaf = draft.edges.for_root(root).expect("the last append did not split").leaf;
    assert!(btree::remove(draft, &mut tree, b"000000000").unwrap());
    assert_eq!(
        draft.edges.for_root(root).map(|edge| edge.leaf),
        Some(leaf),
        "a distant change must keep the edge"
    );
    btree::clear(draft, &mut tree).unwrap();
    assert!(draft.edges.for_root(root).is_none());
    draft.roll_back();
}

#[test]
fn alternating_appends_keep_both_edges() {
    let mut store = open(&MemDisk::new()).unwrap();
    store.draft.begin(0);
    let (draft, mut trees) = (&mut store.draft, [Tree::default(); 2]);
    for nth in 0..8_u8 {
        let tree = &mut trees[usize::from(nth % 2)];
        btree::replace(draft, tree, &[nth], Body::Bytes(b"value"), |_, _| Ok(true)).unwrap();
    }
    assert!(trees.iter().all(|tree| draft.edges.for_root(tree.root.unwrap()).is_some()));
    draft.roll_back();
}
