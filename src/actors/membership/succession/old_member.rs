//! The old member's side of a succession: it looks for a successor, stops, and refuses to start again.
//!
//! A node asks all member addresses before its first election (`raft::leadership::fitness`). Later it asks only those at which
//! a connection has reached the wrong node.

use std::io;
use std::sync::Arc;

use crate::actors::membership::TICK;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::members::not_ready::Cause;
use crate::storage::disk::Disk;
use crate::storage::marker::Marker;

pub(super) struct SuccessorWatch {
    pub admin: Admin,
    pub disk: Arc<dyn Disk>,
}

impl SuccessorWatch {
    /// Stops the node when it finds a successor.
    pub(crate) async fn until_superseded(&self) {
        let context = self.admin.context();
        let mut successor = context.recovery.successor.subscribe();
        let evidence = loop {
            if let Some(evidence) = successor.borrow_and_update().clone() {
                break evidence;
            }
            tokio::select! {
                biased;
                _ = successor.changed() => {}
                () = self.ask_misdirected_members() => {}
            }
        };
        let message = describe(&*self.disk, &evidence);
        self.admin.context().not_ready.refuse(
            Cause::Superseded,
            self.admin.cluster_id(),
            message.clone(),
        );
        // The empty file suffices, if a full disk has no space for the text.
        let created = self.disk.open(Marker::SUPERSEDED.name()).and_then(|_| self.disk.sync_dir());
        if let Err(error) = created.and_then(|()| Marker::SUPERSEDED.write(&*self.disk, &evidence))
        {
            log::error!("failed to record that this node was superseded: {error}");
        }
        (context.on_fatal)(message);
    }

    async fn ask_misdirected_members(&self) {
        let context = self.admin.context();
        context.next_tick(TICK).await;
        let (mut members, misdirected) = (self.admin.members(), context.peers.take_misdirected());
        members.retain(|member| misdirected.contains(&member.node_id));
        context.find_successor(members).await;
    }
}

/// Fails if the node in this directory was superseded.
pub fn refuse_if_superseded(disk: &dyn Disk) -> io::Result<()> {
    match Marker::SUPERSEDED.read(disk)? {
        Some(evidence) => Err(io::Error::other(describe(disk, &evidence))),
        None => Ok(()),
    }
}

fn describe(disk: &dyn Disk, evidence: &str) -> String {
    let (directory, marker) = (disk.locate(""), disk.locate(Marker::SUPERSEDED.name()));
    format!(
        "this node's cluster was superseded: {evidence}. This node no longer serves, and keeps its files in {directory}. \
         To export its later writes, first run `conure-db recover --data-dir DIR --into COPY --quorum-is-lost`, start COPY on \
         other ports without `cluster`, `seeds` or `backup_to`, and run `conuresh export` there. \
         To rejoin, move its files away and start it empty; in etcd mode, run `etcdctl member add` first. \
         To reverse the recovery, permanently stop all nodes of the new cluster, delete {marker}, and start this node again"
    )
}
