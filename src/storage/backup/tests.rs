//! Tests of backups: their contents, the detection of corruption, and crashes during a restore.

#[cfg(not(feature = "rocksdb"))]
mod compression;
#[cfg(not(feature = "rocksdb"))]
mod resume;

use std::sync::Arc;

use bytes::Bytes;

use super::Export;
use super::file::{Backup, BackupError, verify};
use super::replay::Replay;
use super::restore::{NO_PREDECESSORS, NewNode, RestoreError, Restored, restore};
use crate::storage::disk::{Disk, MemDisk, PowerCut};
use crate::storage::identity::{Identity, Standing};
use crate::storage::kv::layout::{self, KvMetadata};
use crate::storage::kv::{
    AppliedState, CHANGES, ChangeId, Entry, HistoryError, KV, Kv, KvSnapshot, Payload, SYSTEM,
    TREE_NAMES,
};
use crate::storage::store::StoreOptions;
use crate::types::*;

const CLUSTER: ClusterId = ClusterId(0xc0ffee);
const TAKEN_AT_MS: u64 = 1_800_000_000_000;
/// Only one in this many corrupt backups is restored, because restoring is slower than verifying.
const RESTORE_ONE_IN: usize = 61;
const OPTIONS: StoreOptions = StoreOptions { cache_bytes: 1 << 20 };

fn open(disk: &MemDisk) -> Kv {
    Kv::open(Arc::new(disk.clone()), OPTIONS).unwrap()
}

/// Returns a state with some of everything: records (one of them large), deletes, deadlines, sessions, a membership.
fn populated_state() -> KvSnapshot {
    let mut kv = open(&MemDisk::new());
    let entry = Bytes::from_static(b"three nodes");
    let mut entries = vec![Payload::Membership { entry, members: vec![1, 2, 3] }];
    for n in 0..60_u64 {
        let key = Key::new(format!("key/{:02}", n % 40).into_bytes()).unwrap();
        let operation = match n % 10 {
            7 => Operation::Delete { key, condition: Condition::None },
            kind => {
                let value = Bytes::from(vec![n as u8; if n == 3 { 5_000 } else { n as usize }]);
                let lifetime = match kind {
                    5 => Lifetime::Ttl { ms: 60_000 + n },
                    _ => Lifetime::Unbounded,
                };
                Operation::Put { key, value, condition: Condition::None, lifetime }
            }
        };
        let request_id = Some(RequestId { client: format!("client-{}", n % 3), sequence: n });
        entries.push(Payload::Command(Command { time_ms: 1_000 + n, request_id, operation }));
    }
    let entries = (1..).zip(entries);
    let entries = entries.map(|(index, payload)| Entry { id: LogId { term: 4, index }, payload });
    kv.apply(entries.collect()).unwrap();
    kv.reader().snapshot()
}

fn backup_of(state: KvSnapshot) -> Vec<u8> {
    let mut backup =
        Backup::new(state, CLUSTER, TAKEN_AT_MS).expect("a state with an applied entry");
    let chunks = std::iter::from_fn(|| backup.next_chunk().unwrap());
    chunks.flatten().collect()
}

fn new_node() -> NewNode {
    let (membership, now_ms) = (Bytes::from_static(b"one node"), TAKEN_AT_MS + 60_000);
    NewNode { name: "node9".into(), node_id: 99, cluster_id: ClusterId(0xbeef), membership, now_ms }
}

fn restore_on(disk: &MemDisk, backup: &[u8]) -> Result<Restored, RestoreError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    restore(&disk, OPTIONS, &new_node(), backup, NO_PREDECESSORS)
}

fn identity_status(disk: &MemDisk) -> Option<Standing> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Identity::load(&disk).unwrap().map(|identity| identity.standing)
}

/// Returns the entries that a restore keeps, from every tree but the system tree: no history and no tombstones.
fn current_entries(state: &KvSnapshot) -> Vec<(usize, Bytes, Bytes)> {
    let mut entries = entries(state);
    entries.retain(|(tree, _, value)| {
        let is_tombstone = || layout::decode_record_head(&mut &value[..]).unwrap().is_deleted;
        *tree != CHANGES.index() && (*tree != KV.index() || !is_tombstone())
    });
    entries
}

