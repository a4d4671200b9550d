//! Writing and trimming history: one change for each key that a command modifies.
//!
//! Changes are keyed by revision, so they are appended at the right edge of their tree and trimmed at the left, and one
//! page serves many writes. Trimming a delete also removes its tombstone, unless the key was written since. The limits
//! are part of the state (`retention`), so trimming is a function of the log.
//!
//! A client may compact history ([`Batch::compact`]). Earlier revisions can no longer be requested, but their changes
//! stay until the leader proposes an `Operation::Retain` that removes them, so that watches that are slightly behind
//! miss none.
//!
//! # Cost
//!
//! Trimming starts when a limit is exceeded by 1/[`SLACK_DIVISOR`] of itself (the *slack*), and stops at the limit. It
//! is part of applying a write, and has a budget. A command that adds *n* changes of *b* bytes in total may trim 2 *n*
//! changes, plus (*b* / byte limit) × change limit, plus up to [`MAX_EXTRA_TRIMS`]. So no command does more than three
//! times its own work plus a constant. Except for the changes that `retention` keeps beyond the limits, this guarantees
//! that:
//!
//! * the number of changes is within its limit and the slack after every command;
//! * their bytes are at most about twice the limit plus one change: small old changes may be trimmed more slowly than
//!   large new ones arrive, but all of them are gone once the new ones have filled the limit;
//! * changes that are too old, or beyond a lowered limit, are trimmed at the same rate, and by the leader's
//!   `Operation::Retain`.

use std::ops::{Bound, ControlFlow};

use bytes::{Buf, Bytes};

use super::batch::Batch;
use super::change::{self, ChangeEntry, ChangeId, ChangeKind};
use super::{CHANGES, KV, SYSTEM, bad_value, layout, retention};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::TreeId;
use crate::storage::engine::{EntryRef, KeptBody, WriteTxn};
use crate::storage::error::StorageError;
use crate::storage::migrate::Rules;
use crate::storage::store::cursor::Bounds;
use crate::types::{Outcome, Retention, Revision};

/// Trimming starts when a limit is exceeded by one part in this many, so that it works in batches on adjacent pages.
pub(super) const SLACK_DIVISOR: u64 = 256;

/// Changes that trimming holds in memory at a time: 1 MiB with the longest keys.
const TRIM_BATCH: u64 = 256;

/// Maximum changes that a command trims in addition to the number that is proportional to what it added.
const MAX_EXTRA_TRIMS: u64 = 512;

/// An amount of history. The bytes are those without compression, which all nodes agree on.
#[derive(Clone, Copy, Default)]
pub(super) struct HistorySize {
    pub changes: u64,
    pub bytes: u64,
}

/// A delete or expiry whose tombstone may still exist.
pub(super) struct DeletedKey {
    pub id: ChangeId,
    pub key: Bytes,
}

/// Selects the changes to trim.
#[derive(Clone, Copy)]
struct Cutoff {
    /// Changes below this revision are too old, or compacted.
    expired_below: Revision,
    /// Whether changes beyond the size limits are trimmed.
    is_too_large: bool,
    /// Changes from this revision on may exceed the soft limits.
    recent_from: Revision,
    /// Changes from this revision on are never trimmed.
    protected_from: Revision,
}

/// One of the oldest changes, which may be trimmed.
struct TrimCandidate {
    id: ChangeId,
    /// Its length without compression, and what compression saves of that.
    len_bytes: u64,
    saved_bytes: u64,
    deleted: Option<DeletedKey>,
}

/// Returns how many changes a command that added `added` may trim.
fn trim_budget(retention: &Retention, added: HistorySize, rules: &Rules) -> u64 {
    let (changes, bytes) = (u128::from(retention.changes), u128::from(retention.bytes.max(1)));
    let share = u128::from(added.bytes) * changes / bytes;
    // If a log entry never trims its own changes, an earlier one may have left history
    // further above the limits than the slack. Later commands need the full allowance to catch up.
    let extra_trims = if rules.keeps_recent_history {
        MAX_EXTRA_TRIMS
    } else {
        (2 * (retention.changes / SLACK_DIVISOR)).min(MAX_EXTRA_TRIMS)
    };
    2 * added.changes + share as u64 + extra_trims
}

