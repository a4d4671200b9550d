//! Entries of a frozen protocol level apply exactly as they did in its release, or replicas and backups diverge.
//!
//! The digests cover the outcomes of random logs and every stored byte. They were recorded with the state machine of
//! release 0.5.0, or of the release that froze a later level. Never update them to make a change pass; give the change a new level.

use super::model::{contents, entry_at};
use super::*;
use crate::codec;
use crate::eventual::Origin;
use crate::eventual::step::Step;
use crate::storage::kv::model::Model;
use crate::storage::kv::model::commands::random_entry;

const ENTRIES: u64 = 300;
const ENTRIES_PER_COMMIT: usize = 20;

/// The newest level of the logs, their number, their digest, and the digest of their results.
const DIGESTS: [(Level, u64, &str, &str); 8] = [
    (6, 5, "49fe4eb0", "a3dbf00d"),
    (7, 5, "bdffcfd1", "715286a5"),
    (8, 5, "814dd761", "6185fa3c"),
    (9, 5, "74965ce2", "785920b6"),
    (10, 30, "63a1d7b9", "e21326ed"),
    (11, 30, "05086d97", "ec63a45e"),
    (12, 30, "c12c81e2", "51f50e05"),
    (13, 30, "7de51d53", "236c2248"),
];

#[test]
fn frozen_levels_apply_as_recorded() {
    for (level, count, logs, results) in DIGESTS {
        assert_digests(level, count, logs, results);
    }
}

#[test]
#[ignore = "long: 4,000 logs"]
fn levels_from_10_on_apply_as_recorded_in_many_logs() {
    assert_digests(10, 1_000, "5d9ddf57", "ee3be26d");
    assert_digests(11, 1_000, "14c365fd", "2c28c532");
    assert_digests(12, 1_000, "673ad8a3", "68b8eb35");
    assert_digests(13, 1_000, "acca377f", "30b53155");
}

fn assert_digests(level: Level, count: u64, expected_logs: &str, expected_results: &str) {
    let (mut logs, mut results) = (crc32fast::Hasher::new(), crc32fast::Hasher::new());
    for seed in 0..count {
        let mut kv = open(&MemDisk::new());
        kv.set_compression(Compression::Value);
        for entries in random_log(level, seed).chunks(ENTRIES_PER_COMMIT) {
            for entry in entries {
                if let Payload::Command(command) | Payload::Judged { command, .. } = &entry.payload
                {
                    logs.update(&codec::encode(command).unwrap());
                }
            }
            let outcomes = kv.apply(entries.to_vec()).unwrap();
            let state = kv.reader().snapshot();
            results.update(&codec::encode(&(outcomes, contents(&state))).unwrap());
            results.update(&state.metadata.encode());
        }
    }
    let [logs, results] = [logs, results].map(|hasher| format!("{:08x}", hasher.finalize()));
    assert_eq!(logs, expected_logs, "the generator or the encoding has changed at level {level}");
    assert_eq!(results, expected_results, "entries of level {level} apply differently");
}

/// Generates a log that reaches at most `max_level`. Some logs have settings that the model lacks.
fn random_log(max_level: Level, seed: u64) -> Vec<Entry> {
    let mut model = Model::new([1_000, 2, 12][seed as usize % 3]);
    let level = if seed % 5 == 1 { FIRST_LEVEL } else { max_level };
    let retain = Operation::Retain(model.retention());
    let mut log = vec![entry_at(0, 0, Operation::Raise { level }), entry_at(2, 0, retain)];
    log.iter().for_each(|entry| drop(model.apply(entry)));
    for number in 0..ENTRIES {
        log.push(random_entry(&model, max_level, seed * ENTRIES + number));
        model.apply(log.last().unwrap());
    }
    let setting = match seed % 5 {
        3 => Operation::Replica(Step::Begin { origin: Origin::new(1, 0) }.into()),
        4 => Operation::BoundHistory(HistoryBounds {
            space_bytes: Some(200),
            ..HistoryBounds::default()
        }),
        _ => Operation::Raise { level },
    };
    log.insert(1, entry_at(1, 0, setting));
    log
}
