//! The wait of an empty node before it serves as a new store. It may have lost its disk, and have a store or a backup.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join;
use tokio::time::sleep_until;

use super::Core;
use crate::eventual::NodeState::{self, Alone, Founding, Member, Seeking, Unrestored};
use crate::storage::kv::replica::Replica;

/// The least time for which requests wait for the backup location.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(2);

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
            let is_searching = backup.has_changed().is_ok() && uptime < BACKUP_TIMEOUT;
            return Some(if is_searching { Founding } else { Unrestored });
        }
        (state == Alone && self.may_be_wiped() && uptime < self.env.listen_time).then_some(Founding)
    }

    /// Publishes the state as soon as a wait ends, because requests wait for that.
    pub(super) async fn run_first_start(self: Rc<Self>) {
        let publish = || self.state().map(|(_, replica)| self.publish_state(&replica));
        let listening = async {
            sleep_until(self.started + self.env.listen_time).await;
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
