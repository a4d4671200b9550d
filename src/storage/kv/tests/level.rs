//! Tests of protocol levels. An older release must refuse everything written above its level, and nothing else.

use super::*;
use crate::storage::backup::file::{Backup, BackupReader};
#[cfg(not(feature = "rocksdb"))]
use crate::storage::kv::FILE;
#[cfg(not(feature = "rocksdb"))]
use crate::storage::store::open::{current_meta, read_meta_pages};

/// Returns the format version of the state on disk.
#[cfg(feature = "rocksdb")]
fn format_of(disk: &MemDisk) -> u32 {
    open(&disk.fork()).store.snapshot().root().format
}

/// Returns the format version of the file on disk.
#[cfg(not(feature = "rocksdb"))]
fn format_of(disk: &MemDisk) -> u32 {
    let file = disk.open(FILE).unwrap();
    let meta_pages = read_meta_pages(&*file, FILE).unwrap();
    current_meta(&meta_pages, FILE).unwrap().root.format
}

/// Returns the format versions of a backup and of the snapshot in it.
fn backup_format_versions(state: KvSnapshot) -> (u8, u8) {
    let mut backup = Backup::new(state, ClusterId(1), 0).expect("a state with an applied entry");
    let chunks = std::iter::from_fn(|| backup.next_chunk().unwrap());
    let bytes: Vec<u8> = chunks.flatten().collect();
    BackupReader::open(&bytes[..]).unwrap().for_each_chunk(|_, _| Ok(())).unwrap();
    // The snapshot's version follows the file header, a frame header, the chunk kind and the magic.
    (bytes[8], bytes[64 + 8 + 1 + 8])
}

fn checkpoint(kv: &mut Kv) {
    if let Some(checkpoint) = kv.begin_checkpoint().unwrap() {
        kv.finish_checkpoint(checkpoint.write()).unwrap();
    }
}

fn raise_level(kv: &mut Kv, index: u64, level: Level) {
    let command = Command { time_ms: 1, request_id: None, operation: Operation::Raise { level } };
    let entry = Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) };
    assert_eq!(kv.apply(vec![entry]).unwrap(), [Outcome::None]);
}

#[test]
fn format_versions_follow_the_protocol_level_and_never_decrease() {
    let disk = MemDisk::new();
    let mut kv = open(&disk);
    raise_level(&mut kv, 1, FIRST_LEVEL);
    checkpoint(&mut kv);
    let state = kv.reader().snapshot();
    assert_eq!((state.level(), format_of(&disk)), (FIRST_LEVEL, 4));
    assert_eq!(backup_format_versions(state), (1, 3));

    raise_level(&mut kv, 2, NEWEST_LEVEL);
    assert_eq!(format_of(&disk), 4, "the format on disk changes only at a checkpoint");
    raise_level(&mut kv, 3, FIRST_LEVEL);
    checkpoint(&mut kv);
    assert_eq!(format_of(&disk), 12);
    drop(kv);
    let mut kv = open(&disk);
    raise_level(&mut kv, 4, FIRST_LEVEL);
    checkpoint(&mut kv);
    let state = kv.reader().snapshot();
    assert_eq!((state.level(), format_of(&disk)), (NEWEST_LEVEL, 12));
    assert_eq!(backup_format_versions(state.clone()), (9, 11));

    // Installing a snapshot raises the level of the receiving store.
    let other = MemDisk::new();
    let mut receiver = open(&other);
    install(state, &mut receiver);
    assert_eq!((receiver.reader().snapshot().level(), format_of(&other)), (NEWEST_LEVEL, 12));
    receiver.wipe().unwrap();
    assert_eq!((receiver.reader().snapshot().level(), format_of(&other)), (FIRST_LEVEL, 4));
}

#[test]
fn raising_the_level_moves_only_an_unwritten_store_to_revision_1() {
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: FIRST_LEVEL });
    assert_eq!(driver.snapshot().revision(), 0, "as in release 0.1");
    for _ in 0..2 {
        driver.apply(Operation::Raise { level: NEWEST_LEVEL });
        let state = driver.snapshot();
        assert_eq!((state.revision(), state.is_unwritten()), (1, true));
    }
    let first = driver.apply(put("a", "1", Condition::None));
    assert_eq!(first, Outcome::Put { revision: 2, create_revision: 2, version: 1 });
    let state = driver.snapshot();
    for empty in [0, 1] {
        assert_eq!(
            state.get_at(&key("a"), empty).expect("the revision is retained"),
            None,
            "at {empty}"
        );
        let changes = state.changes(empty, false).expect("the changes are retained");
        assert_eq!(changes.map(|it| it.unwrap().revision).collect::<Vec<_>>(), [2]);
    }

    let mut written = Driver::new();
    written.apply(put("a", "1", Condition::None));
    written.apply(Operation::Raise { level: NEWEST_LEVEL });
    let state = written.snapshot();
    assert_eq!((state.revision(), state.is_unwritten()), (1, false));
    let second = written.apply(put("b", "1", Condition::None));
    assert_eq!(second, Outcome::Put { revision: 2, create_revision: 2, version: 1 });
}

#[test]
fn reused_sequence_number_is_detected_once_sessions_have_checksums() {
    let mut driver = Driver::new();
    let [one, other] = ["a", "b"].map(|name| put(name, "1", Condition::None));
    let old = driver.apply_with_request_id(Some(("old", 1)), one.clone());
    assert_eq!(
        driver.apply_with_request_id(Some(("old", 1)), other.clone()),
        old,
        "as in release 0.1"
    );
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    assert_eq!(
        driver.apply_with_request_id(Some(("old", 1)), other.clone()),
        old,
        "the session has no checksum"
    );

    let first = driver.apply_with_request_id(Some(("new", 1)), one.clone());
    assert_eq!(driver.apply_with_request_id(Some(("new", 1)), other.clone()), Outcome::KeyReused);
    assert_eq!(driver.value("b"), None);
    assert_eq!(
        driver.apply_with_request_id(Some(("new", 1)), one),
        first,
        "a real retry is still recognized"
    );
    std::assert_matches!(
        driver.apply_with_request_id(Some(("new", 2)), other),
        Outcome::Put { .. }
    );
}
