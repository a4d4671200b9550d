//! The scrub finds corruption in full segments, and does not mistake recycling for corruption.

use super::*;
use crate::storage::log::scrub::LogScrub;

/// Writes a log of several segments, with records longer than a scrub step.
fn populated_log() -> (MemDisk, Log, LogWriter) {
    let disk = MemDisk::new();
    let (log, mut writer) = reopen(&disk);
    for index in 0..60 {
        log.save_vote(vote(index)).unwrap();
        log.append(vec![sized_entry(1, index, if index % 9 == 0 { 2_800 } else { 300 })]).unwrap();
        writer.flush().unwrap();
    }
    (disk, log, writer)
}

/// Runs a whole pass in steps of `step_bytes`. Returns the number of bytes read and the errors.
fn run_pass(log: &Log, step_bytes: u64) -> (u64, Vec<String>) {
    let (mut scrub, mut read_bytes, mut errors) = (LogScrub::default(), 0, Vec::new());
    for _ in 0..10_000 {
        let report = scrub.step(log, step_bytes);
        read_bytes += report.read_bytes;
        errors.extend(report.damages.iter().map(ToString::to_string));
        if report.is_pass_done {
            return (read_bytes, errors);
        }
    }
    panic!("the scrub pass did not finish");
}

#[test]
fn scrub_detects_bit_flips_in_full_segments() {
    let (disk, log, writer) = populated_log();
    let (read_bytes, errors) = run_pass(&log, 1);
    assert!(errors.is_empty(), "{errors:?}");
    assert!(read_bytes >= u64::from(writer.active.sequence - 1) * (8 << 10));
    let mut flips = 0;
    for sequence in 1..writer.active.sequence {
        let name = format!("log-{sequence:016x}.seg");
        let content = disk.contents().remove(&name).unwrap();
        let end = content.iter().rposition(|&byte| byte != 0).unwrap();
        for offset in (0..1_200).chain(4_096..=end).step_by(97) {
            disk.flip_bit(&name, offset as u64, 5);
            let (_, errors) = run_pass(&log, 1 << 20);
            assert!(
                errors.iter().any(|error| error.contains(&name)),
                "{name} {offset}: {errors:?}"
            );
            disk.flip_bit(&name, offset as u64, 5);
            flips += 1;
        }
    }
    assert!(flips > 100, "{flips} flips");
    assert!(run_pass(&log, 1 << 20).1.is_empty());
}

#[test]
fn scrub_ignores_concurrently_recycled_segments() {
    let (_, log, mut writer) = populated_log();
    let mut scrub = LogScrub::default();
    let mut passes = 0;
    for round in 60..400 {
        let report = scrub.step(&log, 3_000);
        assert!(report.damages.is_empty(), "{:?}", report.damages);
        passes += u32::from(report.is_pass_done);
        log.append(vec![sized_entry(1, round, 1_500)]).unwrap();
        writer.flush().unwrap();
        if round % 5 == 0 {
            log.purge(id(1, round - 4)).unwrap();
            writer.flush().unwrap();
        }
    }
    assert!(passes > 5, "{passes} passes");
}

#[test]
fn scrub_skips_the_active_segment() {
    let disk = MemDisk::new();
    let (log, _writer) = reopen(&disk);
    assert_eq!(run_pass(&log, 1), (0, Vec::new()));
}
