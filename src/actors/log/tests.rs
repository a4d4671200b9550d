//! Tests of the log actor: durability marks, spare segments and a full disk.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::sleep;

use super::super::in_paused_time;
use super::*;
use crate::actors::fixture::Fixture;
use crate::storage::disk::MemDisk;
use crate::storage::log::LogEntry;
use crate::types::LogId;

/// Two segments.
const RESERVE_BYTES: u64 = 16 << 10;

fn open_log(memory: &MemDisk) -> (Log, LogActor) {
    let options = LogOptions {
        segment_bytes: RESERVE_BYTES / 2,
        max_payload_bytes: 64 << 10,
        ..LogOptions::default()
    };
    Fixture::new(memory, RESERVE_BYTES).log_actor(options)
}

#[test]
fn durability_mark_is_written_only_when_idle() {
    in_paused_time(async {
        let (log, actor) = open_log(&MemDisk::new());
        let (before, actor) = (log.durable().0, actor.start());
        for index in 1..=10 {
            let entry = LogEntry { id: LogId { term: 1, index }, payload: "entry".into() };
            log.append(vec![entry]).unwrap();
            actor.send(Persist { done: Box::new(drop) }).await.expect("the actor is running");
            sleep(MAINTENANCE_DELAY / 2).await;
        }
        assert_eq!(log.durable().0 - before, 10, "one record per entry and no durability marks");
        sleep(MAINTENANCE_DELAY).await;
        assert_eq!(log.durable().0 - before, 11, "one durability mark");
    });
}

#[test]
fn purged_segments_stay_as_spares_until_idle() {
    in_paused_time(async {
        let memory = MemDisk::new();
        let (log, actor) = open_log(&memory);
        let spares = || memory.contents().keys().filter(|name| name.ends_with(".spare")).count();
        let (actor, id) = (actor.start(), |index| LogId { term: 1, index });
        // Each entry fills a segment.
        let entry = |index| LogEntry { id: id(index), payload: vec![7; 3_000].into() };
        log.append((1..=13).map(entry).collect()).unwrap();
        log.purge(id(12)).unwrap();
        actor.send(Persist { done: Box::new(drop) }).await.expect("the actor is running");
        sleep(IDLE_AFTER / 2).await;
        assert_eq!(spares(), 12);
        sleep(IDLE_AFTER).await;
        assert_eq!(spares(), IDLE_SPARE_SEGMENTS);
    });
}

#[test]
fn disk_stays_full_until_waiting_writes_fit() {
    let memory = MemDisk::new();
    let (log, mut actor) = open_log(&memory);
    let (identity_store, space) = (actor.identity_store.clone(), actor.space.clone());
    let segment = actor.writer.file_name();

    let used_bytes: usize = memory.contents().values().map(Vec::len).sum();
    memory.set_capacity(Some(used_bytes as u64 + 2 * RESERVE_BYTES));
    let payload = vec![7; 60 << 10].into();
    log.append(vec![LogEntry { id: LogId { term: 1, index: 1 }, payload }]).unwrap();
    let done = Arc::new(AtomicBool::new(false));
    let done_flag = done.clone();
    actor.waiting.push(Box::new(move |result| done_flag.store(result.is_ok(), Ordering::Relaxed)));
    actor.flush();
    assert_eq!(space.state(), SpaceState::Exhausted);

    let calls = |work: &mut dyn FnMut()| {
        let before = memory.calls();
        work();
        memory.calls() - before
    };
    let flush_calls = calls(&mut || actor.flush());
    let directory_calls =
        calls(&mut || identity_store.check_directory(&segment).expect("the directory is intact"));
    let check_calls = calls(&mut || actor.check_disk()) - directory_calls;
    assert_eq!(
        check_calls, flush_calls,
        "the reserve must not be reallocated while writes are waiting"
    );
    assert_eq!(space.state(), SpaceState::Exhausted);
    assert!(!done.load(Ordering::Relaxed));

    memory.set_capacity(None);
    actor.check_disk();
    assert!(done.load(Ordering::Relaxed));
    assert_eq!(space.state(), SpaceState::Enough);
}

#[test]
fn ticks_get_a_durability_mark_only_when_they_stop() {
    in_paused_time(async {
        let (log, actor) = open_log(&MemDisk::new());
        let (before, actor) = (log.durable().0, actor.start());
        for index in 1..=10 {
            log.append(vec![LogEntry { id: LogId { term: 1, index }, payload: "tick".into() }])
                .unwrap();
            actor.send(PersistTicks(Persist { done: Box::new(drop) })).await.unwrap();
            sleep(CHECK_INTERVAL * 3 / 4).await;
        }
        assert_eq!(log.durable().0 - before, 10);
        sleep(2 * CHECK_INTERVAL).await;
        assert_eq!(log.durable().0 - before, 11);
    });
}
