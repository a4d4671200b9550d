//! A data directory made of a snapshot of etcd, for a cluster that begins with it.
//!
//! ```text
//! bucket  holds                                          what becomes of it
//! key     all changes since the last compaction          the last one of each key is its record
//! meta    how far etcd compacted                         with the last change: the store's revision
//! lease   leases, with what they were granted for        leases that begin anew
//! auth    whether one had to sign in                     it is told, so that somebody makes users
//! ```
//!
//! Members, alarms, users and roles stay behind. Changes stand in order of time, and the store wants records in order of keys:
//! `newest` sorts the keys, and a value is read when it is written.
//!
//! Revisions go on where etcd was, so that clients that watched there can go on here. What was before counts as
//! compacted.
//!
//! Leases begin anew when the node starts, however long after the restore that is (`hold_clock`).

mod misfits;

use std::collections::BTreeMap;
use std::io::{Read, Seek};
use std::sync::Arc;

pub use self::misfits::Misfits;
use self::misfits::{MOST_SHOWN_BYTES, shown, too_long};
use super::file;
use super::making::Making;
use super::newest::{Found, InOrder, Newest};
use super::restore::{NewNode, RestoreError, claim, settle};
use crate::storage::bolt::read::{BoltError, BoltFile, Span};
use crate::storage::bolt::{self, KEY_AT_MOST, KeyValue, locate_key};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::kv::layout::{self, Due, KvMetadata, StoredRecord};
use crate::storage::kv::{self, DEADLINES, KV, KvSnapshot, LEASE_KEYS, LEASES, hold_clock};
use crate::storage::store::StoreOptions;
use crate::types::{
    DEFAULT_MAX_VALUE_BYTES, ETCD_MAX_TTL_S, End, FIRST_LEVEL, Lease, LeaseId, LogId,
    MAX_KEY_BYTES, MAX_LEASE_KEYS, MAX_LEASES, NEWEST_LEVEL, Record, Revision,
};

/// Bytes of records after which a commit is made, and leases.
const COMMIT_BYTES: usize = 256 * 1024;
const COMMIT_LEASES: usize = 4_096;

/// How much more than its value an encoded [`KeyValue`] has: the key, and numbers with their tags.
const MOST_BESIDE_VALUE: usize = MAX_KEY_BYTES + 64;

/// Where the log of the new cluster begins. Its first two entries, as any cluster has them, are in the state.
const FOUNDED: LogId = LogId { term: 0, index: 1 };

/// What was taken over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FromEtcd {
    pub revision: Revision,
    pub keys: u64,
    pub leases: u64,
    /// Whether one had to sign in to that etcd. Nobody has to here.
    pub had_users: bool,
    /// Whether the file ends with a checksum. Without one a changed value goes unnoticed.
    pub has_sum: bool,
}

/// Why a snapshot of etcd cannot be taken over.
#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    #[error(transparent)]
    File(#[from] BoltError),
    #[error("it is a backup of ConureDB: `conure-db restore --from` takes it")]
    OfConure,
    #[error(
        "there is no place here for {0}. Delete this in etcd, or make it smaller, then `etcdctl compact` its revision and save \
         again"
    )]
    Misfits(Misfits),
}

impl From<BoltError> for RestoreError {
    fn from(error: BoltError) -> RestoreError {
        EtcdError::File(error).into()
    }
}

/// Makes a data directory of a snapshot of etcd, in an empty one. After an error it is as empty as it was.
pub fn restore_etcd(
    disk: &Arc<dyn Disk>,
    options: StoreOptions,
    node: &NewNode,
    mut snapshot: impl Read + Seek,
) -> Result<FromEtcd, RestoreError> {
    claim(disk)?;
    let failed = |source| BoltError::Read { offset: 0, source };
    if file::is_one(&mut snapshot).map_err(failed)? {
        return Err(EtcdError::OfConure.into());
    }
    let mut file = BoltFile::open(snapshot)?;
    let has_sum = file.check_sum()?;
    settle(disk, node, || {
        let sorted = sort(disk, &mut file)?;
        let had_users = had_users(&mut file)?;
        let mut taking = Taking {
            leases: leases(&mut file)?,
            making: Making::begin(disk, options, 0)?,
            file,
            revision: sorted.revision,
            keys: 0,
            misfits: sorted.misfits,
        };
        taking.take_keys(sorted.keys)?;
        taking.take_leases(node.now_ms)?;
        taking.finish(node)?;
        let Taking { making, leases, revision, keys, .. } = taking;
        making.place()?;
        let is_eventual = false;
        Ok((
            FromEtcd { revision, keys, leases: leases.len() as u64, had_users, has_sum },
            is_eventual,
        ))
    })
}

