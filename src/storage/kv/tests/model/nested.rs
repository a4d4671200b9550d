//! The model of nested transactions, which keeps a copy of the whole state after each put, delete or read (a *part*).

use proptest::prelude::*;

use super::checks::check_usage;
use super::generators::{lifetime, revision};
use super::*;
use crate::storage::kv::{ChangeId, HistoryError};

/// The state that each part of the last transaction saw, with the number of changes made before that part.
#[derive(Clone, Debug, Default)]
pub struct IntermediateStates {
    before: Revision,
    response_reads_store: bool,
    states: Vec<(u32, State)>,
}

impl Model {
    pub fn transact_nested(&mut self, txn: &TxnPart) -> Outcome {
        let (mut succeeded, mut parts) = (Vec::new(), Vec::new());
        self.choose_path(txn, &mut succeeded, &mut parts);
        if let Some(refusal) = self.check_parts(&parts) {
            return refusal;
        }
        let before = self.revision();
        let (mut states, mut changed) = (vec![self.current().clone()], Vec::new());
        self.intermediate_states = IntermediateStates {
            before,
            response_reads_store: parts.iter().any(|part| part.is_read()),
            states: vec![],
        };
        for part in parts {
            let state = states.last().expect("the initial state is always present").clone();
            let (next, count) = execute_part(part, &state, before + 1, self.clock_ms);
            self.intermediate_states.states.push((changed.iter().sum::<u64>() as u32, state));
            changed.push(count);
            states.push(next);
        }
        self.record_command(states, before + 1, RemovalCause::Deleted);
        Outcome::Nested(TxnPath { before, succeeded, changed })
    }

    fn choose_path<'a>(
        &self,
        part: &'a TxnPart,
        branches: &mut Vec<bool>,
        parts: &mut Vec<&'a TxnPart>,
    ) {
        let TxnPart::Txn(txn) = part else { return parts.push(part) };
        let succeeded = txn.compare.iter().all(|compare| {
            let in_range = self.current().iter().filter(|(key, _)| compare.range.contains(key));
            let in_range: Vec<&Record> = in_range.map(|(_, record)| record).collect();
            match in_range.is_empty() {
                true => compare.holds(None),
                false => in_range.into_iter().all(|record| compare.holds(Some(record))),
            }
        });
        branches.push(succeeded);
        txn.branch(succeeded).iter().for_each(|part| self.choose_path(part, branches, parts));
    }

    fn check_parts(&mut self, parts: &[&TxnPart]) -> Option<Outcome> {
        let refused = |reason| Some(Outcome::PartRefused(reason));
        let mut changes = 0;
        for part in parts {
            let TxnPart::Put { key, value, lifetime, .. } = part else { continue };
            let exists = self.current().contains_key(key.as_bytes());
            if (value.is_none() || lifetime.is_none()) && !exists {
                return refused(PartRefusal::NoKey);
            }
            if let Some(refusal) = self.leases.check_leases(*lifetime) {
                return Some(refusal);
            }
            changes += 1;
        }
        for part in parts {
            match part {
                TxnPart::Read { revision: Some(past), .. } if *past < self.oldest => {
                    return refused(PartRefusal::Trimmed);
                }
                TxnPart::Read { revision: Some(future), .. } if *future > self.revision() => {
                    return refused(PartRefusal::Future);
                }
                TxnPart::Delete { range, .. } => {
                    changes += self.current().keys().filter(|key| range.contains(key)).count();
                }
                _ => {}
            }
        }
        let response_reads_store = parts.iter().any(|part| part.is_read());
        if response_reads_store && changes as u64 > self.max_retained {
            if self.level < HISTORY_LEVEL {
                return refused(PartRefusal::TooLarge);
            }
            self.kept_for_response_from = self.kept_for_response_from.or(Some(self.revision() + 1));
        }
        None
    }

    /// Checks that the store can still read the state that each part saw, if the response needs it.
    pub fn check_intermediate_txn_states(&self, state: &KvSnapshot) {
        let IntermediateStates { before, response_reads_store, states } = &self.intermediate_states;
        for (ordinal, expected) in states {
            let change = ChangeId { revision: before + 1, ordinal: *ordinal };
            match state.records_before(&KeyRange::default(), change, false, false) {
                Ok(records) => {
                    assert_eq!(collect_records(records), *expected, "before {change:?}");
                    check_usage(state, change, &KeyRange::default(), expected);
                }
                Err(HistoryError::Trimmed { .. }) if !response_reads_store => {
                    assert!(self.trimmed > *before)
                }
                Err(error) => panic!("before {change:?}: {error}"),
            }
        }
    }
}

