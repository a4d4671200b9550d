//! Behaviour of the log without faults.

use std::collections::BTreeMap;

use super::*;
use crate::storage::disk::{Disk, FileDisk, PowerCut};
use crate::storage::log::{LogState, Lsn, MAX_VOTE_BYTES};

#[test]
fn entries_are_readable_at_once_and_durable_after_flush() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    let before = log.durable();
    let lsn = log.append(entries(1, 1..4)).unwrap();
    assert_eq!(read_all(&log), entries(1, 1..4));
    assert_eq!(log.durable(), before);
    assert!(before < lsn);
    assert_eq!(writer.flush().unwrap(), lsn);
    assert_eq!(log.durable(), lsn);

    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), entries(1, 1..4));
    assert!(log.durable() >= lsn);
}

#[test]
fn flush_uses_one_write_and_one_sync() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    let calls = disk.calls();
    for index in 1..20 {
        log.append(vec![entry(1, index)]).unwrap();
        log.save_vote(vote(index)).unwrap();
    }
    writer.flush().unwrap();
    assert_eq!(disk.calls() - calls, 2);
    writer.flush().unwrap();
    assert_eq!(disk.calls() - calls, 2, "an empty flush must not touch the disk");
}

#[test]
fn invalid_operations_are_rejected_without_effect() {
    let disk = MemDisk::new();
    let (log, _writer) = reopen(&disk);
    log.append(entries(1, 5..8)).unwrap();
    let state = log.state();
    for wrong in [entry(1, 7), entry(1, 9), entry(2, 0)] {
        let error = log.append(vec![wrong.clone()]).unwrap_err();
        std::assert_matches!(error, LogError::Gap { expected: 8, found } if found == wrong.id);
    }
    assert!(
        log.append(vec![entry(1, 8), entry(1, 10)]).is_err(),
        "an append must be all or nothing"
    );
    let too_large = sized_entry(1, 8, options().max_payload_bytes + 1);
    std::assert_matches!(log.append(vec![too_large]), Err(LogError::TooLarge { .. }));
    let long_vote = vec![0; MAX_VOTE_BYTES + 1].into();
    std::assert_matches!(log.save_vote(long_vote), Err(LogError::TooLarge { .. }));
    log.purge(id(1, 6)).unwrap();
    std::assert_matches!(log.truncate_after(Some(5)), Err(LogError::TruncatesPurged { .. }));
    std::assert_matches!(log.truncate_after(None), Err(LogError::TruncatesPurged { .. }));
    assert_eq!(log.state(), LogState { purged: Some(id(1, 6)), ..state });
    assert_eq!(read_all(&log), entries(1, 7..8));
}

#[test]
fn unpurged_log_can_start_at_any_index() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 3..6)).unwrap();
    log.truncate_after(Some(2)).unwrap();
    assert_eq!(log.state().last, None);
    log.append(entries(2, 0..4)).unwrap();
    log.truncate_after(None).unwrap();
    log.append(entries(3, 7..9)).unwrap();
    writer.flush().unwrap();
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), entries(3, 7..9));
    assert_eq!(log.state().purged, None);
}

#[test]
fn truncate_and_purge_survive_crash() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 1..10)).unwrap();
    log.truncate_after(Some(6)).unwrap();
    log.append(entries(2, 7..9)).unwrap();
    log.purge(id(1, 4)).unwrap();
    let staged = log.truncate_after(Some(8)).unwrap();
    assert_eq!(log.purge(id(1, 3)).unwrap(), staged, "a no-op must not stage a record");
    log.save_vote(vote(9)).unwrap();
    let check = |log: &Log| {
        let expected = [entries(1, 5..7), entries(2, 7..9)].concat();
        assert_eq!(read_all(log), expected);
        let state = LogState { purged: Some(id(1, 4)), last: Some(id(2, 8)), vote: Some(vote(9)) };
        assert_eq!(log.state(), state);
        let terms: Vec<_> = (3..10).map(|index| log.term_at(index)).collect();
        assert_eq!(terms, [None, Some(1), Some(1), Some(1), Some(2), Some(2), None]);
    };
    check(&log);
    writer.flush().unwrap();
    check(&reopen(&disk.crash(PowerCut::KeepNone)).0);
}

#[test]
fn purge_past_end_advances_the_log() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 1..4)).unwrap();
    log.purge(id(5, 100)).unwrap();
    assert_eq!(log.state().last, Some(id(5, 100)));
    assert!(log.append(vec![entry(5, 4)]).is_err());
    log.append(entries(5, 101..103)).unwrap();
    writer.flush().unwrap();
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), entries(5, 101..103));
}

