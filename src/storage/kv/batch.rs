//! A commit in progress, and the effect of each command on the records.
//!
//! A write looks up the key's current record once, stores the new record, and appends a change that holds the replaced
//! one (`super::history`). A deleted key leaves a tombstone, so that its history stays reachable from its entry in the
//! `KV` tree. Conditions, counts and reads treat a tombstone as an absent key.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;

use super::authorship::AuthorshipCache;
use super::change::{self, ChangeBuffer, ChangeId, ChangeKind, Replaced, ReplacedValue};
use super::history::{DeletedKey, HistorySize};
use super::layout::{self, BadBytes, KvMetadata, StoredRecord};
use super::quotas::Quotas;
use super::replica::Replica;
use super::retention::{MAX_TRIMS_PER_RETAIN, Policy};
use super::terms::TermStart;
use super::values::{SavedBytes, ValueEncoder};
use super::{Entry, KV, KvReader, MEMBERSHIP, Payload, SYSTEM, bad_value, incarnations, sessions};
use crate::eventual::Stamp;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::engine::{Present, WriteTxn};
use crate::storage::error::StorageError;
use crate::storage::record_head::{self, PLAIN_LEN_BYTES};
use crate::types::{
    Access, Caller, Condition, EtcdState, Expiry, Key, Modification, Operation, Outcome, Plan,
    Record, Revision,
};

pub(super) struct Batch<'a> {
    pub(super) txn: WriteTxn<'a>,
    /// The committed state, whose dictionaries decode the values of this commit too.
    pub(super) committed: &'a KvReader,
    pub(super) encoder: &'a mut ValueEncoder,
    /// The amounts by which this commit has changed the savings of compression.
    pub(super) saved: SavedBytes,
    pub(super) metadata: KvMetadata,
    pub(super) policy: Policy,
    /// The revision before the log entry that is being applied.
    pub(super) revision_before_entry: Revision,
    /// The revision at which a point-in-time restore stops.
    pub(super) last_revision: Revision,
    /// The revision of the newest change that this commit removed from history, or 0.
    pub(super) trimmed_through: Revision,
    /// Tombstones added minus tombstones removed since counting began (`super::tombstones`).
    pub(super) tombstones_added: i64,
    /// The size of the values that this commit has written or returned although its entries do not contain them.
    pub(super) copied_bytes: usize,
    /// The number of keys that this commit has visited in ranges. Decompressed bytes count too, by their cost.
    pub(super) scanned_keys: Cell<usize>,
    pub(super) command: CommandProgress,
    /// The next change to append to history.
    pub(super) change: ChangeBuffer,
    /// The replication state of an eventually consistent store, and whether this commit modified it.
    pub(super) replica: Option<Replica>,
    pub(super) is_replica_changed: bool,
    pub(super) access: Arc<Access>,
    /// The authenticated user of the current command, if any.
    pub(super) caller: Option<&'a Caller>,
    pub(super) etcd: Arc<EtcdState>,
    pub(super) quotas: &'a mut Quotas,
    pub(super) authors: AuthorshipCache<'a>,
}

/// The effects of the current command so far.
#[derive(Default)]
pub(super) struct CommandProgress {
    /// Whether the command has a revision. It takes one with its first write.
    has_revision: bool,
    /// The ordinal of its next change.
    pub(super) next_ordinal: u32,
    /// The ordinal of its next dot, in an eventually consistent store.
    pub(super) next_dot: u16,
    /// The amount of history that it added.
    pub(super) added: HistorySize,
    /// The stamp of a client's write, in an eventually consistent store.
    pub(super) stamp: Option<Stamp>,
}

impl CommandProgress {
    /// Makes the command's next write take a new revision.
    pub(super) fn end_revision(&mut self) {
        (self.has_revision, self.next_ordinal) = (false, 0);
    }
}

