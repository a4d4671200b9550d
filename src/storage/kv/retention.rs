//! The retention policy: how much history is kept.
//!
//! The policy is part of the state. Log entries set it (`Operation::Retain`, `Operation::BoundHistory`), so every node
//! trims the same changes at the same entry. The defaults apply until then.
//!
//! Under the rule `keeps_recent_history`:
//! * A size limit that has its default value is *soft*. Changes of the last [`RECENT_MS`] are kept beyond it, up to
//!   [`MAX_RECENT_BYTES`] or what the leader's disk allows. A client write records its time but does not trim to a soft
//!   limit; only the leader's `Operation::Retain` does.
//! * A log entry never trims its own changes, so watchers can read every change from some committed state
//!   (`watch_backlog`).
//! * A transaction that exceeds the limits by itself and has to read its response from history is kept for
//!   [`RESPONSE_MS`].
//!
//! To enforce the maximum age without reading them, changes are grouped into time buckets, called *marks*. A mark
//! is an entry of the system tree with the first revision and the end time of its bucket. The first change after the
//! end of the last mark starts a new mark, which lasts 1/[`MARKS_PER_MAX_AGE`] of the maximum age. All changes of a
//! mark were made before its end, and are trimmed together when that end is older than the maximum age. An idle store
//! has no writes that would trim, so the leader proposes an `Operation::Retain` (`actors::raft::timing::retention`).
//! There are about [`MARKS_PER_MAX_AGE`] marks, and the writer caches the first and the last.

use std::ops::Bound;

use bytes::{Buf, BufMut, Bytes};

use super::batch::Batch;
use super::change::ChangeId;
use super::history::{HistorySize, SLACK_DIVISOR};
use super::layout::BadBytes;
use super::range_delete::WriteSize;
use super::time_window::Window;
use super::view::KvSnapshot;
use super::{CHANGES, SYSTEM, bad_value};
use crate::codec;
use crate::storage::engine::Snapshot;
use crate::storage::error::StorageError;
use crate::storage::migrate::Rules;
use crate::storage::store::cursor::Bounds;
use crate::types::{HistoryBounds, KeyRange, Outcome, Retention, Revision};

/// The time for which changes are kept beyond the soft limits. Kubernetes compacts every five minutes to the revision
/// of five minutes before, and relies on everything after that.
const RECENT_MS: u64 = 10 * 60 * 1_000;

/// The revision of a store's first write.
const FIRST_WRITE: Revision = 2;

/// Maximum bytes of history while the byte limit is soft.
const MAX_RECENT_BYTES: u64 = 2 << 30;

/// The time for which an oversized transaction is kept for its response.
const RESPONSE_MS: u64 = 5_000;

/// The number of time marks within the maximum age. Changes may outlive the maximum age by the duration of one mark.
const MARKS_PER_MAX_AGE: u64 = 64;

/// Keys of the system tree. A mark's key ends with its first revision, big-endian.
const RETENTION_KEY: &[u8] = b"retention";
const BOUNDS_KEY: &[u8] = b"history-bounds";
const MARK_PREFIX: &[u8] = b"mark/";
const RECENT_KEY: &[u8] = b"recent";
const RESPONSES_KEY: &[u8] = b"responses";

/// Additional changes that a [`crate::types::Operation::Retain`] trims: a few milliseconds of work.
pub(super) const MAX_TRIMS_PER_RETAIN: u64 = 4_096;

/// The changes from `revision` up to the next mark, all of which were made before `end_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mark {
    revision: Revision,
    end_ms: u64,
}

/// The writer's copy of the policy.
#[derive(Debug, Clone)]
pub(super) struct Policy {
    pub retention: Retention,
    bounds: HistoryBounds,
    first_mark: Option<Mark>,
    last_mark: Option<Mark>,
    /// The revisions of the last [`RECENT_MS`], which may be kept beyond the soft limits.
    recent: Window,
    /// Starts at the oldest oversized transaction of the last [`RESPONSE_MS`]. No revision in it is trimmed.
    responses: Window,
}

impl Policy {
    /// Reads the policy of a state. `default_retention` applies if no retention was ever set.
    pub(crate) fn load(
        state: &Snapshot,
        default_retention: Retention,
    ) -> Result<Policy, StorageError> {
        let mut marks = state.range(SYSTEM, KeyRange::prefix(MARK_PREFIX)).map(decode_mark);
        let first = marks.next().transpose()?;
        let last = marks.next_back().transpose()?.or(first);
        Ok(Policy {
            retention: load_retention(state)?.unwrap_or(default_retention),
            bounds: load_bounds(state)?,
            first_mark: first,
            last_mark: last,
            recent: Window::load(state, RECENT_KEY, RECENT_MS)?,
            responses: Window::load(state, RESPONSES_KEY, RESPONSE_MS)?,
        })
    }