fn damaged(at: Span, what: &'static str) -> BoltError {
    BoltError::Damaged { offset: at.offset, what }
}

/// The keys in their order, the last revision, and the keys that are too long.
struct Sorted {
    keys: InOrder,
    revision: Revision,
    misfits: Misfits,
}

/// A revision and what follows it: '_' and which of its changes it is.
fn split_change(id: &[u8]) -> Option<(Revision, u32, &[u8])> {
    let (revision, rest) = id.split_first_chunk()?;
    let (ordinal, rest) = rest.strip_prefix(b"_")?.split_first_chunk()?;
    let ordinal = u64::from_be_bytes(*ordinal).try_into().ok()?;
    Some((u64::from_be_bytes(*revision), ordinal, rest))
}

fn sort<F: Read + Seek>(
    disk: &Arc<dyn Disk>,
    file: &mut BoltFile<F>,
) -> Result<Sorted, RestoreError> {
    let mut newest = Newest::new(disk)?;
    let mut misfits = Misfits::default();
    // That of an etcd to which nobody has written.
    let mut revision = 1;
    let mut changes = file.bucket(b"key")?.ok_or(BoltError::Foreign)?;
    while let Some(change) = changes.next()? {
        let at = change.value;
        let (id, ordinal, kind) =
            split_change(&change.key).ok_or(damaged(at, "a change has no revision"))?;
        revision = revision.max(id);
        let begin = Span { bytes: at.bytes.min(KEY_AT_MOST as u32), ..at };
        let located = locate_key(changes.file().read(begin)?);
        let located =
            located.filter(|(before, len)| before.saturating_add(*len) <= at.bytes.into());
        let (before, len) = located.ok_or(damaged(at, "a change has no key"))?;
        let is_long = len > MAX_KEY_BYTES as u64;
        let bytes = if is_long { MOST_SHOWN_BYTES as u32 + 1 } else { len as u32 };
        let key = changes.file().read(Span { offset: at.offset + before, bytes })?;
        if is_long {
            misfits.add(format!("{} of {len} bytes (at most {MAX_KEY_BYTES})", shown(key)));
            continue;
        }
        let bytes = if kind == b"t" { 0 } else { at.bytes };
        newest.push(key, Found { offset: at.offset, bytes, ordinal })?;
    }
    // After a compaction the last changes may be gone, if they were deletes.
    let mut bucket = file.bucket(b"meta")?.ok_or(BoltError::Foreign)?;
    while let Some(entry) = bucket.next()? {
        if matches!(&entry.key[..], b"scheduledCompactRev" | b"finishedCompactRev") {
            let compacted = split_change(bucket.file().read(entry.value)?).map(|(id, ..)| id);
            revision = revision.max(compacted.ok_or(damaged(entry.value, "no revision"))?);
        }
    }
    Ok(Sorted { keys: newest.in_order()?, revision, misfits })
}

fn had_users<F: Read + Seek>(file: &mut BoltFile<F>) -> Result<bool, BoltError> {
    let Some(mut bucket) = file.bucket(b"auth")? else { return Ok(false) };
    while let Some(entry) = bucket.next()? {
        if entry.key == b"authEnabled" {
            return Ok(bucket.file().read(entry.value)? == [1]);
        }
    }
    Ok(false)
}

fn leases<F: Read + Seek>(file: &mut BoltFile<F>) -> Result<BTreeMap<LeaseId, Lease>, EtcdError> {
    let mut leases = BTreeMap::new();
    let Some(mut entries) = file.bucket(b"lease")? else { return Ok(leases) };
    while let Some(entry) = entries.next()? {
        let stored = bolt::Lease::read(entries.file().read(entry.value)?);
        let lease = stored.and_then(|lease| Some((LeaseId::new(lease.id as u64)?, lease.ttl)));
        let (id, ttl_s) = lease.ok_or(damaged(entry.value, "a lease cannot be read"))?;
        let ttl_ms = ttl_s.clamp(1, ETCD_MAX_TTL_S) as u64 * 1_000;
        leases.insert(id, Lease { id, ttl_ms, expires_at_ms: 0, keys: 0 });
        if leases.len() as u64 > MAX_LEASES {
            let mut misfits = Misfits::default();
            misfits.add(format!("more than {MAX_LEASES} leases"));
            misfits.check()?;
        }
    }
    Ok(leases)
}

/// A store that is being filled.
struct Taking<F> {
    file: BoltFile<F>,
    making: Making,
    revision: Revision,
    keys: u64,
    leases: BTreeMap<LeaseId, Lease>,
    misfits: Misfits,
}