impl<'a> Batch<'a> {
    /// Applies an entry. `plan` is that of its operation.
    pub(super) fn apply_entry(
        &mut self,
        entry: &'a Entry,
        plan: Option<&Plan<'_>>,
    ) -> Result<Outcome, StorageError> {
        let (command, authorization) = match &entry.payload {
            Payload::Blank => return self.begin_term(TermStart { id: entry.id, leadership: None }),
            Payload::Opening(id) => {
                return self.begin_term(TermStart { id: entry.id, leadership: Some(*id) });
            }
            Payload::Membership { entry: membership, members } => {
                let value = [&layout::encode_log_id(entry.id)[..], membership].concat();
                self.txn.put(SYSTEM, MEMBERSHIP, &value)?;
                incarnations::record_membership(&mut self.txn, members)?;
                self.prune_etcd_urls(members)?;
                self.prune_member_quotas(members)?;
                return Ok(Outcome::None);
            }
            Payload::Command(command) => (command, None),
            Payload::Judged { epoch, caller, command } => (command, Some((*epoch, caller))),
        };
        // An eventually consistent node has no log clock. It uses the wall clock, which may be set back.
        match self.replica {
            Some(_) => self.follow_wall_clock(command.time_ms, entry.id.index)?,
            None => self.advance_clocks(command.time_ms)?,
        }
        let operation = &command.operation;
        if let Operation::ClockStep { ahead_ms, step_ms, is_measured } = *operation {
            self.record_clock_step(ahead_ms, step_ms, is_measured, entry.id.index)?;
        }
        let is_authorization_outdated = match authorization {
            Some((epoch, _)) => {
                epoch != self.access.epoch && !planted(PlantedBug::FormerRulesCount)
            }
            // A client operation that carries no authorization was admitted while authentication was disabled. It is
            // outdated if authentication has been enabled since.
            None => !self.access.is_open() && operation.is_client_operation(),
        };
        // Return before a session records the outcome: the command is authorized again and resubmitted with the same
        // request id.
        if is_authorization_outdated {
            return Ok(Outcome::Outdated);
        }
        self.caller = authorization.map(|(_, caller)| caller);
        let Some(request_id) = &command.request_id else {
            return Ok(self.apply_operation(operation, plan)?.unwrap_or(Outcome::None));
        };
        let digest = sessions::digest(self.metadata.rules(), operation)?;
        if let Some(outcome) =
            sessions::replay(&self.txn, self.metadata.rules(), request_id, digest)?
        {
            return Ok(outcome);
        }
        let Some(outcome) = self.apply_operation(operation, plan)? else {
            return Ok(Outcome::None);
        };
        sessions::record_outcome(
            &mut self.txn,
            &mut self.metadata,
            request_id,
            entry.id.index,
            digest,
            &outcome,
        )?;
        Ok(outcome)
    }

    /// Applies one operation and trims history. Returns `None` if a point-in-time restore stops at the revision in
    /// which its overdue keys expire.
    ///
    /// Trimming runs after each command rather than once per commit, because nodes group commands into commits
    /// differently and must still reach the same state.
    fn apply_operation(
        &mut self,
        operation: &Operation,
        plan: Option<&Plan<'_>>,
    ) -> Result<Option<Outcome>, StorageError> {
        self.command = CommandProgress::default();
        if self.replica.is_some() && operation.needs_consensus() {
            return Ok(Some(Outcome::None));
        }
        let outcome = match operation {
            Operation::Put { .. }
            | Operation::PutKeepingExpiry { .. }
            | Operation::Delete { .. }
            | Operation::DeleteRange { .. }
            | Operation::DeleteRangeUpTo { .. }
            | Operation::Modify { .. }
            | Operation::Txn(_)
            | Operation::TxnKeepingExpiry { .. }
            | Operation::ExtendedTxn(_)
            | Operation::Nested(_) => {
                let plan = plan.expect("an operation that names keys has a plan");
                if !(planted(PlantedBug::GuardSeesOverdueKey) && is_guarded_add(operation)) {
                    self.expire_overdue(plan)?;
                }
                if self.metadata.revision >= self.last_revision
                    && self.metadata.rules().expires_overdue_keys
                {
                    return Ok(None);
                }
                self.evaluate(plan)
            }
            Operation::Expire => self.expire(0),
            Operation::ExpireWithGrace { grace_ms } => self.expire(*grace_ms),
            Operation::RewindLeaseClock { lease_ms } => self.rewind_lease_clock(*lease_ms),
            Operation::SetMemberAttribute { node_id, attribute } => {
                self.set_member_attribute(*node_id, attribute)
            }
            Operation::RetireName { name } => {
                incarnations::retire_name(&mut self.txn, name).map(|()| Outcome::None)
            }
            Operation::Retain(retention) => self.set_retention(retention),
            Operation::BoundHistory(bounds) => self.set_history_bounds(bounds),
            Operation::LeaseGrant { ttl_ms } => self.grant_lease(None, *ttl_ms),
            Operation::LeaseGrantAs { id, ttl_ms } => self.grant_lease(Some(*id), *ttl_ms),
            Operation::LeaseKeepAlive { id } => self.keep_lease_alive(*id),
            Operation::LeaseKeepAliveBatch { ids } => self.keep_leases_alive(ids),
            Operation::Tick => Ok(Outcome::None),
            Operation::LeaseRevoke { id } => self.revoke_lease(*id),
            Operation::Raise { level } => self.raise_level(*level),
            Operation::DecideRecovery { is_successor } => self.decide_recovery(*is_successor),
            Operation::RecordFork { unix_ms } => self.record_fork(*unix_ms),
            Operation::ClockBound { ahead_ms } => self.set_clock_bound(*ahead_ms),
            Operation::ClockAhead { ms } | Operation::ClockStep { ahead_ms: ms, .. } => {
                self.set_clock_offset(*ms)
            }
            Operation::Replica(step) => self.step(step),
            Operation::Access(change) => self.change_access(change),
            Operation::Compact { revision } => Ok(self.compact(*revision)),
            // `Payload::from` has already removed the authorization wrapper, and wrappers are never nested.
            Operation::Judged(_) => Ok(Outcome::Outdated),
            Operation::EtcdUrl { node_id, url } => self.set_etcd_url(*node_id, url.as_ref()),
            Operation::SetAlarm { alarm, is_on } => self.set_alarm(*alarm, *is_on),
            Operation::SetQuota { prefix, limits } => self.set_quota(prefix, *limits),
            Operation::SetMemberQuota { node_id, bytes } => self.set_member_quota(*node_id, *bytes),
            Operation::RecordTokenUse { hashes } => self.record_token_use(hashes),
        }?;
        let is_retain = matches!(operation, Operation::Retain(_));
        self.trim(if is_retain { MAX_TRIMS_PER_RETAIN } else { 0 })?;
        Ok(Some(match self.command.stamp {
            Some(stamp) => Outcome::Stamped { stamp, outcome: Box::new(outcome) },
            None => outcome,
        }))
    }