impl Batch<'_> {
    fn history_size(&self) -> Result<HistorySize, StorageError> {
        Ok(HistorySize { changes: self.txn.len(CHANGES)?, bytes: self.metadata.change_bytes })
    }

    /// Appends the encoded change to history. `kept_body` is the replaced large value, if it is moved into the change.
    pub(super) fn append_change(
        &mut self,
        id: ChangeId,
        kept_body: Option<KeptBody>,
    ) -> Result<(), StorageError> {
        let (head, body) = (self.change.head(), self.change.body());
        let stored_len = head.len() + kept_body.as_ref().map_or(body.len(), KeptBody::len_bytes);
        let saved_bytes = change::saved_bytes(head, stored_len) as u64;
        put_change(&mut self.txn, id, head, body, kept_body)?;
        self.saved.move_to_history(saved_bytes);
        self.count_changes(
            id.revision,
            HistorySize { changes: 1, bytes: stored_len as u64 + saved_bytes },
        )
    }

    /// Accounts for changes that [`put_change`] has stored.
    pub(super) fn count_changes(
        &mut self,
        revision: Revision,
        added: HistorySize,
    ) -> Result<(), StorageError> {
        self.metadata.change_bytes += added.bytes;
        self.command.added.changes += added.changes;
        self.command.added.bytes += added.bytes;
        self.record_change_time(revision)
    }

    /// Makes `revision` the oldest readable revision.
    pub(super) fn compact(&mut self, revision: Revision) -> Outcome {
        let metadata = &mut self.metadata;
        // While history is complete, compacting to revision 0 succeeds and has no effect.
        if (revision, metadata.oldest()) == (0, 0) {
            return Outcome::Compacted { revision: metadata.revision };
        }
        if revision <= metadata.oldest() {
            return Outcome::AlreadyCompacted;
        }
        if revision > metadata.revision {
            return Outcome::RevisionToCome;
        }
        metadata.trimmed = revision - 1;
        (metadata.is_compacted, metadata.has_leftover) = (true, true);
        Outcome::Compacted { revision: metadata.revision }
    }

    /// Removes the oldest changes after a command. `extra_trims` is positive only for the leader's `Operation::Retain`,
    /// which trims that many more changes, enforces the soft limits and removes compacted changes.
    pub(super) fn trim(&mut self, extra_trims: u64) -> Result<(), StorageError> {
        let (rules, now_ms) = (self.metadata.rules(), self.metadata.clock_ms);
        let first_unexpired = self.first_unexpired_revision()?;
        let removes_compacted_changes = extra_trims > 0 && self.metadata.has_leftover;
        let kept_from =
            first_unexpired.max(removes_compacted_changes.then_some(self.metadata.trimmed + 1));
        let is_too_large =
            !self.policy.allows(self.history_size()?, SLACK_DIVISOR, rules, extra_trims == 0);
        if kept_from.is_none() && !is_too_large {
            return Ok(());
        }
        let cutoff = Cutoff {
            expired_below: kept_from.unwrap_or(0),
            is_too_large,
            recent_from: if extra_trims == 0 { 0 } else { self.policy.recent_from(now_ms) },
            protected_from: self.protected_from(),
        };
        let mut budget =
            trim_budget(&self.policy.retention, self.command.added, rules) + extra_trims;
        while budget > 0 {
            let batch = self.trim_candidates(cutoff, budget.min(TRIM_BATCH))?;
            let Some(last) = batch.last() else { break };
            budget -= batch.len() as u64;
            self.metadata.trim_to(last.id.revision);
            self.trimmed_through = last.id.revision;
            self.txn.delete_below(CHANGES, &last.id.end())?;
            self.read_ahead_keys(batch.iter().filter_map(|it| Some(&it.deleted.as_ref()?.key[..])));
            for TrimCandidate { len_bytes, saved_bytes, deleted, .. } in batch {
                self.saved.history -= saved_bytes as i64;
                self.metadata.change_bytes -= len_bytes;
                deleted.map_or(Ok(()), |deleted| self.remove_tombstone(&deleted))?;
            }
        }
        let expired = Cutoff { is_too_large: false, protected_from: Revision::MAX, ..cutoff };
        if kept_from.is_none() || !self.trim_candidates(expired, 1)?.is_empty() {
            return Ok(());
        }
        self.metadata.has_leftover &= !removes_compacted_changes;
        first_unexpired.map_or(Ok(()), |first| self.remove_marks_below(first))
    }

    /// Returns up to `max_count` of the oldest changes that `cutoff` selects.
    fn trim_candidates(
        &self,
        cutoff: Cutoff,
        max_count: u64,
    ) -> Result<Vec<TrimCandidate>, StorageError> {
        let (rules, mut size) = (self.metadata.rules(), self.history_size()?);
        let mut batch: Vec<TrimCandidate> = Vec::with_capacity(max_count as usize);
        self.collect_candidates(Bounds::ALL, max_count, &mut batch, |candidate| {
            let revision = candidate.id.revision;
            let is_excess = cutoff.is_too_large
                && !self.policy.allows(size, 0, rules, revision >= cutoff.recent_from);
            if revision >= cutoff.protected_from || revision >= cutoff.expired_below && !is_excess {
                return false;
            }
            size.changes -= 1;
            size.bytes -= candidate.len_bytes;
            true
        })?;
        Ok(batch)
    }

    /// Discards all history up to and including the current revision.
    pub(super) fn discard_history(&mut self) -> Result<(), StorageError> {
        let mut bounds = Bounds::ALL;
        let mut batch = Vec::with_capacity(TRIM_BATCH as usize);
        loop {
            batch.clear();
            self.collect_candidates(bounds.clone(), TRIM_BATCH, &mut batch, |_| true)?;
            let Some(last) = batch.last() else { break };
            bounds.start = Bound::Excluded(Bytes::copy_from_slice(&last.id.encode()));
            self.saved.history -= batch.iter().map(|it| it.saved_bytes as i64).sum::<i64>();
            for deleted in batch.iter().filter_map(|candidate| candidate.deleted.as_ref()) {
                self.remove_tombstone(deleted)?;
            }
        }
        self.txn.clear(CHANGES)?;
        self.metadata.trim_to(self.metadata.revision);
        self.trimmed_through = self.metadata.revision;
        self.metadata.change_bytes = 0;
        self.remove_marks()
    }

    /// Adds changes to `batch`, until it has `max_count` or one is not `wanted`.
    fn collect_candidates(
        &self,
        bounds: Bounds,
        max_count: u64,
        batch: &mut Vec<TrimCandidate>,
        mut wanted: impl FnMut(&TrimCandidate) -> bool,
    ) -> Result<(), StorageError> {
        let visit = |entry: EntryRef<'_>| {
            let candidate = match read_candidate(&entry) {
                Ok(candidate) => candidate,
                Err(error) => return ControlFlow::Break(Err(error)),
            };
            if !wanted(&candidate) {
                return ControlFlow::Break(Ok(()));
            }
            batch.push(candidate);
            match (batch.len() as u64) < max_count {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(Ok(())),
            }
        };
        self.txn.range(CHANGES, bounds)?.visit(visit)?.unwrap_or(Ok(()))
    }
}

