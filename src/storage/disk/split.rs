//! A disk made of two directories: the *log directory* for the Raft log and the identity file, and the *data directory*
//! for the state, that is, the B-tree file.
//!
//! Every client write waits for a sync of the log, so operators may give the log a device of its own. Files are only
//! ever renamed within one of the two directories.
//!
//! Each directory records the path of the other (`pairing`), so `conure-db check` and a node without `storage.log_dir`
//! find both.

// Like `file`, this layer accesses real files: it pairs two real directories.
#![allow(clippy::disallowed_methods)]

mod pairing;

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use super::{Disk, DiskFile, FileDisk, replace_file};
use crate::storage::node_file::{Directory, LOG_OWNER, NEW_SUFFIX, NodeFile};
use crate::types::IDENTITY_FILE;

/// Two disks presented as one.
pub struct SplitDisk {
    state: Arc<dyn Disk>,
    log: Arc<dyn Disk>,
}

impl SplitDisk {
    pub fn new(state: Arc<dyn Disk>, log: Arc<dyn Disk>) -> SplitDisk {
        SplitDisk { state, log }
    }

    fn disk_for(&self, name: &str) -> &dyn Disk {
        match is_state(name) {
            true => &*self.state,
            false => &*self.log,
        }
    }
}

fn is_state(name: &str) -> bool {
    NodeFile::from_any_name(name).is_some_and(|kind| kind.directory() == Directory::Data)
}

impl Disk for SplitDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.disk_for(name).open(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.state.list()?.into_iter().filter(|name| is_state(name));
        let is_log = |name: &String| {
            !is_state(name) && NodeFile::from_any_name(name) != Some(NodeFile::LogOwner)
        };
        let log = self.log.list()?.into_iter().filter(is_log);
        let mut names: Vec<String> = state.chain(log).collect();
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        match is_state(from) == is_state(to) {
            true => self.disk_for(from).rename(from, to),
            false => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("cannot rename {from} to {to}: they are in different directories"),
            )),
        }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk_for(name).remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.state.sync_dir()?;
        self.log.sync_dir()
    }

    fn probe_store_disk(&self) -> io::Result<()> {
        self.state.sync_dir()
    }

    /// Returns the free space of the fuller disk, since writes stop when either is full.
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.state.free_bytes()?.min(self.log.free_bytes()?))
    }

    fn free_files(&self) -> Option<u64> {
        self.state.free_files().into_iter().chain(self.log.free_files()).min()
    }

    #[cfg(feature = "rocksdb")]
    fn directory(&self) -> io::Result<std::path::PathBuf> {
        self.state.directory()
    }

    fn locate(&self, name: &str) -> String {
        match name {
            "" => format!("{}, with its log in {}", self.state.locate(""), self.log.locate("")),
            name => self.disk_for(name).locate(name),
        }
    }
}

/// Opens and locks the data directory of a node. Its log is in `log_dir`, or else where it was at the last start.
///
/// # Errors
///
/// Fails if the log is missing, or belongs to another data directory.
pub fn open_node(data_dir: &Path, log_dir: Option<&Path>) -> io::Result<Arc<dyn Disk>> {
    let state = Arc::new(FileDisk::open(data_dir)?);
    let log_dir = match log_dir {
        Some(log_dir) => pairing::check_owner(data_dir, log_dir).map(|()| Some(log_dir.to_owned())),
        None => pairing::find_log(data_dir),
    };
    let Some(log_dir) = log_dir? else { return Ok(state) };
    let log = Arc::new(FileDisk::open(&log_dir)?.sharing_device_with(&state));
    check_same_node(&*state, data_dir, &log_dir)?;
    move_restored_identity(&*state, &*log, data_dir, &log_dir)?;
    check_log_present(&*state, &*log, data_dir, &log_dir)?;
    pairing::record_pairing(data_dir, &log_dir)?;
    Ok(Arc::new(SplitDisk::new(state, log)))
}

