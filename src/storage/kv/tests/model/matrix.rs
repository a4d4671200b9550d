//! Every guard with every effect, on a key in every state.

use std::mem::{Discriminant, discriminant};

use super::*;
use crate::storage::kv::model::matrix::{KeyState, Target};

const NOW_MS: u64 = 100;
const USER: &str = "ada";

fn lease(number: u64) -> LeaseId {
    LeaseId::new(number).unwrap()
}

fn by(user: &str, operation: Operation) -> Operation {
    let caller = Caller { user: user.into(), is_admin: false };
    Operation::Judged(Arc::new(AuthorizedOperation { epoch: 0, caller, operation }))
}

fn all_writes() -> Vec<Operation> {
    let target = Target {
        key: key("k"),
        other: key("other"),
        range: KeyRange::prefix("k"),
        expected: Record {
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            value: "3".into(),
            ..Record::default()
        },
        value: "new".into(),
        increment: Increment::by(-1),
        ttl_ms: 50,
        lease: lease(1),
        limit: 1,
        revision: 2,
    };
    let mut writes = target.single_writes();
    for compare in target.compares(Relation::Equal).into_iter().map(|it| vec![it]).chain([vec![]]) {
        for effect in target.operations() {
            writes.push(Operation::ExtendedTxn(
                ExtendedTxn::new(compare.clone(), vec![effect], vec![]).unwrap(),
            ));
        }
    }
    for compare in
        target.range_compares(Relation::Equal).into_iter().map(|it| vec![it]).chain([vec![]])
    {
        for effect in target.parts() {
            let txn =
                NestedTxn { compare: compare.clone(), success: vec![effect], failure: vec![] };
            writes.push(Operation::Nested(Box::new(TxnPart::Txn(txn))));
        }
    }
    writes
}

/// Returns a log that leaves the key `k` in `state`, with the value 3.
fn setup(level: Level, state: KeyState) -> Vec<Entry> {
    let lifetime = match state {
        KeyState::Missing | KeyState::Permanent => Lifetime::Unbounded,
        KeyState::Live => Lifetime::Ttl { ms: NOW_MS + 1 },
        KeyState::Overdue => Lifetime::Ttl { ms: NOW_MS },
        KeyState::Leased => Lifetime::Lease(lease(1)),
        KeyState::LeasedByAnother => Lifetime::Lease(lease(2)),
    };
    let name = if state == KeyState::Missing { "other" } else { "k" };
    // The leases are overdue too, which must make no difference.
    let operations = [
        (0, Operation::Raise { level }),
        (0, by(USER, Operation::LeaseGrantAs { id: lease(1), ttl_ms: 1 })),
        (0, by("bob", Operation::LeaseGrantAs { id: lease(2), ttl_ms: 1 })),
        (
            0,
            Operation::Put {
                key: key(name),
                value: "3".into(),
                condition: Condition::None,
                lifetime,
            },
        ),
        (NOW_MS, put("other", "7", Condition::None)),
    ];
    operations.into_iter().enumerate().map(|(index, (ms, it))| entry_at(index, ms, it)).collect()
}

/// Applies a write to the store and the model, and compares them. Returns each key with its value and its kind of expiry.
fn apply(
    level: Level,
    state: KeyState,
    write: &Operation,
) -> Vec<(Vec<u8>, Bytes, Discriminant<Expiry>)> {
    let (mut model, mut log) = (Model::new(1_000), setup(level, state));
    let mut outcomes: Vec<Outcome> = log.iter().map(|entry| model.apply(entry)).collect();
    assert_eq!(KeyState::of(&key("k"), USER, &model), state);
    log.push(entry_at(log.len(), NOW_MS, by(USER, write.clone())));
    outcomes.push(model.apply(log.last().unwrap()));
    let mut kv = open(&MemDisk::new());
    assert_eq!(kv.apply(log).unwrap(), outcomes, "{state:?}: {write:?}");
    model.check_current(&kv.reader().snapshot());
    model
        .current()
        .iter()
        .map(|(key, it)| (key.clone(), it.value.clone(), discriminant(&it.end)))
        .collect()
}

/// Returns the writes whose result on an overdue key is neither that on a live key nor that on a missing one. This
/// assumes no rule for overdue keys.
fn writes_that_see_two_states(level: Level) -> Vec<Operation> {
    let mut writes = all_writes();
    writes.retain(|write| {
        let [missing, _, live, overdue, ..] = KeyState::ALL.map(|state| apply(level, state, write));
        overdue != live && overdue != missing
    });
    writes
}

#[test]
fn every_write_sees_an_overdue_key_in_one_state() {
    assert_eq!(writes_that_see_two_states(NEWEST_LEVEL), []);
}

#[test]
fn guarded_adds_of_level_10_see_an_overdue_key_in_two_states() {
    let found = writes_that_see_two_states(10);
    // Two conditions and five comparisons hold for the overdue record.
    assert_eq!(found.len(), 7, "{found:#?}");
    for write in found {
        let permanent_counter = (b"k".to_vec(), "-1".into(), discriminant(&Expiry::Never));
        assert_eq!(apply(10, KeyState::Overdue, &write)[0], permanent_counter);
    }
}
