//! Keeps a new node from beginning beside the data of the other command.
//!
//! Both commands have `./data` by default. A Raft node keeps its files right there, and a KVS node in a directory of its name in
//! it. So who mixes the commands up names no directory that a node has, and would see an empty store.

use std::fs;
use std::path::{Path, PathBuf};

use conuredb::storage::identity::{self, Identity, IdentityError};

use crate::serve::BESIDE;

/// Refuses to make a node in `directory`, where one of the other kind was probably meant.
pub fn check(directory: &Path, is_eventual: bool) -> Result<(), IdentityError> {
    if directory.join(identity::FILE).exists() {
        return Ok(());
    }
    let near: Vec<PathBuf> = match is_eventual {
        true => directory.parent().map(Path::to_owned).into_iter().collect(),
        false => {
            let inside = fs::read_dir(directory).into_iter().flatten().flatten();
            inside.map(|entry| entry.path()).filter(|path| !path.ends_with(BESIDE)).collect()
        }
    };
    let is_other =
        |near: &&PathBuf| identity_in(near).is_some_and(|it| it.is_eventual != is_eventual);
    near.iter().find(is_other).map_or(Ok(()), |near| {
        let directory = near.display().to_string();
        Err(IdentityError::OtherKind { directory, is_eventual: !is_eventual })
    })
}

/// A directory that is not the node's may have anything under that name, and must not be locked or changed.
fn identity_in(directory: &Path) -> Option<Identity> {
    let file = directory.join(identity::FILE);
    fs::metadata(&file).ok().filter(|it| it.is_file() && it.len() <= identity::MAX_BYTES)?;
    Identity::of_bytes(&fs::read(file).ok()?)
}
