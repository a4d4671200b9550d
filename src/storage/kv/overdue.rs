//! The rule for overdue keys: those whose TTL has run out, but which the leader has not expired yet.
//!
//! A command first expires the overdue keys that it depends on, in a revision of their own, so that clients can tell
//! the expiry from the write. Its guards and effects then all find them missing. docs/design/time.md gives the reasons.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::DEADLINES;
use super::batch::Batch;
use super::change::ChangeKind;
use crate::storage::error::StorageError;
use crate::types::plan::{Reply, Step};
use crate::types::{Plan, Record};

/// The earliest deadlines that are searched for the keys of ranges. This bounds the work of a command after an outage,
/// when millions of keys may be overdue.
pub(super) const MAX_RANGE_DEADLINES: usize = 10_000;

impl Batch<'_> {
    /// Expires the overdue keys that `plan` depends on, in key order.
    pub(super) fn expire_overdue(&mut self, plan: &Plan<'_>) -> Result<(), StorageError> {
        if self.txn.len(DEADLINES)? == 0 {
            return Ok(());
        }
        let (mut keys, mut ranges) = (Vec::new(), Vec::new());
        if self.metadata.rules().expires_overdue_keys {
            plan.visit_footprint(|used| match used.keys.as_wide_range() {
                Some(range) => ranges.push(range),
                None if used.is_blind => {}
                None => keys.push(used.keys.start()),
            });
        } else if let Plan { root: Step::Put(put), reply: Reply::Single } = plan
            && put.needs_source()
        {
            // Without that rule, only a touch and a copy expire a key.
            keys.push(put.source_key().as_bytes());
        }
        keys.dedup();
        let mut overdue = BTreeSet::new();
        for key in keys {
            if self.live_head(key)?.is_some_and(|record| self.is_overdue(&record)) {
                overdue.insert(Bytes::copy_from_slice(key));
            }
        }
        if !ranges.is_empty() {
            let is_named = |key: &[u8]| ranges.iter().any(|range| range.contains(key));
            overdue.extend(self.overdue_keys(MAX_RANGE_DEADLINES, is_named)?);
        }
        for key in overdue {
            self.replace_with_tombstone(ChangeKind::Expire, &key)?;
        }
        self.command.end_revision();
        Ok(())
    }

    /// Returns the record that an add continues. Only without the rule `expires_overdue_keys` can `source` be overdue. The add then
    /// starts again although its guards have seen the record, and old logs must keep that result.
    pub(super) fn counter<'r>(&self, source: &'r Option<Record>) -> Option<&'r Record> {
        source.as_ref().filter(|record| !self.is_overdue(record))
    }

    pub(super) fn time_left_ms(&self, record: &Record) -> Option<u64> {
        Some(record.expires_at_ms()?.saturating_sub(self.metadata.clock_ms))
    }

    fn is_overdue(&self, record: &Record) -> bool {
        self.time_left_ms(record) == Some(0)
    }
}