#[test]
fn reads_respect_log_bounds_and_byte_limit() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 1..50)).unwrap();
    writer.flush().unwrap();
    log.append(entries(1, 50..60)).unwrap();
    log.purge(id(1, 10)).unwrap();
    let indexes = |start, end, bytes| -> Vec<u64> {
        log.read(start..end, bytes).unwrap().iter().map(|entry| entry.id.index).collect()
    };
    assert_eq!(indexes(0, 13, u64::MAX), [11, 12]);
    assert_eq!(indexes(58, 99, u64::MAX), [58, 59]);
    assert_eq!(indexes(20, 30, 0), [20], "at least one");
    assert_eq!(indexes(20, 30, 119), [20, 21], "payloads of 40 bytes");
    assert_eq!(indexes(20, 30, 120), [20, 21, 22]);
    assert!(indexes(60, 70, u64::MAX).is_empty());
    assert!(indexes(30, 20, u64::MAX).is_empty());
    assert_eq!(indexes(0, u64::MAX, u64::MAX), (11..60).collect::<Vec<_>>());
}

#[test]
fn recycling_bounds_segment_count() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.save_vote(vote(1)).unwrap();
    for round in 0..60 {
        log.append(entries(1, round * 30..(round + 1) * 30)).unwrap();
        writer.flush().unwrap();
        log.purge(id(1, round * 30)).unwrap();
        writer.flush().unwrap();
        assert!(disk.list().unwrap().len() <= 5, "{:?}", disk.list());
    }
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), entries(1, 1771..1800));
    assert_eq!(log.state().vote, Some(vote(1)), "the vote must outlive its segment");
    assert!(disk.contents().keys().all(|name| !name.contains("0000000000000001.seg")));
}

#[test]
fn large_flush_spans_segments() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    let large: Vec<_> = (0..40).map(|index| sized_entry(1, index, 3000)).collect();
    let lsn = log.append(large.clone()).unwrap();
    assert_eq!(writer.flush().unwrap(), lsn);
    assert_eq!(read_all(&log), large);
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), large);
}

#[test]
fn full_backlog_rejects_appends_until_flush() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    let large = |index| sized_entry(1, index, 3000);
    let mut next = 0;
    let error = loop {
        match log.append(vec![large(next)]) {
            Ok(_) => next += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, LogError::Backlog { .. }), "{error}");
    assert_eq!(next as usize, options().max_staged_bytes / 3048);
    writer.flush().unwrap();
    log.append(vec![large(next)]).unwrap();
}

#[test]
fn cache_respects_budget_once_entries_are_durable() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    let cached =
        |log: &Log| (0..100).filter(|&i| log.shared.lock().view.cached(i).is_some()).count();
    log.append(entries(1, 0..100)).unwrap();
    assert_eq!(cached(&log), 100, "nothing is durable");
    writer.flush().unwrap();
    assert_eq!(cached(&log), 12, "a cache of 512 bytes holds 12 entries of 40 bytes");
    log.truncate_after(Some(95)).unwrap();
    log.purge(id(1, 90)).unwrap();
    assert_eq!(cached(&log), 5);
    assert_eq!(read_all(&log), entries(1, 91..96));
}

#[test]
fn clean_log_reopens_without_torn_tail() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 0..100)).unwrap();
    let last = writer.flush().unwrap();
    writer.maintain().unwrap();
    let (log, _, recovery) = open(&disk.crash(PowerCut::KeepNone)).unwrap();
    assert_eq!((recovery.entries, recovery.segments, recovery.torn), (100, 3, None));
    assert_eq!(log.durable(), Lsn(last.0 + 1), "expected one more LSN for the mark");
}

#[test]
fn flush_never_zero_fills_under_constant_load() {
    let disk = MemDisk::new();
    let options = LogOptions { segment_bytes: 64 << 10, ..options() };
    let (log, mut writer, _) = Log::open(Arc::new(disk.clone()), options).unwrap();
    let mut chunks = 0;
    for index in 0..400 {
        let calls = disk.calls();
        log.append(vec![sized_entry(1, index, 1000)]).unwrap();
        writer.flush().unwrap();
        assert!(
            disk.calls() - calls <= 7,
            "expected a write, a sync, and at most one spare activated"
        );
        let calls = disk.calls();
        writer.prepare_spare().unwrap();
        assert!(disk.calls() - calls <= 5, "expected at most one chunk between two flushes");
        chunks += u64::from(disk.calls() > calls);
    }
    // Zero-filling a segment takes sixteen chunks. The entries fill seven segments, but the first was zero-filled in
    // one go, which leaves six, plus the first chunks of the eighth.
    assert!((6 * 16..7 * 16).contains(&chunks), "{chunks}");
}

#[test]
fn large_flushes_skip_zero_fill_and_survive_crash() {
    let disk = MemDisk::new();
    let options = LogOptions { segment_bytes: 64 << 10, ..options() };
    let (log, mut writer, _) = Log::open(Arc::new(disk.clone()), options.clone()).unwrap();
    // The first flushes are small and leave a partial spare. An occasional small flush later changes nothing.
    let is_small = |index| index < 20 || index % 10 == 9;
    let sized = |index| sized_entry(1, index, if is_small(index) { 1_000 } else { 12_000 });
    for index in 0..100 {
        let calls = disk.calls();
        log.append(vec![sized(index)]).unwrap();
        writer.flush().unwrap();
        assert!(
            disk.calls() - calls <= 10,
            "expected a write, a sync, and at most one segment allocated"
        );
        let calls = disk.calls();
        writer.prepare_spare().unwrap();
        assert!(index < 23 || disk.calls() == calls, "unexpected zero-filling after entry {index}");
    }
    let (log, _, recovery) = Log::open(Arc::new(disk.crash(PowerCut::KeepNone)), options).unwrap();
    assert_eq!((recovery.segments, recovery.torn), (15, None));
    assert_eq!(read_all(&log), (0..100).map(sized).collect::<Vec<_>>());
}

