//! The folder `member` that `etcdutl snapshot restore` has put into the data directory. It is only ever read.

use std::path::PathBuf;

use conure_base::config::HttpAddr;
use conure_node::actors::membership::node_name;

use super::data_dir::DataDir;
use super::stamp::Stamp;
use super::topology::{parse_url, without_wildcard};
use super::wal;
use crate::backup::shell_quote;
use crate::from_etcd;

/// A restored snapshot and the cluster that it is meant for.
#[derive(Clone)]
pub struct Restored {
    pub database: PathBuf,
    pub stamp: Stamp,
    /// The id that etcd derives from the peer URLs and `--initial-cluster-token`.
    pub etcd_cluster_id: u64,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// This member's position in `members`.
    pub own: usize,
}

#[derive(Clone)]
pub struct Member {
    pub name: String,
    pub url: HttpAddr,
}

impl Restored {
    /// Reads the folder for the node `name`, if there is one.
    ///
    /// # Errors
    ///
    /// Fails if etcd has run on it, or if it lies beside a node that did not begin with it.
    pub fn find(directory: &DataDir, name: &str) -> Result<Option<Restored>, String> {
        let (folder, holds_node) = (directory.path.join("member"), directory.holds_node());
        let database = folder.join("snap/db");
        let stamp = match Stamp::of(&database) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            stamp => {
                stamp.map_err(|error| format!("cannot read {}: {error}", database.display()))?
            }
        };
        if holds_node && !stamp.is_recorded(directory) {
            return Err(conflict(directory));
        }
        let log = Some(folder.join("wal"))
            .filter(|it| it.exists())
            .or(directory.log.clone())
            .unwrap_or(folder.join("wal"));
        let cluster =
            wal::read(&log).map_err(|error| format!("cannot read {}: {error}", log.display()))?;
        let Some(mut cluster) = cluster else {
            let refusal = from_etcd::reject_etcd_directory(&directory.path).map(|()| None);
            return refusal.map_err(|error| format!(
                "{error}. Only a directory from `etcdutl snapshot restore` on which etcd has not run is imported \
                 automatically, and the log in {} does not show that. If the restore had --wal-dir, pass it here too", log.display()));
        };
        cluster.members.sort_by(|one, other| one.name.cmp(&other.name));
        let members = cluster.members.iter().map(Member::convert).collect::<Result<Vec<_>, _>>()?;
        let own = members
            .iter()
            .position(|it| it.name == name)
            .or(cluster.members.iter().position(|it| it.id == cluster.own_id));
        let own = own.ok_or_else(|| {
            format!("{} does not list this member; restore the snapshot again", log.display())
        })?;
        Ok(Some(Restored { database, stamp, etcd_cluster_id: cluster.cluster_id, members, own }))
    }

    /// Drops the other members, and renames this one.
    pub fn keep_only(&mut self, name: &str) {
        (self.members, self.own) =
            (vec![Member { name: name.into(), url: self.own().url.clone() }], 0);
    }

    pub fn own(&self) -> &Member {
        &self.members[self.own]
    }
}

impl Member {
    fn convert(wal::Member { name, peer_urls, .. }: &wal::Member) -> Result<Member, String> {
        let url = match &peer_urls[..] {
            [url] => parse_url(url),
            _ => Err("a member has a single peer URL in ConureDB".into()),
        };
        let url = url.map_err(|why| {
            format!(
                "{name} was restored with {}: {why}; restore the snapshot again",
                peer_urls.join(",")
            )
        })?;
        Ok(Member { name: node_name(name), url: without_wildcard(url) })
    }
}

fn conflict(directory: &DataDir) -> String {
    let path = shell_quote(&directory.path);
    if let Some(log) = &directory.log
        && !from_etcd::holds_node(&directory.path)
    {
        return format!(
            "{path} was restored, but {} has the log from before the restore; move all but the *.wal files out of it",
            log.display()
        );
    }
    let log = directory
        .log
        .as_ref()
        .map(|log| format!(", and move all but the *.wal files out of {}", log.display()));
    format!(
        "{path} holds this member's data, and also a folder `member` that was restored or copied since. To keep the \
         current data, remove {path}/member. To serve the snapshot instead, move everything else away: \
         `find {path}/ -mindepth 1 -maxdepth 1 ! -name member -exec mv {{}} OLD_DIR/ ';'`{}",
        log.unwrap_or_default()
    )
}
