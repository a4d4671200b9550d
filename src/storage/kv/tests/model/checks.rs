//! Assertions that a store matches the model.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use super::*;
use crate::storage::TreeId;
use crate::storage::kv::change::{ChangeEntry, parse_change};
use crate::storage::kv::deadlines::LEASE_SECTION;
use crate::storage::kv::tests::totals::assert_usage;
use crate::storage::kv::{
    CHANGES, ChangeId, ChangeStep, DEADLINES, HistoryError, KV, LEASE_KEYS, Version,
};

impl Model {
    /// Checks the current state and the extent of history.
    pub(crate) fn check_current(&self, state: &KvSnapshot) {
        assert_eq!((state.revision(), state.oldest_revision()), (self.revision(), self.oldest));
        assert_eq!(
            collect_records(state.records(&KeyRange::default(), false, false)),
            *self.current()
        );
        assert_eq!(BTreeMap::from_iter(state.quotas().unwrap()), self.quotas);
        self.check_sizes(state);
    }

    /// Checks the current state and all of history.
    pub fn check(&self, state: &KvSnapshot) {
        self.check_current(state);
        for revision in 0..=self.revision() + 1 {
            let all = state.records_at(&KeyRange::default(), revision, false, false);
            let one = state.get_at(&Key::new(vec![7]).unwrap(), revision);
            if revision < self.oldest {
                assert!(
                    matches!(all, Err(HistoryError::Trimmed { oldest }) if oldest == self.oldest)
                );
                std::assert_matches!(one, Err(HistoryError::Trimmed { .. }));
            } else if revision > self.revision() {
                assert!(
                    matches!(all, Err(HistoryError::Future { revision }) if revision == self.revision())
                );
                std::assert_matches!(one, Err(HistoryError::Future { .. }));
            } else {
                assert_eq!(
                    collect_records(all.unwrap()),
                    *self.states[revision as usize],
                    "at {revision}"
                );
                self.check_reads_at(state, revision);
            }
        }
        for from in 0..=self.revision() + 2 {
            self.check_changes(state, from);
        }
    }

    fn check_reads_at(&self, state: &KvSnapshot, revision: Revision) {
        let version = &self.states[revision as usize];
        for n in 0..24 {
            let key = Key::new(vec![n]).unwrap();
            let found = state.get_at(&key, revision).unwrap();
            assert_eq!(found.as_ref(), version.get(&vec![n]), "key {n} at {revision}");
            self.check_versions(state, &key, revision);
        }
        let range =
            KeyRange { start: Bytes::from_static(b"\x05"), end: Some(Bytes::from_static(b"\x0b")) };
        check_usage(state, ChangeId::after_revision(revision), &range, version);
        let keys_only = state.records_at(&range, revision, true, true).unwrap();
        let keys_only: Vec<_> = keys_only.map(|pair| pair.unwrap()).collect();
        let expected = version.iter().rev().filter(|(key, _)| range.contains(key));
        let expected: Vec<_> = expected
            .map(|(key, record)| {
                (Key::new(key.clone()).unwrap(), Record { value: Bytes::new(), ..record.clone() })
            })
            .collect();
        assert_eq!(keys_only, expected, "backwards at {revision}");
    }

    /// Checks the versions of a key: its retained changes up to `revision`, and the record that the oldest of them
    /// replaced.
    fn check_versions(&self, state: &KvSnapshot, key: &Key, revision: Revision) {
        let mut iter = state.versions(key, ChangeId::after_revision(revision)).unwrap();
        let found: Vec<Version> = iter.by_ref().map(|version| version.unwrap()).collect();
        let is_relevant = |change: &&Change| change.key == *key && change.revision <= revision;
        let changes =
            self.retained.iter().filter(is_relevant).filter(|it| it.revision > self.oldest);
        let mut expected: Vec<Version> = changes
            .map(|it| Version {
                revision: it.revision,
                kind: it.kind,
                record: it.record.clone(),
                authorship: it.authorship.clone(),
            })
            .collect();
        let before = self.states[self.oldest as usize].get(key.as_bytes());
        expected.splice(
            0..0,
            before.map(|record| Version {
                revision: record.mod_revision,
                kind: ChangeKind::Put,
                record: Some(record.clone()),
                authorship: record.authorship.clone(),
            }),
        );
        expected.reverse();
        assert_eq!(found, expected, "versions of {key} up to {revision}");
        assert_eq!(iter.is_truncated(), self.oldest > 0, "versions of {key} up to {revision}");
    }

