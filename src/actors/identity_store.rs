//! The node's identity, and detection of a lost data directory.
//!
//! Open files outlive their directory entries. A node whose directory was deleted, moved, unmounted or replaced would
//! keep acknowledging writes, and have none of them at its next start. The log actor therefore checks every second, and
//! the node stops if its files are no longer at their paths.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use tokio::sync::watch;

use super::messages::RequestError;
use super::peer::handshake::PeerInfo;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::disk::Disk;
use crate::storage::identity::{self, Identity, IdentityError, Standing};
use crate::storage::kv;
use crate::sync::Mutex;

/// The node's stored identity, and the channels that publish changes to it.
pub struct IdentityStore {
    disk: Arc<dyn Disk>,
    identity: watch::Sender<Identity>,
    info: watch::Sender<PeerInfo>,
    /// Held while the identity changes, because the fatal error handler may change it from any thread.
    change_lock: Mutex<()>,
}

impl IdentityStore {
    pub fn new(
        disk: Arc<dyn Disk>,
        identity: watch::Sender<Identity>,
        info: watch::Sender<PeerInfo>,
    ) -> IdentityStore {
        IdentityStore { disk, identity, info, change_lock: Mutex::default() }
    }

    pub fn identity(&self) -> Identity {
        self.identity.borrow().clone()
    }

    /// Returns the information that this node presents to its peers.
    pub fn info(&self) -> PeerInfo {
        self.info.borrow().clone()
    }

    /// Makes a change to the identity durable, then publishes it.
    pub fn change(&self, change: impl FnOnce(&mut Identity)) -> Result<(), RequestError> {
        let _guard = self.change_lock.lock();
        let mut identity = self.identity.borrow().clone();
        change(&mut identity);
        identity
            .store(&self.disk)
            .map_err(|error| RequestError::Storage { detail: error.to_string() })?;
        self.info.send_modify(|info| {
            info.node_id = identity.node_id;
            info.cluster_id = identity.cluster_id;
        });
        self.identity.send_replace(identity);
        Ok(())
    }

    /// Checks that the directory still holds this node's identity, its store and `segment`, the active log segment. The
    /// error is a message for the operator.
    pub fn check_directory(&self, segment: &str) -> Result<(), String> {
        self.check_files(&[segment.to_owned()])
    }

    /// Like [`IdentityStore::check_directory`], for several segments.
    pub fn check_files(&self, segments: &[String]) -> Result<(), String> {
        if planted(PlantedBug::LostDirectoryUnnoticed) {
            return Ok(());
        }
        let _guard = self.change_lock.lock();
        let own = self.identity();
        let problem = match self.disk.list() {
            Ok(names) => {
                let names = BTreeSet::from_iter(names);
                let exists = |name: &str| names.contains(name);
                // The store and the log must exist only while the node participates in Raft. During a reset, which
                // removes and creates files, and on a node that does not participate, only the identity file is
                // required.
                let has_files = matches!(own.standing, Standing::Invited | Standing::Founder);
                let data =
                    segments.iter().map(String::as_str).chain([kv::FILE]).filter(|_| has_files);
                match [identity::FILE].into_iter().chain(data).find(|name| !exists(name)) {
                    Some(missing) => format!("{missing} is missing"),
                    None => match Identity::load(&self.disk) {
                        Ok(Some(stored)) if stored.node_id == own.node_id => return Ok(()),
                        // A read error does not show that the directory is gone.
                        Err(IdentityError::Io { .. }) => return Ok(()),
                        Ok(_) => format!("{} belongs to another node", identity::FILE),
                        Err(error) => error.to_string(),
                    },
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => error.to_string(),
            Err(_) => return Ok(()),
        };
        Err(format!(
            "the data directory {} was deleted, moved, unmounted or replaced while this node was running \
             ({problem}). Restore the directory and restart the node. If the data is lost, start a cluster \
             member with an empty directory so that it rejoins through `cluster` or `seeds`; for a single \
             node, restore a backup",
            self.disk.locate("")
        ))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::storage::disk::{FileDisk, MemDisk};
    use crate::types::ClusterId;

    const SEGMENT: &str = "log-1.seg";

    fn identity(node_id: u64) -> Identity {
        let (cluster_id, standing) = (ClusterId(9), Standing::Founder);
        Identity { name: "node1".into(), node_id, cluster_id, standing, is_eventual: false }
    }

    /// Creates the identity and the files of a node that bootstrapped a cluster.
    pub(crate) fn identity_store(disk: Arc<dyn Disk>) -> IdentityStore {
        identity(1).store(&disk).unwrap();
        for name in [kv::FILE, SEGMENT] {
            disk.open(name).unwrap();
        }
        let info = PeerInfo {
            cluster_id: ClusterId(9),
            node_id: 1,
            name: "node1".into(),
            raft_addr: "a:1".into(),
            http_addr: "http://a:2".into(),
        };
        IdentityStore::new(disk, watch::channel(identity(1)).0, watch::channel(info).0)
    }

    #[test]
    fn missing_required_file_is_detected() {
        for name in [identity::FILE, kv::FILE, SEGMENT] {
            let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
            let store = identity_store(disk.clone());
            assert_eq!(store.check_directory(SEGMENT), Ok(()));
            disk.remove(name).unwrap();
            assert!(store.check_directory(SEGMENT).unwrap_err().contains(name), "{name}");
        }
    }

    #[test]
    fn identity_of_another_incarnation_is_detected() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let store = identity_store(disk.clone());
        identity(2).store(&disk).unwrap();
        assert!(store.check_directory(SEGMENT).unwrap_err().contains("belongs to another node"));
    }

    #[test]
    #[allow(clippy::disallowed_methods)] // simulates an external process, bypassing `Disk`
    fn moved_or_replaced_directory_is_detected() {
        let temporary = tempfile::tempdir().unwrap();
        let (data, moved) = (temporary.path().join("data"), temporary.path().join("aside"));
        let store = identity_store(Arc::new(FileDisk::open(&data).unwrap()));
        assert_eq!(store.check_directory(SEGMENT), Ok(()));

        std::fs::rename(&data, &moved).unwrap();
        assert!(store.check_directory(SEGMENT).unwrap_err().contains(data.to_str().unwrap()));
        std::fs::create_dir(&data).unwrap();
        for name in [identity::FILE, kv::FILE, SEGMENT] {
            std::fs::copy(moved.join(name), data.join(name)).unwrap();
        }
        assert!(
            store.check_directory(SEGMENT).is_err(),
            "open files still point into the moved directory"
        );

        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&moved, &data).unwrap();
        assert_eq!(store.check_directory(SEGMENT), Ok(()));
    }
}
