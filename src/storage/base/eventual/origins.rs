//! The origin history of a data directory. An origin is the ID of one run of a node: each start creates a new one.
//!
//! A revision alone does not identify a write. If origin A reaches revision 20 and the directory is then restored to
//! revision 10, the next origin B reuses revisions 11 to 20. The origin history then records 10 as the last revision of
//! A.

use serde::{Deserialize, Serialize};

use super::stamp::Origin;
use crate::types::Revision;

/// The maximum number of previous origins kept. The change index is unlikely to still hold writes of older origins.
const MAX_PREVIOUS_ORIGINS: usize = 256;

/// The current and previous origins of a node, as recorded in its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginHistory {
    /// The current origin.
    pub present: Origin,
    /// Previous origins with their last revisions, oldest first.
    previous: Vec<(Origin, Revision)>,
}

impl OriginHistory {
    pub fn first(current: Origin) -> OriginHistory {
        OriginHistory { present: current, previous: Vec::new() }
    }

    /// Ends the current origin at revision `last` and makes `next` the current one.
    pub fn begin(&mut self, next: Origin, last: Revision) {
        self.previous.push((std::mem::replace(&mut self.present, next), last));
        let surplus = self.previous.len().saturating_sub(MAX_PREVIOUS_ORIGINS);
        self.previous.drain(..surplus);
    }

    /// Returns whether `revision` of the origin `origin` belongs to this directory's history.
    pub fn has(&self, origin: Origin, revision: Revision) -> bool {
        let is_match =
            |&(previous, last): &(Origin, Revision)| previous == origin && revision <= last;
        origin == self.present || self.previous.iter().any(is_match)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_belongs_only_to_origins_that_reached_it_here() {
        let [first, lost, third] = [1, 2, 3].map(|number| Origin::new(7, number));
        let mut origins = OriginHistory::first(first);
        origins.begin(third, 10);
        assert!(origins.has(first, 10) && origins.has(third, 11));
        assert!(!origins.has(first, 11), "the directory was restored to revision 10");
        assert!(!origins.has(lost, 1), "this origin started after the copy was made");
        for _ in 0..MAX_PREVIOUS_ORIGINS {
            origins.begin(third, 20);
        }
        assert!(!origins.has(first, 10) && origins.previous.len() == MAX_PREVIOUS_ORIGINS);
    }
}
