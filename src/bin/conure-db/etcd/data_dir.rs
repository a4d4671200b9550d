//! Replacement of the node in a data directory, which may be a mount point and may hold the operator's files too.
//!
//! The new node is built in a folder below `etcd-mode`, whose name records the progress:
//!
//! ```text
//! staged       being built; discarded after a crash
//! ready        complete; the previous node's files move to `replaced-ID`, in each of its directories
//! installing   its files move into place
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use conure_base::config::Config;
use conure_storage::storage::disk::{Disk, FileDisk};
use conure_storage::storage::encryption::{EncryptedDisk, Keyring};
use conure_storage::storage::identity::{self, Identity};
use conure_storage::storage::node_file::NodeFile;
use conuredb::env::Random;
use conuredb::os::OsRandom;
use conuredb::types::NodeId;

use super::files;
use crate::directory_checks::read_identity;
use crate::from_etcd::holds_node;

/// The directories of a member.
#[derive(Clone)]
pub struct DataDir {
    pub path: PathBuf,
    pub log: Option<PathBuf>,
}

impl DataDir {
    pub fn of(config: &Config) -> DataDir {
        let linked = Some(config.data_dir.join("log")).filter(|it| it.is_symlink());
        DataDir { path: config.data_dir.clone(), log: config.storage.log_dir.clone().or(linked) }
    }

    /// Returns the identity that the node will have once an interrupted replacement is complete.
    pub fn identity(&self) -> Option<Identity> {
        self.places().find_map(|place| read_identity(&place))
    }

    pub fn holds_node(&self) -> bool {
        self.places().any(|place| holds_node(&place))
    }

    pub fn lock(&self) -> io::Result<FileDisk> {
        FileDisk::open(&self.path)
    }

    /// Returns the incarnation for the next node. It stays the same until a node is installed.
    pub fn next_incarnation(&self, name: &str) -> io::Result<NodeId> {
        let stored = match fs::read_to_string(self.entry("incarnation")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            stored => stored?,
        };
        let stored = stored.strip_prefix(&format!("{name} ")).and_then(|id| id.parse().ok());
        let node_id = stored.unwrap_or_else(|| OsRandom.next_u64());
        files::replace(&self.entry("incarnation"), format!("{name} {node_id}").as_bytes())
            .map(|()| node_id)
    }

    /// Lets `build` fill an empty disk, and makes that the node. The caller holds the lock.
    pub fn replace_node<T>(
        &self,
        keys: &Keyring,
        build: impl FnOnce(&Arc<dyn Disk>) -> io::Result<T>,
    ) -> io::Result<T> {
        let built =
            build(&EncryptedDisk::wrap(Arc::new(FileDisk::open(self.entry("staged"))?), keys))?;
        files::rename(&self.entry("staged"), &self.entry("ready"))?;
        self.settle().map(|()| built)
    }

    /// Completes or discards a replacement. The caller holds the lock.
    pub fn settle(&self) -> io::Result<()> {
        let [staged, ready, installing] =
            ["staged", "ready", "installing"].map(|it| self.entry(it));
        if staged.exists() {
            fs::remove_dir_all(staged)?;
        }
        if fs::exists(&ready)? {
            let new = read_identity(&ready).ok_or_else(|| {
                io::Error::other(format!("cannot read the identity of the new node in {}; check its permissions and the disk", ready.display()))
            })?;
            files::replace(&self.entry("incarnation"), b"")?;
            for directory in self.log.iter().chain([&self.path]).filter(|it| it.exists()) {
                move_node(directory, &directory.join(format!("replaced-{:016x}", new.node_id)))?;
            }
            files::rename(&ready, &installing)?;
        }
        if !fs::exists(&installing)? {
            return Ok(());
        }
        // The log directory may be on another device.
        let identity = installing.join(identity::FILE);
        if let Some(log) = self.log.as_ref().filter(|_| identity.exists()) {
            files::replace(&log.join(identity::FILE), &fs::read(&identity)?)?;
            fs::remove_file(identity)?;
        }
        move_node(&installing, &self.path)?;
        files::rename(&installing, &self.entry("staged"))?;
        fs::remove_dir_all(self.entry("staged"))
    }

    fn places(&self) -> impl Iterator<Item = PathBuf> {
        [self.entry("ready"), self.entry("installing")]
            .into_iter()
            .chain(self.log.clone())
            .chain([self.path.clone()])
    }

    pub fn entry(&self, name: &str) -> PathBuf {
        self.path.join("etcd-mode").join(name)
    }
}

fn move_node(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        let kind = NodeFile::from_any_name(&name.to_string_lossy());
        if kind.is_some_and(NodeFile::belongs_to_incarnation) {
            files::rename(&entry.path(), &to.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use conure_storage::storage::identity::Standing;
    use conuredb::types::ClusterId;

    use super::*;

    #[test]
    fn interrupted_replacement_is_completed() {
        let moves = [
            ("conure.db", "replaced-0000000000000002/conure.db"),
            ("identity", "replaced-0000000000000002/identity"),
            ("etcd-mode/ready", "etcd-mode/installing"),
            ("etcd-mode/installing/identity", "identity"),
            ("etcd-mode/installing/conure.db", "conure.db"),
        ];
        for done in 0..=moves.len() {
            let home = tempfile::tempdir().unwrap();
            let path = |name| home.path().join(name);
            for (folder, node_id) in [("", 1), ("etcd-mode/ready", 2)] {
                let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(path(folder)).unwrap());
                Identity {
                    name: "a".into(),
                    node_id,
                    cluster_id: ClusterId(1),
                    standing: Standing::Founder,
                    is_eventual: false,
                }
                .store(&disk)
                .unwrap();
                fs::write(path(folder).join("conure.db"), [node_id as u8]).unwrap();
            }
            fs::write(path("identity.crt"), [3]).unwrap();
            moves[..done]
                .iter()
                .for_each(|(from, to)| files::rename(&path(from), &path(to)).unwrap());
            let directory = DataDir { path: path(""), log: None };
            assert_eq!(directory.identity().unwrap().node_id, 2);
            directory.settle().unwrap();
            assert_eq!(read_identity(home.path()).unwrap().node_id, 2);
            assert_eq!(
                [moves[0].1, "conure.db", "identity.crt"].map(|it| fs::read(path(it)).unwrap()[0]),
                [1, 2, 3]
            );
        }
    }
}
