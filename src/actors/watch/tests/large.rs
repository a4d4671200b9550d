//! Writes that exceed the retention or a mailbox do not end an up-to-date watch.

use super::*;
use crate::types::Retention;

/// More events than a mailbox holds.
const KEYS: usize = mailbox::MAX_EVENTS + 1_000;

/// Returns a store with `keys` keys under `job/` that keeps one change.
fn with_minimal_history(keys: usize) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.apply(vec![Operation::Raise { level: 8 }]);
    fixture.apply((0..keys).map(|n| put(&format!("job/{n:05}"), "v")).collect());
    let retain = Operation::Retain(Retention { changes: 1, ..Retention::default() });
    fixture.apply(vec![retain; 8]);
    fixture
}

fn delete_jobs() -> Operation {
    Operation::DeleteRange { range: KeyRange::prefix("job/") }
}

/// A follower that was paused applies all of this at once.
#[test]
fn a_large_write_between_others_in_one_batch_is_delivered() {
    in_paused_time(async {
        let mut fixture = with_minimal_history(KEYS);
        let mut jobs = fixture.watch(KeyRange::prefix("job/"), None).await;
        let mut other = fixture.watch(KeyRange::prefix("other"), None).await;
        let mut batch = vec![put("other", "before"), delete_jobs(), put("job/new", "v")];
        batch.extend(vec![put("other", "after"); 5]);
        fixture.apply(batch);
        let last = fixture.revision();
        assert!(fixture.kv.reader().snapshot().oldest_revision() >= last - 6, "history is trimmed");
        assert_eq!(collect_through(&mut other, last).await.len(), 6);
        let events = collect_through(&mut jobs, last).await;
        let deleted = events.iter().filter(|(_, _, kind, _)| *kind == ChangeKind::Delete);
        assert!(deleted.map(|it| it.1.clone()).eq((0..KEYS).map(|n| format!("job/{n:05}"))));
        assert_eq!((events.len(), fixture.metrics.watchers_cut.get()), (KEYS + 1, 0));
        assert!(
            fixture.kv.reader().watch_backlog().snapshots().is_empty(),
            "no state stays pinned"
        );
    });
}

#[test]
fn a_write_that_the_leader_trims_at_once_is_delivered() {
    in_paused_time(async {
        let mut fixture = with_minimal_history(10);
        let mut jobs = fixture.watch(all(), None).await;
        let retention = fixture.kv.reader().snapshot().retention().unwrap();
        fixture.apply(vec![delete_jobs(), Operation::Retain(retention)]);
        assert_eq!(collect_through(&mut jobs, fixture.revision()).await.len(), 10);
    });
}

#[test]
fn a_watcher_that_stops_reading_a_large_write_is_disconnected() {
    in_paused_time(async {
        let mut fixture = with_minimal_history(mailbox::MAX_EVENTS / 2 + 1_000);
        let mut stalled = fixture.watch(all(), None).await;
        fixture.apply(vec![delete_jobs()]);
        sleep(2 * mailbox::STALL_TIMEOUT).await;
        assert_eq!(final_error(&mut stalled).await, RequestError::SlowWatcher);
    });
}
