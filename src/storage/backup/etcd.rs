//! Import of an etcd snapshot into the data directory of a new cluster.
//!
//! ```text
//! bucket  contents                                 use
//! key     all changes since the last compaction    the last change of each key becomes its record
//! meta    the compacted revision                   with the last change, gives the store's revision
//! lease   leases and their granted TTLs            leases restart with their full TTL
//! auth…   users, roles, and whether they apply     see `accounts`
//! conure… ConureDB's own users and key deadlines   see `extension`
//! ```
//!
//! Members and alarms are not imported. etcd orders changes by revision and the store is filled in key
//! order, so `external_sort` sorts the keys first, and each value is read when its record is written.
//!
//! Revisions continue from etcd's, so that watches can resume. Earlier revisions count as compacted. Lease TTLs start
//! when the node starts, however much time has passed since the restore (`pause_log_clock`).

mod accounts;
mod extension;
mod fingerprint;
mod keys;
mod limits;
mod members;

use std::collections::BTreeMap;
use std::io::{Read, Seek};
use std::sync::Arc;

pub use self::accounts::Accounts;
pub use self::fingerprint::fingerprint;
use self::keys::sort_keys;
pub use self::limits::LimitViolations;
use self::limits::describe_large_value;
pub use self::members::read_members;
use super::file;
use super::restore::{NewNode, RestoreError, initialize_directory, prepare_directory};
use super::staging::StagingStore;
use crate::storage::bolt::read::{BoltError, BoltFile, Span};
use crate::storage::bolt::{self, KeyValue};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::kv::layout::{self, Due, KvMetadata, StoredRecord};
use crate::storage::kv::{
    self, DEADLINES, KV, KvSnapshot, LEASE_KEYS, LEASES, SavedBytes, ValueEncoder, pause_log_clock,
};
use crate::storage::migrate::formats::Formats;
use crate::storage::migrate::{Rules, encode_level};
use crate::storage::store::StoreOptions;
use crate::types::{
    ClusterId, Compression, ETCD_MAX_TTL_S, Expiry, Lease, LeaseId, LogId, MAX_KEY_BYTES,
    MAX_LEASE_KEYS, MAX_LEASES, NEWEST_LEVEL, NodeId, Record, Revision,
};

/// Batch sizes: bytes of records per commit, and leases per commit.
const COMMIT_BYTES: usize = 256 * 1024;
const COMMIT_LEASES: usize = 4_096;

/// The largest value that a node can be configured to accept.
const MAX_VALUE_BYTES: usize = 64 << 20;

/// Maximum size of an encoded [`KeyValue`] without its value: the key, and the numbers with their tags.
const MAX_RECORD_OVERHEAD_BYTES: usize = MAX_KEY_BYTES + 64;

/// The log id that the imported store records as applied. It already includes the two entries, at indexes 0 and 1, with
/// which every cluster begins.
const BOOTSTRAP_LOG_ID: LogId = LogId { term: 0, index: 1 };

/// The options of an import.
#[derive(Debug, Clone, Default)]
pub struct EtcdImportOptions {
    pub store: StoreOptions,
    /// The members that the first membership lists, if the node is not alone.
    pub members: Vec<NodeId>,
    /// Whether users and roles are imported.
    pub with_accounts: bool,
    pub compression: Compression,
}

/// Summary of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FromEtcd {
    pub revision: Revision,
    pub keys: u64,
    pub leases: u64,
    /// Whether etcd had authentication enabled.
    pub had_users: bool,
    /// Whether the file ends with a checksum. Without one, a corrupt value is not detected.
    pub has_sum: bool,
}

/// An error while importing an etcd snapshot.
#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    #[error(transparent)]
    File(#[from] BoltError),
    #[error(
        "the file is a ConureDB backup, not an etcd snapshot; restore it with `conure-db restore --from`"
    )]
    OfConure,
    /// Keys, values or leases exceed ConureDB's limits.
    #[error(
        "the data exceeds ConureDB's limits: {0}. Delete or shrink these in etcd, then save a new snapshot"
    )]
    Misfits(LimitViolations),
}

impl From<BoltError> for RestoreError {
    fn from(error: BoltError) -> RestoreError {
        EtcdError::File(error).into()
    }
}

