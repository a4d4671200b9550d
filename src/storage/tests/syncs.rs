//! How often a checkpoint waits for the disk.

use super::*;
use crate::storage::disk::{Calls, Fault, PowerCut};

/// A store after so many commits, whose next checkpoint writes four mebibytes and a little.
fn dirty_after(commits: usize, disk: &MemDisk) -> Store {
    let (mut store, value) = (open(disk).unwrap(), [7; 4_000]);
    let keys: Vec<[u8; 2]> = (0..1_024_u16).map(u16::to_be_bytes).collect();
    for keys in keys.chunks(keys.len() / commits) {
        put_all(&mut store, keys.iter().map(|key| (&key[..], &value[..])));
    }
    store
}

#[test]
fn a_checkpoint_beside_steady_commits_syncs_each_mebibyte_and_stops_at_any_that_fails() {
    for (commits, least_syncs, most_syncs) in [(2, 2, 2), (32, 4, 6)] {
        let fails_at = |nth: &u64| {
            let disk = MemDisk::new();
            let mut store = dirty_after(commits, &disk);
            disk.fail(Calls::Sync, *nth, Fault::SyncForgets);
            let failed = checkpoint(&mut store).err();
            assert!(failed.as_ref().is_none_or(StorageError::is_fatal), "sync {nth}");
            let mut store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
            store.check().unwrap();
            let is_there = store.snapshot().get(T, &[0, 0]).unwrap().is_some();
            assert_eq!(is_there, failed.is_none(), "sync {nth}");
            failed.is_some()
        };
        let syncs = (0..).take_while(fails_at).count();
        assert!((least_syncs..=most_syncs).contains(&syncs), "{syncs} after {commits} commits");
    }
}
