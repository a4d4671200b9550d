//! One commit in the making: what each command does to the records.
//!
//! A write finds the key's present record once, puts the new one, and appends a change that holds the
//! present one (`super::history`). A deleted key leaves a tombstone, so that the past of a key is always
//! found from what tree 0 has of it; conditions, counts and reads take a tombstone for nothing.
//!
//! A delete of a range holds [`RANGE_BATCH_KEYS`] keys at a time, and writes tombstones as single deletes do,
//! unless it alone has more than the past may hold. Then none of it could be kept whole, and a revision of which
//! a part is gone cannot be read: so the past ends with it, and it removes the records themselves.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::change::{self, ChangeBuffer, ChangeId, ChangeKind, Value, change_len};
use super::history::{Deleted, Kept};
use super::layout::{self, BadBytes, KvMetadata, StoredRecord};
use super::replica::Replica;
use super::retention::{Policy, RETAIN_TRIMS};
use super::{Entry, KV, MEMBERSHIP, Payload, SYSTEM, bad, incarnations, sessions};
use crate::eventual::Stamp;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::cursor::Bounds;
use crate::storage::engine::{Present, WriteTxn};
use crate::storage::error::StorageError;
use crate::storage::txn::PREFETCH_KEYS;
use crate::types::{
    Access, Caller, Condition, End, EtcdState, Key, KeyRange, Lifetime, Operation, Outcome, Record,
    Revision,
};

/// Keys that a delete of a range collects before it deletes them: a mebibyte of the longest.
const RANGE_BATCH_KEYS: usize = 256;

pub(super) struct Batch<'a> {
    pub(super) txn: WriteTxn<'a>,
    pub(super) metadata: KvMetadata,
    pub(super) policy: Policy,
    /// By how many tombstones there are more than when their count began.
    pub(super) tombstones: i64,
    pub(super) command: Progress,
    /// The change that goes to the log next.
    pub(super) change: ChangeBuffer,
    /// What the node knows of others, in an eventually consistent store, and whether that was changed.
    pub(super) replica: Option<Replica>,
    pub(super) is_replica_changed: bool,
    pub(super) access: Arc<Access>,
    /// Whose command is being applied, if somebody has signed in for it.
    pub(super) caller: Option<&'a Caller>,
    pub(super) etcd: Arc<EtcdState>,
}

/// What the command that is being applied did so far.
#[derive(Default)]
pub(super) struct Progress {
    /// Whether it has a revision; it takes one with its first write.
    has_revision: bool,
    /// The ordinal of its next change.
    next_ordinal: u32,
    /// That of its next stamp.
    pub(super) next_dot: u16,
    /// The changes that it made.
    pub(super) made: Kept,
}

