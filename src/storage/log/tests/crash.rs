//! Power cuts at every disk call, including the calls of recovery.

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::model::{Driver, ModelState, StateHistory};
use super::*;
use crate::storage::disk::{Calls, Disk, Fault, PowerCut};
use crate::storage::log::Lsn;
use crate::storage::log::record::{Record, seal};

/// Runs the fixed workload until the power is cut before call number `calls`, and returns the model's history.
fn run_until_power_cut(disk: &MemDisk, calls: u64) -> StateHistory {
    disk.cut_power_after(calls);
    match Driver::open(disk, StateHistory::new()) {
        Ok(mut driver) => {
            assert!(driver.run_workload().is_err() || disk.calls() <= calls);
            driver.history
        }
        Err((history, _)) => history,
    }
}

fn workload_calls() -> u64 {
    let disk = MemDisk::new();
    let mut driver = Driver::open(&disk, StateHistory::new()).unwrap_or_else(|_| unreachable!());
    driver.run_workload().unwrap();
    driver.check("without a crash");
    disk.calls()
}

#[test]
fn power_cut_at_any_call_keeps_durable_records() {
    for calls in 0..=workload_calls() {
        for mode in 0..crate::storage::tests::test_size(3, 6) {
            let disk = MemDisk::new();
            let history = run_until_power_cut(&disk, calls);
            let disk = match mode {
                0 => disk.crash(PowerCut::KeepNone),
                1 => disk.crash(PowerCut::KeepAll),
                seed => disk.crash(PowerCut::ByChance(&mut StdRng::seed_from_u64(seed + calls))),
            };
            let context = format!("cut before call {calls}, mode {mode}");
            history.check_recovered(&reopen(&disk).0, &context);
        }
    }
}

#[test]
fn power_cut_during_recovery_keeps_durable_records() {
    for calls in (0..=workload_calls()).step_by(3) {
        let disk = MemDisk::new();
        let history = run_until_power_cut(&disk, calls);
        let mut rng = StdRng::seed_from_u64(calls);
        let image = disk.crash(PowerCut::ByChance(&mut rng)).contents();
        for recovery_calls in 0.. {
            let disk = MemDisk::from_contents(image.clone());
            disk.cut_power_after(recovery_calls);
            let finished = open(&disk).is_ok();
            let disk = disk.crash(PowerCut::ByChance(&mut rng));
            let context = format!("cut before call {calls}, then {recovery_calls}");
            history.check_recovered(&reopen(&disk).0, &context);
            if finished {
                break;
            }
        }
    }
}

#[test]
fn recovered_state_is_durable() {
    for calls in 0..=workload_calls() {
        let disk = MemDisk::new();
        run_until_power_cut(&disk, calls);
        let disk = disk.crash(PowerCut::ByChance(&mut StdRng::seed_from_u64(calls)));
        let recovered = ModelState::from_log(&reopen(&disk).0);
        let recovered_again = ModelState::from_log(&reopen(&disk.crash(PowerCut::KeepNone)).0);
        assert_eq!(recovered, recovered_again, "cut before call {calls}");
    }
}

#[test]
fn recovery_persists_unsynced_records_after_process_crash() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    disk.fail(Calls::Sync, 0, Fault::SyncForgets);
    log.append(entries(1, 0..10)).unwrap();
    assert!(writer.flush().is_err());
    // The OS page cache still holds the entries, and treats them as written.
    let (log, _) = reopen(&disk);
    assert_eq!(read_all(&log), entries(1, 0..10));
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), entries(1, 0..10));
}

#[test]
fn recovery_persists_unsynced_mark_before_next_segment() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 0..10)).unwrap();
    writer.flush().unwrap();
    disk.fail(Calls::Sync, 0, Fault::SyncForgets); // the sync of the mark
    assert!(writer.maintain().is_err());
    let (log, mut writer) = reopen(&disk);
    let before = writer.active.sequence;
    for index in 10..16 {
        log.append(vec![sized_entry(1, index, 2_900)]).unwrap();
        writer.flush().unwrap();
    }
    assert!(writer.active.sequence > before, "no new segment was started");
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(log.state().last, Some(id(1, 15)));
}

/// Writes the durable entries 0..10, then a flush of 10..40 for the test to tear. Returns the disk, the name of the
/// segment, and the start and end offsets of that flush.
fn torn_flush() -> (MemDisk, String, usize, usize) {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 0..10)).unwrap();
    writer.flush().unwrap();
    let start = writer.position as usize;
    log.append(entries(1, 10..40)).unwrap();
    writer.flush().unwrap();
    let name = disk.list().unwrap().into_iter().find(|name| name.ends_with(".seg")).unwrap();
    (disk, name, start, writer.position as usize)
}

