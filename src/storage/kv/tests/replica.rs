//! What the steps of the model do not show: bytes, limits and sums. The steps themselves are held against the model of
//! `conure-sim rules`.

use proptest::prelude::*;

use super::super::replica::*;
use super::*;
use crate::eventual::step::{Carried, Content, Knowledge, Step, Stepped};
use crate::eventual::{Dot, Moment, Origin, Stamp, Standing, Told, Vector};

fn origin(number: u64) -> Origin {
    Origin::new(number, 0)
}

fn step(driver: &mut Driver, step: Step) -> Stepped {
    match driver.apply(Operation::Replica(step.into())) {
        Outcome::Stepped(stepped) => stepped,
        outcome => panic!("a step came to {outcome:?}"),
    }
}

fn eventual(number: u64) -> Driver {
    let mut driver = Driver::new();
    step(&mut driver, Step::Begin { origin: origin(number) });
    driver
}

fn state(driver: &Driver) -> (KvSnapshot, Replica) {
    let state = driver.snapshot();
    let replica = state.replica().expect("a read").expect("it is eventually consistent");
    (state, replica)
}

/// Has `to` take all that `from` has.
fn copy(from: &Driver, to: &mut Driver) -> Stepped {
    let (state, replica) = state(from);
    let limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };
    let found = state.beyond(&replica, &None, &Vector::default(), limits).expect("a read");
    let Standing { vector, .. } = replica.standing.clone();
    let (there, knows) = (replica.standing, Knowledge::Walk(vector));
    step(to, Step::Take { there, records: found.records, knows, anew: origin(99) })
}

#[test]
fn another_kind_of_store_knows_nothing_of_steps() {
    let mut driver = Driver::new();
    assert_eq!(step(&mut driver, Step::GiveUp), Stepped::default());
    driver.apply(put("a", "1", Condition::None));
    assert_eq!(driver.snapshot().replica().expect("a read"), None);
}

#[test]
fn nodes_with_the_same_data_have_the_same_digest_and_sums() {
    let (mut one, mut other) = (eventual(1), eventual(2));
    for number in 0..SUMMED {
        one.apply(put(&format!("key {number:05}"), "value", Condition::None));
    }
    other.apply(put("another", "value", Condition::None));
    copy(&one, &mut other);
    copy(&other, &mut one);
    let digest = |driver: &Driver| {
        let (state, replica) = state(driver);
        let (mut digest, mut after) = (Digest::default(), None);
        while after.is_some() || digest.keys == 0 {
            after = state.digest(&replica, 0, &after, 1_000, &mut digest).expect("a read");
        }
        ((digest.keys, digest.finish()), state.sums(&replica, &None, 10).expect("a read"))
    };
    let (before, sums) = digest(&one);
    assert_eq!((before, &sums), (digest(&other).0, &digest(&other).1));
    assert_eq!((before.0, sums.len()), (SUMMED as u64 + 1, 3));
    let (state, replica) = state(&other);
    assert_eq!(state.sum(&replica, &sums[0].to, &sums[1].to).expect("a read"), sums[1].sum);

    one.apply(put("key 05000", "changed", Condition::None));
    let (after, changed) = digest(&one);
    assert_ne!(before, after);
    let differ: Vec<bool> = sums.iter().zip(&changed).map(|(a, b)| a != b).collect();
    assert_eq!(differ, [false, true, false]);
}

const SUMMED: usize = 9_000;

#[test]
fn a_piece_ends_at_its_limit_and_the_next_goes_on_there() {
    let mut driver = eventual(1);
    let names: Vec<String> = (0..100).map(|number| format!("{number:03}")).collect();
    names.iter().for_each(|name| drop(driver.apply(put(name, "0123456789", Condition::None))));
    let (state, replica) = state(&driver);
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let limits = Limits { bytes: 1_000, looked_at: 7 };
        let piece = state.beyond(&replica, &after, &Vector::default(), limits).expect("a read");
        assert!(piece.records.len() <= 7);
        found.extend(piece.records.into_iter().map(|it| it.key));
        after = piece.to;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(found, names.iter().map(|name| key(name)).collect::<Vec<Key>>());
    assert_eq!(state.split(&None, &None, 10).expect("a read"), Some(key("009")));
    assert_eq!(state.split(&Some(key("095")), &None, 10).expect("a read"), None);

    let (own, through) = state.own_writes(&replica, 0, 200).expect("a read");
    assert!((10..40).contains(&own.len()), "{}", own.len());
    let (rest, last) = state.own_writes(&replica, through, usize::MAX).expect("a read");
    assert_eq!((own.len() + rest.len(), last), (100, 100));
}

