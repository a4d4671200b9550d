//! Succession: a recovered cluster replaces the cluster from which it was recovered, its *predecessor*.
//!
//! ```text
//! role           the rules by which a recovered node becomes a successor or a rehearsal
//! search         its query of the old members
//! confirmation   the task that applies the rules, and records the result
//! old_member     a node stops permanently when it finds a confirmed successor at the address of one of its members
//! ```
//!
//! No node can tell another to stop. An old member dials the address itself, with the usual handshake, so a copy that
//! merely advertises a member's address has no effect. docs/design/recovery.md, "Succession", has the reasons.

mod confirmation;
mod old_member;
mod role;
mod search;

use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::watch;

use self::confirmation::Confirmation;
pub use self::confirmation::begin_recovery;
pub use self::confirmation::confirm_recovery;
use self::old_member::SuccessorWatch;
pub use self::old_member::refuse_if_superseded;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::members::admin::Admin;
use crate::storage::disk::Disk;

/// Both sides of a succession. A node may be on either, or on both after two recoveries.
pub(super) struct Succession {
    confirmation: Confirmation,
    successor_watch: SuccessorWatch,
}

impl Succession {
    /// Makes the node refuse requests if it must ask other nodes first. `listed` is its `cluster` setting.
    pub(crate) fn new(admin: Admin, disk: Arc<dyn Disk>, listed: Vec<String>) -> Succession {
        Succession {
            confirmation: Confirmation::new(admin.clone(), disk.clone(), listed),
            successor_watch: SuccessorWatch { admin, disk },
        }
    }

    /// Runs the checks, and `other_checks` until this node is superseded.
    pub(crate) async fn run(
        self,
        callers: watch::Receiver<Option<PeerInfo>>,
        other_checks: impl Future<Output = ()>,
    ) {
        tokio::select! {
            biased;
            () = self.successor_watch.until_superseded() => {}
            _ = join(self.confirmation.run(callers), other_checks) => {}
        }
    }
}
