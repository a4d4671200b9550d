//! The form in which a replay stores values.

use std::ops::Range;

use super::*;
use crate::storage::compression::tests::session;

fn entry(index: u64, operation: Operation) -> Entry {
    let payload = Payload::Command(Command { time_ms: 0, request_id: None, operation });
    Entry { id: LogId { term: 1, index }, payload }
}

fn puts(indexes: Range<u64>, value: impl Fn(u64) -> Bytes) -> Vec<Entry> {
    let put = |index| Operation::Put {
        key: Key::new(format!("k{index}")).unwrap(),
        value: value(index),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    };
    indexes.map(|index| entry(index, put(index))).collect()
}

fn source() -> Kv {
    let mut kv = open(&MemDisk::new());
    kv.set_compression(Compression::Dictionary);
    kv.apply(vec![entry(1, Operation::Raise { level: NEWEST_LEVEL })]).unwrap();
    kv
}

fn train(kv: &mut Kv) {
    let mut job = kv.begin_recompression().unwrap();
    while let Some(mut step) = job {
        step.prepare().unwrap();
        job = kv.commit_recompression(step).unwrap();
    }
}

fn replay_from(source: &Kv) -> Replay {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let mut import = Replay::import(&disk, OPTIONS).unwrap();
    let mut export = Export::new(source.reader().snapshot());
    for (sequence, chunk) in (0..).zip(std::iter::from_fn(|| export.next_chunk().unwrap())) {
        import.apply_chunk(sequence, chunk.into()).unwrap();
    }
    Replay::new(import, OPTIONS).unwrap()
}

#[test]
fn replay_compresses_although_its_snapshot_has_no_compressed_value() {
    let stored_bytes = |setting: Option<Compression>| {
        let mut replay = replay_from(&source());
        setting.into_iter().for_each(|setting| replay.set_compression(setting));
        replay.apply(puts(2..3, |_| vec![b'v'; 100_000].into())).unwrap();
        replay.state().data_size().unwrap().unwrap().stored_bytes
    };
    assert!(stored_bytes(None) < 10_000 && stored_bytes(Some(Compression::Off)) > 100_000);
}

#[test]
fn restore_is_no_larger_than_a_source_that_trained_its_dictionary_after_the_snapshot() {
    for has_old_dictionary in [false, true] {
        let mut source = source();
        let old_value = |index| session(index).iter().rev().copied().collect();
        source.apply(puts(2..1_000, old_value)).unwrap();
        if has_old_dictionary {
            train(&mut source);
        }
        let mut replay = replay_from(&source);
        source.apply(puts(1_000..2_000, session)).unwrap();
        train(&mut source);
        source.apply(puts(2_000..9_000, session)).unwrap();

        replay.set_compression(Compression::Dictionary);
        replay.apply(puts(1_000..9_000, session)).unwrap();
        let (import, _) = replay.finish(CLUSTER, b"", TAKEN_AT_MS).unwrap();
        let [restored, original] = [import.staging.store.stats(), source.stats()];
        assert!(restored.live_bytes <= original.live_bytes, "{restored:?} {original:?}");
        let state = KvSnapshot::new(import.staging.store.snapshot());
        for (index, value) in [(2, old_value(2)), (8_999, session(8_999))] {
            let record = state.get(&Key::new(format!("k{index}")).unwrap()).unwrap();
            assert_eq!(record.unwrap().value, value);
        }
    }
}

#[test]
fn restore_with_a_short_log_does_not_rewrite_the_snapshot() {
    let mut source = source();
    source.apply(puts(2..2_000, session)).unwrap();
    train(&mut source);
    let mut replay = replay_from(&source);
    replay.set_compression(Compression::Dictionary);
    replay.apply(puts(2_000..2_020, session)).unwrap();
    let (import, _) = replay.finish(CLUSTER, b"", TAKEN_AT_MS).unwrap();
    let newest = |state: KvSnapshot| {
        let keys = state.entries(SYSTEM).keys().map(Result::unwrap);
        Vec::from_iter(keys.filter(|key| key.starts_with(b"compression/dictionary/")))
    };
    let restored = newest(KvSnapshot::new(import.staging.store.snapshot()));
    assert_eq!((restored.len(), restored), (1, newest(source.reader().snapshot())));
}