impl<'a> Batch<'a> {
    /// Has the processor fetch what the first of these entries will need.
    pub(super) fn prefetch(&self, entries: &[Entry]) -> Result<(), StorageError> {
        self.prefetch_keys(entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Command(command) | Payload::Judged { command, .. } => {
                only_key(&command.operation)
            }
            Payload::Blank | Payload::Membership { .. } => None,
        }))
    }

    /// The same for writes of the first of these keys.
    pub(super) fn prefetch_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k Key>,
    ) -> Result<(), StorageError> {
        let (mut first, mut count) = ([&[][..]; PREFETCH_KEYS], 0);
        for key in keys.take(PREFETCH_KEYS) {
            first[count] = key.as_bytes();
            count += 1;
        }
        self.txn.prefetch(KV, &first[..count])
    }

    pub(super) fn apply_entry(&mut self, entry: &'a Entry) -> Result<Outcome, StorageError> {
        let (command, judged) = match &entry.payload {
            Payload::Blank => return Ok(Outcome::None),
            Payload::Membership { entry: membership, members } => {
                let value = [&layout::encode_log_id(entry.id)[..], membership].concat();
                self.txn.put(SYSTEM, MEMBERSHIP, &value)?;
                incarnations::note(&mut self.txn, members)?;
                self.forget_etcd_urls(members)?;
                return Ok(Outcome::None);
            }
            Payload::Command(command) => (command, None),
            Payload::Judged { epoch, caller, command } => (command, Some((*epoch, caller))),
        };
        // Nodes that write apart have no clock but that on the wall, which may be set back.
        self.metadata.clock_ms = match self.replica {
            Some(_) => command.time_ms,
            None => self.metadata.clock_ms.max(command.time_ms),
        };
        let operation = &command.operation;
        let is_outdated = match judged {
            Some((epoch, _)) => {
                epoch != self.access.epoch && !planted(PlantedBug::FormerRulesCount)
            }
            // Of whoever asked before one had to sign in.
            None => !self.access.is_open() && operation.is_of_clients(),
        };
        // Before a session keeps what came of it: it is judged anew, and sent again under the same name.
        if is_outdated {
            return Ok(Outcome::Outdated);
        }
        self.caller = judged.map(|(_, caller)| caller);
        let Some(request_id) = &command.request_id else {
            return self.apply_operation(operation);
        };
        let digest = sessions::digest(self.metadata.level(), operation)?;
        if let Some(outcome) = sessions::replay(&self.txn, request_id, digest)? {
            return Ok(outcome);
        }
        let outcome = self.apply_operation(operation)?;
        let count = &mut self.metadata.sessions;
        sessions::remember(&mut self.txn, count, request_id, entry.id.index, digest, &outcome)?;
        Ok(outcome)
    }

    /// Trims after each command rather than once a commit: commits hold different numbers of
    /// commands on different nodes, and what is left must be the same.
    fn apply_operation(&mut self, operation: &Operation) -> Result<Outcome, StorageError> {
        self.command = Progress::default();
        if self.is_foreign(operation) {
            return Ok(Outcome::None);
        }
        let outcome = match operation {
            Operation::Put { key, value, condition, lifetime } => {
                match self.refuses([(key, *lifetime)].into_iter())? {
                    Some(refusal) => Ok(refusal),
                    None if self.replica.is_some() => {
                        self.put_stamped(key, value, *lifetime, *condition)
                    }
                    None => self.put(key, value, *lifetime, *condition),
                }
            }
            Operation::Delete { key, condition } => self.delete(key, *condition),
            Operation::DeleteRange { range } => {
                let count = self.delete_range(range)?;
                Ok(Outcome::Deleted { count, revision: self.metadata.revision })
            }
            Operation::Txn(txn) => self.transact(txn),
            Operation::Expire => self.expire(),
            Operation::Retain(retention) => self.retain(retention),
            Operation::LeaseGrant { ttl_ms } => self.grant_lease(None, *ttl_ms),
            Operation::LeaseGrantAs { id, ttl_ms } => self.grant_lease(Some(*id), *ttl_ms),
            Operation::LeaseKeepAlive { id } => self.keep_lease_alive(*id),
            Operation::LeaseRevoke { id } => self.revoke_lease(*id),
            Operation::Raise { level } => Ok(self.raise(*level)),
            Operation::ClockAhead { ms } => self.note_ahead(*ms),
            Operation::Replica(step) => self.step(step),
            Operation::Access(change) => self.change_access(change),
            Operation::Compact { revision } => Ok(self.compact(*revision)),
            // Judged once; nobody makes one of another.
            Operation::Judged(_) => Ok(Outcome::Outdated),
            Operation::Nested(part) => self.transact_nested(part),
            Operation::EtcdUrl { node_id, url } => self.note_etcd_url(*node_id, url.as_ref()),
            Operation::SetAlarm { alarm, is_on } => self.set_alarm(*alarm, *is_on),
        }?;
        let outcome = self.stamp_delete(operation, outcome)?;
        let is_retain = matches!(operation, Operation::Retain(_));
        self.trim(if is_retain { RETAIN_TRIMS } else { 0 })?;
        Ok(outcome)
    }

    /// The id of the next change of the command that is being applied.
    fn coming_change(&self) -> ChangeId {
        ChangeId { revision: self.coming_revision(), ordinal: self.command.next_ordinal }
    }

    /// The revision of the command that is being applied, once it has one.
    pub(super) fn coming_revision(&self) -> Revision {
        self.metadata.revision + u64::from(!self.command.has_revision)
    }

    /// The command takes a revision, if it has none yet.
    pub(super) fn take_revision(&mut self) {
        self.metadata.revision += u64::from(!self.command.has_revision);
        self.command.has_revision = true;
    }

    /// The command makes its next change.
    fn take_change(&mut self) -> ChangeId {
        let id = self.coming_change();
        self.take_revision();
        self.command.next_ordinal += 1;
        id
    }

    /// What tree 0 has of a key.
    pub(super) fn stored(&self, key: &[u8]) -> Result<Option<StoredRecord>, StorageError> {
        let stored = self.txn.get_stored(KV, key)?;
        stored.map(|bytes| layout::decode_record(bytes).map_err(bad)).transpose()
    }

    /// The same, unless it is a tombstone.
    pub(super) fn present(&self, key: &[u8]) -> Result<Option<StoredRecord>, StorageError> {
        Ok(self.stored(key)?.filter(|stored| !stored.is_deleted))
    }

    /// What tree 0 has of a key, without its value.
    pub(super) fn head(&self, key: &[u8]) -> Result<Option<StoredRecord>, StorageError> {
        let read = |mut head: &[u8]| layout::decode_record_head(&mut head).map_err(bad);
        self.txn.read_head(KV, key, read)?.transpose()
    }

    /// Puts a value, if the condition holds of what the key has. A lease that it names takes it
    /// ([`Batch::refuses`]).
    pub(super) fn put(
        &mut self,
        key: &Key,
        value: &Bytes,
        lifetime: Lifetime,
        condition: Condition,
    ) -> Result<Outcome, StorageError> {
        self.put_until(key, value, self.end_of(lifetime), condition, None)
    }

    /// The same, of what ends then; in an eventually consistent store the version has a stamp.
    pub(super) fn put_until(
        &mut self,
        key: &Key,
        value: &Bytes,
        end: End,
        condition: Condition,
        stamp: Option<&Stamp>,
    ) -> Result<Outcome, StorageError> {
        let ChangeId { revision, ordinal } = self.coming_change();
        let Batch { txn, metadata, change, .. } = self;
        let mut outcome = Outcome::None;
        let (mut former_end, mut was_deleted) = (End::Never, false);
        let kept = txn.replace(KV, key.as_bytes(), value, |present, head| {
            let stored =
                present.as_ref().map(|present| lend(key.as_bytes(), present)).transpose()?;
            let live = stored.as_ref().map(|(stored, _)| stored).filter(|it| !it.is_deleted);
            let current = live.map(|live| live.record.mod_revision);
            if !condition.holds(current) {
                outcome = Outcome::ConditionFailed { current, revision: metadata.revision };
                return Ok(false);
            }
            former_end = live.map_or(End::Never, |live| live.record.end);
            was_deleted = stored.is_some() && live.is_none();
            let create_revision = live.map_or(revision, |live| live.record.create_revision);
            let version = live.map_or(1, |live| live.record.version + 1);
            let value = Bytes::new();
            let record = Record { create_revision, mod_revision: revision, version, end, value };
            let made = StoredRecord { record, ordinal, is_deleted: false };
            let (bytes, len) = layout::encode_record_head(&made);
            head.extend_from_slice(&bytes[..len]);
            if let Some(stamp) = stamp {
                layout::add_stamp(head, stamp);
            }
            let replaced = stored.as_ref().map(|(stored, value)| (stored, value.clone()));
            change.encode(ChangeKind::Put, key.as_bytes(), replaced);
            outcome = Outcome::Put { revision, create_revision, version };
            Ok(true)
        })?;
        if let Outcome::Put { .. } = outcome {
            self.tombstones -= i64::from(was_deleted);
            let id = self.take_change();
            self.move_end(key.as_bytes(), former_end, end)?;
            self.log(id, kept)?;
        }
        Ok(outcome)
    }

    fn delete(&mut self, key: &Key, condition: Condition) -> Result<Outcome, StorageError> {
        let present = self.head(key.as_bytes())?.and_then(StoredRecord::live);
        let current = present.as_ref().map(|record| record.mod_revision);
        if !condition.holds(current) {
            return Ok(Outcome::ConditionFailed { current, revision: self.metadata.revision });
        }
        let count = u64::from(self.bury(ChangeKind::Delete, key.as_bytes())?);
        Ok(Outcome::Deleted { count, revision: self.metadata.revision })
    }

    /// Deletes the keys of a range; says how many there were.
    pub(super) fn delete_range(&mut self, range: &KeyRange) -> Result<u64, StorageError> {
        let extent = self.measure(range)?;
        let count = extent.count;
        if self.is_beyond_past(&extent) {
            self.take_revision();
            self.drop_ends(range)?;
            let removed = self.txn.delete_range(KV, range.clone())?;
            self.tombstones -= (removed - count) as i64;
            self.forget()?;
        } else if count > 0 {
            self.bury_range(range)?;
        }
        Ok(count)
    }

    /// Whether the past cannot hold so many changes.
    pub(super) fn is_beyond_past(&self, extent: &Extent) -> bool {
        let retention = &self.policy.retention;
        extent.count > retention.changes || extent.change_bytes > retention.bytes
    }

    /// How many records a range has, and how long their changes would be.
    pub(super) fn measure(&self, range: &KeyRange) -> Result<Extent, StorageError> {
        let mut extent = Extent::default();
        if range.is_empty() {
            return Ok(extent);
        }
        let damaged = self.txn.range(KV, range.clone())?.visit(|entry| {
            match layout::decode_record_head(&mut entry.head()) {
                Ok(stored) if stored.is_deleted => ControlFlow::Continue(()),
                Ok(_) => {
                    extent.count += 1;
                    extent.change_bytes += change_len(entry.key, entry.value_len());
                    ControlFlow::Continue(())
                }
                Err(damage) => ControlFlow::Break(damage),
            }
        })?;
        damaged.map_or(Ok(extent), |damage| Err(bad(damage)))
    }

    fn bury_range(&mut self, range: &KeyRange) -> Result<(), StorageError> {
        let mut bounds = Bounds::from(range.clone());
        loop {
            let range = self.txn.range(KV, bounds.clone())?;
            let keys: Vec<Bytes> = range.keys().take(RANGE_BATCH_KEYS).collect::<Result<_, _>>()?;
            let Some(last) = keys.last() else { return Ok(()) };
            bounds.start = Bound::Excluded(last.clone());
            for key in &keys {
                self.bury(ChangeKind::Delete, key)?;
            }
        }
    }

    /// Puts a tombstone in place of a record; says whether there was one.
    pub(super) fn bury(&mut self, why: ChangeKind, key: &[u8]) -> Result<bool, StorageError> {
        self.keep_stamp(key)?;
        let ChangeId { revision, ordinal } = self.coming_change();
        let Batch { txn, change, .. } = self;
        let mut former_end = None;
        let kept = txn.replace(KV, key, &[], |present, head| {
            let stored = present.as_ref().map(|present| lend(key, present)).transpose()?;
            let Some((stored, value)) = stored.filter(|(stored, _)| !stored.is_deleted) else {
                return Ok(false);
            };
            let (bytes, len) =
                layout::encode_record_head(&StoredRecord::tombstone(revision, ordinal));
            head.extend_from_slice(&bytes[..len]);
            former_end = Some(stored.record.end);
            change.encode(why, key, Some((&stored, value)));
            Ok(true)
        })?;
        let Some(former_end) = former_end else { return Ok(false) };
        self.tombstones += 1;
        let id = self.take_change();
        self.move_end(key, former_end, End::Never)?;
        self.log(id, kept)?;
        Ok(true)
    }

    /// Removes the tombstone that a delete left, if it is still there.
    pub(super) fn clear_away(&mut self, deleted: &Deleted) -> Result<(), StorageError> {
        let Deleted { id, key } = deleted;
        let found = self.head(key)?;
        let is_its = |it: StoredRecord| it.is_deleted && it.record.mod_revision == id.revision;
        if found.is_some_and(is_its) {
            self.txn.delete(KV, key)?;
            self.tombstones -= 1;
        }
        Ok(())
    }
}

/// The key of an operation that writes one.
fn only_key(operation: &Operation) -> Option<&Key> {
    match operation {
        Operation::Put { key, .. } | Operation::Delete { key, .. } => Some(key),
        _ => None,
    }
}

/// Decodes what a key has, and lends its value to the change that will hold it.
fn lend<'a>(
    key: &[u8],
    present: &'a Present<'_>,
) -> Result<(StoredRecord, Value<'a>), StorageError> {
    let mut near = present.head();
    let stored = layout::decode_record_head(&mut near).map_err(bad)?;
    if near.is_empty() && change::lies_near(key) && present.keep_body() {
        return Ok((stored, Value::Kept));
    }
    let far = present.body()?;
    match (near.is_empty(), far.is_empty()) {
        (_, true) => Ok((stored, Value::Near(near))),
        (true, false) => Ok((stored, Value::Far(far))),
        (false, false) => Err(bad(BadBytes("a record is cut in its value"))),
    }
}

/// What a write of a range is up to.
#[derive(Default)]
pub(super) struct Extent {
    pub count: u64,
    pub change_bytes: u64,
}
