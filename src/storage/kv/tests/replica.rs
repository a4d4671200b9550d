//! Tests of encodings, limits and checksums in an eventually consistent store. The replication steps themselves are
//! checked against the model of `conure-sim rules`.

use proptest::prelude::*;

use super::super::replica::*;
use super::*;
use crate::eventual::step::{Content, Coverage, ReplicatedRecord, Step, StepResult};
use crate::eventual::{Dot, HybridTimestamp, Origin, Reissue, Stamp, SyncState, Vector};

fn origin(number: u64) -> Origin {
    Origin::new(number, 0)
}

fn step(driver: &mut Driver, step: Step) -> StepResult {
    match driver.apply(Operation::Replica(step.into())) {
        Outcome::Stepped(result) => result,
        outcome => panic!("a step returned {outcome:?}"),
    }
}

fn eventual_store(number: u64) -> Driver {
    let mut driver = Driver::new();
    step(&mut driver, Step::Begin { origin: origin(number) });
    driver
}

fn state(driver: &Driver) -> (KvSnapshot, Replica) {
    let state = driver.snapshot();
    let replica = state.replica().unwrap().expect("it is eventually consistent");
    (state, replica)
}

/// Merges all records of `from` into `to`.
fn copy(from: &Driver, to: &mut Driver) -> StepResult {
    let (state, replica) = state(from);
    let limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };
    let found = state.uncovered_versions(&replica, &None, &Vector::default(), limits).unwrap();
    let SyncState { vector, .. } = replica.standing.clone();
    let (remote, coverage) = (replica.standing, Coverage::Walk(vector));
    step(
        to,
        Step::Take { there: remote, records: found.records, knows: coverage, anew: origin(99) },
    )
}

#[test]
fn raft_store_ignores_replication_steps() {
    let mut driver = Driver::new();
    assert_eq!(step(&mut driver, Step::GiveUp), StepResult::default());
    driver.apply(put("a", "1", Condition::None));
    assert_eq!(driver.snapshot().replica().unwrap(), None);
}

#[test]
fn nodes_with_the_same_data_have_equal_digests_and_checksums() {
    let (mut one, mut other) = (eventual_store(1), eventual_store(2));
    for number in 0..CHECKSUMMED_KEYS {
        one.apply(put(&format!("key {number:05}"), "value", Condition::None));
    }
    other.apply(put("another", "value", Condition::None));
    copy(&one, &mut other);
    copy(&other, &mut one);
    let digest = |driver: &Driver| {
        let (state, replica) = state(driver);
        let (mut digest, mut after) = (Digest::default(), None);
        while after.is_some() || digest.keys == 0 {
            after = state.digest(&replica, 0, &after, 1_000, &mut digest).unwrap();
        }
        ((digest.keys, digest.finish()), state.range_checksums(&replica, &None, 10).unwrap())
    };
    let (before, checksums) = digest(&one);
    assert_eq!((before, &checksums), (digest(&other).0, &digest(&other).1));
    assert_eq!((before.0, checksums.len()), (CHECKSUMMED_KEYS as u64 + 1, 3));
    let (state, replica) = state(&other);
    assert_eq!(
        state.range_checksum(&replica, &checksums[0].to, &checksums[1].to).unwrap(),
        checksums[1].sum
    );

    one.apply(put("key 05000", "changed", Condition::None));
    let (after, changed) = digest(&one);
    assert_ne!(before, after);
    let differ: Vec<bool> = checksums.iter().zip(&changed).map(|(a, b)| a != b).collect();
    assert_eq!(differ, [false, true, false]);
}

const CHECKSUMMED_KEYS: usize = 9_000;

#[test]
fn scan_stops_at_its_limit_and_resumes_there() {
    let mut driver = eventual_store(1);
    let names: Vec<String> = (0..100).map(|number| format!("{number:03}")).collect();
    names.iter().for_each(|name| drop(driver.apply(put(name, "0123456789", Condition::None))));
    let (state, replica) = state(&driver);
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let limits = Limits { bytes: 1_000, looked_at: 7 };
        let chunk = state.uncovered_versions(&replica, &after, &Vector::default(), limits).unwrap();
        assert!(chunk.records.len() <= 7);
        found.extend(chunk.records.into_iter().map(|it| it.key));
        after = chunk.to;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(found, names.iter().map(|name| key(name)).collect::<Vec<Key>>());
    assert_eq!(state.split(&None, &None, 10).unwrap(), Some(key("009")));
    assert_eq!(state.split(&Some(key("095")), &None, 10).unwrap(), None);

    let (local_writes, through) = state.own_writes(&replica, 0, 200).unwrap();
    assert!((10..40).contains(&local_writes.len()), "{}", local_writes.len());
    let (rest, last) = state.own_writes(&replica, through, usize::MAX).unwrap();
    assert_eq!((local_writes.len() + rest.len(), last), (100, 100));
}

#[test]
fn index_of_local_writes_is_trimmed_to_its_limit() {
    let mut driver = eventual_store(1);
    let entries =
        (0..LOCAL_WRITES_RETAINED + 10).map(|_| driver.entry(None, put("a", "1", Condition::None)));
    let entries = entries.collect();
    driver.kv.apply(entries).unwrap();
    let (state, replica) = state(&driver);
    assert!(replica.since >= 10 && replica.since < LOCAL_WRITES_RETAINED / 32, "{}", replica.since);
    let (records, through) = state.own_writes(&replica, replica.since, usize::MAX).unwrap();
    assert_eq!((records.len(), through), (1, LOCAL_WRITES_RETAINED + 10));
}

