//! etcd's two ways of disaster recovery: a start on a restored snapshot, and `--force-new-cluster`.

use std::fs::File;
use std::io::{self, Error};
use std::sync::Arc;

use conure_base::config::Config;
use conure_node::actors::membership::rendezvous::{Outcome, Rendezvous};
use conure_node::actors::peer::net::Network;
use conure_node::actors::raft::members::bootstrap::{membership_of, membership_of_one};
use conure_node::actors::raft::members::recover::Survivor;
use conure_storage::storage::backup::etcd::{fingerprint, import_etcd};
use conure_storage::storage::backup::restore::NewNode;
use conure_storage::storage::disk::{self, Disk, OverlayDisk};
use conure_storage::storage::encryption::{Keyring, Rekey};
use conure_storage::storage::identity::{Identity, Standing};
use conuredb::env::{Clock, Random};
use conuredb::os::{OsClock, OsRandom};
use conuredb::types::{ClusterId, Compression, NodeId};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::data_dir::DataDir;
use super::force_flag;
use super::restored::Restored;
use crate::from_etcd;
use crate::offline::format_count;
use crate::options::import_options;
use crate::options::peer_secret;

const LEFT_OVER: &str = "ignoring --force-new-cluster, which is left over from an earlier start. To force another cluster, start \
    this member once without the flag, and then with it";

/// The work on a data directory before its node starts.
#[derive(Clone)]
pub struct Recovery {
    pub directory: DataDir,
    pub keys: Keyring,
    pub progress: watch::Sender<String>,
}

impl Recovery {
    /// Meets the other restored members, and creates this member's node.
    pub async fn restore(
        self,
        restored: Restored,
        config: &Config,
        network: Arc<dyn Network>,
    ) -> io::Result<()> {
        let _lock = self.directory.lock()?;
        let database = Arc::new(from_etcd::open(&restored.database).map_err(Error::other)?);
        let members = Vec::from_iter(
            restored.members.iter().map(|it| (it.name.clone(), it.url.at.to_string())),
        );
        let (name, file) = (config.node_id.clone(), database.clone());
        let node_id = self.directory.next_incarnation(&name)?;
        let data = spawn_blocking(|| fingerprint(file)).await?.map_err(Error::other)?;
        let listener = network.listen(&config.raft_addr.to_string()).await?;
        let rendezvous = Rendezvous {
            fingerprint: combine(&data, restored.etcd_cluster_id, &members),
            members,
            own: restored.own,
            node_id,
            network,
            secret: peer_secret(config),
            random: Arc::new(OsRandom),
            clock: Arc::new(OsClock),
            progress: self.progress.clone(),
        };
        let compression = config.compression;
        let store = move |outcome| {
            self.progress.send_replace("importing the restored snapshot".into());
            restored.stamp.record(&self.directory)?;
            self.directory.replace_node(&self.keys, |disk| {
                create_node(disk, name, node_id, &database, outcome, compression)
            })
        };
        let stored =
            rendezvous.run(listener, async |outcome| spawn_blocking(|| store(outcome)).await?);
        stored.await.map_err(Error::other)?
    }

    /// Makes the node the only member of a new cluster, unless it is the only member already or the flag is left over.
    pub fn force_new_cluster(self) -> io::Result<()> {
        let locked = disk::open_node(&self.directory.path, self.directory.log.as_deref())?;
        let was_given = force_flag::was_given(&self.directory)?;
        if was_given == Some(true) {
            log::warn!("{LEFT_OVER}");
            return Ok(());
        }
        let overlay: Arc<dyn Disk> =
            Arc::new(OverlayDisk::new(Rekey::plan(locked.clone(), &self.keys)?.reader())?);
        let survivor = Survivor::open(&overlay, Default::default()).map_err(Error::other)?;
        let (old, last) = (survivor.identity.clone(), survivor.last);
        if survivor.members.iter().all(|member| member.node_id == old.node_id) {
            return Ok(());
        }
        if was_given.is_none() && survivor.has_founded_a_successor().map_err(Error::other)? {
            log::warn!("{LEFT_OVER}");
            return Ok(());
        }
        if old.standing == Standing::Removed {
            log::warn!(
                "this member was removed from its cluster, and has none of the later writes"
            );
        }
        let (node_id, cluster_id, now_ms) =
            (OsRandom.next_u64(), ClusterId(OsRandom.next_u128()), OsClock.unix_ms());
        let membership = membership_of_one(node_id, &old.name).map_err(Error::other)?;
        let node = NewNode { name: old.name, node_id, cluster_id, membership, now_ms };
        let restored = self
            .directory
            .replace_node(&self.keys, |disk| survivor.recover(disk, &node).map_err(Error::other))?;
        log::warn!(
            "left cluster {} for the new cluster {cluster_id}, which begins at revision {}. Writes that the old cluster \
             acknowledged after entry {last} are missing. The old files are in replaced-{node_id:016x}",
            old.cluster_id,
            restored.revision
        );
        Ok(())
    }
}

/// Hashes the data together with the options of the restore.
fn combine(data: &[u8; 32], etcd_cluster_id: u64, members: &[(String, String)]) -> u64 {
    let (mut hasher, mut hash) = (blake3::Hasher::new_keyed(data), [0; 8]);
    hasher.update(&etcd_cluster_id.to_le_bytes());
    for (name, address) in members {
        hasher.update(format!("{name}={address},").as_bytes());
    }
    hasher.finalize_xof().fill(&mut hash);
    u64::from_le_bytes(hash)
}

fn create_node(
    disk: &Arc<dyn Disk>,
    name: String,
    node_id: NodeId,
    database: &File,
    outcome: Outcome,
    compression: Compression,
) -> io::Result<()> {
    let (cluster_id, voters, now_ms) = match outcome {
        Outcome::Import { cluster_id, voters, now_ms } => (cluster_id, voters, now_ms),
        Outcome::Adopt(cluster_id) => {
            log::info!("joining cluster {cluster_id}, which has imported the same snapshot");
            let identity = Identity {
                name,
                node_id,
                cluster_id,
                // The start creates the files of such a node.
                standing: Standing::Resetting,
                is_eventual: false,
            };
            return identity.store(disk).map_err(Error::other);
        }
    };
    log::info!(
        "importing the restored snapshot for cluster {cluster_id} of {}",
        format_count(voters.len(), "member")
    );
    let membership = membership_of(&voters).map_err(Error::other)?;
    let node = NewNode { name, node_id, cluster_id, membership, now_ms };
    let mut options = import_options(compression);
    options.members = Vec::from_iter(voters.iter().map(|voter| voter.node_id));
    let (summary, accounts) = import_etcd(disk, options, &node, database).map_err(Error::other)?;
    accounts.notes.iter().for_each(|note| log::warn!("{note}"));
    log::info!(
        "imported {}, {} and {} at revision {}",
        format_count(summary.keys, "key"),
        format_count(summary.leases, "lease"),
        format_count(accounts.access.users.len(), "user"),
        summary.revision
    );
    if !summary.had_users {
        log::warn!(
            "authentication is disabled in the snapshot, as in any of release 0.4, so the store needs no login"
        );
    }
    Ok(())
}
