//! Recognition of the restored database that a node began with. Its contents do not suffice: restoring the same snapshot
//! again must not go unnoticed.
//!
//! The modification time survives a move of the whole data directory to another volume. The creation time does not, but
//! it shows that a saved copy of the database was put back into a directory that has stayed in place.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::data_dir::DataDir;
use super::files;

const FILE: &str = "imported";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Stamp {
    bytes: u64,
    modified_s: i64,
    modified_ns: i64,
    /// The creation times of the database and of the folder that has the stamp, if the file system keeps them.
    created: Option<SystemTime>,
    folder_created: Option<SystemTime>,
}

impl Stamp {
    pub fn of(database: &Path) -> io::Result<Stamp> {
        let file = fs::metadata(database)?;
        Ok(Stamp {
            bytes: file.len(),
            modified_s: file.mtime(),
            modified_ns: file.mtime_nsec(),
            created: file.created().ok(),
            folder_created: None,
        })
    }

    pub fn is_recorded(&self, directory: &DataDir) -> bool {
        let bytes = fs::read(directory.entry(FILE)).unwrap_or_default();
        let Ok(old) = serde_json::from_slice::<Stamp>(&bytes) else { return false };
        (old.bytes, old.modified_s) == (self.bytes, self.modified_s)
            // Archives may drop the fraction of a second.
            && [old.modified_ns, 0].contains(&self.modified_ns)
            && (old.created == self.created || old.folder_created != folder_created(directory))
    }

    pub fn record(&self, directory: &DataDir) -> io::Result<()> {
        let stamp = Stamp { folder_created: folder_created(directory), ..*self };
        files::replace(&directory.entry(FILE), &serde_json::to_vec(&stamp)?)
    }

    /// Removes the record once the operator has deleted the database.
    pub fn prune(directory: &DataDir) -> io::Result<()> {
        let is_outdated = directory.entry(FILE).exists() && !directory.path.join("member").exists();
        if is_outdated { fs::remove_file(directory.entry(FILE)) } else { Ok(()) }
    }
}

fn folder_created(directory: &DataDir) -> Option<SystemTime> {
    fs::metadata(directory.entry("")).and_then(|it| it.created()).ok()
}
