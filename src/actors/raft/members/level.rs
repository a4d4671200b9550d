//! Protocol level upgrades: the leader raises the cluster's level to the highest version that all members support.
//!
//! [`crate::types::Level`] defines the levels, and `level` in `storage::kv` stores the current one. Code must check
//! [`Context::level`] before it proposes an entry or sends a request in a format that a level introduced. The applied
//! level is committed, so any entry proposed afterwards follows it in every log.
//!
//! A store below [`OLDEST_LIVE_LEVEL`] is raised to it without asking the members, because the handshake admits no older one. Nothing
//! else is proposed before that, so no other code needs to know an older level. Entries that are already in the log precede the
//! rise, and apply under the rules of their own level.
//!
//! A member's version is that of its heartbeat connection, and counts only while the member is responsive. A member
//! that is down may come back with any release, so the upgrade waits for it. A node may be downgraded after the leader
//! has checked its version but before it receives the entry that raises the level. It then stops at that entry without
//! losing data, and resumes once it is upgraded again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::admin::{Admin, Peer};
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::write::Attempt;
use crate::types::{Level, OLDEST_LIVE_LEVEL, Operation};

/// The interval at which the leader checks the members' versions, until the cluster's level has reached the leader's
/// newest version.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The interval at which the version is renegotiated with a member that uses an older one, in case its binary was
/// replaced.
const RENEGOTIATE_INTERVAL: Duration = Duration::from_mins(1);

/// The time to wait for a proposal before checking again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The time after a removal in which the level does not rise. A node that is replaced is first removed and then added, and
/// could not return if it runs the previous release.
const DELAY_AFTER_REMOVAL: Duration = Duration::from_secs(10);

impl Context {
    /// Returns the protocol level that entries and peer requests may use. It never decreases.
    pub fn level(&self) -> Level {
        self.peers.dialer().versions.level()
    }

    /// Returns why writes must wait, while the store is below the oldest live level. An empty store says nothing about its cluster.
    pub(in crate::actors::raft) fn outdated_level(&self) -> Option<String> {
        let level = self.level();
        (level < OLDEST_LIVE_LEVEL && *self.applied.borrow() > 0).then(|| {
            format!(
                "the store is at protocol level {level} until a leader raises it to {OLDEST_LIVE_LEVEL}; if this lasts, \
                 upgrade every member that is older than release 0.8"
            )
        })
    }
}

/// Raises the protocol level when possible, until it is the newest or this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let admin = Admin::new(context.clone());
    let newest = context.peers.dialer().versions.newest();
    let mut last_negotiated = Instant::now();
    let (mut members, mut earliest) = (BTreeSet::new(), Instant::now());
    while context.is_running(&raft) && context.level() < newest {
        // Followers notice removals too, since one of them may have to complete the replacement.
        let current = context.members().members.iter().map(|member| member.node_id).collect();
        if !std::mem::replace(&mut members, current).is_subset(&members) {
            earliest = Instant::now() + DELAY_AFTER_REMOVAL;
        }
        if context.leads(&raft) && context.outdated_level().is_some() {
            raise_level(&context, &raft, OLDEST_LIVE_LEVEL).await;
        } else if context.leads(&raft) && Instant::now() >= earliest {
            let peers = admin.peers();
            let supported =
                highest_common_version(&context, &peers, admin.response_timeout()).min(newest);
            if supported > context.level() {
                raise_level(&context, &raft, supported).await;
            } else if last_negotiated.elapsed() >= RENEGOTIATE_INTERVAL {
                last_negotiated = Instant::now();
                let older =
                    |peer: &&Peer| context.peers.version(peer.member.node_id) < Some(newest);
                let older = peers.iter().filter(|peer| !peer.leads).filter(older);
                older.for_each(|peer| context.peers.ask_version_again(peer.member.node_id));
            }
        }
        context.next_tick(CHECK_INTERVAL).await;
    }
}

/// Returns the highest version that all members support, or 0 while any of them is unresponsive.
fn highest_common_version(context: &Context, peers: &[Peer], response_timeout: Duration) -> Level {
    let supported = |peer: &Peer| match (peer.leads, peer.silent_for <= response_timeout) {
        (true, _) => Level::MAX,
        (false, true) => context.peers.version(peer.member.node_id).unwrap_or(0),
        (false, false) => 0,
    };
    peers.iter().map(supported).min().unwrap_or(0)
}

async fn raise_level(context: &Context, raft: &Arc<RaftHandle>, level: Level) {
    if let Attempt::Done(_) =
        context.submit(raft, Operation::Raise { level }, PROPOSAL_TIMEOUT).await
    {
        log::info!("cluster upgraded to protocol level {level}; older releases can no longer join");
    }
}