#[test]
fn own_writes_are_listed_as_far_back_as_they_reach() {
    let mut driver = eventual(1);
    let entries = (0..REACH + 10).map(|_| driver.entry(None, put("a", "1", Condition::None)));
    let entries = entries.collect();
    driver.kv.apply(entries).expect("no I/O fails");
    let (state, replica) = state(&driver);
    assert!(replica.since >= 10 && replica.since < REACH / 32, "{}", replica.since);
    let (records, through) = state.own_writes(&replica, replica.since, usize::MAX).expect("a read");
    assert_eq!((records.len(), through), (1, REACH + 10));
}

#[test]
fn what_ends_by_itself_ends_for_those_who_get_it_later() {
    let (mut one, mut other) = (eventual(1), eventual(2));
    one.apply(Operation::Put {
        key: key("a"),
        value: "1".into(),
        condition: Condition::None,
        lifetime: Lifetime::Ttl { ms: 0 },
    });
    assert!(one.value("a").is_some(), "its end is an entry of the log");
    one.apply(Operation::Expire);
    assert_eq!(copy(&one, &mut other).taken, 1);
    let (state, replica) = state(&other);
    let limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };
    let found = state.beyond(&replica, &None, &Vector::default(), limits).expect("a read");
    assert!(matches!(&found.records[..], [Carried { content: Content::Ended, .. }]), "{found:?}");
    assert_eq!(other.value("a"), None);
}

/// Whoever looks at all versions reads the records and the stamps that stand alone, so none may be in both.
#[test]
fn a_version_has_its_stamp_in_its_record_and_alone_only_without_one() {
    let delete = |name| Operation::Delete { key: key(name), condition: Condition::None };
    let alone = |driver: &Driver| {
        let entries = driver.snapshot().entries(STAMPS);
        entries.map(|entry| entry.expect("a read").0).collect::<Vec<_>>()
    };
    let names = |driver: &Driver| {
        let (state, replica) = state(driver);
        let limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };
        let found = state.beyond(&replica, &None, &Vector::default(), limits).expect("a read");
        found.records.iter().map(|it| (it.key.clone(), it.stamp.name)).collect::<Vec<_>>()
    };
    let (mut one, mut other) = (eventual(1), eventual(2));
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
        assert!(alone(&one).is_empty());
        one.apply(Operation::Expire);
        one.apply(delete("b"));
        one.apply(delete("nothing"));
        assert_eq!(alone(&one), [&b"b"[..], b"bb", b"nothing"]);
        copy(&one, &mut other);
        assert_eq!((alone(&other), names(&other)), (alone(&one), names(&one)));
        assert_eq!(names(&one).len(), 5);

        // Told anew, each keeps its name, its value and its place.
        let versions = |driver: &Driver| -> Vec<(Key, Dot)> {
            let (state, replica) = state(driver);
            let held = |name: &str| state.held(&replica, &key(name)).expect("a read");
            ["a", "b"].map(|name| (key(name), held(name).expect("it is held").stamp.dot())).into()
        };
        let before = names(&one);
        let anew = Step::TellAnew { versions: versions(&one) };
        assert!(step(&mut one, anew).is_done);
        assert_eq!((alone(&one).len(), names(&one)), (3, before));
        assert_eq!(one.value("a").as_deref(), Some(value.as_bytes()));
        assert_eq!(copy(&one, &mut other).known, 5);
        assert_eq!(versions(&other), versions(&one));
        for name in ["b", "bb", "nothing"] {
            one.apply(put(name, value, Condition::None));
        }
        assert!(alone(&one).is_empty());
    }
}

#[test]
fn a_store_is_of_its_kind_after_a_restart_and_restored() {
    let mut driver = eventual(1);
    driver.apply(put("a", "1", Condition::None));
    let mut restored: Kv = Driver::new().kv;
    install(driver.snapshot(), &mut restored);
    let replica = restored.reader().snapshot().replica().expect("a read");
    assert_eq!(replica, driver.snapshot().replica().expect("a read"));
    assert!(restored.replica.is_some());
}

proptest! {
    #[test]
    fn stamps_come_back(
        (time, base, name, told) in any::<(u64, u64, (u64, u64, u16), Option<(u8, u64, u64, u16)>)>(),
        is_deleted in any::<bool>(),
        end_ms in any::<Option<u64>>(),
    ) {
        let dot = |(origin, revision, ordinal): (u64, u64, u16)| Dot {
            origin: Origin::from_number(origin), revision: revision >> 16, ordinal
        };
        let told = told.map(|(times, a, b, c)| Told { times, dot: dot((a, b, c)) });
        let (time, base) = (Moment::from_number(time), Moment::from_number(base));
        let held = Held { stamp: Stamp { time, base, name: dot(name), told }, is_deleted, end_ms };
        let bytes = encode_held(&held);
        prop_assert_eq!(decode_held(&bytes), Ok(held));
        for len in 0..bytes.len() {
            prop_assert!(decode_held(&bytes[..len]).is_err());
        }
    }

    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        let _ = decode_held(&bytes);
        let _ = decode(&bytes.into());
    }
}