    /// Returns the id of the current command's next change.
    pub(super) fn next_change_id(&self) -> ChangeId {
        ChangeId { revision: self.command_revision(), ordinal: self.command.next_ordinal }
    }

    /// Returns the revision that the current command has, or will take with its first write.
    pub(super) fn command_revision(&self) -> Revision {
        self.metadata.revision + u64::from(!self.command.has_revision)
    }

    /// Assigns a revision to the current command, unless it has one.
    pub(super) fn assign_revision(&mut self) {
        self.metadata.revision += u64::from(!self.command.has_revision);
        self.command.has_revision = true;
    }

    /// Allocates the id of the current command's next change.
    fn allocate_change_id(&mut self) -> ChangeId {
        let id = self.next_change_id();
        self.assign_revision();
        self.command.next_ordinal += 1;
        id
    }

    /// Stores a value, and returns the new record without it. The caller must have checked that the lease, if any,
    /// accepts the key ([`Batch::check_leases`]).
    pub(super) fn put(
        &mut self,
        key: &Key,
        value: &Bytes,
        expiry: Expiry,
    ) -> Result<Record, StorageError> {
        match self.replica {
            Some(_) => self.put_stamped(key, value, expiry),
            None => self.put_record(key, value, expiry, None),
        }
    }

    /// Does the work of [`Batch::put`] in one descent. An eventually consistent store passes the version's `stamp`.
    pub(super) fn put_record(
        &mut self,
        key: &Key,
        value: &Bytes,
        expiry: Expiry,
        stamp: Option<&Stamp>,
    ) -> Result<Record, StorageError> {
        let id @ ChangeId { revision, ordinal } = self.allocate_change_id();
        let record = Record {
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            end: expiry,
            ..Record::default()
        };
        let authorship = self.authorship(ChangeKind::Put)?;
        let mut new = StoredRecord { record, ordinal, is_deleted: false, authorship };
        let Batch { txn, change, encoder, metadata, saved, .. } = self;
        let (body, plain_len) = encoder.encode(value, metadata.rules(), saved);
        let (mut old_expiry, mut old_len, mut was_deleted) = (Expiry::Never, None, false);
        let kept_body = txn.replace(KV, key.as_bytes(), body, |existing, head| {
            let replaced = existing
                .as_ref()
                .map(|existing| decode_replaced(key.as_bytes(), existing))
                .transpose()?;
            match replaced.as_ref().map(|replaced| &replaced.stored) {
                Some(StoredRecord { record: old, is_deleted: false, .. }) => {
                    (old_expiry, old_len) = (old.end, existing.as_ref().and_then(value_len));
                    new.record.create_revision = old.create_revision;
                    new.record.version = old.version + 1;
                }
                tombstone => was_deleted = tombstone.is_some(),
            }
            layout::append_head(head, &new, stamp, plain_len);
            change.encode(ChangeKind::Put, key.as_bytes(), replaced);
            Ok(true)
        })?;
        self.tombstones_added -= i64::from(was_deleted);
        self.quotas.count_change(key.as_bytes(), old_len, Some(value.len()));
        self.update_expiry_indexes(key.as_bytes(), old_expiry, expiry)?;
        self.append_change(id, kept_body)?;
        Ok(new.record)
    }

