//! Import of the buckets that ConureDB adds to its own snapshots.
//!
//! An etcd that runs on such a snapshot keeps these buckets without updating them, and includes them in its snapshots.
//! They therefore count only while the bucket `auth` is empty, which etcd fills at its first start.

use std::io::{Read, Seek};

use super::{COMMIT_BYTES, Importer, corrupt};
use crate::codec;
use crate::storage::backup::restore::RestoreError;
use crate::storage::bolt::read::{BoltError, BoltFile};
use crate::storage::bolt::{
    DEADLINES_BUCKET, EXTENSION_BUCKET, EXTENSION_KEY, Extension, QUOTAS_KEY,
};
use crate::storage::kv::layout::{self, Due, EncodedRecord};
use crate::storage::kv::{DEADLINES, KV, store_quota};
use crate::types::Expiry;

/// Returns the extension, if ConureDB wrote the file and no etcd has run on it since.
pub(super) fn read<F: Read + Seek>(file: &mut BoltFile<F>) -> Result<Option<Extension>, BoltError> {
    if let Some(mut auth) = file.bucket(b"auth")?
        && auth.next()?.is_some()
    {
        return Ok(None);
    }
    let Some(mut entries) = file.bucket(EXTENSION_BUCKET.as_bytes())? else { return Ok(None) };
    let Some(entry) = entries.next()? else { return Ok(None) };
    let decoded = codec::decode(entries.file().read(entry.value)?)
        .ok()
        .filter(|_| entry.key == EXTENSION_KEY.as_bytes());
    let mut extension: Extension = decoded
        .ok_or(corrupt(entry.value, "the users cannot be decoded, or are from a newer release"))?;
    if let Some(entry) = entries.next()?.filter(|it| it.key == QUOTAS_KEY.as_bytes()) {
        let quotas = codec::decode(entries.file().read(entry.value)?);
        extension.quotas =
            quotas.map_err(|_| corrupt(entry.value, "the quotas cannot be decoded"))?;
    }
    Ok(Some(extension))
}

impl<F: Read + Seek> Importer<F> {
    pub(super) fn import_quotas(&mut self, extension: &Extension) -> Result<(), RestoreError> {
        let mut txn = self.staging.store.begin();
        for (prefix, limits) in &extension.quotas {
            store_quota(&mut txn, prefix, Some(*limits))?;
        }
        txn.commit()?;
        Ok(())
    }

    /// Gives the imported records their deadlines.
    pub(super) fn import_deadlines(&mut self) -> Result<(), RestoreError> {
        let Some(mut entries) = self.file.bucket(DEADLINES_BUCKET.as_bytes())? else {
            return Ok(());
        };
        loop {
            let (mut txn, mut bytes) = (self.staging.store.begin(), 0);
            while bytes < COMMIT_BYTES
                && let Some(entry) = entries.next()?
            {
                let invalid = || corrupt(entry.value, "a deadline belongs to no permanent key");
                let Ok((ms, Due::Record(key))) = layout::split_deadline(&entry.key) else {
                    return Err(invalid().into());
                };
                let stored = txn.get_stored(KV, key)?.and_then(|it| EncodedRecord::parse(it).ok());
                let mut record = stored
                    .filter(|it| it.stored.record.end == Expiry::Never)
                    .ok_or_else(invalid)?;
                record.stored.record.end = Expiry::At { ms };
                txn.put_parts(KV, key, &record.head(), &record.value.bytes)?;
                txn.put(DEADLINES, &entry.key, &[])?;
                bytes += entry.key.len() + record.value.bytes.len();
            }
            txn.commit()?;
            self.staging.checkpoint_if_needed()?;
            if bytes == 0 {
                return Ok(());
            }
        }
    }
}