/// Imports an etcd snapshot into an empty data directory. After an error the directory is empty again.
pub fn import_etcd(
    disk: &Arc<dyn Disk>,
    options: EtcdImportOptions,
    node: &NewNode,
    mut snapshot: impl Read + Seek,
) -> Result<(FromEtcd, Accounts), RestoreError> {
    let EtcdImportOptions { store: options, members, with_accounts, compression } = options;
    prepare_directory(disk)?;
    let read_error = |source| BoltError::Read { offset: 0, source };
    if file::is_backup(&mut snapshot).map_err(read_error)? {
        return Err(EtcdError::OfConure.into());
    }
    let mut file = BoltFile::open(snapshot)?;
    let has_checksum = file.verify_checksum()?;
    initialize_directory(disk, node, || {
        let own = extension::read(&mut file)?;
        let sorted = sort_keys(disk, &mut file, own.as_ref().map_or(0, |own| own.revision))?;
        let had_users =
            is_auth_enabled(&mut file)? || own.as_ref().is_some_and(|own| !own.access.is_open());
        let accounts = match &own {
            _ if !with_accounts => Accounts::default(),
            Some(own) => Accounts { access: own.access.clone(), ..Accounts::default() },
            None => Accounts::read(&mut file, had_users)?,
        };
        let clock_ms = own.as_ref().map_or(node.now_ms, |own| {
            node.now_ms.saturating_add_signed(own.clock_ahead_ms).max(own.clock_ms)
        });
        let mut importer = Importer {
            leases: read_leases(&mut file)?,
            staging: StagingStore::begin(disk, options, 0)?,
            file,
            revision: sorted.revision,
            keys: 0,
            violations: sorted.violations,
        };
        importer.import_keys(sorted.keys, compression)?;
        importer.import_leases(clock_ms)?;
        if let Some(own) = &own {
            importer.import_quotas(own)?;
            importer.import_deadlines()?;
        }
        importer.finish(node, &members, clock_ms, &accounts)?;
        let Importer { staging, leases, revision, keys, .. } = importer;
        staging.move_into_place()?;
        let is_eventual = false;
        let leases = leases.len() as u64;
        let summary = FromEtcd { revision, keys, leases, had_users, has_sum: has_checksum };
        Ok(((summary, accounts), is_eventual))
    })
}

/// Converts only the users and roles of a snapshot that etcd has written.
pub fn read_accounts(snapshot: impl Read + Seek) -> Result<Accounts, RestoreError> {
    let mut file = BoltFile::open(snapshot)?;
    let is_enabled = is_auth_enabled(&mut file)?;
    Ok(Accounts::read(&mut file, is_enabled)?)
}

fn corrupt(span: Span, what: &'static str) -> BoltError {
    BoltError::Damaged { offset: span.offset, what }
}

fn is_auth_enabled<F: Read + Seek>(file: &mut BoltFile<F>) -> Result<bool, BoltError> {
    let Some(mut bucket) = file.bucket(b"auth")? else { return Ok(false) };
    while let Some(entry) = bucket.next()? {
        if entry.key == b"authEnabled" {
            return Ok(bucket.file().read(entry.value)? == [1]);
        }
    }
    Ok(false)
}

fn read_leases<F: Read + Seek>(
    file: &mut BoltFile<F>,
) -> Result<BTreeMap<LeaseId, Lease>, EtcdError> {
    let mut leases = BTreeMap::new();
    let Some(mut entries) = file.bucket(b"lease")? else { return Ok(leases) };
    while let Some(entry) = entries.next()? {
        let stored = bolt::Lease::read(entries.file().read(entry.value)?);
        let lease = stored.and_then(|lease| Some((LeaseId::new(lease.id as u64)?, lease.ttl)));
        let (id, ttl_s) = lease.ok_or(corrupt(entry.value, "a lease cannot be decoded"))?;
        let ttl_ms = ttl_s.clamp(1, ETCD_MAX_TTL_S) as u64 * 1_000;
        leases.insert(id, Lease { id, ttl_ms, expires_at_ms: 0, keys: 0 });
        if leases.len() as u64 > MAX_LEASES {
            let mut violations = LimitViolations::default();
            violations.add(format!("more than {MAX_LEASES} leases"));
            violations.check()?;
        }
    }
    Ok(leases)
}

/// An import in progress.
struct Importer<F> {
    file: BoltFile<F>,
    staging: StagingStore,
    revision: Revision,
    keys: u64,
    leases: BTreeMap<LeaseId, Lease>,
    violations: LimitViolations,
}

