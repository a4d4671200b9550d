//! Up to where a node has everything.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::stamp::{Dot, Origin};
use crate::types::Revision;

/// For each origin, up to which of its revisions. An origin that is missing stands for revision 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vector(BTreeMap<Origin, Revision>);

impl Vector {
    /// Of how many origins it has something.
    pub fn origins(&self) -> usize {
        self.0.len()
    }

    /// Up to which revision of `origin`.
    pub fn of(&self, origin: Origin) -> Revision {
        self.0.get(&origin).copied().unwrap_or_default()
    }

    pub fn covers(&self, dot: Dot) -> bool {
        self.of(dot.origin) >= dot.revision
    }

    /// Whether it covers all that `other` does.
    pub fn covers_all(&self, other: &Vector) -> bool {
        other.0.iter().all(|(origin, revision)| self.of(*origin) >= *revision)
    }

    /// The origins of which it has more than `other`.
    pub fn beyond(&self, other: &Vector) -> impl Iterator<Item = Origin> {
        self.0.keys().copied().filter(|origin| self.of(*origin) > other.of(*origin))
    }

    /// Has everything of `origin` up to `revision`, and what it had before.
    pub fn advance(&mut self, origin: Origin, revision: Revision) {
        if revision > self.of(origin) {
            self.0.insert(origin, revision);
        }
    }

    /// What either covers.
    pub fn join(mut self, other: &Vector) -> Vector {
        other.0.iter().for_each(|(origin, revision)| self.advance(*origin, *revision));
        self
    }

    /// What both cover.
    pub fn meet(&self, other: &Vector) -> Vector {
        let least = |(origin, revision): (&Origin, &Revision)| {
            let revision = (*revision).min(other.of(*origin));
            (revision > 0).then_some((*origin, revision))
        };
        Vector(self.0.iter().filter_map(least).collect())
    }

    /// Which of two that have seen different things is the greater: an order that all nodes agree on, by the oldest
    /// origin that they differ in.
    pub fn order(&self, other: &Vector) -> Ordering {
        let origins = self.0.keys().chain(other.0.keys());
        let first = origins.filter(|origin| self.of(**origin) != other.of(**origin)).min();
        first.map_or(Ordering::Equal, |origin| self.of(*origin).cmp(&other.of(*origin)))
    }
}

/// Each origin with its revision, in one order everywhere.
impl fmt::Display for Vector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (origin, revision)) in self.0.iter().enumerate() {
            let comma = if number > 0 { "," } else { "" };
            write!(f, "{comma}{origin:?}:{revision}")?;
        }
        Ok(())
    }
}

impl FromIterator<(Origin, Revision)> for Vector {
    fn from_iter<T: IntoIterator<Item = (Origin, Revision)>>(entries: T) -> Vector {
        let mut vector = Vector::default();
        entries.into_iter().for_each(|(origin, revision)| vector.advance(origin, revision));
        vector
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vector<const N: usize>(entries: [(u64, Revision); N]) -> Vector {
        entries.into_iter().map(|(joined, revision)| (Origin::new(joined, 0), revision)).collect()
    }

    #[test]
    fn a_join_covers_both_and_a_meet_is_covered_by_both() {
        let (one, other) = (vector([(1, 5), (2, 3)]), vector([(1, 2), (3, 9)]));
        assert_eq!(one.clone().join(&other), vector([(1, 5), (2, 3), (3, 9)]));
        assert_eq!(one.meet(&other), vector([(1, 2)]));
        assert!(!one.covers_all(&other) && !other.covers_all(&one));
        assert!(one.covers_all(&one.meet(&other)) && one.clone().join(&other).covers_all(&one));
        assert_eq!(vector([(4, 0)]), Vector::default(), "nothing of an origin is no entry");
    }

    #[test]
    fn two_vectors_are_in_one_order_for_everybody() {
        let (one, other) = (vector([(1, 5), (9, 1)]), vector([(2, 8), (1, 4)]));
        assert_eq!((one.order(&other), other.order(&one)), (Ordering::Greater, Ordering::Less));
        assert_eq!(one.order(&one), Ordering::Equal);
        assert_eq!(vector([(2, 1)]).order(&vector([(3, 1)])), Ordering::Greater);
    }
}
