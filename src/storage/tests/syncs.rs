//! Tests of how often a checkpoint syncs.

use super::*;
use crate::storage::disk::{Calls, Fault, PowerCut};

/// Creates a store whose next checkpoint writes slightly more than 4 MiB. Writing back takes no time on its device.
fn store_with_dirty_pages(is_log_active: bool, disk: &MemDisk) -> Store {
    let (mut store, value) = (open_without_spills(disk), [7; 4_000]);
    let keys: Vec<[u8; 2]> = (0..1_024_u16).map(u16::to_be_bytes).collect();
    put_all(&mut store, keys.iter().map(|key| (&key[..], &value[..])));
    if is_log_active {
        store.pager.device().flush_log(|| ());
    }
    store
}

#[test]
fn checkpoint_under_load_syncs_each_mib_and_stops_on_failure() {
    for (is_log_active, min_syncs, max_syncs) in [(false, 2, 2), (true, 4, 6)] {
        let fails_at = |nth: &u64| {
            let disk = MemDisk::new();
            let mut store = store_with_dirty_pages(is_log_active, &disk);
            disk.fail(Calls::Sync, *nth, Fault::SyncForgets);
            let failed = checkpoint(&mut store).err();
            assert!(failed.as_ref().is_none_or(StorageError::is_fatal), "sync {nth}");
            let mut store = open(&disk.crash(PowerCut::KeepNone)).unwrap();
            store.check().unwrap();
            let is_durable = store.snapshot().get(T, &[0, 0]).unwrap().is_some();
            assert_eq!(is_durable, failed.is_none(), "sync {nth}");
            failed.is_some()
        };
        let syncs = (0..).take_while(fails_at).count();
        assert!((min_syncs..=max_syncs).contains(&syncs), "{syncs} syncs; active: {is_log_active}");
    }
}
