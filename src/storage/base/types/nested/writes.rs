//! Detection of transaction paths that put a key and write it again.
//!
//! The parts of one branch execute together, whereas the two branches of a transaction exclude each other. The write
//! set of a branch is therefore accumulated part by part, and no part may put a key that another may write. The smaller
//! of two sets is always looked up in and merged into the larger one, because the client controls the number and depth
//! of the parts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::TxnPart;

impl TxnPart {
    /// Returns whether any path puts a key and writes it again. Deletes may overlap.
    #[cfg(test)]
    pub(crate) fn writes_twice(&self) -> bool {
        WriteSet::from_part(self, Rule::OncePerKey).is_none()
    }

    /// Returns whether the transaction must be refused for a duplicate key.
    ///
    /// As in etcd, a key that is put may also be deleted by a range without an end, or by an inner transaction that follows the one
    /// with the put. A put that keeps the key's value or lifetime must not follow its delete.
    pub fn has_duplicate_key(&self) -> bool {
        WriteSet::from_part(self, Rule::Etcd).is_none()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    #[cfg(test)]
    OncePerKey,
    Etcd,
}

/// The write set of some parts.
#[derive(Default)]
struct WriteSet<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Ranges<'a>,
    /// The lowest start of the deletes that have no end, if `deletes` omits them.
    deleted_from: Option<&'a [u8]>,
    /// The highest key whose put needs its record.
    last_kept: Option<&'a [u8]>,
}

/// Disjoint, non-adjacent ranges, keyed by start. An end of `None` is unbounded.
type Ranges<'a> = BTreeMap<&'a [u8], Option<&'a [u8]>>;

