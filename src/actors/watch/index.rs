//! An array-based interval tree, which finds the ranges that contain a key.
//!
//! Ranges are sorted by their start. The middle element of any slice is the root of that subtree, and records which
//! range in the subtree has the greatest end. A search prunes subtrees that end below the key or start above it. With
//! `n` ranges of which `k` contain the key, it visits at most about `k log n` ranges, and about `log n` if none
//! matches. Memory is proportional to the number of ranges.
//!
//! Ranges are inserted into and removed from the array directly. The greatest ends are recomputed once before the next
//! search ([`RangeIndex::refresh`]), which takes a few microseconds per thousand ranges.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::types::KeyRange;

/// A map from distinct ranges to values.
#[derive(Default)]
pub(crate) struct RangeIndex<T> {
    entries: Vec<(KeyRange, T)>,
    /// For the root of each subtree, the index of the entry with the greatest end.
    max_end: Vec<usize>,
    /// Whether ranges were added or removed since `max_end` was computed.
    is_stale: bool,
}

impl<T> RangeIndex<T> {
    pub(crate) fn get(&self, range: &KeyRange) -> Option<&T> {
        self.find(range).ok().map(|at| &self.entries[at].1)
    }

    /// Adds a range, unless it is already present.
    pub(crate) fn insert(&mut self, range: KeyRange, value: T) {
        let Err(at) = self.find(&range) else { return };
        self.entries.insert(at, (range, value));
        self.is_stale = true;
    }

    pub(crate) fn remove(&mut self, range: &KeyRange) {
        let Ok(at) = self.find(range) else { return };
        self.entries.remove(at);
        self.is_stale = true;
    }

    /// Prepares the index for searches after a modification.
    pub(crate) fn refresh(&mut self) {
        if self.is_stale {
            self.max_end = vec![0; self.entries.len()];
            self.compute_max_ends(0, self.entries.len());
            self.is_stale = false;
        }
    }

    /// Returns whether any range contains `key`. The index must have been refreshed.
    pub(crate) fn contains_key(&self, key: &[u8]) -> bool {
        let mut found = false;
        self.search(0, self.entries.len(), key, &mut |_| {
            found = true;
            false
        });
        found
    }

    /// Visits the values of the ranges that contain `key`. The index must have been refreshed.
    pub(crate) fn visit(&self, key: &[u8], mut visit: impl FnMut(&T)) {
        self.search(0, self.entries.len(), key, &mut |value| {
            visit(value);
            true
        });
    }

    fn find(&self, range: &KeyRange) -> Result<usize, usize> {
        self.entries.binary_search_by(|(entry, _)| {
            entry.start.cmp(&range.start).then_with(|| compare_ends(&entry.end, &range.end))
        })
    }

    fn compute_max_ends(&mut self, from: usize, to: usize) -> Option<usize> {
        if from == to {
            return None;
        }
        let root = from.midpoint(to);
        let sides = [self.compute_max_ends(from, root), self.compute_max_ends(root + 1, to)];
        let greater_end = |a: usize, b: usize| {
            let ends = compare_ends(&self.entries[a].0.end, &self.entries[b].0.end);
            if ends == Ordering::Less { b } else { a }
        };
        self.max_end[root] = sides.into_iter().flatten().fold(root, greater_end);
        Some(self.max_end[root])
    }

    /// Searches the subtree `from..to`. Returns `false` if `visit` stopped the search.
    fn search(
        &self,
        from: usize,
        to: usize,
        key: &[u8],
        visit: &mut impl FnMut(&T) -> bool,
    ) -> bool {
        debug_assert!(!self.is_stale, "the index must be refreshed before a search");
        if from == to {
            return true;
        }
        let root = from.midpoint(to);
        let reaches = |at: usize| self.entries[at].0.end.as_ref().is_none_or(|end| key < &end[..]);
        if !reaches(self.max_end[root]) {
            return true;
        }
        let (range, value) = &self.entries[root];
        self.search(from, root, key, visit)
            && (key < &range.start[..]
                || (!reaches(root) || visit(value)) && self.search(root + 1, to, key, visit))
    }
}

/// Compares two range ends. An unbounded end is the greatest.
fn compare_ends(a: &Option<Bytes>, b: &Option<Bytes>) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => a.cmp(b),
        (a, b) => b.is_some().cmp(&a.is_some()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Generates short strings over a small alphabet, so that ranges overlap. It includes 0xff, for prefixes without an
    /// upper bound.
    fn bytes() -> impl Strategy<Value = Bytes> {
        let byte = prop::sample::select(vec![0, b'a', b'b', 0xff]);
        prop::collection::vec(byte, 0..4).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        let one_key = bytes().prop_map(|start| {
            let end = start.iter().copied().chain([0]).collect::<Vec<u8>>();
            KeyRange { start, end: Some(end.into()) }
        });
        let any = (bytes(), prop::option::of(bytes()));
        let any = any.prop_map(|(start, end)| KeyRange { start, end });
        prop_oneof![bytes().prop_map(KeyRange::prefix), one_key, any]
    }

    proptest! {
        /// The model is a linear scan of all ranges.
        #[test]
        fn search_matches_a_linear_scan(
            steps in prop::collection::vec((range(), prop::bool::weighted(0.7), bytes()), 1..60),
        ) {
            let mut index = RangeIndex::default();
            let mut model: BTreeMap<(Bytes, Option<Bytes>), usize> = BTreeMap::new();
            for (number, (range, adds, key)) in steps.into_iter().enumerate() {
                let name = (range.start.clone(), range.end.clone());
                prop_assert_eq!(index.get(&range), model.get(&name));
                if !adds {
                    index.remove(&range);
                    model.remove(&name);
                } else if index.get(&range).is_none() {
                    index.insert(range, number);
                    model.insert(name, number);
                }
                index.refresh();
                let mut found = Vec::new();
                index.visit(&key, |value| found.push(*value));
                found.sort_unstable();
                let contains = |start: &Bytes, end: &Option<Bytes>| {
                    KeyRange { start: start.clone(), end: end.clone() }.contains(&key)
                };
                let matching = model.iter().filter(|((start, end), _)| contains(start, end));
                let mut expected: Vec<usize> = matching.map(|(_, number)| *number).collect();
                expected.sort_unstable();
                prop_assert_eq!(index.contains_key(&key), !expected.is_empty());
                prop_assert_eq!(found, expected);
            }
        }
    }
}
