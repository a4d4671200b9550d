//! The deadline index, and the expiry of records and leases.
//!
//! The `DEADLINES` tree orders everything that expires by its deadline, so a record or lease causes no work before it
//! is due. The tree has two sections:
//!
//! * records with a TTL, by the log clock ([`KvMetadata::clock_ms`](super::layout::KvMetadata));
//! * after [`LEASE_SECTION`], leases by the lease clock (`lease_clock`).
//!
//! A lease that was last renewed without the lease clock, or imported from etcd, is indexed in the first section. It
//! becomes due there when the log clock reaches its deadline, which is no later than when the lease clock does. If the
//! lease has not expired by the lease clock at that point, it is moved to the second section. Raising the protocol
//! level thus rewrites no index entries.
//!
//! Expiry is a log entry of its own, `Operation::Expire`, which the leader proposes when a deadline has passed. It
//! removes the record on every node alike, and takes a revision and records a change as a delete does. Reads never
//! check deadlines, so the state at a revision is the same whenever it is read. Writes do (`overdue`).
//!
//! A record expires at its own deadline, with a lease (`leases`), or never. [`Batch::update_expiry_indexes`] keeps the
//! deadline index and the index of lease keys consistent with the records.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::batch::Batch;
use super::change::ChangeKind;
use super::layout::{self, BadBytes, Due};
use super::lease_clock::LeaseClock;
use super::view::KvSnapshot;
use super::{DEADLINES, KV, LEASES, bad_value};
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::store::cursor::Bounds;
use crate::types::{EXPIRE_BATCH_KEYS, Expiry, KeyRange, Lease, LeaseId, Lifetime, Outcome};

/// The key prefix of the second section. It sorts after every key of the first section, whose ninth byte is 0 or 1.
pub(super) const LEASE_SECTION: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\x02";

/// Records whose expiry a range delete holds in memory at a time: 1 MiB with the longest keys.
const UNINDEX_BATCH_KEYS: usize = 256;

/// The bounds of the two sections.
const SECTIONS: [fn() -> Bounds; 2] = [
    || Bounds { start: Bound::Unbounded, end: Bound::Excluded(Bytes::from_static(LEASE_SECTION)) },
    || Bounds { start: Bound::Included(Bytes::from_static(LEASE_SECTION)), end: Bound::Unbounded },
];

/// An entry of the index. Entries expire in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Deadline {
    /// When the entry must be processed, by the log clock.
    due_ms: u64,
    subject: Subject,
    /// When the subject expires, by the log clock. Later than `due_ms` only for a lease that has to move to the second
    /// section.
    expires_ms: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Record(Bytes),
    Lease(LeaseId),
}

impl Deadline {
    fn decode(key: &Bytes, clock: LeaseClock) -> Result<Deadline, StorageError> {
        let in_lease_section = key.strip_prefix(LEASE_SECTION);
        let (stored_ms, due) =
            layout::split_deadline(in_lease_section.unwrap_or(key)).map_err(bad_value)?;
        let (subject, expires_ms) = match due {
            Due::Record(record) => (Subject::Record(key.slice_ref(record)), stored_ms),
            Due::Lease(id) => (Subject::Lease(id), clock.to_log_ms(stored_ms)),
        };
        let due_ms = if in_lease_section.is_some() { expires_ms } else { stored_ms };
        Ok(Deadline { due_ms, subject, expires_ms })
    }
}

impl KvSnapshot {
    /// Returns when the next `Operation::Expire` has work to do, by the log clock.
    pub fn next_deadline_ms(&self) -> Result<Option<u64>, StorageError> {
        self.next_deadline_with_grace_ms(0)
    }

    /// Returns when the next `Operation::ExpireWithGrace` with this grace period has work to do, by the log clock.
    pub fn next_deadline_with_grace_ms(&self, grace_ms: u64) -> Result<Option<u64>, StorageError> {
        Ok(self.first_deadlines(grace_ms)?.iter().map(|deadline| deadline.due_ms).min())
    }

