//! Prevents a new node from starting next to the data of a node of the other kind: Raft, or eventually consistent
//! (KVS).
//!
//! Both `conure-db` and `conure-db kvs` default to `./data`. A Raft node keeps its files directly there, and a KVS node
//! in a subdirectory named after it. A node started with the wrong command would therefore not find the existing data,
//! and would serve an empty store.

use std::path::{Path, PathBuf};
use std::{fs, io};

use conure_storage::storage::identity::{self, Identity, IdentityError};

use crate::from_etcd;
use crate::serve::EVENTUAL_DIR;

/// Refuses to create a node in `directory` if its parent (for a KVS node) or a subdirectory (for a Raft node) holds a
/// node of the other kind.
pub fn check_not_other_kind(
    directory: &Path,
    is_eventually_consistent: bool,
) -> Result<(), IdentityError> {
    if directory.join(identity::FILE).exists() {
        return Ok(());
    }
    let nearby: Vec<PathBuf> = match is_eventually_consistent {
        true => directory.parent().map(Path::to_owned).into_iter().collect(),
        false => {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            entries.map(|entry| entry.path()).filter(|path| !path.ends_with(EVENTUAL_DIR)).collect()
        }
    };
    let is_other_kind = |nearby: &&PathBuf| {
        read_identity(nearby).is_some_and(|it| it.is_eventual != is_eventually_consistent)
    };
    nearby.iter().find(is_other_kind).map_or(Ok(()), |nearby| {
        let directory = nearby.display().to_string();
        Err(IdentityError::OtherKind { directory, is_eventual: !is_eventually_consistent })
    })
}

/// Refuses a directory that exists, or may exist, but cannot be listed. No other check could tell what it holds.
pub fn check_readable(directory: &Path) -> io::Result<()> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(io::Error::other(format!(
                "cannot read the directory {}: {error}; give it to the user that runs this node, for example with `chown -R`",
                directory.display()
            )))
        }
        _ => Ok(()),
    }
}

/// Refuses to create a node in etcd's data directory. For a KVS node the configured directory is the parent of `directory`.
pub fn check_not_etcd(
    directory: &Path,
    log_dir: Option<&Path>,
    is_eventually_consistent: bool,
) -> io::Result<()> {
    if from_etcd::holds_node(directory) {
        return Ok(());
    }
    let configured =
        [Some(directory), log_dir, directory.parent().filter(|_| is_eventually_consistent)];
    configured.into_iter().flatten().try_for_each(from_etcd::reject_etcd_directory)
}

/// Reads the identity file in a directory without locking or modifying it. The directory may belong to something else,
/// so the file's type and size are checked first.
pub fn read_identity(directory: &Path) -> Option<Identity> {
    let file = directory.join(identity::FILE);
    fs::metadata(&file).ok().filter(|it| it.is_file() && it.len() <= identity::MAX_BYTES)?;
    Identity::from_bytes(&fs::read(file).ok()?)
}
