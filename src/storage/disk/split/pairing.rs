//! Pairing of a data directory with its log directory.
//!
//! Each directory records the path of the other: the data directory in the symbolic link [`LOG_LINK_NAME`], the log
//! directory in the file [`LOG_OWNER`]. The link alone is not enough, because a copy of the data directory still
//! links to the log of the original. Both paths are relative if the directories are siblings or nested, so the pair can
//! be moved or copied together.
//!
//! Release 0.2 wrote an absolute link and no owner file. Directories from that release are paired by their names: under
//! `conure-db metastore`, the name of the data directory is that of the log directory plus [`SNAP_SUFFIX`].

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::storage::disk::replace::{replace_path, replace_path_with};
use crate::storage::kv;
use crate::storage::node_file::LOG_OWNER;
use crate::types::IDENTITY_FILE;

/// In the data directory: a symbolic link to the log directory.
const LOG_LINK_NAME: &str = "log";

const SNAP_SUFFIX: &str = "-snap";

/// Returns the log directory of `data_dir`, or `None` if the log is in `data_dir` itself.
///
/// # Errors
///
/// Fails if the log directory is missing or belongs to another data directory.
pub(super) fn find_log(data_dir: &Path) -> io::Result<Option<PathBuf>> {
    let data = fs::canonicalize(data_dir)?;
    let is_available = |log: &PathBuf| is_log_dir(log) && other_owner(&data, log).is_none();
    let Ok(target) = fs::read_link(data.join(LOG_LINK_NAME)) else {
        // There is no link. Some copy tools replace a symbolic link with the directory that it points to, and others
        // omit it, so look for the log both under the link's name and by the metaStore naming convention.
        let is_split = data.join(kv::FILE).exists() && !data.join(IDENTITY_FILE).exists();
        let mut candidates =
            [Some(data.join(LOG_LINK_NAME)), metastore_log(&data)].into_iter().flatten();
        return Ok(candidates.find(|log| is_split && is_available(log)));
    };
    let linked = data.join(target);
    let linked = fs::canonicalize(&linked).unwrap_or(linked);
    if recorded_owner(&linked).is_some_and(|owner| is_same_dir(&owner, &data)) {
        return Ok(Some(linked));
    }
    let mut candidates = [metastore_log(&data), copied_log(&data, &linked)].into_iter().flatten();
    if let Some(log) = candidates.find(is_available) {
        return Ok(Some(log));
    }
    check_owner(&data, &linked)?;
    if !linked.is_dir() {
        let problem = format!(
            "the log directory of {} is missing: {}. Mount its disk, or link to its new location: ln -sfn LOG_DIR {}",
            data.display(),
            linked.display(),
            data.join(LOG_LINK_NAME).display()
        );
        return Err(io::Error::new(io::ErrorKind::NotFound, problem));
    }
    Ok(Some(linked))
}

/// Returns whether a node has run on `data_dir` with a separate log directory.
pub(super) fn is_linked(data_dir: &Path) -> bool {
    data_dir.join(LOG_LINK_NAME).is_symlink()
}

/// Fails if `log_dir` belongs to another data directory than `data_dir`.
pub(super) fn check_owner(data_dir: &Path, log_dir: &Path) -> io::Result<()> {
    let Some(owner) = other_owner(data_dir, log_dir) else { return Ok(()) };
    let problem = format!(
        "the log in {log} belongs to {owner}, not to {data}. If {data} is a copy, copy the log too and link to it \
         (ln -sfn LOG_COPY {data}/{LOG_LINK_NAME}; also change storage.log_dir if it is set). If it replaces the original, remove \
         {owner}/{LOG_LINK_NAME}",
        log = log_dir.display(),
        owner = owner.display(),
        data = data_dir.display(),
    );
    Err(io::Error::new(io::ErrorKind::InvalidInput, problem))
}