    /// Returns whether history may be as large as `size`. Each limit may be exceeded by 1/`slack`, or not at all if
    /// `slack` is 0. `is_recent` is whether the oldest change is recent enough to be kept beyond the soft limits.
    pub(crate) fn allows(
        &self,
        size: HistorySize,
        slack: u64,
        rules: &Rules,
        is_recent: bool,
    ) -> bool {
        let allowed = |limit: u64| limit.saturating_add(limit.checked_div(slack).unwrap_or(0));
        let (soft_changes, soft_bytes) = self.soft_limits(rules);
        let max_bytes = if soft_bytes { MAX_RECENT_BYTES } else { u64::MAX };
        let max_bytes = max_bytes.min(self.bounds.space_bytes.unwrap_or(u64::MAX));
        let may_exceed = is_recent && size.bytes <= allowed(max_bytes);
        (soft_changes && may_exceed || size.changes <= allowed(self.retention.changes))
            && (soft_bytes && may_exceed || size.bytes <= allowed(self.retention.bytes))
    }

    /// Returns whether one write alone exceeds the limits.
    pub(crate) fn is_exceeded_by(&self, size: &WriteSize, rules: &Rules) -> bool {
        !self.allows(HistorySize { changes: size.count, bytes: size.change_bytes }, 0, rules, true)
    }

    /// Returns whether history can record a write. Under the current rules, only a lack of disk space prevents that.
    pub(crate) fn can_record(&self, size: &WriteSize, rules: &Rules) -> bool {
        let fits_disk = self.bounds.space_bytes.is_none_or(|space| size.disk_bytes <= space);
        rules.keeps_recent_history && fits_disk || !self.is_exceeded_by(size, rules)
    }

    /// Returns the first revision that may be kept beyond the soft limits.
    pub(crate) fn recent_from(&self, now_ms: u64) -> Revision {
        self.recent.start(now_ms)
    }

    /// Returns whether the limits on changes and on bytes are soft.
    fn soft_limits(&self, rules: &Rules) -> (bool, bool) {
        let (default, is_supported) = (Retention::default(), rules.keeps_recent_history);
        (
            is_supported && !self.bounds.fixed_changes && self.retention.changes == default.changes,
            is_supported && !self.bounds.fixed_bytes && self.retention.bytes == default.bytes,
        )
    }

    /// Returns whether the changes of the first mark are too old.
    pub(crate) fn has_expired_changes(&self, now_ms: u64) -> bool {
        self.first_mark.is_some_and(|first| self.is_expired(first, now_ms))
    }

    fn is_expired(&self, mark: Mark, now_ms: u64) -> bool {
        self.retention.age_ms.is_some_and(|age_ms| mark.end_ms.saturating_add(age_ms) <= now_ms)
    }
}

impl KvSnapshot {
    /// Returns the effective history bounds.
    pub fn history_bounds(&self) -> Result<HistoryBounds, StorageError> {
        load_bounds(&self.snapshot)
    }

    /// Returns the effective retention.
    pub fn retention(&self) -> Result<Retention, StorageError> {
        Ok(load_retention(&self.snapshot)?.unwrap_or_default())
    }

    /// Returns the number of changes in history, and their bytes.
    pub fn kept_changes(&self) -> (u64, u64) {
        (self.snapshot.len(CHANGES), self.metadata.change_bytes)
    }

    /// Returns the bounds that the time marks give for the revision that was current at `log_ms`.
    pub(super) fn marked_revisions_at(
        &self,
        log_ms: u64,
    ) -> Result<(Revision, Revision), StorageError> {
        let (mut first, mut last) =
            Window::load(&self.snapshot, RECENT_KEY, RECENT_MS)?.revisions_at(log_ms);
        let marks = self.snapshot.range(SYSTEM, KeyRange::prefix(MARK_PREFIX)).map(decode_mark);
        for pair in marks.collect::<Result<Vec<Mark>, _>>()?.windows(2) {
            let end = pair[1].revision.saturating_sub(1);
            if pair[0].end_ms <= log_ms {
                first = first.max(end);
            } else {
                last = last.min(end);
            }
        }
        Ok((first.min(last), last))
    }

