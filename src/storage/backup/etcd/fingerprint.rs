//! A hash of the data in an etcd database. Copies that `etcdutl` restored from one snapshot differ in their pages, but
//! not in this hash.

use std::io::{Read, Seek};

use crate::storage::bolt::read::{BoltError, BoltFile};
use crate::storage::bolt::{DEADLINES_BUCKET, EXTENSION_BUCKET};

const BUCKETS: [&str; 8] =
    ["key", "lease", "meta", "auth", "authUsers", "authRoles", EXTENSION_BUCKET, DEADLINES_BUCKET];

/// Hashes everything that an import reads.
pub fn fingerprint(database: impl Read + Seek) -> Result<[u8; 32], BoltError> {
    let (mut file, mut hasher) = (BoltFile::open(database)?, blake3::Hasher::new());
    for name in BUCKETS {
        let Some(mut entries) = file.bucket(name.as_bytes())? else { continue };
        while let Some(entry) = entries.next()? {
            if name != "meta" || entry.key.ends_with(b"CompactRev") {
                for part in [name.as_bytes(), &entry.key, entries.file().read(entry.value)?] {
                    hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
                }
            }
        }
    }
    Ok(hasher.finalize().into())
}