impl<F: Read + Seek> Importer<F> {
    /// Writes the records in batches, one commit each.
    fn import_keys(
        &mut self,
        mut keys: keys::LiveKeys,
        compression: Compression,
    ) -> Result<(), RestoreError> {
        let mut encoder = ValueEncoder::with_dictionary(compression, None);
        loop {
            let mut txn = self.staging.store.begin();
            // Write the lease index after the records of the batch: inserting sequentially into one tree at a time
            // leaves its pages full.
            let mut lease_index_keys = Vec::new();
            txn.set_format(Formats::NEWEST.store);
            let (mut bytes, mut saved) = (0, SavedBytes::default());
            while bytes < COMMIT_BYTES {
                let Some((key, location)) = keys.next()? else { break };
                bytes += key.len() + location.bytes as usize;
                let span = Span { offset: location.offset, bytes: location.bytes };
                if location.bytes as usize > MAX_VALUE_BYTES + MAX_RECORD_OVERHEAD_BYTES {
                    self.violations.add(describe_large_value(&key, location.bytes as usize));
                    continue;
                }
                let decoded = KeyValue::read(self.file.read(span)?);
                let record = decoded.filter(|decoded| decoded.key == key);
                let record = record.and_then(|decoded| convert_record(&decoded, self.revision));
                let mut record = record.ok_or(corrupt(span, "a record cannot be decoded"))?;
                if record.value.len() > MAX_VALUE_BYTES {
                    self.violations.add(describe_large_value(&key, record.value.len()));
                    continue;
                }
                if let Expiry::WithLease(id) = record.end {
                    match self.leases.get_mut(&id) {
                        Some(lease) => {
                            lease.keys += 1;
                            lease_index_keys.push(layout::lease_key(id, &key));
                        }
                        // etcd also keeps a key whose lease is missing.
                        None => record.end = Expiry::Never,
                    }
                }
                if !self.violations.is_empty() {
                    continue; // keep scanning, to report the other violations
                }
                let value = std::mem::take(&mut record.value);
                let stored = StoredRecord {
                    record,
                    ordinal: location.ordinal,
                    is_deleted: false,
                    authorship: None,
                };
                let (body, plain_len) = encoder.encode(&value, Rules::at(NEWEST_LEVEL), &mut saved);
                let mut head = Vec::new();
                layout::append_head(&mut head, &stored, None, plain_len);
                txn.put_parts(KV, &key, &head, body)?;
                self.keys += 1;
            }
            saved.add_to_store(&mut txn)?;
            for key in lease_index_keys {
                txn.put(LEASE_KEYS, &key, &[])?;
            }
            txn.commit()?;
            self.staging.checkpoint_if_needed()?;
            if bytes == 0 {
                return Ok(());
            }
        }
    }

    /// Writes the leases, as if they were granted now.
    fn import_leases(&mut self, now_ms: u64) -> Result<(), RestoreError> {
        for lease in self.leases.values_mut() {
            lease.expires_at_ms = now_ms + lease.ttl_ms;
            if lease.keys > MAX_LEASE_KEYS {
                let Lease { id, keys, .. } = lease;
                self.violations
                    .add(format!("lease {id} with {keys} keys (at most {MAX_LEASE_KEYS})"));
            }
        }
        self.violations.check()?;
        let leases: Vec<&Lease> = self.leases.values().collect();
        for leases in leases.chunks(COMMIT_LEASES) {
            let mut txn = self.staging.store.begin();
            for lease in leases {
                txn.put(LEASES, &layout::encode_lease_id(lease.id), &layout::encode_lease(lease))?;
            }
            for lease in leases {
                let due = layout::deadline_key(lease.expires_at_ms, Due::Lease(lease.id));
                txn.put(DEADLINES, &due, &[])?;
            }
            txn.commit()?;
            self.staging.checkpoint_if_needed()?;
        }
        Ok(())
    }

    /// Writes the metadata and makes the store durable.
    fn finish(
        &mut self,
        node: &NewNode,
        members: &[NodeId],
        clock_ms: u64,
        accounts: &Accounts,
    ) -> Result<(), StorageError> {
        let mut metadata = KvMetadata {
            applied: Some(BOOTSTRAP_LOG_ID),
            raised: encode_level(NEWEST_LEVEL),
            revision: self.revision,
            clock_ms,
            ..KvMetadata::default()
        };
        metadata.trim_to(self.revision);
        let mut txn = self.staging.store.begin();
        let membership = [&layout::encode_log_id(BOOTSTRAP_LOG_ID)[..], &node.membership].concat();
        txn.put(kv::SYSTEM, kv::MEMBERSHIP, &membership)?;
        kv::store_access(&mut txn, &accounts.access)?;
        kv::incarnations::record_membership(&mut txn, members)?;
        kv::add_ancestor(&mut txn, ClusterId::NONE)?;
        pause_log_clock(&mut txn, clock_ms)?;
        metadata.put(&mut txn);
        txn.commit()?;
        KvSnapshot::new(self.staging.store.snapshot()).check()?;
        self.staging.checkpoint()
    }
}

/// Converts a record. Returns `None` if its revisions are impossible in a store at `revision`.
fn convert_record(decoded: &KeyValue, revision: Revision) -> Option<Record> {
    let create_revision = u64::try_from(decoded.create_revision).ok()?;
    let mod_revision = u64::try_from(decoded.mod_revision).ok()?;
    let version = u64::try_from(decoded.version).ok()?;
    let is_valid = (1..=mod_revision).contains(&create_revision) && mod_revision <= revision;
    let end = LeaseId::new(decoded.lease as u64).map_or(Expiry::Never, Expiry::WithLease);
    let value = decoded.value.clone();
    is_valid.then_some(Record {
        create_revision,
        mod_revision,
        version,
        end,
        value,
        ..Record::default()
    })
}

#[cfg(test)]
mod tests;