    fn check_changes(&self, state: &KvSnapshot, from: Revision) {
        let found = state.changes(from, from.is_multiple_of(2));
        if from.max(1) <= self.trimmed {
            let oldest_retained = self.trimmed + 1;
            assert!(
                matches!(found, Err(HistoryError::Trimmed { oldest }) if oldest == oldest_retained)
            );
        } else if from > self.revision() + 1 {
            assert!(
                matches!(found, Err(HistoryError::Future { revision }) if revision == self.revision())
            );
        } else {
            let found: Vec<Change> = found.unwrap().map(|change| change.unwrap()).collect();
            let expected = self.retained.iter().filter(|change| change.revision >= from).cloned();
            let expected: Vec<Change> = match from.is_multiple_of(2) {
                true => expected.collect(),
                false => expected.map(|change| Change { previous: None, ..change }).collect(),
            };
            assert_eq!(found, expected, "from {from}");
            self.check_filtered_changes(state, from);
            let first = (from % 20) as u8;
            let range = KeyRange { start: vec![first].into(), end: Some(vec![first + 5].into()) };
            let start = ChangeId { revision: from.max(1), ordinal: 0 };
            let narrow = state.changes_of(&range, start, from.is_multiple_of(2)).unwrap();
            let is_inside = |change: &Change| range.contains(change.key.as_bytes());
            let found = Vec::from_iter(narrow.map(Result::unwrap).filter(is_inside));
            assert_eq!(
                found,
                Vec::from_iter(expected.into_iter().filter(is_inside)),
                "{range:?} from {from}"
            );
        }
    }

    /// Checks a filtered iteration that is interrupted and resumed every few steps.
    fn check_filtered_changes(&self, state: &KvSnapshot, from: Revision) {
        let wanted =
            |key: &[u8]| key.iter().map(|byte| u64::from(*byte)).sum::<u64>() % 3 != from % 3;
        let expected = self.retained.iter().filter(|it| it.revision >= from);
        let expected: Vec<Change> =
            expected.filter(|it| wanted(it.key.as_bytes())).cloned().collect();
        let (mut found, mut at) = (Vec::new(), ChangeId { revision: from.max(1), ordinal: 0 });
        for steps in (1..4).cycle() {
            let mut iter = state.changes_from(at, true).unwrap().expecting(1);
            let results: Vec<ChangeStep> =
                (0..steps).map(|_| iter.next_wanted(wanted).unwrap()).collect();
            let is_finished = results.iter().any(|step| matches!(step, ChangeStep::End));
            found.extend(results.into_iter().filter_map(|step| match step {
                ChangeStep::Change(change) => Some(change),
                ChangeStep::Nothing | ChangeStep::End => None,
            }));
            let through = iter.through(wanted).unwrap();
            at = iter.at();
            let is_through = |change: &&Change| change.revision <= through;
            let expected_count = expected.iter().filter(is_through).count();
            assert_eq!(
                found.iter().filter(is_through).count(),
                expected_count,
                "up to revision {through}"
            );
            if is_finished {
                break;
            }
        }
        assert_eq!(found, expected, "from {from}");
        assert_eq!(at, ChangeId { revision: state.revision() + 1, ordinal: 0 });
    }

    /// Checks that the store can still read the state that each part of a nested transaction saw, if its response needs it.
    pub(crate) fn check_part_states(&self, state: &KvSnapshot) {
        for (change, expected) in &self.part_states {
            match state.records_before(&KeyRange::default(), *change, false, false) {
                Ok(records) => {
                    assert_eq!(collect_records(records), **expected, "before {change:?}");
                    check_usage(state, *change, &KeyRange::default(), expected);
                }
                Err(HistoryError::Trimmed { .. }) if !self.response_reads_history => {
                    assert!(self.trimmed >= change.revision)
                }
                Err(error) => panic!("before {change:?}: {error}"),
            }
        }
    }

