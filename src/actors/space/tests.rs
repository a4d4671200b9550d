//! The states of a filling disk, and the writes that each refuses.

use super::*;
use crate::storage::disk::MemDisk;
use crate::types::{Condition, Key, KeyRange, LeaseId, Lifetime, Retention, Txn, TxnOp};

fn space(disk: &MemDisk) -> Space {
    let metrics = Arc::new(Metrics::new("test"));
    Space::open(
        Arc::new(disk.clone()),
        SpaceLimits { reserve_bytes: 100, ..SpaceLimits::default() },
        metrics,
    )
    .unwrap()
}

fn refused(space: &Space, has_alarm: bool) -> [bool; 7] {
    let key = || Key::new("k").unwrap();
    let condition = Condition::default;
    let (value, lifetime) = (|| "v".into(), Lifetime::Unbounded);
    let put = Operation::Put { key: key(), value: value(), condition: condition(), lifetime };
    let delete = Operation::Delete { key: key(), condition: condition() };
    let range = Operation::DeleteRange { range: KeyRange { start: Default::default(), end: None } };
    let txn = |op| Operation::Txn(Txn::new(vec![], vec![op], vec![]).unwrap());
    let puts = txn(TxnOp::Put { key: key(), value: value(), lifetime });
    let deletes = txn(TxnOp::Delete { range: KeyRange::only(&key()) });
    let grant = Operation::LeaseGrant { ttl_ms: 1 };
    let keep_alive = Operation::LeaseKeepAlive { id: LeaseId::new(1).unwrap() };
    [put, puts, grant, keep_alive, delete, range, deletes]
        .map(|operation| space.refuses(&operation, has_alarm).is_some())
}

#[test]
fn full_disk_refuses_puts_then_all_writes_and_recovers() {
    let disk = MemDisk::new();
    disk.set_capacity(Some(300));
    let space = space(&disk);
    assert_eq!((space.state(), refused(&space, false)), (SpaceState::Enough, [false; 7]));
    let puts = [true, true, true, false, false, false, false];
    assert_eq!(refused(&space, true), puts, "the alarm refuses the same writes");
    let file = disk.open("other").unwrap();
    file.allocate(200).unwrap();

    assert!(space.note_full(&"disk full"), "releasing the reserve frees space");
    assert!(!space.note_full(&"disk full"), "but only once");
    assert_eq!((space.state(), refused(&space, false)), (SpaceState::Reserve, puts));
    assert_eq!(space.metrics.storage_full.get(), 1);
    file.allocate(300).unwrap();
    space.note_exhausted(&"disk full");
    assert_eq!((space.state(), refused(&space, false)), (SpaceState::Exhausted, [true; 7]));
    space.check();
    assert_eq!(space.state(), SpaceState::Exhausted);
    space.note_written();
    assert_eq!(space.state(), SpaceState::Reserve);

    file.set_len(176).unwrap();
    space.check();
    assert_eq!(space.state(), SpaceState::Reserve, "only the reserve would fit");
    file.set_len(175).unwrap();
    space.check();
    assert_eq!(space.state(), SpaceState::Enough);
    assert_eq!((space.metrics.storage_full.get(), refused(&space, false)), (0, [false; 7]));
    assert_eq!(disk.free_bytes().unwrap(), 25, "the reserve is held");
}

#[test]
fn puts_are_refused_if_the_next_checkpoint_would_not_fit() {
    let disk = MemDisk::new();
    disk.set_capacity(Some(1_000));
    let space = space(&disk);
    let configured = Retention { changes: 9, bytes: 1_000, age_ms: None };
    let check = |growth_bytes| {
        space.note_growth(growth_bytes);
        space.check();
        (space.state(), space.is_scarce(), space.retention(configured).bytes)
    };
    assert_eq!(check(800), (SpaceState::Enough, false, 1_000));
    assert_eq!(check(801), (SpaceState::Enough, true, 25));
    assert_eq!(check(901), (SpaceState::Reserve, true, 25));
    assert_eq!(disk.free_bytes().unwrap(), 900, "the reserve is held for that checkpoint");
    assert_eq!(check(876), (SpaceState::Reserve, true, 25));
    assert_eq!(check(0), (SpaceState::Enough, false, 1_000));
}

#[test]
fn a_node_may_start_on_a_full_disk() {
    let disk = MemDisk::new();
    disk.set_capacity(Some(99));
    let space = space(&disk);
    assert_eq!(space.state(), SpaceState::Reserve);
    disk.set_capacity(None);
    space.check();
    assert_eq!(space.state(), SpaceState::Enough);
}

#[test]
fn disk_without_inodes_stays_full_although_it_has_free_bytes() {
    let disk = MemDisk::new();
    let space = space(&disk);
    space.note_full(&"disk full");
    for (files, state) in [(1, SpaceState::Reserve), (FILES_TO_RESUME, SpaceState::Enough)] {
        disk.report_free_files(files);
        space.check();
        assert_eq!(space.state(), state);
    }
}