#[test]
fn torn_tail_is_truncated_at_any_sector_boundary() {
    let (disk, name, start, end) = torn_flush();
    for boundary in (4096..end + 512).step_by(512).filter(|&boundary| boundary > start) {
        for filler in [0x00, 0xff] {
            let mut contents = disk.contents();
            let file = contents.get_mut(&name).unwrap();
            file[boundary.min(end)..end].fill(filler);
            let (log, _, recovery) = open(&MemDisk::from_contents(contents)).unwrap();
            let intact = 10 + (boundary.min(end) - start) as u64 / 88;
            assert_eq!(read_all(&log), entries(1, 0..intact), "torn at {boundary}");
            // A remnant shorter than a record header is indistinguishable from the previous contents.
            assert_eq!(recovery.torn.is_some(), intact < 40 && (boundary - start) % 88 >= 48);
            let torn_offset = (start as u64) + (intact - 10) * 88;
            assert!(recovery.torn.is_none_or(|torn| torn.offset == torn_offset));
        }
    }
}

#[test]
fn tail_is_truncated_before_lost_sector() {
    let (disk, name, start, end) = torn_flush();
    for sector in (4096..end).step_by(512).filter(|&sector| sector + 512 > start) {
        let mut contents = disk.contents();
        let (from, to) = (sector.max(start), (sector + 512).min(end));
        contents.get_mut(&name).unwrap()[from..to].fill(0);
        let (log, _, recovery) = open(&MemDisk::from_contents(contents)).unwrap();
        let intact = (from - start) as u64 / 88;
        assert_eq!(read_all(&log), entries(1, 0..10 + intact));
        assert_eq!(recovery.torn.unwrap().offset, start as u64 + intact * 88);
    }
}

#[test]
fn truncated_records_never_reappear() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 0..10)).unwrap();
    writer.flush().unwrap();
    let start = writer.position as usize;
    log.save_vote(vec![1; 40].into()).unwrap();
    log.append(entries(1, 10..40)).unwrap();
    writer.flush().unwrap();
    let mut contents = disk.contents();
    let file = contents.values_mut().find(|file| file.starts_with(b"CONURLOG")).unwrap();
    file[start..start + 88].fill(0);

    // Recovery writes a 48-byte mark with the LSN of the lost vote, and two new entries then get the LSNs of the old
    // entries 10 and 11. They end exactly where the old entry 12 began. That entry has the next LSN and the next
    // index, so it would reappear if recovery had not zeroed it.
    let disk = MemDisk::from_contents(contents);
    let (log, mut writer) = reopen(&disk);
    let new = vec![sized_entry(2, 10, 80), entry(2, 11)];
    log.append(new.clone()).unwrap();
    writer.flush().unwrap();
    assert_eq!(writer.position as usize, start + 3 * 88);
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), [entries(1, 0..10), new].concat());
}

#[test]
fn record_with_skipped_lsn_is_treated_as_torn() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    log.append(entries(1, 0..10)).unwrap();
    let last = writer.flush().unwrap();
    let mut bytes = Vec::new();
    let future = entry(1, 10);
    Record::Entry(future.id).encode(&future.payload, &mut bytes);
    seal(&mut bytes, &writer.active.seed, writer.position, Lsn(last.0 + 2), last);
    writer.active.file.write_at(writer.position, &bytes).unwrap();
    let (log, _, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.torn.unwrap().offset, writer.position);
    assert_eq!(read_all(&log), entries(1, 0..10));
}

#[test]
fn mark_does_not_cover_its_own_flush() {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    disk.fail(Calls::Sync, 0, Fault::SyncForgets);
    log.append(entries(1, 0..10)).unwrap();
    log.shared.lock().stage(&Record::Mark);
    assert!(writer.flush().is_err());
    let (log, _) = reopen(&disk);
    assert_eq!(read_all(&log), entries(1, 0..10));
    let (log, _) = reopen(&disk.crash(PowerCut::KeepNone));
    assert_eq!(read_all(&log), entries(1, 0..10));
}

#[test]
fn stale_records_in_recycled_segment_are_ignored() {
    let disk = MemDisk::new();
    // A segment needs several blocks, since a flush zeroes the rest of its last one.
    let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() };
    let (log, mut writer, _) = Log::open(Arc::new(disk.clone()), options).unwrap();
    for round in 0..300 {
        log.append(entries(1, round * 10..(round + 1) * 10)).unwrap();
        writer.flush().unwrap();
        log.purge(id(1, round * 10)).unwrap();
        writer.flush().unwrap();
    }
    let stale =
        |content: &Vec<u8>| content[writer.position as usize..].iter().any(|&byte| byte != 0);
    let name = format!("log-{:016x}.seg", writer.active.sequence);
    assert!(stale(&disk.contents()[&name]), "the active segment must be a recycled one");
    let (log, _, recovery) = open(&disk.crash(PowerCut::KeepNone)).unwrap();
    assert_eq!(recovery.torn, None);
    assert_eq!(read_all(&log), entries(1, 2_991..3_000));
}