/// Returns the state after a part, and the number of keys that it changed.
fn execute_part(part: &TxnPart, state: &State, revision: Revision, clock_ms: u64) -> (State, u64) {
    let mut next = state.clone();
    match part {
        TxnPart::Put { key, value, lifetime, .. } => {
            let existing = state.get(key.as_bytes());
            let value = value
                .clone()
                .unwrap_or_else(|| existing.expect("the key was checked to exist").value.clone());
            let end = match lifetime {
                Some(lifetime) => expiry_for(*lifetime, clock_ms),
                None => existing.expect("the key was checked to exist").end,
            };
            put_into(&mut next, key, &value, revision, end);
            (next, 1)
        }
        TxnPart::Delete { range, .. } => {
            next.retain(|key, _| !range.contains(key));
            let count = (state.len() - next.len()) as u64;
            (next, count)
        }
        TxnPart::Read { .. } | TxnPart::Txn(_) => (next, 0),
    }
}

/// Maps the lifetime of every put in `part` through `resolve`.
pub fn map_lifetimes(part: TxnPart, resolve: &impl Fn(Lifetime) -> Lifetime) -> TxnPart {
    let all =
        |parts: Vec<TxnPart>| parts.into_iter().map(|part| map_lifetimes(part, resolve)).collect();
    match part {
        TxnPart::Put { key, value, lifetime, with_previous } => {
            TxnPart::Put { key, value, lifetime: lifetime.map(resolve), with_previous }
        }
        TxnPart::Txn(NestedTxn { compare, success, failure }) => {
            TxnPart::Txn(NestedTxn { compare, success: all(success), failure: all(failure) })
        }
        other => other,
    }
}

/// Generates nested transactions over the same few keys as the other operations.
pub fn nested(newest: Revision) -> impl Strategy<Value = Operation> {
    let range = || {
        // Some ranges are so large that deleting them exceeds a small retention limit.
        let len = prop_oneof![4 => 0..6u8, 1 => Just(24)];
        (0..24u8, len).prop_map(|(start, len)| KeyRange {
            start: vec![start].into(),
            end: Some(vec![start + len].into()),
        })
    };
    let number = || 0..4i64;
    let operand = prop_oneof![
        number().prop_map(RangeOperand::Version),
        (0..newest as i64 + 2).prop_map(RangeOperand::ModRevision),
        (0..newest as i64 + 2).prop_map(RangeOperand::CreateRevision),
        number().prop_map(RangeOperand::Lease),
        proptest::collection::vec(any::<u8>(), 0..2).prop_map(|it| RangeOperand::Value(it.into())),
    ];
    let is = (0..6usize).prop_map(|n| Relation::NAMES[n].1);
    let compare = (range(), is, operand).prop_map(|(range, is, to)| RangeCompare { range, is, to });
    let key = (0..24u8).prop_map(|n| Key::new(vec![n]).unwrap());
    let value = proptest::collection::vec(any::<u8>(), 0..2_000).prop_map(Bytes::from);
    let put = (key, proptest::option::of(value), proptest::option::of(lifetime()), any::<bool>());
    let part = prop_oneof![
        4 => put.prop_map(|(key, value, lifetime, with_previous)| {
            TxnPart::Put { key, value, lifetime, with_previous }
        }),
        1 => (range(), any::<bool>())
            .prop_map(|(range, with_previous)| TxnPart::Delete { range, with_previous }),
        1 => (range(), proptest::option::of(revision(newest)))
            .prop_map(|(range, revision)| TxnPart::Read { range, revision }),
    ];
    let part = part.prop_recursive(3, 12, 4, move |part| {
        let branch = || proptest::collection::vec(part.clone(), 0..5);
        (proptest::collection::vec(compare.clone(), 0..3), branch(), branch()).prop_map(
            |(compare, success, failure)| TxnPart::Txn(NestedTxn { compare, success, failure }),
        )
    });
    part.prop_filter("no key twice", |part| !part.writes_twice())
        .prop_map(|part| Operation::Nested(Box::new(part)))
}
