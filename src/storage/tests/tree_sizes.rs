//! The sizes of single trees.

use super::*;

#[test]
fn size_of_a_tree_follows_commits_rollbacks_and_compaction() {
    let (disk, rng) = (MemDisk::new(), &mut rng(5));
    let mut store = open(&disk).unwrap();
    for round in 0..12 {
        let mut txn = store.begin();
        for _ in 0..300 {
            let (tree, len) = (if rng.random() { T } else { U }, rng.random_range(0..6_000));
            txn.put(tree, &random_bytes(rng, 1), &vec![0; len]).unwrap();
            txn.delete(tree, &random_bytes(rng, 1)).unwrap();
        }
        if round % 3 == 2 {
            drop(txn);
        } else {
            txn.commit().unwrap();
        }
        super::compact::compact(&mut store, |_| {});
        checkpoint(&mut store).unwrap();
        let measured = open(&MemDisk::from_contents(disk.contents())).unwrap().tree_bytes(U);
        assert_eq!(store.tree_bytes(U), measured, "round {round}");
        // The rest is the meta pages and the free map.
        let rest = store.stats().live_bytes - store.tree_bytes(T) - measured;
        assert!(rest <= 16 << 10, "{rest} bytes in round {round}");
    }
}