impl<F: Read + Seek> Taking<F> {
    /// Writes the records, each commit some of them.
    fn take_keys(&mut self, mut keys: InOrder) -> Result<(), RestoreError> {
        loop {
            let mut txn = self.making.store.begin();
            // Behind the records: what is put in order into one tree, and not into two by turns, packs it.
            let mut attached = Vec::new();
            let mut bytes = 0;
            while bytes < COMMIT_BYTES {
                let Some((key, found)) = keys.next()? else { break };
                bytes += key.len() + found.bytes as usize;
                let at = Span { offset: found.offset, bytes: found.bytes };
                if found.bytes as usize > DEFAULT_MAX_VALUE_BYTES + MOST_BESIDE_VALUE {
                    self.misfits.add(too_long(&key, found.bytes as usize));
                    continue;
                }
                let read = KeyValue::read(self.file.read(at)?);
                let record = read.filter(|read| read.key == key);
                let record = record.and_then(|read| record_of(&read, self.revision));
                let mut record = record.ok_or(damaged(at, "a record cannot be read"))?;
                if record.value.len() > DEFAULT_MAX_VALUE_BYTES {
                    self.misfits.add(too_long(&key, record.value.len()));
                    continue;
                }
                if let End::WithLease(id) = record.end {
                    match self.leases.get_mut(&id) {
                        Some(lease) => {
                            lease.keys += 1;
                            attached.push(layout::lease_key(id, &key));
                        }
                        // It ended, and its keys with it but for this one: etcd has it stay.
                        None => record.end = End::Never,
                    }
                }
                if !self.misfits.is_empty() {
                    continue; // to name the others
                }
                let value = std::mem::take(&mut record.value);
                let stored = StoredRecord { record, ordinal: found.ordinal, is_deleted: false };
                let (head, len) = layout::encode_record_head(&stored);
                txn.put_parts(KV, &key, &head[..len], &value)?;
                self.keys += 1;
            }
            for key in attached {
                txn.put(LEASE_KEYS, &key, &[])?;
            }
            txn.commit()?;
            self.making.bound_memory()?;
            if bytes == 0 {
                return Ok(());
            }
        }
    }

    /// Writes the leases, as if they were granted now.
    fn take_leases(&mut self, now_ms: u64) -> Result<(), RestoreError> {
        for lease in self.leases.values_mut() {
            lease.expires_at_ms = now_ms + lease.ttl_ms;
            if lease.keys > MAX_LEASE_KEYS {
                let Lease { id, keys, .. } = lease;
                self.misfits.add(format!("lease {id} with {keys} keys (at most {MAX_LEASE_KEYS})"));
            }
        }
        self.misfits.check()?;
        let leases: Vec<&Lease> = self.leases.values().collect();
        for leases in leases.chunks(COMMIT_LEASES) {
            let mut txn = self.making.store.begin();
            for lease in leases {
                txn.put(LEASES, &layout::encode_lease_id(lease.id), &layout::encode_lease(lease))?;
            }
            for lease in leases {
                let due = layout::deadline_key(lease.expires_at_ms, Due::Lease(lease.id));
                txn.put(DEADLINES, &due, &[])?;
            }
            txn.commit()?;
            self.making.bound_memory()?;
        }
        Ok(())
    }

    /// Writes what a store says of itself, and makes all of it durable.
    fn finish(&mut self, node: &NewNode) -> Result<(), StorageError> {
        let mut metadata = KvMetadata {
            applied: Some(FOUNDED),
            raised: NEWEST_LEVEL - FIRST_LEVEL,
            revision: self.revision,
            clock_ms: node.now_ms,
            ..KvMetadata::default()
        };
        metadata.trim_to(self.revision);
        let mut txn = self.making.store.begin();
        let membership = [&layout::encode_log_id(FOUNDED)[..], &node.membership].concat();
        txn.put(kv::SYSTEM, kv::MEMBERSHIP, &membership)?;
        hold_clock(&mut txn, node.now_ms)?;
        metadata.put(&mut txn);
        txn.commit()?;
        KvSnapshot::new(self.making.store.snapshot()).check()?;
        self.making.checkpoint()
    }
}

/// A record, if its numbers can be those of one in a store of this revision.
fn record_of(read: &KeyValue, revision: Revision) -> Option<Record> {
    let create_revision = u64::try_from(read.create_revision).ok()?;
    let mod_revision = u64::try_from(read.mod_revision).ok()?;
    let version = u64::try_from(read.version).ok()?;
    let is_possible = (1..=mod_revision).contains(&create_revision) && mod_revision <= revision;
    let end = LeaseId::new(read.lease as u64).map_or(End::Never, End::WithLease);
    let value = read.value.clone();
    is_possible.then_some(Record { create_revision, mod_revision, version, end, value })
}

#[cfg(test)]
mod tests;