    /// Checks that the indexes match the records and leases exactly.
    fn check_indexes(&self, state: &KvSnapshot) {
        let (mut deadlines, leases) = (BTreeSet::new(), self.leases());
        for (key, record) in self.current() {
            deadlines.extend(
                record.expires_at_ms().map(|ms| [&ms.to_be_bytes()[..], &[0], key].concat()),
            );
        }
        for Lease { id, expires_at_ms, .. } in &leases {
            let stored_ms = expires_at_ms + self.lease_clock_ms() - self.clock_ms;
            deadlines
                .insert([&stored_ms.to_be_bytes()[..], &[1], &id.number().to_be_bytes()].concat());
            let keys: Vec<Key> = state.lease_keys(*id, None).map(Result::unwrap).collect();
            assert_eq!(keys, self.lease_keys(*id));
        }
        let in_one_section = |key: Bytes| key.trim_prefix(LEASE_SECTION).to_vec();
        let found = state.entries(DEADLINES).map(|entry| in_one_section(entry.unwrap().0));
        assert_eq!(found.collect::<BTreeSet<_>>(), deadlines);
        assert_eq!(state.entries(DEADLINES).count(), deadlines.len());
        assert_eq!(
            state.entries(LEASE_KEYS).count() as u64,
            leases.iter().map(|lease| lease.keys).sum::<u64>()
        );
        assert_eq!(state.leases(None).map(Result::unwrap).collect::<Vec<_>>(), leases);
    }

    /// Counts the keys whose last retained change is a delete or an expiry.
    fn tombstones(&self) -> usize {
        let last: BTreeMap<_, _> = self.retained.iter().map(|it| (&it.key, it.kind)).collect();
        last.values().filter(|&&kind| kind != ChangeKind::Put).count()
    }

    fn check_sizes(&self, state: &KvSnapshot) {
        let live = self.current().len();
        self.check_indexes(state);
        assert_eq!(state.entries(KV).count(), live + self.tombstones());
        assert_eq!(state.entries(CHANGES).count(), self.retained.len());
        let bytes: usize =
            plain_contents(state)[CHANGES.index()].iter().map(|(_, change)| change.len()).sum();
        assert_eq!(state.metadata.change_bytes, bytes as u64);
        let seen = state.entries(CHANGES).visit(|entry| {
            let (ChangeEntry { replaced, .. }, _) = parse_change(entry.value().unwrap()).unwrap();
            let is_older = |at: Revision| at < state.revision();
            assert!(replaced.is_none_or(|replaced| is_older(replaced.record.mod_revision)));
            ControlFlow::<()>::Continue(())
        });
        assert_eq!(seen.unwrap(), None);
    }
}

pub(crate) fn check_usage(
    state: &KvSnapshot,
    change: ChangeId,
    range: &KeyRange,
    expected: &State,
) {
    let sizes = expected
        .iter()
        .filter(|(key, _)| range.contains(key))
        .map(|(key, it)| key.len() + it.value.len());
    assert_usage(state, change, range, sizes);
}

pub(crate) fn collect_records(records: crate::storage::kv::Records) -> State {
    let pairs = records.map(|pair| pair.unwrap());
    pairs.map(|(key, record)| (key.as_bytes().to_vec(), record)).collect()
}

pub(crate) fn contents(state: &KvSnapshot) -> Vec<Vec<(Bytes, Bytes)>> {
    TreeId::all().map(|tree| state.entries(tree).map(|entry| entry.unwrap()).collect()).collect()
}

/// Returns the contents without compression, and checks the recorded savings.
pub(crate) fn plain_contents(state: &KvSnapshot) -> Vec<Vec<(Bytes, Bytes)>> {
    let mut trees = Vec::from_iter(TreeId::all().map(|_| Vec::new()));
    let add = |tree: TreeId, key: &[u8], value| {
        trees[tree.index()].push((Bytes::copy_from_slice(key), value))
    };
    state.visit_plain_entries(add).unwrap();
    trees
}