    /// Applies a client's delete, and returns whether the key existed.
    pub(super) fn delete(&mut self, key: &Key) -> Result<bool, StorageError> {
        let has_existed = self.replace_with_tombstone(ChangeKind::Delete, key.as_bytes())?;
        if self.replica.is_some() {
            self.stamp_delete(key.as_bytes(), has_existed)?;
        }
        Ok(has_existed)
    }

    /// Replaces a record with a tombstone. Returns whether the record existed.
    pub(super) fn replace_with_tombstone(
        &mut self,
        kind: ChangeKind,
        key: &[u8],
    ) -> Result<bool, StorageError> {
        self.copy_stamp_to_tombstones(key)?;
        let ChangeId { revision, ordinal } = self.next_change_id();
        let tombstone = StoredRecord::tombstone(revision, ordinal, self.authorship(kind)?);
        let Batch { txn, change, .. } = self;
        let (mut old_expiry, mut old_len) = (None, None);
        let kept_body = txn.replace(KV, key, &[], |existing, head| {
            let replaced =
                existing.as_ref().map(|existing| decode_replaced(key, existing)).transpose()?;
            let Some(replaced) = replaced.filter(|replaced| !replaced.stored.is_deleted) else {
                return Ok(false);
            };
            layout::append_head(head, &tombstone, None, None);
            old_expiry = Some(replaced.stored.record.end);
            old_len = existing.as_ref().and_then(value_len);
            change.encode(kind, key, Some(replaced));
            Ok(true)
        })?;
        let Some(old_expiry) = old_expiry else { return Ok(false) };
        self.tombstones_added += 1;
        if !(planted(PlantedBug::ExpiredKeyKeepsQuota) && kind == ChangeKind::Expire) {
            self.quotas.count_change(key, old_len, None);
        }
        let id = self.allocate_change_id();
        self.update_expiry_indexes(key, old_expiry, Expiry::Never)?;
        self.append_change(id, kept_body)?;
        Ok(true)
    }

    /// Removes the tombstone that a delete left, if it is still there.
    pub(super) fn remove_tombstone(&mut self, deleted: &DeletedKey) -> Result<(), StorageError> {
        let DeletedKey { id, key } = deleted;
        let found = self.get_head(key)?;
        let is_from_this_delete =
            |stored: StoredRecord| stored.is_deleted && ChangeId::of(&stored) == *id;
        if found.is_some_and(is_from_this_delete) {
            self.txn.delete(KV, key)?;
            self.tombstones_added -= 1;
        }
        Ok(())
    }
}

/// Returns the length of the client's value in a key's current record.
fn value_len(existing: &Present<'_>) -> Option<usize> {
    record_head::value_len(existing.head(), existing.value_len())
}

/// Decodes a key's current record, and borrows its value for the change that will hold it.
fn decode_replaced<'a>(
    key: &[u8],
    existing: &'a Present<'_>,
) -> Result<Replaced<'a>, StorageError> {
    let mut inline = existing.head();
    let plain_len = record_head::plain_len(inline);
    let stored = layout::decode_record_head(&mut inline).map_err(bad_value)?;
    // The head in the change has no stamp.
    let head_len =
        || layout::encode_record_head(&stored).1 + plain_len.map_or(0, |_| PLAIN_LEN_BYTES);
    if inline.is_empty() && change::key_fits_head(key, head_len()) && existing.keep_body() {
        return Ok(Replaced { stored, plain_len, value: ReplacedValue::Moved });
    }
    let overflow = existing.body()?;
    match (inline.is_empty(), overflow.is_empty()) {
        (_, true) => Ok(Replaced { stored, plain_len, value: ReplacedValue::Inline(inline) }),
        (true, false) => {
            Ok(Replaced { stored, plain_len, value: ReplacedValue::Overflow(overflow) })
        }
        (false, false) => {
            Err(bad_value(BadBytes("a record's value is split between its head and its body")))
        }
    }
}

fn is_guarded_add(operation: &Operation) -> bool {
    let Operation::Modify { condition, modification, .. } = operation else { return false };
    *condition != Condition::None && matches!(**modification, Modification::Add(_))
}
