//! The terms of the applied log: where each began, and under which leadership ID.
//!
//! The log itself is purged, so this table is what shows whether a member that returns has a prefix of the same history
//! (`actors::raft::history`). It also tells whether a client's revision is one of this history.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::batch::Batch;
use super::{BadBytes, KvSnapshot, SYSTEM, bad_value};
use crate::codec;
use crate::storage::error::StorageError;
use crate::types::{LeadershipId, LogId, Outcome, Revision, since};

/// The key in the system tree.
pub(in crate::storage) const TERMS: &[u8] = b"terms";

/// The number of terms that are remembered. Each election rewrites the table, of about 20 bytes per term.
pub const MAX_TERMS: usize = 1_024;

/// The first entry of a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermStart {
    pub id: LogId,
    /// `None` if the leader did not know yet that its cluster has reached [`since::LEADERSHIP_IDS`].
    pub leadership: Option<LeadershipId>,
}

/// The last terms in ascending order and without gaps, each with the revision at its start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms(Vec<(TermStart, Revision)>);

impl Terms {
    pub fn starts(&self) -> impl Iterator<Item = TermStart> {
        self.0.iter().map(|(start, _)| *start)
    }

    /// Returns the number of terms that have begun at `revision` or later.
    pub(super) fn count_since(&self, revision: Revision) -> u64 {
        self.0.iter().filter(|(_, first)| *first >= revision).count() as u64
    }

    /// Returns the leadership under which the store has first had `revision`, which must have been reached.
    pub fn leadership_at(&self, revision: Revision) -> Option<LeadershipId> {
        let begun_before = self.0.partition_point(|(_, first)| *first < revision);
        let (start, first) = self.0.get(begun_before.saturating_sub(1))?;
        start.leadership.filter(|_| *first <= revision)
    }

    /// Returns whether `revision` may have been reached under `leadership`. The last term has no end yet.
    pub fn includes(&self, leadership: LeadershipId, revision: Revision) -> bool {
        match self.0.iter().position(|(start, _)| start.leadership == Some(leadership)) {
            Some(at) => self.0.get(at + 1).is_none_or(|(_, end)| revision <= *end),
            // Its term may have been forgotten.
            None => self.0.len() >= MAX_TERMS && revision <= self.0[0].1,
        }
    }
}

impl KvSnapshot {
    pub fn terms(&self) -> Result<Terms, StorageError> {
        decode(self.snapshot.get(SYSTEM, TERMS)?)
    }
}

impl Batch<'_> {
    /// Applies the first entry of a new leader.
    pub(super) fn begin_term(&mut self, start: TermStart) -> Result<Outcome, StorageError> {
        self.stop_lease_clock()?;
        if self.metadata.level() < since::LEADERSHIP_IDS || self.replica.is_some() {
            return Ok(Outcome::None);
        }
        let Terms(mut terms) = decode(self.txn.get(SYSTEM, TERMS)?)?;
        terms.push((start, self.metadata.revision));
        terms.drain(..terms.len().saturating_sub(MAX_TERMS));
        let encoded = codec::encode(&Terms(terms))
            .map_err(|_| bad_value(BadBytes("the terms cannot be encoded")))?;
        self.txn.put(SYSTEM, TERMS, &encoded).map(|_| Outcome::None)
    }
}

fn decode(stored: Option<Bytes>) -> Result<Terms, StorageError> {
    let decoded = stored.map_or(Ok(Terms::default()), |bytes| codec::decode(&bytes));
    decoded.map_err(|_| bad_value(BadBytes("the terms cannot be decoded")))
}