    /// Returns whether an `Operation::Retain` at `now_ms` would trim history.
    pub fn needs_trimming(&self, now_ms: u64) -> Result<bool, StorageError> {
        let policy = Policy::load(&self.snapshot, Retention::default())?;
        let oldest = self.snapshot.range(CHANGES, Bounds::ALL).keys().next().transpose()?;
        let oldest = oldest.map(|key| ChangeId::decode(&key).map_err(bad_value)).transpose()?;
        let oldest = oldest.map_or(self.revision(), |id| id.revision);
        if oldest >= policy.responses.start(now_ms) {
            return Ok(false);
        }
        let (changes, bytes) = self.kept_changes();
        let is_recent = oldest >= policy.recent_from(now_ms);
        Ok(self.has_leftover()
            || policy.has_expired_changes(now_ms)
            || !policy.allows(
                HistorySize { changes, bytes },
                SLACK_DIVISOR,
                self.metadata.rules(),
                is_recent,
            ))
    }

    /// Returns whether compacted changes have yet to be removed.
    pub fn has_leftover(&self) -> bool {
        self.metadata.has_leftover
    }
}

fn load_retention(state: &Snapshot) -> Result<Option<Retention>, StorageError> {
    state.get(SYSTEM, RETENTION_KEY)?.map(|bytes| decode(&bytes).map_err(bad_value)).transpose()
}

fn load_bounds(state: &Snapshot) -> Result<HistoryBounds, StorageError> {
    let Some(bytes) = state.get(SYSTEM, BOUNDS_KEY)? else { return Ok(HistoryBounds::default()) };
    codec::decode(&bytes).map_err(|_| bad_value(BadBytes("the history bounds cannot be decoded")))
}

impl Batch<'_> {
    /// Sets the history bounds.
    pub(super) fn set_history_bounds(
        &mut self,
        bounds: &HistoryBounds,
    ) -> Result<Outcome, StorageError> {
        let encoded = codec::encode(bounds);
        let encoded =
            encoded.map_err(|_| bad_value(BadBytes("the history bounds cannot be encoded")))?;
        self.txn.put(SYSTEM, BOUNDS_KEY, &encoded)?;
        self.policy.bounds = *bounds;
        Ok(Outcome::None)
    }

    /// Protects the current command's revision from trimming for [`RESPONSE_MS`], so that its response can be read
    /// from history.
    pub(super) fn keep_for_response(&mut self) -> Result<(), StorageError> {
        let revision = self.command_revision();
        self.policy.responses.record(&mut self.txn, revision, self.metadata.clock_ms)
    }

    /// Returns the first revision that must not be trimmed, whatever the limits.
    pub(super) fn protected_from(&self) -> Revision {
        if !self.metadata.rules().keeps_recent_history {
            return Revision::MAX;
        }
        self.policy.responses.start(self.metadata.clock_ms).min(self.revision_before_entry + 1)
    }

    /// Sets the retention.
    pub(super) fn set_retention(&mut self, retention: &Retention) -> Result<Outcome, StorageError> {
        if self.policy.retention != *retention {
            self.txn.put(SYSTEM, RETENTION_KEY, &encode(retention))?;
            self.policy.retention = *retention;
            match retention.age_ms {
                None => self.remove_marks()?,
                // Existing changes have no mark, so their age counts from now.
                Some(_) if self.policy.last_mark.is_none() => {
                    let revision = self.metadata.trimmed + 1;
                    self.put_mark(Mark { revision, end_ms: self.metadata.clock_ms })?;
                }
                Some(_) => {}
            }
        }
        Ok(Outcome::None)
    }

    /// Records the time of a change of `revision`.
    pub(super) fn record_change_time(&mut self, revision: Revision) -> Result<(), StorageError> {
        let now_ms = self.metadata.clock_ms;
        if self.metadata.rules().keeps_recent_history {
            // Changes from before the `recent` window's first entry have no known time, and count as recent.
            let is_first_write = revision == FIRST_WRITE && self.metadata.rules().marks_first_write;
            let from = if self.policy.recent.is_empty() && !is_first_write { 0 } else { revision };
            self.policy.recent.record(&mut self.txn, from, now_ms)?;
        }
        let Some(age_ms) = self.policy.retention.age_ms else { return Ok(()) };
        if self.policy.last_mark.is_some_and(|last| now_ms < last.end_ms) {
            return Ok(());
        }
        let end_ms = now_ms.saturating_add((age_ms / MARKS_PER_MAX_AGE).max(1));
        self.put_mark(Mark { revision, end_ms })
    }

    fn put_mark(&mut self, mark: Mark) -> Result<(), StorageError> {
        self.txn.put(SYSTEM, &mark_key(mark.revision), &mark.end_ms.to_le_bytes())?;
        // The first mark may be overwritten if it covered no changes.
        let first = self.policy.first_mark.filter(|first| first.revision < mark.revision);
        self.policy.first_mark = first.or(Some(mark));
        self.policy.last_mark = Some(mark);
        Ok(())
    }

    /// Returns the first revision within the maximum age, if any change is older.
    pub(super) fn first_unexpired_revision(&self) -> Result<Option<Revision>, StorageError> {
        let now_ms = self.metadata.clock_ms;
        if !self.policy.has_expired_changes(now_ms) {
            return Ok(None);
        }
        for mark in self.txn.range(SYSTEM, KeyRange::prefix(MARK_PREFIX))?.map(decode_mark) {
            let mark = mark?;
            if !self.policy.is_expired(mark, now_ms) {
                return Ok(Some(mark.revision));
            }
        }
        Ok(Some(self.metadata.revision + 1))
    }

    /// Removes the marks below `revision`, whose changes have been trimmed.
    pub(super) fn remove_marks_below(&mut self, revision: Revision) -> Result<(), StorageError> {
        let end = Bound::Excluded(Bytes::from(mark_key(revision)));
        let start = Bound::Included(Bytes::from_static(MARK_PREFIX));
        self.txn.delete_range(SYSTEM, Bounds { start, end })?;
        let first = self.txn.range(SYSTEM, KeyRange::prefix(MARK_PREFIX))?.map(decode_mark).next();
        self.policy.first_mark = first.transpose()?;
        self.policy.last_mark = self.policy.last_mark.filter(|_| self.policy.first_mark.is_some());
        Ok(())
    }

    /// Removes all time marks that enforce the maximum age.
    pub(super) fn remove_marks(&mut self) -> Result<(), StorageError> {
        if self.policy.last_mark.is_some() {
            self.txn.delete_range(SYSTEM, KeyRange::prefix(MARK_PREFIX))?;
            (self.policy.first_mark, self.policy.last_mark) = (None, None);
        }
        Ok(())
    }
}