    /// Returns when the next lease expires, by the log clock. Only the first entry of each section is examined, so a
    /// lease that follows a record in the first section is not found.
    pub fn next_lease_deadline_ms(&self) -> Result<Option<u64>, StorageError> {
        let first = self.first_deadlines(0)?;
        let leases = first.iter().filter(|first| matches!(first.subject, Subject::Lease(_)));
        Ok(leases.map(|lease| lease.expires_ms).min())
    }

    /// Returns the log clock.
    pub fn clock_ms(&self) -> u64 {
        self.metadata.clock_ms
    }

    /// Returns the first entry of each section.
    fn first_deadlines(&self, grace_ms: u64) -> Result<Vec<Deadline>, StorageError> {
        let keys =
            |section: &fn() -> Bounds| self.snapshot.range(DEADLINES, section()).keys().next();
        let first = SECTIONS.iter().filter_map(keys);
        first.map(|key| Deadline::decode(&key?, self.lease_clock()?.delayed(grace_ms))).collect()
    }
}

impl Batch<'_> {
    /// Removes what is due, in one revision, until [`EXPIRE_BATCH_KEYS`] keys are gone. A lease is always removed
    /// whole, and only if it is overdue by `grace_ms`.
    pub(super) fn expire(&mut self, grace_ms: u64) -> Result<Outcome, StorageError> {
        let (mut keys, mut leases) = (0, 0);
        let due = self.due_deadlines(grace_ms)?;
        self.read_ahead_keys(due.iter().filter_map(|deadline| match &deadline.subject {
            Subject::Record(key) => Some(&key[..]),
            Subject::Lease(_) => None,
        }));
        for Deadline { subject, expires_ms, .. } in due {
            if keys >= EXPIRE_BATCH_KEYS as u64 {
                break;
            }
            match subject {
                Subject::Record(key) => {
                    if !self.replace_with_tombstone(ChangeKind::Expire, &key)? {
                        return Err(bad_value(BadBytes("a deadline refers to a missing record")));
                    }
                    keys += 1;
                }
                Subject::Lease(id) if expires_ms > self.metadata.clock_ms => {
                    let lease = self.indexed_lease(id)?;
                    self.unindex_lease(&lease)?;
                    self.index_lease(&lease)?;
                }
                Subject::Lease(id) => {
                    keys += self.remove_lease(id, ChangeKind::Expire)?;
                    leases += 1;
                }
            }
        }
        Ok(Outcome::Expired { keys, leases, revision: self.metadata.revision })
    }

    /// Returns the first [`EXPIRE_BATCH_KEYS`] entries that are due, from both sections.
    fn due_deadlines(&self, grace_ms: u64) -> Result<Vec<Deadline>, StorageError> {
        let (clock, mut due) = (self.lease_clock()?.delayed(grace_ms), Vec::new());
        for section in SECTIONS {
            for key in self.txn.range(DEADLINES, section())?.keys().take(EXPIRE_BATCH_KEYS) {
                let deadline = Deadline::decode(&key?, clock)?;
                if deadline.due_ms > self.metadata.clock_ms {
                    break;
                }
                due.push(deadline);
            }
        }
        due.sort_unstable();
        due.truncate(EXPIRE_BATCH_KEYS);
        Ok(due)
    }

    /// Adds a stored lease to the index.
    pub(super) fn index_lease(&mut self, lease: &Lease) -> Result<(), StorageError> {
        let key = layout::deadline_key(lease.expires_at_ms, Due::Lease(lease.id));
        let section = if self.metadata.has_lease_clock() { LEASE_SECTION } else { &[] };
        self.txn.put(DEADLINES, &[section, &key].concat(), &[]).map(drop)
    }

    /// Removes a stored lease from the section that has it.
    pub(super) fn unindex_lease(&mut self, lease: &Lease) -> Result<(), StorageError> {
        let key = layout::deadline_key(lease.expires_at_ms, Due::Lease(lease.id));
        if !self.txn.delete(DEADLINES, &[LEASE_SECTION, &key].concat())? {
            self.txn.delete(DEADLINES, &key)?;
        }
        Ok(())
    }

    /// Returns when a record that is written now expires.
    pub(super) fn expiry_for(&self, lifetime: Lifetime) -> Expiry {
        match lifetime {
            Lifetime::Unbounded => Expiry::Never,
            Lifetime::Ttl { ms } => Expiry::At { ms: self.metadata.clock_ms.saturating_add(ms) },
            Lifetime::Lease(id) => Expiry::WithLease(id),
        }
    }

    /// Returns the wanted keys among the first `max_deadlines` that have passed.
    pub(super) fn overdue_keys(
        &self,
        max_deadlines: usize,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<Bytes>, StorageError> {
        let (mut keys, mut examined) = (Vec::new(), 0);
        let stopped = self.txn.range(DEADLINES, SECTIONS[0]())?.visit(|entry| {
            examined += 1;
            match layout::split_deadline(entry.key) {
                Err(error) => return ControlFlow::Break(Err(bad_value(error))),
                Ok((ms, _)) if ms > self.metadata.clock_ms || examined > max_deadlines => {
                    return ControlFlow::Break(Ok(()));
                }
                Ok((_, Due::Record(key))) if is_wanted(key) => {
                    keys.push(Bytes::copy_from_slice(key))
                }
                Ok(_) => {}
            }
            ControlFlow::Continue(())
        })?;
        stopped.transpose().map(|_| keys)
    }

    /// Updates the indexes when the expiry of a record changes.
    pub(super) fn update_expiry_indexes(
        &mut self,
        key: &[u8],
        before: Expiry,
        after: Expiry,
    ) -> Result<(), StorageError> {
        if before == after {
            return Ok(());
        }
        match before {
            Expiry::Never => {}
            Expiry::At { ms } => {
                self.txn.delete(DEADLINES, &layout::deadline_key(ms, Due::Record(key)))?;
            }
            Expiry::WithLease(id) => self.detach_key(id, key)?,
        }
        match after {
            Expiry::Never => {}
            Expiry::At { ms } => {
                self.txn.put(DEADLINES, &layout::deadline_key(ms, Due::Record(key)), &[])?;
            }
            Expiry::WithLease(id) => self.attach_key(id, key)?,
        }
        Ok(())
    }

    /// Removes from the indexes the records of a range that is about to be deleted.
    pub(super) fn unindex_range(&mut self, range: &KeyRange) -> Result<(), StorageError> {
        if self.txn.len(DEADLINES)? == 0 && self.txn.len(LEASES)? == 0 {
            return Ok(());
        }
        let mut bounds = Bounds::from(range.clone());
        loop {
            let mut batch: Vec<(Bytes, Expiry)> = Vec::new();
            let visit = |entry: EntryRef<'_>| {
                let stored = match layout::decode_record_head(&mut entry.head()) {
                    Ok(stored) => stored,
                    Err(error) => return ControlFlow::Break(Err(bad_value(error))),
                };
                if stored.record.end != Expiry::Never {
                    batch.push((Bytes::copy_from_slice(entry.key), stored.record.end));
                }
                match batch.len() < UNINDEX_BATCH_KEYS {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(Ok(())),
                }
            };
            let stopped = self.txn.range(KV, bounds.clone())?.visit(visit)?;
            for (key, expiry) in &batch {
                self.update_expiry_indexes(key, *expiry, Expiry::Never)?;
            }
            match (stopped, batch.pop()) {
                (Some(Err(error)), _) => return Err(error),
                (Some(Ok(())), Some((last, _))) => bounds.start = Bound::Excluded(last),
                _ => return Ok(()),
            }
        }
    }
}
