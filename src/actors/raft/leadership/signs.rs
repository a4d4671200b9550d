//! The two signs that a leader is gone. Both come from the kernel of its machine, which accepts connections for a process however
//! busy that is.
//!
//! * **Its process has ended**: its connections close, and its port refuses new ones.
//! * **Its machine is silent**: no heartbeat comes for the shortest election timeout, and in the last third of that its port accepts
//!   no connection.

use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::actors::raft::batching::propose::Running;
use crate::actors::raft::context::Context;
use crate::actors::raft::types::{Metrics, Raft};
use crate::actors::raft::watch::is_running;
use crate::types::NodeId;

/// The pauses between probes of a port: a dying process closes its sockets one by one.
const PAUSES_MS: [u64; 8] = [0, 1, 1, 2, 4, 8, 16, 32];

/// How long a refusal may take. A machine that is there refuses at once.
const REFUSAL_LIMIT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sign {
    Ended,
    Silent,
}

impl fmt::Display for Sign {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Sign::Ended => "has ended: its connections are gone, and its port takes no new ones",
            Sign::Silent => "is silent: it sends no heartbeats, and its port does not answer",
        })
    }
}

/// A leader that this node follows as a voter.
pub struct Followed {
    pub leader: NodeId,
    /// From before the probe, so that an election meanwhile shows as news.
    pub then: Metrics,
}

impl Followed {
    fn now(raft: &Raft) -> Option<Followed> {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
        let is_voter = metrics.membership_config.voter_ids().any(|id| id == metrics.id);
        is_voter.then(|| Followed { leader, then: metrics.clone() })
    }
}

/// Waits for a sign that the leader is gone. Returns `None` when this Raft has ended.
pub async fn next(context: &Context, raft: &Arc<Running>) -> Option<(Followed, Sign)> {
    tokio::select! {
        biased;
        followed = silent(context, raft) => Some((followed?, Sign::Silent)),
        followed = ended(context, raft) => is_running(context, raft).then_some((followed, Sign::Ended)),
    }
}

async fn ended(context: &Context, raft: &Raft) -> Followed {
    loop {
        let parted = context.departures.next().await;
        if let Some(followed) = Followed::now(raft)
            && let Some(address) = parted.get(&followed.leader)
            && refuses(context, address).await
        {
            return followed;
        }
    }
}

/// Whether nobody listens at an address of a machine that answers.
async fn refuses(context: &Context, address: &str) -> bool {
    for pause_ms in PAUSES_MS {
        sleep(Duration::from_millis(pause_ms)).await;
        match timeout(REFUSAL_LIMIT, context.peers.dialer().network.probe(address)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
            // It may be about to close.
            Ok(Ok(())) => {}
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionReset => {}
            Ok(Err(_)) | Err(_) => return false,
        }
    }
    false
}

async fn silent(context: &Context, raft: &Arc<Running>) -> Option<Followed> {
    let limit = context.timing.election_timeout_min;
    let probe_time = limit / 3;
    let probe_after = limit - probe_time;
    let silence = || context.freshness.silence().unwrap_or_default();
    while is_running(context, raft) {
        let so_far = silence();
        if so_far < probe_after {
            sleep(probe_after - so_far).await;
            continue;
        }
        // The probe gets all of its time, also when this node itself was held up.
        let until = Instant::now() + probe_time;
        // After a longer silence the usual election is due.
        if so_far < context.timing.election_timeout_max
            && let Some(followed) = Followed::now(raft)
            && !context.departures.is_gone(followed.leader)
            && let Some(node) = followed.then.membership_config.get_node(&followed.leader)
            && !accepts(context, &context.peers.address(followed.leader, node), until).await
            && silence() >= limit
        {
            return Some(followed);
        }
        sleep_until(until).await;
    }
    None
}

/// Whether a port accepts a connection. "No" comes at `until` and no sooner.
async fn accepts(context: &Context, address: &str, until: Instant) -> bool {
    let probed = timeout_at(until, context.peers.dialer().network.probe(address)).await;
    let is_accepted = matches!(probed, Ok(Ok(())));
    if !is_accepted {
        sleep_until(until).await;
    }
    is_accepted
}
