//! The members of the cluster from which an etcd snapshot was saved. They are not imported.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use super::corrupt;
use crate::storage::backup::restore::RestoreError;
use crate::storage::bolt::read::BoltFile;

/// The limit on the size of all members, far above that of any cluster.
const MAX_MEMBERS_BYTES: usize = 1 << 20;

/// Returns the JSON document of each member. A snapshot that ConureDB has written has none.
///
/// # Errors
/// Fails if the file is no snapshot, or is damaged.
pub fn read_members(snapshot: impl Read + Seek) -> Result<Vec<Vec<u8>>, RestoreError> {
    let mut file = BoltFile::open(snapshot)?;
    let (mut members, mut bytes) = (BTreeMap::new(), 0);
    if let Some(mut entries) = file.bucket(b"members")? {
        while let Some(entry) = entries.next()? {
            bytes += entry.key.len() + entry.value.bytes as usize;
            if bytes > MAX_MEMBERS_BYTES {
                return Err(corrupt(entry.value, "the members are implausibly large").into());
            }
            members.insert(entry.key, entries.file().read(entry.value)?.to_vec());
        }
    }
    if let Some(mut removed) = file.bucket(b"members_removed")? {
        while let Some(entry) = removed.next()? {
            members.remove(&entry.key);
        }
    }
    Ok(Vec::from_iter(members.into_values()))
}