/// Returns whether a key of the system tree records when changes were made.
pub(super) fn is_mark(key: &[u8]) -> bool {
    key.starts_with(MARK_PREFIX) || key == RECENT_KEY || key == RESPONSES_KEY
}

fn mark_key(revision: Revision) -> Vec<u8> {
    [MARK_PREFIX, &revision.to_be_bytes()].concat()
}

fn decode_mark(entry: Result<(Bytes, Bytes), StorageError>) -> Result<Mark, StorageError> {
    let (key, end) = entry?;
    let revision = key.get(MARK_PREFIX.len()..).and_then(|key| key.try_into().ok());
    match (revision, (&end[..]).try_into()) {
        (Some(revision), Ok(end)) => {
            let (revision, end_ms) = (u64::from_be_bytes(revision), u64::from_le_bytes(end));
            Ok(Mark { revision, end_ms })
        }
        _ => Err(bad_value(BadBytes("a history time mark has an invalid length"))),
    }
}

/// The size of an encoded `Retention`: changes u64 · bytes u64 · has an age u8 · age_ms u64, all little-endian.
const ENCODED_BYTES: usize = 8 + 8 + 1 + 8;

fn encode(retention: &Retention) -> [u8; ENCODED_BYTES] {
    let mut bytes = [0; ENCODED_BYTES];
    let mut out = &mut bytes[..];
    out.put_u64_le(retention.changes);
    out.put_u64_le(retention.bytes);
    out.put_u8(retention.age_ms.is_some().into());
    out.put_u64_le(retention.age_ms.unwrap_or(0));
    bytes
}

fn decode(mut bytes: &[u8]) -> Result<Retention, BadBytes> {
    if bytes.len() != ENCODED_BYTES {
        return Err(BadBytes("the retention policy has an invalid length"));
    }
    let (changes, max_bytes) = (bytes.get_u64_le(), bytes.get_u64_le());
    let has_age = bytes.get_u8() != 0;
    let age_ms = bytes.get_u64_le();
    Ok(Retention { changes, bytes: max_bytes, age_ms: has_age.then_some(age_ms) })
}
