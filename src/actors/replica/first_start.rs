//! The wait of an empty node before it serves as a new store. It may have lost its disk, and have a store or a backup.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join;
use tokio::time::sleep_until;

use super::{Core, DETACH_FILE};
use crate::eventual::Members;
use crate::eventual::NodeState::{self, Alone, Founding, Member, Seeking, Unplaced, Unrestored};
use crate::eventual::step::Step;
use crate::storage::kv::replica::Replica;

/// The least time for which requests wait for the backup location.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time for which requests wait for the members of a Raft cluster.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(1);

impl Core {
    /// Returns the state that replaces `state` while this node cannot tell that its store is new.
    pub(super) fn first_start_state(
        &self,
        state: NodeState,
        replica: &Replica,
    ) -> Option<NodeState> {
        let (uptime, backup) = (self.started.elapsed(), &self.env.may_have_backup);
        if matches!(state, Alone | Member | Seeking)
            && *backup.borrow()
            && replica.standing == Default::default()
            && !self.lifecycle.is_declared_standalone()
        {
            return Some(if uptime < BACKUP_TIMEOUT { Founding } else { Unrestored });
        }
        if state == Alone && self.awaits_cluster.get() && replica.standing == Default::default() {
            return Some(if uptime < self.listen_time() { Founding } else { Unplaced });
        }
        (state == Alone && self.may_be_wiped() && uptime < self.env.listen_time).then_some(Founding)
    }

    fn listen_time(&self) -> Duration {
        self.env.listen_time.max(CLUSTER_TIMEOUT * u32::from(self.env.follows_cluster))
    }

    /// Makes a directory with [`DETACH_FILE`] a store of its own.
    pub(super) async fn detach_if_marked(&self) {
        let disk = &self.env.disk;
        if !disk.list().is_ok_and(|names| names.iter().any(|name| name == DETACH_FILE)) {
            return;
        }
        let store = self.new_store_id();
        self.commit_with_retry(|| Step::Leave { members: Members::default(), store }).await;
        let members = Members::default;
        self.commit_with_retry(|| Step::SetApart { is_apart: false, members: members() }).await;
        if let Err(error) = disk.remove(DETACH_FILE).and_then(|()| disk.sync_dir()) {
            log::warn!("failed to remove {}: {error}", disk.locate(DETACH_FILE));
        }
    }

    /// Publishes the state as soon as a wait ends, because requests wait for that.
    pub(super) async fn run_first_start(self: Rc<Self>) {
        let publish = || self.state().map(|(_, replica)| self.publish_state(&replica));
        let listening = async {
            sleep_until(self.started + self.listen_time()).await;
            let _ = publish();
        };
        let searching = async {
            let _ =
                self.env.may_have_backup.clone().wait_for(|may_have_backup| !may_have_backup).await;
            let _ = publish();
        };
        join(listening, searching).await;
    }
}
