//! A property-based state machine test that runs the store alongside the model.
//!
//! After every step, the store must match the model's current state. At the end it must also match the model's history,
//! and equal an empty store that applies the whole log in one call. A failing sequence shrinks to the shortest one that
//! still fails. An entry is generated from a seed and the current state, so it stays valid when a step is removed.

use proptest::prelude::*;
use proptest_state_machine::{ReferenceStateMachine, StateMachineTest, prop_state_machine};

use super::*;

#[derive(Debug, Clone)]
enum Transition {
    Apply {
        seed: u64,
    },
    Checkpoint,
    Crash,
    Install,
    /// Changes the setting, and runs some steps of a recompression.
    Compress {
        setting: Compression,
        steps: usize,
    },
}

/// The expected state, and the log that produces it.
#[derive(Clone, Debug)]
struct Expected {
    model: Model,
    log: Vec<Entry>,
    /// The outcome of the last entry.
    outcome: Outcome,
}

impl Expected {
    fn new(max_retained: u64, level: Level) -> Expected {
        let mut expected =
            Expected { model: Model::new(max_retained), log: Vec::new(), outcome: Outcome::None };
        expected.push(entry_at(0, 0, Operation::Raise { level }));
        expected
    }

    fn push(&mut self, entry: Entry) {
        self.outcome = self.model.apply(&entry);
        self.log.push(entry);
    }
}

struct Reference;

impl ReferenceStateMachine for Reference {
    type State = Expected;
    type Transition = Transition;

    fn init_state() -> BoxedStrategy<Expected> {
        let changes = prop_oneof![3..40u64, Just(1_000)];
        let level = prop_oneof![FIRST_LEVEL..NEWEST_LEVEL, Just(NEWEST_LEVEL)];
        (changes, level).prop_map(|(changes, level)| Expected::new(changes, level)).boxed()
    }

    fn transitions(_: &Expected) -> BoxedStrategy<Transition> {
        prop_oneof![
            24 => any::<u64>().no_shrink().prop_map(|seed| Transition::Apply { seed }),
            1 => Just(Transition::Checkpoint),
            1 => Just(Transition::Crash),
            1 => Just(Transition::Install),
            2 => (prop::sample::select(Compression::ALL), 0..8_usize).prop_map(|(setting, steps)| Transition::Compress { setting, steps }),
        ]
        .boxed()
    }

    fn apply(mut expected: Expected, transition: &Transition) -> Expected {
        if let Transition::Apply { seed } = transition {
            expected.push(random_entry(&expected.model, NEWEST_LEVEL, *seed));
        }
        expected
    }
}

struct World {
    disk: MemDisk,
    kv: Kv,
}

struct StoreTest;

impl StateMachineTest for StoreTest {
    type SystemUnderTest = World;
    type Reference = Reference;

    fn init_test(expected: &Expected) -> World {
        let disk = MemDisk::new();
        let mut kv = open_with(&disk, expected.model.retention());
        kv.apply(expected.log.clone()).unwrap();
        World { kv, disk }
    }

    fn apply(world: World, expected: &Expected, transition: Transition) -> World {
        let World { mut disk, mut kv } = world;
        match transition {
            Transition::Checkpoint => checkpoint(&mut kv),
            // The last checkpoint survives, and replaying the log restores the rest.
            Transition::Crash => {
                disk = disk.crash(PowerCut::KeepNone);
                kv = open_with(&disk, expected.model.retention());
                kv.count_tombstones().unwrap();
                kv.apply(expected.log.clone()).unwrap();
            }
            // A snapshot transfers the whole state to another node.
            Transition::Install => {
                disk = MemDisk::new();
                let mut target = open_with(&disk, expected.model.retention());
                install(kv.reader().snapshot(), &mut target);
                kv = target;
            }
            Transition::Compress { setting, steps } => {
                kv.set_compression(setting);
                let mut job = kv.begin_recompression().unwrap();
                for _ in 0..steps {
                    let Some(mut next) = job else { break };
                    next.prepare().unwrap();
                    job = kv.commit_recompression(next).unwrap();
                }
            }
            Transition::Apply { .. } => {
                let last = expected.log.last().unwrap();
                assert_eq!(kv.apply(vec![last.clone()]).unwrap()[0], expected.outcome, "{last:?}");
                expected.model.check_part_states(&kv.reader().snapshot());
            }
        }
        kv.add_totals(1).unwrap();
        while kv.count_tombstones().unwrap() {}
        World { disk, kv }
    }

    fn check_invariants(world: &World, expected: &Expected) {
        expected.model.check_current(&world.kv.reader().snapshot());
        assert_eq!(world.kv.keys(), expected.model.current().len() as u64);
    }

    fn teardown(world: World, Expected { model, log, .. }: Expected) {
        let state = world.kv.reader().snapshot();
        model.check(&state);
        // The result must not depend on how the log is split into commits, nor on compression.
        let mut at_once = open_with(&MemDisk::new(), model.retention());
        at_once.apply(log).unwrap();
        let at_once = at_once.reader().snapshot();
        assert_eq!(at_once.metadata(), state.metadata());
        assert_eq!(contents(&at_once), plain_contents(&state));
    }
}

prop_state_machine! {
    #![proptest_config(ProptestConfig {
        cases: crate::storage::tests::test_size(24, 256),
        ..ProptestConfig::default()
    })]

    #[test]
    fn store_matches_the_model(sequential 1..160 => StoreTest);
}

/// Regression test from a shrunk failure: records expire although the leader's clock went backwards twice.
#[test]
fn records_expire_on_time_when_the_leader_clock_goes_backwards() {
    let ttl = |ms| Lifetime::Ttl { ms };
    let put = |name: u8, ms| TxnOp::Put {
        key: Key::new(vec![name]).unwrap(),
        value: vec![name; 1_000].into(),
        lifetime: ttl(ms),
    };
    let txn = |compare, success, failure| {
        Operation::Txn(Txn::new(compare, success, failure).expect("a branch puts one key"))
    };
    let compare = Compare {
        key: Key::new(vec![0]).unwrap(),
        is: Relation::Greater,
        to: Operand::Exists(false),
    };
    let range =
        KeyRange { start: Bytes::from_static(b"\x01"), end: Some(Bytes::from_static(b"\x02")) };
    let last = Operation::Put {
        key: Key::new(vec![3]).unwrap(),
        value: vec![3; 200].into(),
        condition: Condition::None,
        lifetime: ttl(20),
    };
    let steps = [
        (txn(vec![compare], vec![], vec![put(4, 11)]), 215),
        (Operation::DeleteRange { range }, 222),
        (txn(vec![], vec![put(0, 10)], vec![]), 67),
        (last, 296),
        (Operation::Expire, 47),
    ];
    let mut expected = Expected::new(1_000, FIRST_LEVEL);
    let mut world = StoreTest::init_test(&expected);
    for (operation, time_ms) in steps {
        expected.push(entry_at(expected.log.len(), time_ms, operation));
        world = StoreTest::apply(world, &expected, Transition::Apply { seed: 0 });
        StoreTest::check_invariants(&world, &expected);
    }
    assert_eq!(expected.model.current().len(), 1, "two of the three records have expired");
    StoreTest::teardown(world, expected);
}