/// Records in each directory the path of the other. Writes nothing if both are up to date.
pub(super) fn record_pairing(data_dir: &Path, log_dir: &Path) -> io::Result<()> {
    let (data, log) = (fs::canonicalize(data_dir)?, fs::canonicalize(log_dir)?);
    let (to_log, to_data) = paths_between(&data, &log);
    let link = data.join(LOG_LINK_NAME);
    if link != log && fs::read_link(&link).ok().as_ref() != Some(&to_log) {
        replace_path_with(&link, |new| symlink(&to_log, new)).map_err(at_path(&link))?;
    }
    let owner = to_data.as_os_str().as_bytes();
    if fs::read(log.join(LOG_OWNER)).is_ok_and(|recorded| recorded == owner) {
        return Ok(());
    }
    match replace_path(&log.join(LOG_OWNER), owner, 0o666).map_err(at_path(&log)) {
        // A node must be able to start on a full disk, so that keys can be deleted. The next start tries again to
        // write the owner file.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        written => written,
    }
}

/// Returns a function that adds `path` to an error.
pub(super) fn at_path(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns the path from `data` to `log`, and the path back. Both arguments are canonical.
fn paths_between(data: &Path, log: &Path) -> (PathBuf, PathBuf) {
    let parent = Path::new("..");
    match (data.file_name(), log.file_name()) {
        (Some(data_name), Some(log_name)) if data.parent() == log.parent() => {
            (parent.join(log_name), parent.join(data_name))
        }
        (_, Some(log_name)) if log.parent() == Some(data) => (log_name.into(), parent.into()),
        _ => (log.to_owned(), data.to_owned()),
    }
}

/// Returns the data directory other than `data` that still uses `log`, if there is one.
fn other_owner(data: &Path, log: &Path) -> Option<PathBuf> {
    let owner = recorded_owner(log).or_else(|| metastore_state(log))?;
    let owner = fs::canonicalize(owner).ok()?;
    (!is_same_dir(&owner, data) && links_to(&owner, log)).then_some(owner)
}

/// Returns whether `data` has a link that leads to `log`, or did so before both were moved.
fn links_to(data: &Path, log: &Path) -> bool {
    let link = data.join(LOG_LINK_NAME);
    let is_named_after = metastore_log(data).is_some_and(|named| is_same_dir(&named, log));
    link.is_symlink() && (is_same_dir(&link, log) || is_named_after)
}

fn recorded_owner(log: &Path) -> Option<PathBuf> {
    Some(log.join(OsStr::from_bytes(&fs::read(log.join(LOG_OWNER)).ok()?)))
}

/// Returns the log directory that matches a metaStore data directory by name: `metaStore-1` for `metaStore-1-snap`.
fn metastore_log(data: &Path) -> Option<PathBuf> {
    Some(data.with_file_name(data.file_name()?.to_str()?.strip_suffix(SNAP_SUFFIX)?))
}

/// Returns the data directory that matches a metaStore log directory by name: `metaStore-1-snap` for `metaStore-1`.
fn metastore_state(log: &Path) -> Option<PathBuf> {
    Some(log.with_file_name(format!("{}{SNAP_SUFFIX}", log.file_name()?.to_str()?)))
}

/// Returns where the log should be if `data` was copied together with its log: `/copy/wal` for `/copy/data`, if both
/// `/copy/data` and `/original/data` link to `/original/wal`.
fn copied_log(data: &Path, linked: &Path) -> Option<PathBuf> {
    let original = linked.with_file_name(data.file_name()?);
    let is_copy = !is_same_dir(&original, data) && links_to(&original, linked);
    is_copy.then_some(data.with_file_name(linked.file_name()?))
}

/// Returns whether `directory` holds a node's log without its state.
fn is_log_dir(directory: &Path) -> bool {
    directory.join(IDENTITY_FILE).is_file() && !directory.join(kv::FILE).exists()
}

/// Returns whether both paths lead to the same existing directory.
fn is_same_dir(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    id(a).is_some_and(|a| id(b) == Some(a))
}
