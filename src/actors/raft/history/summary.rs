//! The summary of a log that two members exchange, and the rule by which they compare it.

use std::io;

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::actors::raft::format::decode_entry;
use crate::actors::raft::read::quorum::term_of;
use crate::actors::raft::replay::committed_end;
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::terms::TermStart;
use crate::storage::log::Log;
use crate::types::LogId;

/// The number of terms that a leader sends with each request. They suffice for a follower of its predecessor.
const TERMS_PER_REQUEST: usize = 2;

/// The terms of a log, and how far it is known to be committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The last terms, in ascending order and without gaps.
    pub terms: Vec<TermStart>,
    /// Whether the node knows earlier terms too.
    pub is_partial: bool,
    pub committed: Option<LogId>,
    /// The term of the node's vote. No later leader has told it what is committed.
    pub term: u64,
    /// The index of the last applied membership.
    pub membership: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    /// Raft alone can lead to this pair of logs.
    Compatible,
    Forked,
    /// The earlier terms of a partial history are needed.
    Unknown,
}

impl History {
    /// Summarizes a store and the log that continues it.
    ///
    /// # Errors
    /// Fails if they cannot be read, or if the log changes too much meanwhile.
    pub(super) fn read(state: &KvSnapshot, log: &Log) -> io::Result<History> {
        let mut terms = Vec::from_iter(state.terms().map_err(io::Error::other)?.starts());
        let mut committed = state.applied();
        // After a snapshot was installed, the log may not continue the store yet.
        if committed.is_none_or(|applied| log.term_at(applied.index) == Some(applied.term)) {
            let index = committed_end(log).map(|end| end - 1);
            let logged = index.and_then(|index| Some(LogId { term: log.term_at(index)?, index }));
            let mut previous = committed.unwrap_or(LogId { term: 0, index: 0 });
            committed = committed.max(logged);
            while let Some(start) = next_term(log, previous)? {
                terms.push(start);
                previous = start.id;
            }
        }
        Ok(History {
            terms,
            is_partial: false,
            committed,
            term: term_of(&log.state()).unwrap_or(0),
            membership: state.membership().map_err(io::Error::other)?.map_or(0, |(id, _)| id.index),
        })
    }

    /// Keeps only the terms that a leader sends with each request.
    pub(super) fn into_end(mut self) -> History {
        self.is_partial = self.terms.len() > TERMS_PER_REQUEST;
        self.terms.drain(..self.terms.len().saturating_sub(TERMS_PER_REQUEST));
        self
    }

    pub(crate) fn newest(&self) -> Option<TermStart> {
        self.terms.last().copied()
    }

    /// Returns whether Raft guarantees that this log begins with everything that `other` knows to be committed, apart from the entries of
    /// its newest term. That is the leader completeness of that term.
    pub(super) fn has_all_commits_of(&self, other: &History) -> bool {
        self.newest().is_some_and(|start| start.id.term >= other.term)
    }

    pub(super) fn relation_to(&self, other: &History) -> Relation {
        let begins_differently = |own: &TermStart| {
            let found = other.terms.binary_search_by_key(&own.id.term, |it| it.id.term);
            found.is_ok_and(|at| other.terms[at] != *own)
        };
        let verdicts = [self.judge_commit_of(other), other.judge_commit_of(self)];
        if self.terms.iter().any(begins_differently) || verdicts.contains(&Relation::Forked) {
            Relation::Forked
        } else if verdicts.contains(&Relation::Unknown) {
            Relation::Unknown
        } else {
            Relation::Compatible
        }
    }

    /// Checks that this log has the last committed entry of `other`, if it must have it.
    fn judge_commit_of(&self, other: &History) -> Relation {
        let index = |id: Option<LogId>| id.map(|id| id.index);
        if index(other.committed) > index(self.committed) && !self.has_all_commits_of(other) {
            return Relation::Compatible;
        }
        let entry = other.committed.unwrap_or(LogId { term: 0, index: 0 });
        match self.terms.iter().rfind(|start| start.id.index <= entry.index) {
            Some(start) if start.id.term == entry.term => Relation::Compatible,
            Some(_) => Relation::Forked,
            None if self.terms.first().is_some_and(|first| first.id.term <= entry.term) => {
                Relation::Forked
            }
            None if self.is_partial => Relation::Unknown,
            None => Relation::Compatible,
        }
    }
}