/// Stores a change that consists of `head`, and `kept_body` or else `body`.
pub(super) fn put_change(
    txn: &mut WriteTxn<'_>,
    id: ChangeId,
    head: &[u8],
    body: &[u8],
    kept_body: Option<KeptBody>,
) -> Result<(), StorageError> {
    match kept_body {
        Some(kept_body) => txn.put_kept(CHANGES, &id.encode(), head, kept_body)?,
        None => txn.put_parts(CHANGES, &id.encode(), head, body)?,
    };
    Ok(())
}

/// Returns whether a tree entry belongs to history only: a change, a tombstone, or a time mark (see `retention`).
pub(crate) fn is_history_entry(
    tree: TreeId,
    key: &[u8],
    mut value: impl Buf,
) -> Result<bool, StorageError> {
    match tree {
        CHANGES => Ok(true),
        SYSTEM => Ok(retention::is_mark(key)),
        KV => Ok(layout::decode_record_head(&mut value).map_err(bad_value)?.is_deleted),
        _ => Ok(false),
    }
}

fn read_candidate(entry: &EntryRef<'_>) -> Result<TrimCandidate, StorageError> {
    let id = ChangeId::decode(entry.key).map_err(bad_value)?;
    let ChangeEntry { kind, key, .. } =
        change::decode_change_head(entry.head()).map_err(bad_value)?;
    let deleted = match (kind, key) {
        (ChangeKind::Put, _) => None,
        (_, Some(key)) => Some(Bytes::copy_from_slice(key)),
        (_, None) => Some(change::decode_key(entry.value()?).map_err(bad_value)?),
    };
    let deleted = deleted.map(|key| DeletedKey { id, key });
    let saved_bytes = change::saved_bytes(entry.head(), entry.value_len()) as u64;
    let uncounted_bytes = if planted(PlantedBug::TrimmedByStoredLength) { saved_bytes } else { 0 };
    let len_bytes = entry.value_len() as u64 + saved_bytes - uncounted_bytes;
    Ok(TrimCandidate { id, len_bytes, saved_bytes, deleted })
}
