//! Tests of the table of the members' needs.

use futures_util::FutureExt;

use super::*;

fn follow(table: &NeedsTable, term: u64) -> LogNeeds {
    table.0.lock().update(Positions { term, first_index: 10, last_index: 100, next_indexes: None })
}

/// Returns the index up to which no member that is catching up needs the log of a leader.
fn purge_limit(
    table: &NeedsTable,
    matched: &[(NodeId, u64)],
    last_index: u64,
    purged: u64,
) -> Option<u64> {
    let next_indexes = Some(matched.iter().map(|(id, index)| (*id, Some(index + 1))).collect());
    let positions = Positions { term: 1, first_index: purged + 1, last_index, next_indexes };
    table.0.lock().update(positions).after_snapshot.map(|index| index - 1)
}

#[tokio::test(start_paused = true)]
async fn new_leader_keeps_what_it_was_told_until_every_member_has_answered() {
    let table = NeedsTable::default();
    let told = LogNeeds { members: vec![30], after_snapshot: Some(20) };
    table.note_told(told.clone());
    let lead = |next: Option<u64>, first_index| {
        let next_indexes = Some([(7, Some(90)), (8, next)].into());
        table.0.lock().update(Positions { term: 2, first_index, last_index: 100, next_indexes })
    };
    assert_eq!(follow(&table, 1), told);
    assert_eq!(lead(None, 10), LogNeeds { members: vec![90, 10], after_snapshot: Some(20) });
    let overtaken = LogNeeds { members: vec![90, 10], after_snapshot: None };
    assert_eq!(lead(None, 50), overtaken);
    let caught_up = LogNeeds { members: vec![90, 80], after_snapshot: None };
    assert_eq!(lead(Some(80), 10), caught_up);

    assert_eq!(follow(&table, 3), caught_up);
    for index in 0..=LIFETIME.as_secs() {
        assert_eq!(table.current(), caught_up, "time without appends does not count");
        table.0.lock().age(Some(index));
        tokio::time::advance(LIFETIME).await;
    }
    assert_eq!(table.current(), LogNeeds::default());
}

#[test]
fn member_needs_the_log_from_its_snapshot_until_it_has_caught_up() {
    let table = NeedsTable::default();
    let limit = |matched, last| purge_limit(&table, &[(7, matched), (8, 1_000)], last, 400);
    assert_eq!(limit(0, 1_000), None);
    let _first = table.begin_transfer(7, "n7", 400);
    assert_eq!(limit(0, 1_000), Some(400), "the snapshot is in flight");
    assert_eq!(limit(600, 1_200), Some(600), "replication continues from the log");
    let _second = table.begin_transfer(8, "n8", 500);
    assert_eq!(limit(600, 2_000), Some(600), "node 7 is the slowest");
    assert_eq!(limit(1_900, 2_000), Some(1_000));
    assert_eq!(limit(1_900, 1_128), None, "both have caught up");
}

#[test]
fn member_is_not_caught_up_before_it_has_its_snapshot() {
    let table = NeedsTable::default();
    let _sending = table.begin_transfer(7, "n7", 50);
    assert_eq!(purge_limit(&table, &[(7, 0)], 60, 50), Some(50));
    assert_eq!(purge_limit(&table, &[(7, 50)], 60, 50), None);
}

#[test]
fn failed_transfer_does_not_end_a_later_one() {
    let table = NeedsTable::default();
    let first = table.begin_transfer(7, "n7", 400);
    let _second = table.begin_transfer(7, "n7", 600);
    table.abandon_transfer(7, &first);
    assert_eq!(purge_limit(&table, &[(7, 0)], 1_000, 400), Some(600));
    let third = table.begin_transfer(7, "n7", 800);
    table.abandon_transfer(7, &third);
    assert_eq!(purge_limit(&table, &[(7, 0)], 9_000, 700), None);
}

#[test]
fn transfer_is_cancelled_only_when_later_entries_are_purged() {
    let table = NeedsTable::default();
    let mut sending = [table.begin_transfer(7, "n7", 400), table.begin_transfer(8, "n8", 700)];
    let mut are_cancelled = || sending.each_mut().map(|it| it.cancelled().now_or_never().is_some());
    assert_eq!(purge_limit(&table, &[(7, 0), (8, 0)], 9_000, 400), Some(400));
    assert_eq!(are_cancelled(), [false, false]);
    assert_eq!(purge_limit(&table, &[(7, 0), (8, 0)], 9_000, 401), Some(700));
    assert_eq!(are_cancelled(), [true, false]);
    follow(&table, 2);
    assert!(sending[1].cancelled().now_or_never().is_none());
}

#[test]
fn member_is_forgotten_after_its_removal_or_a_change_of_leader() {
    let table = NeedsTable::default();
    let _sending = table.begin_transfer(7, "n7", 400);
    assert_eq!(purge_limit(&table, &[], 1_000, 0), None);
    assert_eq!(purge_limit(&table, &[(7, 0)], 1_000, 0), None);
    let _sending = table.begin_transfer(7, "n7", 400);
    follow(&table, 2);
    assert_eq!(purge_limit(&table, &[(7, 0)], 1_000, 0), None);
}