fn file_lengths(disk: &MemDisk) -> BTreeMap<String, usize> {
    disk.contents().into_iter().map(|(name, content)| (name, content.len())).collect()
}

#[test]
fn segment_size_can_change_between_opens() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 0..100)).unwrap();
    writer.flush().unwrap();
    let options = LogOptions { segment_bytes: 32 << 10, ..options() };
    let (log, mut writer, _) = Log::open(Arc::new(disk.clone()), options).unwrap();
    log.append(entries(1, 100..900)).unwrap();
    writer.flush().unwrap();
    let (log, mut writer) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), entries(1, 0..900));

    log.purge(id(1, 899)).unwrap();
    writer.flush().unwrap();
    log.append(entries(1, 900..1_000)).unwrap();
    writer.flush().unwrap();
    assert_eq!(read_all(&log), entries(1, 900..1_000));
    let other = file_lengths(&disk).into_iter().filter(|(_, len)| *len != 8 << 10);
    // Only the segment that was active keeps the other length.
    assert_eq!(other.count(), 1, "{:?}", file_lengths(&disk));
}

#[test]
fn oversized_entry_gets_dedicated_segment() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    let all = [entry(1, 0), sized_entry(1, 1, 9_000), entry(1, 2), sized_entry(1, 3, 12 << 10)];
    for batch in all.chunks(2) {
        log.append(batch.to_vec()).unwrap();
        writer.flush().unwrap();
        writer.prepare_spare().unwrap();
    }
    writer.maintain().unwrap();
    let disk = disk.crash(PowerCut::KeepNone);
    let (log, mut writer) = reopen(&disk);
    assert_eq!(read_all(&log), all);
    let lengths = file_lengths(&disk);
    let long = |name: &String| name.ends_with(".seg") && lengths[name] > 8 << 10;
    assert_eq!(lengths.keys().filter(|name| long(name)).count(), 2, "{lengths:?}");

    // Oversized segments do not become spares, which must have the normal length.
    log.append(entries(1, 4..200)).unwrap();
    log.purge(id(1, 190)).unwrap();
    writer.flush().unwrap();
    writer.maintain().unwrap();
    log.append(entries(1, 200..300)).unwrap();
    writer.flush().unwrap();
    let lengths = file_lengths(&disk);
    assert!(lengths.values().all(|len| *len == 8 << 10), "{lengths:?}");
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), entries(1, 191..300));
}

#[test]
fn invalid_options_are_rejected() {
    let open = |options| Log::open(Arc::new(MemDisk::new()), options).map(|_| ());
    let assert_rejected = |options| std::assert_matches!(open(options), Err(LogError::Options(_)));
    assert_rejected(LogOptions { segment_bytes: 4 << 10, ..options() });
    assert_rejected(LogOptions { segment_bytes: 8 << 30, ..options() });
    assert_rejected(LogOptions { segment_bytes: 10_000, ..options() });
    assert_rejected(LogOptions { max_payload_bytes: usize::MAX, ..options() });
    open(LogOptions::default()).unwrap();
}

#[test]
fn file_disk_matches_memory_disk() {
    let directory = tempfile::tempdir().unwrap();
    let write = |disk: Arc<dyn Disk>| {
        let (log, mut writer, _) = Log::open(disk.clone(), options()).unwrap();
        for round in 0..20 {
            log.append(entries(1, round * 20..(round + 1) * 20)).unwrap();
            log.save_vote(vote(round)).unwrap();
            writer.flush().unwrap();
        }
        log.purge(id(1, 250)).unwrap();
        writer.maintain().unwrap();
        assert_eq!(read_all(&log), entries(1, 251..400));
        disk.list().unwrap()
    };
    let memory = MemDisk::new();
    let names = write(Arc::new(memory.clone()));
    let on_disk = write(Arc::new(FileDisk::open(directory.path()).unwrap()));
    assert_eq!(names, on_disk);

    let disk = FileDisk::open(directory.path()).unwrap();
    let real: BTreeMap<String, Vec<u8>> = names
        .into_iter()
        .map(|name| {
            let file = disk.open(&name).unwrap();
            let mut bytes = vec![0; file.len().unwrap() as usize];
            file.read_at(0, &mut bytes).unwrap();
            (name, bytes)
        })
        .collect();
    assert!(real == memory.contents());
    let (log, _, _) = Log::open(Arc::new(disk), options()).unwrap();
    assert_eq!(read_all(&log), entries(1, 251..400));
}
