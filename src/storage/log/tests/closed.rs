//! A long log: what a start reads of it, and what it keeps in memory.

use super::*;
use crate::storage::log::scrub::LogScrub;

/// Writes `count` entries, about ten to a segment, with a change of term after the first 95.
fn long_log(count: u64) -> (MemDisk, Log, Vec<LogEntry>) {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    let entries =
        Vec::from_iter((0..count).map(|index| sized_entry(1 + u64::from(index >= 95), index, 350)));
    log.append(entries.clone()).unwrap();
    writer.mark().unwrap();
    (disk, log, entries)
}

fn open_lazily(disk: &MemDisk) -> Log {
    Log::open_lazily(Arc::new(disk.clone()), options()).unwrap().0
}

#[test]
fn only_the_newest_segments_are_open_and_indexed() {
    let (disk, written, entries) = long_log(2_000);
    for log in [written, reopen(&disk).0, open_lazily(&disk)] {
        assert_eq!(read_all(&log), entries);
        assert_eq!(log.read(90..1_000, 3_500).unwrap(), entries[90..100]);
        assert_eq!((log.term_at(94), log.term_at(95)), (Some(1), Some(2)));
        assert!((700_000..1_700_000).contains(&log.bytes_from(0).unwrap()));
        assert!((50..100).contains(&log.max_purge_step().unwrap()));
        let inner = log.shared.lock();
        assert_eq!(inner.segments.iter().filter(|segment| segment.open.is_some()).count(), 16);
        assert!(inner.view.located_entries() <= 160 && inner.scans.len() <= 4);
    }
}

#[test]
fn corruption_in_a_skipped_segment_is_found_by_a_read_and_by_the_scrub() {
    // The first record's header, and its payload.
    for offset in [4_096 + 20, 4_096 + 200] {
        let (disk, _, entries) = long_log(2_000);
        disk.flip_bit("log-0000000000000032.seg", offset, 1);
        assert!(open(&disk).err().is_some_and(|error| error.is_corrupt()));
        let log = open_lazily(&disk);
        assert_eq!(log.read(600..2_000, u64::MAX).unwrap(), entries[600..]);
        assert!(log.verify_from(600).is_ok() && log.last_corruption().is_none());
        assert!(log.verify_from(0).unwrap_err().is_corrupt());
        assert!(log.last_corruption().unwrap().contains("32.seg"));
        assert_eq!(LogScrub::default().step(&log, u64::MAX).damages.len(), 1);
    }
}

#[test]
fn missing_segments_are_found_without_reading_the_others() {
    for name in ["log-0000000000000001.seg", "log-0000000000000032.seg"] {
        let mut contents = long_log(2_000).0.contents();
        contents.remove(name).unwrap();
        let opened = Log::open_lazily(Arc::new(MemDisk::from_contents(contents)), options());
        assert!(opened.err().is_some_and(|error| error.is_corrupt()), "{name}");
    }
}