/// Finds the first entry of a later term than that of `previous`, by bisection.
fn next_term(log: &Log, previous: LogId) -> io::Result<Option<TermStart>> {
    let Some(last) = log.state().last.filter(|last| last.term > previous.term) else {
        return Ok(None);
    };
    let changed = || io::Error::other("the log has changed while it was read");
    let (mut low, mut high) = (previous.index, last.index);
    while low + 1 < high {
        let middle = low.midpoint(high);
        if log.term_at(middle).ok_or_else(changed)? > previous.term {
            high = middle;
        } else {
            low = middle;
        }
    }
    let stored = log.read(high..high + 1, 0).map_err(io::Error::other)?;
    let stored = stored.first().filter(|it| it.id.term > previous.term).ok_or_else(changed)?;
    let leadership = match decode_entry(stored)?.payload {
        EntryPayload::Normal(batch) => batch.leadership(),
        _ => None,
    };
    Ok(Some(TermStart { id: stored.id, leadership }))
}

#[cfg(test)]
mod tests {
    use super::Relation::{Compatible, Forked, Unknown};
    use super::*;
    use crate::types::LeadershipId;

    /// Each term is given as its number, its first index and its leadership. The node has voted in the last.
    fn history(terms: &[(u64, u64, u64)], (term, index): (u64, u64)) -> History {
        let start = |&(term, index, id)| TermStart {
            id: LogId { term, index },
            leadership: Some(LeadershipId(id)),
        };
        History {
            terms: terms.iter().map(start).collect(),
            is_partial: false,
            committed: Some(LogId { term, index }),
            term: terms.last().map_or(term, |(term, ..)| *term),
            membership: 0,
        }
    }

    fn relation(one: &History, other: &History) -> Relation {
        assert_eq!(one.relation_to(other), other.relation_to(one));
        one.relation_to(other)
    }

    #[test]
    fn lagging_member_and_uncommitted_tail_are_compatible() {
        let leader = history(&[(1, 2, 11), (3, 50, 33), (4, 60, 44)], (4, 70));
        for other in [
            history(&[(1, 2, 11)], (1, 49)),
            history(&[(1, 2, 11), (2, 45, 22)], (1, 40)),
            history(&[(1, 2, 11), (3, 50, 33), (4, 60, 44)], (4, 90)),
            history(&[], (0, 1)),
        ] {
            assert_eq!(relation(&leader, &other), Compatible, "{other:?}");
        }
    }

    #[test]
    fn later_leader_may_commit_an_entry_that_a_deposed_one_lacks() {
        let deposed = history(&[(1, 2, 11), (3, 50, 33)], (1, 49));
        let follower = History { term: 4, ..history(&[(1, 2, 11), (2, 50, 22)], (2, 50)) };
        assert_eq!(relation(&deposed, &follower), Compatible);
    }

    #[test]
    fn reused_term_and_lost_commit_are_forks() {
        let leader = history(&[(1, 2, 11), (2, 50, 22)], (1, 49));
        for other in [
            history(&[(1, 2, 11), (2, 50, 99)], (1, 49)),
            history(&[(1, 2, 11), (2, 51, 22)], (1, 49)),
            history(&[(1, 2, 11)], (1, 50)),
        ] {
            assert_eq!(relation(&leader, &other), Forked, "{other:?}");
        }
        let newer = history(&[(1, 2, 11), (5, 90, 55)], (5, 100));
        assert_eq!(relation(&history(&[(1, 2, 11), (2, 50, 22)], (2, 50)), &newer), Forked);
    }

    #[test]
    fn end_of_a_history_suffices_only_for_a_follower_of_the_previous_term() {
        let leader = history(&[(1, 2, 11), (2, 50, 22), (3, 60, 33)], (2, 59)).into_end();
        assert_eq!(relation(&leader, &history(&[(1, 2, 11), (2, 50, 22)], (2, 55))), Compatible);
        assert_eq!(relation(&leader, &history(&[(1, 2, 11)], (1, 49))), Unknown);
    }
}