impl<'a> WriteSet<'a> {
    /// Returns the write set of `part`, or `None` if it breaks the rule.
    fn from_part(part: &'a TxnPart, rule: Rule) -> Option<WriteSet<'a>> {
        let mut writes = WriteSet::default();
        match part {
            TxnPart::Put { key, value, lifetime, .. } => {
                writes.puts.insert(key.as_bytes());
                writes.last_kept = (value.is_none() || lifetime.is_none()).then(|| key.as_bytes());
            }
            TxnPart::Delete { range, .. } if range.end.is_none() && rule == Rule::Etcd => {
                writes.deleted_from = Some(&range.start);
            }
            TxnPart::Delete { range, .. } if !range.is_empty() => {
                writes.deletes.insert(&range.start, range.end.as_deref());
            }
            TxnPart::Delete { .. } | TxnPart::Read { .. } => {}
            TxnPart::Txn(txn) => {
                let failure = WriteSet::from_branch(&txn.failure, rule)?;
                writes = WriteSet::from_branch(&txn.success, rule)?.merge(failure);
            }
        }
        Some(writes)
    }

    fn from_branch(parts: &'a [TxnPart], rule: Rule) -> Option<WriteSet<'a>> {
        // The writes of the earlier inner transactions, and those of the other earlier parts.
        let (mut inner, mut direct) = (WriteSet::default(), WriteSet::default());
        for part in parts {
            let writes = WriteSet::from_part(part, rule)?;
            let is_inner = matches!(part, TxnPart::Txn(_));
            if writes.conflicts_with(&direct, false)
                || writes.conflicts_with(&inner, is_inner && rule == Rule::Etcd)
            {
                return None;
            }
            match is_inner {
                true => inner = inner.merge(writes),
                false => direct = direct.merge(writes),
            }
        }
        Some(inner.merge(direct))
    }

    fn conflicts_with(&self, earlier: &WriteSet<'_>, may_delete_puts: bool) -> bool {
        let (smaller, larger) = by_size(&self.puts, &earlier.puts, |puts| puts.len());
        smaller.iter().any(|key| larger.contains(key))
            || puts_overlap_deletes(&self.puts, &earlier.deletes)
            || !may_delete_puts && puts_overlap_deletes(&earlier.puts, &self.deletes)
            || earlier.deleted_from.is_some_and(|start| self.last_kept >= Some(start))
    }

    fn merge(self, others: WriteSet<'a>) -> WriteSet<'a> {
        let (smaller, mut puts) = by_size(self.puts, others.puts, BTreeSet::len);
        puts.extend(smaller);
        let (smaller, mut deletes) = by_size(self.deletes, others.deletes, BTreeMap::len);
        smaller.into_iter().for_each(|(start, end)| insert_range(&mut deletes, start, end));
        let deleted_from = self.deleted_from.into_iter().chain(others.deleted_from).min();
        WriteSet { puts, deletes, deleted_from, last_kept: self.last_kept.max(others.last_kept) }
    }
}

/// Returns both collections, the smaller one first.
fn by_size<T>(one: T, other: T, len: fn(&T) -> usize) -> (T, T) {
    if len(&one) <= len(&other) { (one, other) } else { (other, one) }
}

fn ends_after(end: Option<&[u8]>, key: &[u8]) -> bool {
    end.is_none_or(|end| key < end)
}

fn puts_overlap_deletes(puts: &BTreeSet<&[u8]>, deletes: &Ranges<'_>) -> bool {
    if puts.len() <= deletes.len() {
        let before = |key| deletes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        return puts
            .iter()
            .any(|key| before(*key).next_back().is_some_and(|(_, end)| ends_after(*end, key)));
    }
    deletes.iter().any(|(start, end)| {
        let mut following = puts.range::<[u8], _>((Bound::Included(*start), Bound::Unbounded));
        following.next().is_some_and(|key| ends_after(*end, key))
    })
}

/// Adds a range, merging it with overlapping and adjacent ones.
fn insert_range<'a>(ranges: &mut Ranges<'a>, mut start: &'a [u8], mut end: Option<&'a [u8]>) {
    loop {
        let until = end.map_or(Bound::Unbounded, Bound::Included);
        let last = ranges.range::<[u8], _>((Bound::Unbounded, until)).next_back();
        match last.map(|(start, end)| (*start, *end)) {
            Some((other_start, other_end))
                if other_end.is_none_or(|other_end| other_end >= start) =>
            {
                ranges.remove(other_start);
                start = start.min(other_start);
                end = end.and_then(|end| other_end.map(|other_end| end.max(other_end)));
            }
            _ => break,
        }
    }
    ranges.insert(start, end);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::types::{Key, KeyRange, NestedTxn};

    const KEYS: u8 = 6;

    /// Generates parts with one-byte keys, so that a range is determined by the keys in it.
    fn parts() -> impl Strategy<Value = TxnPart> {
        let put = (0..KEYS).prop_map(|key| TxnPart::Put {
            key: Key::new(vec![key]).unwrap(),
            value: Some(Bytes::new()),
            lifetime: None,
            with_previous: false,
        });
        let delete = (0..KEYS, proptest::option::of(0..=KEYS)).prop_map(|(start, end)| {
            let end = end.map(|end| vec![end].into());
            TxnPart::Delete {
                range: KeyRange { start: vec![start].into(), end },
                with_previous: false,
            }
        });
        prop_oneof![put, delete].prop_recursive(3, 12, 3, |part| {
            let branch = || proptest::collection::vec(part.clone(), 0..4);
            (branch(), branch()).prop_map(|(success, failure)| {
                TxnPart::Txn(NestedTxn { compare: Vec::new(), success, failure })
            })
        })
    }

    /// Returns the puts and deletes of every possible path.
    fn paths(part: &TxnPart) -> Vec<Vec<&TxnPart>> {
        let TxnPart::Txn(txn) = part else { return vec![vec![part]] };
        [paths_of_branch(&txn.success), paths_of_branch(&txn.failure)].concat()
    }

    fn paths_of_branch(parts: &[TxnPart]) -> Vec<Vec<&TxnPart>> {
        parts.iter().fold(vec![Vec::new()], |before, part| {
            let (mut joined, paths) = (Vec::new(), paths(part));
            for before in &before {
                joined.extend(paths.iter().map(|path| [&before[..], &path[..]].concat()));
            }
            joined
        })
    }

    fn puts_and_writes_again(path: &[&TxnPart]) -> bool {
        let mut put = BTreeSet::new();
        let is_put_twice = path.iter().any(|part| match part {
            TxnPart::Put { key, .. } => !put.insert(key.as_bytes()),
            _ => false,
        });
        is_put_twice
            || path.iter().any(|part| match part {
                TxnPart::Delete { range, .. } => put.iter().any(|key| range.contains(key)),
                _ => false,
            })
    }

    proptest! {
        #[test]
        fn writes_twice_matches_brute_force_over_paths(part in parts()) {
            let expected = paths(&part).iter().any(|path| puts_and_writes_again(path));
            prop_assert_eq!(part.writes_twice(), expected);
        }

        #[test]
        fn accepted_path_never_puts_twice_or_keeps_what_it_has_deleted(part in parts()) {
            let is_invalid = |path: &Vec<&TxnPart>| path.iter().enumerate().any(|(index, later)| {
                let TxnPart::Put { key, lifetime, .. } = later else { return false };
                path[..index].iter().any(|earlier| match earlier {
                    TxnPart::Put { key: other, .. } => other == key,
                    TxnPart::Delete { range, .. } => lifetime.is_none() && range.contains(key.as_bytes()),
                    _ => false,
                })
            });
            prop_assert!(part.has_duplicate_key() || !paths(&part).iter().any(is_invalid));
            prop_assert!(part.writes_twice() || !part.has_duplicate_key());
        }
    }
}
