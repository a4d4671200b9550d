//! The record of whether the previous start had `--force-new-cluster`. The flag acts only if it had not: one that was left in
//! a unit file would otherwise end the cluster at the next power cut.

use std::{fs, io};

use super::data_dir::DataDir;
use super::files;

const FILE: &str = "force-new-cluster";

/// Returns whether the previous start had the flag, or `None` if it did not record that, as before release 0.7.
pub fn was_given(directory: &DataDir) -> io::Result<Option<bool>> {
    let path = directory.entry(FILE);
    match fs::read(&path) {
        Ok(text) => Ok(Some(text.trim_ascii() != b"false")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!("cannot read {}: {error}", path.display()))),
    }
}

/// Records whether this start has the flag. One without it proceeds even if that fails, as on a full disk.
pub fn record(directory: &DataDir, is_given: bool) -> Result<(), String> {
    let path = directory.entry(FILE);
    if was_given(directory).is_ok_and(|recorded| recorded == Some(is_given)) {
        return Ok(());
    }
    if let Err(error) = files::replace(&path, format!("{is_given}\n").as_bytes()) {
        let message = format!("cannot write {}: {error}", path.display());
        if is_given {
            return Err(message);
        }
        log::warn!("{message}");
    }
    Ok(())
}
