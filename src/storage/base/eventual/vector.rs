//! Version vectors, which summarize the writes that a node has received.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::stamp::{Dot, Origin};
use crate::types::Revision;

/// A version vector: for each origin, the revision up to which all writes were received. An absent origin means
/// revision 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vector(BTreeMap<Origin, Revision>);

impl Vector {
    /// Returns the number of origins in the vector.
    pub fn origins(&self) -> usize {
        self.0.len()
    }

    /// Returns the revision up to which `origin` is covered.
    pub fn of(&self, origin: Origin) -> Revision {
        self.0.get(&origin).copied().unwrap_or_default()
    }

    pub fn covers(&self, dot: Dot) -> bool {
        self.of(dot.origin) >= dot.revision
    }

    /// Returns whether `other` covers writes of an origin of which this vector covers none.
    pub fn lacks_origin_of(&self, other: &Vector) -> bool {
        other.beyond(self).any(|origin| self.of(origin) == 0)
    }

    /// Returns whether this vector covers everything that `other` covers.
    pub fn covers_all(&self, other: &Vector) -> bool {
        other.0.iter().all(|(origin, revision)| self.of(*origin) >= *revision)
    }

    /// Returns the origins for which this vector is ahead of `other`.
    pub fn beyond(&self, other: &Vector) -> impl Iterator<Item = Origin> {
        self.0.keys().copied().filter(|origin| self.of(*origin) > other.of(*origin))
    }

    /// Raises the entry of `origin` to `revision`. An entry never decreases.
    pub fn advance(&mut self, origin: Origin, revision: Revision) {
        if revision > self.of(origin) {
            self.0.insert(origin, revision);
        }
    }

    /// Returns the pointwise maximum, which covers what either vector covers.
    pub fn join(mut self, other: &Vector) -> Vector {
        other.0.iter().for_each(|(origin, revision)| self.advance(*origin, *revision));
        self
    }

    /// Returns the pointwise minimum, which covers what both vectors cover.
    pub fn meet(&self, other: &Vector) -> Vector {
        let minimum = |(origin, revision): (&Origin, &Revision)| {
            let revision = (*revision).min(other.of(*origin));
            (revision > 0).then_some((*origin, revision))
        };
        Vector(self.0.iter().filter_map(minimum).collect())
    }

    /// Compares two vectors by the oldest origin in which they differ. This is a total order, so all nodes break a tie
    /// between concurrent vectors in the same way.
    pub fn order(&self, other: &Vector) -> Ordering {
        let origins = self.0.keys().chain(other.0.keys());
        let first = origins.filter(|origin| self.of(**origin) != other.of(**origin)).min();
        first.map_or(Ordering::Equal, |origin| self.of(*origin).cmp(&other.of(*origin)))
    }
}

/// Formats each origin with its revision, in the same order on every node.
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
    fn join_covers_both_and_meet_is_covered_by_both() {
        let (one, other) = (vector([(1, 5), (2, 3)]), vector([(1, 2), (3, 9)]));
        assert_eq!(one.clone().join(&other), vector([(1, 5), (2, 3), (3, 9)]));
        assert_eq!(one.meet(&other), vector([(1, 2)]));
        assert!(!one.covers_all(&other) && !other.covers_all(&one));
        assert!(one.covers_all(&one.meet(&other)) && one.clone().join(&other).covers_all(&one));
        assert_eq!(vector([(4, 0)]), Vector::default(), "revision 0 creates no entry");
    }

    #[test]
    fn order_is_total_and_antisymmetric() {
        let (one, other) = (vector([(1, 5), (9, 1)]), vector([(2, 8), (1, 4)]));
        assert_eq!((one.order(&other), other.order(&one)), (Ordering::Greater, Ordering::Less));
        assert_eq!(one.order(&one), Ordering::Equal);
        assert_eq!(vector([(2, 1)]).order(&vector([(3, 1)])), Ordering::Greater);
    }
}