/// Returns the raw entries of every tree but the system tree.
fn entries(state: &KvSnapshot) -> Vec<(usize, Bytes, Bytes)> {
    let trees = TREE_NAMES.iter().filter(|(_, name)| *name != "system");
    let all = trees.flat_map(|(tree, _)| {
        let entries = state.entries(*tree).map(|entry| entry.unwrap());
        entries.map(|(key, value)| (tree.index(), key, value)).collect::<Vec<_>>()
    });
    all.collect()
}

#[test]
fn restore_keeps_the_current_state_and_starts_a_new_log() {
    let source = populated_state();
    let backup = backup_of(source.clone());
    let contents = verify(&backup[..]).unwrap();
    assert_eq!(contents.bytes, backup.len() as u64);
    assert_eq!((contents.about.cluster_id, contents.about.taken_at_ms), (CLUSTER, TAKEN_AT_MS));
    assert_eq!(contents.about.revision, source.revision());
    assert_eq!(Some(contents.about.applied), source.applied());
    // Plus two system entries: the membership, and the list of nodes that have been members.
    assert_eq!(contents.records(), entries(&source).len() as u64 + 2);

    let disk = MemDisk::new();
    let Restored { about, revision, .. } = restore_on(&disk, &backup).unwrap();
    assert_eq!(about, contents.about);
    let disk = disk.crash(PowerCut::KeepNone);
    let state = open(&disk).reader().snapshot();
    assert_eq!(entries(&state), current_entries(&source));
    assert!(entries(&state).len() + 50 < entries(&source).len(), "the source had history");
    let metadata =
        |state: &KvSnapshot| KvMetadata { applied: None, ..KvMetadata::decode(state.metadata()) };
    let expected = KvMetadata { revision, trimmed: revision, change_bytes: 0, ..metadata(&source) };
    assert_eq!(metadata(&state), expected);
    let first_entry = LogId { term: 0, index: 62 };
    let membership = Some((first_entry, Bytes::from_static(b"one node")));
    let applied = AppliedState { last: Some(first_entry), membership };
    assert_eq!(state.applied_state().unwrap(), applied);
    assert_eq!(state.ancestors().unwrap(), [CLUSTER]);
    assert_eq!(
        state.entries(SYSTEM).count(),
        3,
        "the incarnations of the original cluster are dropped"
    );

    let disk: Arc<dyn Disk> = Arc::new(disk);
    let identity = Identity::load(&disk).unwrap().unwrap();
    let NewNode { name, node_id, cluster_id, .. } = new_node();
    assert_eq!(
        identity,
        Identity { name, node_id, cluster_id, standing: Standing::Founder, is_eventual: false }
    );
    assert_eq!(disk.list().unwrap(), ["conure.db", "identity"]);
}

#[test]
fn every_flipped_byte_is_detected_with_its_offset() {
    let good = backup_of(populated_state());
    for at in 0..good.len() {
        let mut corrupt = good.clone();
        corrupt[at] ^= 0x20;
        let error = verify(&corrupt[..]).expect_err("a corrupt backup");
        match error {
            BackupError::Foreign { .. } => assert!(at < 8, "byte {at}"),
            BackupError::Version { .. } => assert_eq!(at, 8),
            // A length that was corrupted upwards runs past the end of the file.
            BackupError::Truncated { offset } => assert_eq!(offset, good.len() as u64),
            BackupError::Damaged { offset, .. } => {
                assert!(offset <= at as u64, "byte {at}: reported at offset {offset}");
                if at % RESTORE_ONE_IN != 0 {
                    continue;
                }
                let disk = MemDisk::new();
                let refused = restore_on(&disk, &corrupt).expect_err("a corrupt backup");
                assert!(matches!(refused, RestoreError::Backup(_)), "byte {at}: {refused}");
                assert!(disk.contents().is_empty(), "byte {at}: {:?}", disk.contents().keys());
            }
            other => panic!("byte {at}: {other}"),
        }
    }
}

