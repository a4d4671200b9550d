//! The model of retention and compaction.

use super::Model;
use crate::types::{Outcome, PartRefusal, Retention, Revision};

/// The length of a mark, and the time after its end for which its revisions are kept.
const RESPONSE_MS: u64 = 5_000;

/// The first of the oversized transactions that were applied before `end_ms`.
#[derive(Clone, Debug)]
pub(super) struct ResponseMark {
    revision: Revision,
    end_ms: u64,
}

impl Model {
    pub fn retention(&self) -> Retention {
        Retention { changes: self.max_retained, bytes: u64::MAX, age_ms: None }
    }

    /// Trims after a command that began at revision `base`. Its budget is twice the changes that it added, plus a fixed
    /// allowance.
    pub(super) fn trim(&mut self, base: Revision, is_retain: bool) {
        let slack = self.max_retained / 256;
        let (protected, allowance) = if self.level < 8 {
            (Revision::MAX, 2 * slack)
        } else {
            let marks =
                self.response_marks.iter().filter(|mark| self.clock_ms < mark.end_ms + RESPONSE_MS);
            (marks.map(|mark| mark.revision).fold(self.revision_before_entry + 1, Ord::min), 512)
        };
        let is_too_large = self.retained.len() as u64 > self.max_retained + slack;
        let clears_leftover = is_retain && self.has_compacted_changes;
        let compacted = if clears_leftover { self.trimmed } else { 0 };
        let added = self.retained.iter().filter(|change| change.revision > base).count() as u64;
        for _ in 0..2 * added + allowance + if is_retain { 4_096 } else { 0 } {
            let Some(oldest) = self.retained.front().map(|change| change.revision) else { break };
            let is_excess = is_too_large && self.retained.len() as u64 > self.max_retained;
            if oldest >= protected || oldest > compacted && !is_excess {
                break;
            }
            self.retained.pop_front();
            self.trim_to(oldest);
        }
        if clears_leftover && self.retained.front().is_none_or(|change| change.revision > compacted)
        {
            self.has_compacted_changes = false;
        }
    }

    /// Discards all history if it cannot record a delete of `count` keys.
    pub(super) fn discard_if_exceeded_by(&mut self, count: u64) {
        if count > self.max_retained && self.level < 8 {
            self.retained.clear();
            self.trim_to(self.revision() + 1);
        }
    }

    /// Keeps the next revision, which has up to `count` changes, for its response.
    pub(super) fn keep_for_response(&mut self, count: u64) -> Result<(), Outcome> {
        if count <= self.max_retained {
            return Ok(());
        }
        if self.level < 8 {
            return Err(Outcome::PartRefused(PartRefusal::TooLarge));
        }
        if self.response_marks.last().is_none_or(|last| last.end_ms <= self.clock_ms) {
            let (revision, end_ms) = (self.revision() + 1, self.clock_ms + RESPONSE_MS);
            self.response_marks.push(ResponseMark { revision, end_ms });
        }
        Ok(())
    }

    /// Makes `revision` the oldest readable revision.
    pub(super) fn compact(&mut self, revision: Revision) -> Outcome {
        if revision == 0 && self.oldest == 0 {
            return Outcome::Compacted { revision: self.revision() };
        }
        if revision <= self.oldest {
            return Outcome::AlreadyCompacted;
        }
        if revision > self.revision() {
            return Outcome::RevisionToCome;
        }
        (self.trimmed, self.oldest, self.has_compacted_changes) = (revision - 1, revision, true);
        Outcome::Compacted { revision: self.revision() }
    }

    fn trim_to(&mut self, revision: Revision) {
        if revision > self.trimmed {
            (self.trimmed, self.oldest, self.has_compacted_changes) = (revision, revision, false);
        }
    }
}