/// Opens the data directory of a stopped node, and its log, for reading.
///
/// # Errors
///
/// Fails if the log is missing, or belongs to another data directory.
pub fn open_node_read_only(data_dir: &Path) -> io::Result<Arc<dyn Disk>> {
    let state = Arc::new(FileDisk::open_read_only(data_dir)?);
    let Some(log_dir) = pairing::find_log(data_dir)? else { return Ok(state) };
    check_same_node(&*state, data_dir, &log_dir)?;
    Ok(Arc::new(SplitDisk::new(state, Arc::new(FileDisk::open_read_only(log_dir)?))))
}

/// Returns whether a data directory is as a restore leaves it: with an identity, perhaps with markers, and without a log.
fn is_restored(state: &dyn Disk) -> io::Result<bool> {
    let kinds = state.list()?.into_iter().filter_map(|name| NodeFile::from_name(&name));
    let mut of_log = Vec::from_iter(kinds.filter(|kind| kind.directory() == Directory::Log));
    of_log.retain(|kind| *kind != NodeFile::Marker);
    Ok(of_log == [NodeFile::Identity])
}

/// Fails if the two directories have different identities. The log would be replayed on the state of another cluster.
fn check_same_node(state: &dyn Disk, data_dir: &Path, log_dir: &Path) -> io::Result<()> {
    let [Ok(own), Ok(other)] = [data_dir, log_dir].map(|it| fs::read(it.join(IDENTITY_FILE)))
    else {
        return Ok(());
    };
    // An operator who copied the log instead of moving it has left an outdated identity behind.
    if own == other || pairing::is_linked(data_dir) && !is_restored(state)? {
        return Ok(());
    }
    let (data, log) = (data_dir.display(), log_dir.display());
    let problem = format!(
        "{log} holds the log of another node than {data}, as after a restore; move the contents of {log} away, or \
         set storage.log_dir to an empty directory"
    );
    Err(io::Error::new(io::ErrorKind::InvalidInput, problem))
}

/// Moves the identity and the markers of a restored node into an empty log directory. The next start completes an interrupted
/// move, because the identity is the last to arrive and the last to leave.
fn move_restored_identity(
    state: &dyn Disk,
    log: &dyn Disk,
    data_dir: &Path,
    log_dir: &Path,
) -> io::Result<()> {
    if !is_restored(state)? {
        return Ok(());
    }
    let mut moved = state.list()?;
    moved.retain(|name| NodeFile::from_name(name) == Some(NodeFile::Marker));
    moved.push(IDENTITY_FILE.to_owned());
    let is_part_of_move = |name: &String| {
        let original = name.trim_suffix(NEW_SUFFIX);
        original == LOG_OWNER || moved.iter().any(|it| it == original)
    };
    if let Some(name) = log.list()?.iter().find(|name| !is_part_of_move(name)) {
        let (data, log) = (data_dir.display(), log_dir.display());
        let problem = format!(
            "{data} was restored and needs an empty log directory, but {log} contains {name}; move its contents away"
        );
        // With an identity, the log is this node's own: `check_same_node` has passed.
        return if log_dir.join(IDENTITY_FILE).exists() {
            state.remove(IDENTITY_FILE)
        } else {
            Err(io::Error::other(problem))
        };
    }
    for name in &moved {
        let contents = fs::read(data_dir.join(name)).map_err(pairing::at_path(data_dir))?;
        replace_file(log, name, |file| file.write_at(0, &contents))?;
    }
    moved.iter().try_for_each(|name| state.remove(name).and_then(|()| state.sync_dir()))
}