#[test]
fn truncated_backup_or_trailing_data_is_rejected() {
    let good = backup_of(populated_state());
    for len in 0..good.len() {
        match verify(&good[..len]).expect_err("a truncated backup") {
            BackupError::Truncated { offset } => assert_eq!(offset, len as u64),
            BackupError::Foreign { .. } => {
                assert_eq!(len, 0, "only an empty file is reported as another format")
            }
            other => panic!("{len} bytes: {other}"),
        }
    }
    let longer = [&good[..], b"x"].concat();
    let error = verify(&longer[..]).expect_err("a backup with trailing data");
    let end = good.len() as u64;
    assert!(matches!(error, BackupError::Trailing { offset } if offset == end), "{error}");
    let twice = [&good[..], &good[..]].concat();
    assert!(verify(&twice[..]).is_err());
}

#[test]
fn missing_or_reordered_frames_are_reported_at_their_offset() {
    let mut kv = open(&MemDisk::new());
    let large = (1..6).map(|index| {
        let (value, key) = (Bytes::from(vec![index as u8; 300_000]), vec![index as u8]);
        let key = Key::new(key).unwrap();
        let operation = Operation::Put {
            key,
            value,
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        };
        let command = Command { time_ms: 1, request_id: None, operation };
        Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) }
    });
    kv.apply(large.collect()).unwrap();
    let good = backup_of(kv.reader().snapshot());
    let (header, mut rest) = good.split_at(64);
    let mut frames = Vec::new();
    while !rest.is_empty() {
        let len = u32::from_le_bytes(rest[..4].try_into().expect("four bytes")) as usize;
        let (frame, after) = rest.split_at(8 + len);
        frames.push(frame);
        rest = after;
    }
    assert!(frames.len() >= 7, "{} frames", frames.len());
    let frame_offset =
        |at: usize| 64 + frames[..at].iter().map(|frame| frame.len() as u64).sum::<u64>();
    for at in 0..frames.len() - 1 {
        let mut missing = frames.clone();
        missing.remove(at);
        let mut swapped = frames.clone();
        swapped.swap(at, at + 1);
        for frames in [missing, swapped] {
            let bytes = [header, &frames.concat()].concat();
            match verify(&bytes[..]).expect_err("a modified backup") {
                BackupError::Damaged { offset, .. } => {
                    assert_eq!(offset, frame_offset(at), "frame {at}")
                }
                other => panic!("frame {at}: {other}"),
            }
        }
    }
}

#[test]
fn a_backup_is_restored_into_an_empty_directory_only() {
    let good = backup_of(populated_state());
    let disk = MemDisk::new();
    restore_on(&disk, &good).unwrap();
    let before = disk.contents();
    let refused = restore_on(&disk, &good).expect_err("the directory holds a node");
    assert!(matches!(refused, RestoreError::NotEmpty { .. }), "{refused}");
    assert!(disk.contents() == before, "the directory is unchanged");

    let disk = MemDisk::from_contents([("notes.txt".to_owned(), b"mine".to_vec())].into());
    let refused = restore_on(&disk, &good).expect_err("the directory holds another file");
    assert!(refused.to_string().contains("it contains notes.txt"), "{refused}");
}

#[test]
fn restore_is_atomic_under_crashes_and_can_be_retried() {
    let source = populated_state();
    let (good, all) = (backup_of(source.clone()), current_entries(&source));
    let calls = {
        let disk = MemDisk::new();
        restore_on(&disk, &good).unwrap();
        disk.calls()
    };
    assert!(calls > 15, "{calls} calls");
    let mut completed = 0;
    for call in 0..calls {
        for keep_all in [false, true] {
            let disk = MemDisk::new();
            disk.cut_power_after(call);
            restore_on(&disk, &good).expect_err("the power was cut");
            let disk = disk.crash(if keep_all { PowerCut::KeepAll } else { PowerCut::KeepNone });
            match identity_status(&disk) {
                Some(Standing::Founder) => completed += 1,
                Some(Standing::Restoring) | None => {
                    restore_on(&disk, &good).expect("the restore can be retried");
                }
                other => panic!("call {call}: {other:?}"),
            }
            assert_eq!(identity_status(&disk), Some(Standing::Founder), "call {call}");
            assert!(entries(&open(&disk).reader().snapshot()) == all, "call {call}");
        }
    }
    assert!(completed > 0, "at least one crash must come after the last write");
}