#[test]
fn expired_version_replicates_as_expired() {
    let (mut one, mut other) = (eventual_store(1), eventual_store(2));
    one.apply(Operation::Put {
        key: key("a"),
        value: "1".into(),
        condition: Condition::None,
        lifetime: Lifetime::Ttl { ms: 0 },
    });
    assert!(one.value("a").is_some(), "a key expires only through a log entry");
    one.apply(Operation::Expire);
    assert_eq!(copy(&one, &mut other).taken, 1);
    let (state, replica) = state(&other);
    let limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };
    let found = state.uncovered_versions(&replica, &None, &Vector::default(), limits).unwrap();
    std::assert_matches!(&found.records[..], [ReplicatedRecord { content: Content::Ended, .. }]);
    assert_eq!(other.value("a"), None);
}

/// A scan of all versions reads both the records and the tombstone tree, so no version may be in both.
#[test]
fn stamp_is_in_the_record_or_the_tombstone_tree_but_not_both() {
    let delete = |name| Operation::Delete { key: key(name), condition: Condition::None };
    let tombstones = |driver: &Driver| {
        let entries = driver.snapshot().entries(STAMPS);
        entries.map(|entry| entry.unwrap().0).collect::<Vec<_>>()
    };
    let version_ids = |driver: &Driver| {
        let (state, replica) = state(driver);
        let limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };
        let found = state.uncovered_versions(&replica, &None, &Vector::default(), limits).unwrap();
        found.records.iter().map(|it| (it.key.clone(), it.stamp.name)).collect::<Vec<_>>()
    };
    let (mut one, mut other) = (eventual_store(1), eventual_store(2));
    let long = "long ".repeat(2_000);
    for value in ["1", &long, "2"] {
        for name in ["a", "b", "c"] {
            one.apply(put(name, value, Condition::None));
        }
        one.apply(Operation::Put {
            key: key("bb"),
            value: value.to_owned().into(),
            condition: Condition::None,
            lifetime: Lifetime::Ttl { ms: 0 },
        });
        assert!(tombstones(&one).is_empty());
        one.apply(Operation::Expire);
        one.apply(delete("b"));
        one.apply(delete("nothing"));
        assert_eq!(tombstones(&one), [&b"b"[..], b"bb", b"nothing"]);
        copy(&one, &mut other);
        assert_eq!(
            (tombstones(&other), version_ids(&other)),
            (tombstones(&one), version_ids(&one))
        );
        assert_eq!(version_ids(&one).len(), 5);

        // A reissued version keeps its original dot (`name`), its value and the location of its stamp.
        let versions = |driver: &Driver| -> Vec<(Key, Dot)> {
            let (state, replica) = state(driver);
            let meta = |name: &str| state.version_meta(&replica, &key(name)).unwrap();
            ["a", "b"]
                .map(|name| (key(name), meta(name).expect("the version exists").stamp.dot()))
                .into()
        };
        let before = version_ids(&one);
        let reissue = Step::TellAnew { versions: versions(&one) };
        assert!(step(&mut one, reissue).is_done);
        assert_eq!((tombstones(&one).len(), version_ids(&one)), (3, before));
        assert_eq!(one.value("a").as_deref(), Some(value.as_bytes()));
        assert_eq!(copy(&one, &mut other).known, 5);
        assert_eq!(versions(&other), versions(&one));
        for name in ["b", "bb", "nothing"] {
            one.apply(put(name, value, Condition::None));
        }
        assert!(tombstones(&one).is_empty());
    }
}

#[test]
fn installed_snapshot_keeps_the_replication_state() {
    let mut driver = eventual_store(1);
    driver.apply(put("a", "1", Condition::None));
    let mut restored: Kv = Driver::new().kv;
    install(driver.snapshot(), &mut restored);
    let replica = restored.reader().snapshot().replica().unwrap();
    assert_eq!(replica, driver.snapshot().replica().unwrap());
    assert!(restored.replica.is_some());
}

proptest! {
    #[test]
    fn stamps_round_trip(
        (time, base, name, reissue) in any::<(u64, u64, (u64, u64, u16), Option<(u8, u64, u64, u16)>)>(),
        is_deleted in any::<bool>(),
        end_ms in any::<Option<u64>>(),
    ) {
        let dot = |(origin, revision, ordinal): (u64, u64, u16)| Dot {
            origin: Origin::from_number(origin), revision: revision >> 16, ordinal
        };
        let reissue = reissue.map(|(times, a, b, c)| Reissue { times, dot: dot((a, b, c)) });
        let (time, base) = (HybridTimestamp::from_number(time), HybridTimestamp::from_number(base));
        let meta = VersionMeta { stamp: Stamp { time, base, name: dot(name), told: reissue }, is_deleted, end_ms };
        let bytes = encode_tombstone(&meta);
        prop_assert_eq!(decode_tombstone(&bytes), Ok(meta));
        for len in 0..bytes.len() {
            prop_assert!(decode_tombstone(&bytes[..len]).is_err());
        }
    }

    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        let _ = decode_tombstone(&bytes);
        let _ = decode(&bytes.into());
    }
}