/// Fails if the node has data but the log directory has no identity file, because the node would then start as a new
/// one.
fn check_log_present(
    state: &dyn Disk,
    log: &dyn Disk,
    data_dir: &Path,
    log_dir: &Path,
) -> io::Result<()> {
    let (state_dir_files, log_dir_files) = (state.list()?, log.list()?);
    if log_dir_files.iter().any(|name| name == IDENTITY_FILE) {
        return Ok(());
    }
    let (data, logs) = (data_dir.display(), log_dir.display());
    let log_files: Vec<&str> = state_dir_files
        .iter()
        .map(String::as_str)
        .filter(|name| NodeFile::from_any_name(name).is_some() && !is_state(name))
        .collect();
    let problem = if log_files.contains(&IDENTITY_FILE) {
        format!(
            "the log of this node is in the data directory {data}, not in {logs}; to move it, stop the node \
             and run: (cd {data} && mv {} {logs}/)",
            log_files.join(" ")
        )
    } else if state_dir_files.iter().any(|name| is_state(name)) {
        format!(
            "{data} contains a node's data, but its log is missing from {logs}; check that the log's disk is \
             mounted and that storage.log_dir has not changed. If the log is lost, move {data} away and let the node \
             rejoin, or see `conure-db recover --help`"
        )
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::NotFound, problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_files(disk: &dyn Disk, names: &[&str]) {
        for name in names {
            disk.open(name).unwrap();
        }
    }

    #[test]
    fn separate_log_dir_is_remembered() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (data, log) = (temp_dir.path().join("data"), temp_dir.path().join("log"));
        let names = ["conure.db", "identity", "log-1.seg"];
        create_files(&*open_node(&data, Some(&log)).unwrap(), &names);
        assert!(data.join("conure.db").is_file() && log.join("identity").is_file());
        // Open them one at a time, since each locks the directories.
        let list = |disk: io::Result<Arc<dyn Disk>>| disk.unwrap().list().unwrap();
        assert_eq!(list(open_node(&data, None)), names);
        assert_eq!(list(open_node_read_only(&data)), names);
    }

    #[test]
    fn restored_directory_takes_only_an_empty_log_directory() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (data, log) = (temp_dir.path().join("data"), temp_dir.path().join("log"));
        create_files(
            &*open_node(&data, Some(&log)).unwrap(),
            &["conure.db", "identity", "log-1.seg"],
        );
        fs::write(data.join("identity"), "restored").unwrap();
        let error = |disk: io::Result<Arc<dyn Disk>>| disk.err().unwrap().to_string();
        for opened in
            [open_node(&data, Some(&log)), open_node(&data, None), open_node_read_only(&data)]
        {
            assert!(error(opened).contains("log of another node"));
        }
        fs::remove_file(log.join("identity")).unwrap();
        assert!(error(open_node(&data, Some(&log))).contains("contains log-1.seg"));
        fs::remove_dir_all(&log).unwrap();
        assert_eq!(
            open_node(&data, Some(&log)).unwrap().list().unwrap(),
            ["conure.db", "identity"]
        );
        assert_eq!(fs::read(log.join("identity")).unwrap(), b"restored");
        assert!(!data.join("identity").exists());
    }

    #[test]
    fn markers_of_a_restored_node_follow_its_identity() {
        // The files that an interrupted move has copied, and those that it has removed.
        let (marker, both) = (&["recovered"][..], &["recovered", "identity"][..]);
        for (copied, removed) in [(&[][..], &[][..]), (marker, &[]), (both, &[]), (both, marker)] {
            let temp_dir = tempfile::tempdir().unwrap();
            let (data, log) = (temp_dir.path().join("data"), temp_dir.path().join("log"));
            [&data, &log].into_iter().for_each(|it| fs::create_dir(it).unwrap());
            for name in
                ["conure.db", "identity", "recovered", "recovered.new", "peer-url", "notes.txt"]
            {
                fs::write(data.join(name), name).unwrap();
            }
            copied.iter().for_each(|name| fs::write(log.join(name), name).unwrap());
            removed.iter().for_each(|name| fs::remove_file(data.join(name)).unwrap());
            let names = open_node(&data, Some(&log)).unwrap().list().unwrap();
            assert_eq!(names, ["conure.db", "identity", "recovered"], "{copied:?} {removed:?}");
            for name in both {
                assert_eq!(fs::read_to_string(log.join(name)).unwrap(), *name);
                assert!(!data.join(name).exists());
            }
        }
    }

    #[test]
    fn missing_log_is_reported() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (data, log) = (temp_dir.path().join("data"), temp_dir.path().join("log"));
        let open_error =
            || open_node(&data, Some(&log)).err().expect("the log is missing").to_string();
        create_files(&*open_node(&data, None).unwrap(), &["conure.db", "identity", "log-1.seg"]);
        assert!(open_error().contains("mv identity log-1.seg"), "{}", open_error());
        for name in ["identity", "log-1.seg"] {
            fs::remove_file(data.join(name)).unwrap();
        }
        assert!(open_error().contains("check that the log's disk is mounted"), "{}", open_error());
    }
}