#[test]
fn revisions_from_before_a_restore_are_refused_and_never_reused() {
    let (mut kv, put) = (open(&MemDisk::new()), |key: &str, value: &str| Operation::Put {
        key: Key::new(key.as_bytes().to_vec()).unwrap(),
        value: Bytes::from(value.to_owned()),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    });
    let apply = |kv: &mut Kv, operation| {
        let index = kv.reader().snapshot().applied().map_or(1, |last| last.index + 1);
        let command = Command { time_ms: 1, request_id: None, operation };
        let entry = Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) };
        kv.apply(vec![entry]).unwrap().remove(0)
    };
    for (key, value) in [("same", "v"), ("changed", "before"), ("gone", "v")] {
        apply(&mut kv, put(key, value));
    }
    let key = |key: &str| Key::new(key.as_bytes().to_vec()).unwrap();
    apply(&mut kv, Operation::Delete { key: key("gone"), condition: Condition::None });
    let backup = backup_of(kv.reader().snapshot());
    for n in 0..20 {
        apply(&mut kv, put("changed", &format!("after {n}")));
    }
    let newest = kv.reader().snapshot().revision();

    let disk = MemDisk::new();
    let restored = restore_on(&disk, &backup).unwrap().revision;
    let mut kv = open(&disk);
    let first = match apply(&mut kv, put("new", "v")) {
        Outcome::Put { revision, .. } => revision,
        other => panic!("{other:?}"),
    };
    assert_eq!(first, restored + 1);
    let state = kv.reader().snapshot();
    for old in 0..=newest {
        let trimmed =
            |error| matches!(error, HistoryError::Trimmed { oldest } if oldest >= restored);
        assert!(state.get_at(&key("same"), old).err().is_some_and(trimmed), "a read at {old}");
        assert!(state.changes(old, false).err().is_some_and(trimmed), "a watch from {old}");
    }
    // A revision written after the backup matches no record. The revision of a restored record still matches.
    let mut replace = |name: &str, revision| {
        let Operation::Put { key, value, lifetime, .. } = put(name, "conditional") else {
            panic!()
        };
        let condition = Condition::ModRevision(revision);
        apply(&mut kv, Operation::Put { key, value, condition, lifetime })
    };
    for old in (3..=newest).chain([restored]) {
        let outcome = replace("changed", old);
        assert!(matches!(outcome, Outcome::ConditionFailed { .. }), "{old}: {outcome:?}");
    }
    let is_updated = |outcome| matches!(outcome, Outcome::Put { create_revision: 1 | 2, .. });
    assert!(is_updated(replace("changed", 2)) && is_updated(replace("same", 1)));
    let versions = kv.reader().snapshot();
    let versions = versions
        .versions(&key("changed"), ChangeId::after_revision(versions.revision()))
        .expect("the current revision is readable");
    let versions: Vec<_> = versions.map(|version| version.unwrap().revision).collect();
    assert_eq!(versions, [first + 1, 2]);
}

#[test]
fn import_does_not_build_on_a_file_that_was_left_behind() {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let mut first = Replay::import(&disk, OPTIONS).unwrap();
    let mut export = Export::new(populated_state());
    for (sequence, chunk) in (0..).zip(std::iter::from_fn(|| export.next_chunk().unwrap())) {
        first.apply_chunk(sequence, chunk.into()).unwrap();
    }
    first.finish().unwrap();
    // The same as a failed removal.
    std::mem::forget(first);

    let second = Replay::import(&disk, OPTIONS).unwrap();
    assert_eq!(KvSnapshot::new(second.staging.store.snapshot()).applied(), None);
}
