//! Leader failure detection. There are three signals of a failure. The first two come from the kernel of the leader's
//! machine, which accepts connections no matter how busy the process is.
//!
//! * **The process has exited**: its connections close, and its port refuses new ones.
//! * **The machine is unreachable**: no heartbeat arrives for the minimum election timeout, and its port accepts no
//!   connection during the last third of that time. On a slow link, that probe is extended to outlast a round trip.
//! * **The process hangs**: its port accepts connections, but no heartbeat arrives for 4/3 of that timeout.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::types::{Metrics, Raft};
use crate::types::NodeId;

/// The delays between probes of a port. Several are needed because an exiting process closes its sockets one by one.
const PROBE_DELAYS_MS: [u64; 8] = [0, 1, 1, 2, 4, 8, 16, 32];

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum FailureSignal {
    #[display("its process has exited (its connections closed, and its port refuses new ones)")]
    ProcessExited,
    #[display("it is unreachable (no heartbeats, and its port does not respond)")]
    Unreachable,
    #[display("it hangs (no heartbeats, although its port responds)")]
    Hung,
}

/// A leader that this node follows as a voter.
pub(crate) struct FollowedLeader {
    pub leader: NodeId,
    /// The metrics from before the probe, so that an election in the meantime can be detected.
    pub metrics_before: Metrics,
}

impl FollowedLeader {
    fn current(raft: &Raft) -> Option<FollowedLeader> {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
        let is_voter = metrics.membership_config.voter_ids().any(|id| id == metrics.id);
        is_voter.then(|| FollowedLeader { leader, metrics_before: metrics.clone() })
    }
}

/// A follower's detector of a failed leader.
pub(super) struct Detector<'a> {
    context: &'a Context,
    raft: &'a Arc<RaftHandle>,
}

impl<'a> Detector<'a> {
    pub(crate) fn new(context: &'a Context, raft: &'a Arc<RaftHandle>) -> Self {
        Detector { context, raft }
    }

    /// Waits for a sign that the leader has failed. Returns `None` when this Raft instance has stopped.
    ///
    /// Calls `on_disconnect` whenever the leader's connections have closed, so that the caller can start work while the
    /// port is probed. If the probe confirms the failure, the third value is the result of that call.
    pub(crate) async fn next_failure<T>(
        &self,
        on_disconnect: impl Fn(&FollowedLeader) -> T,
    ) -> Option<(FollowedLeader, FailureSignal, Option<T>)> {
        tokio::select! {
            biased;
            failure = self.wait_for_silence() => failure.map(|(followed, signal)| (followed, signal, None)),
            (followed, result) = self.wait_for_exit(on_disconnect) => {
                self.context.is_running(self.raft).then_some((followed, FailureSignal::ProcessExited, Some(result)))
            }
        }
    }

    async fn wait_for_exit<T>(
        &self,
        on_disconnect: impl Fn(&FollowedLeader) -> T,
    ) -> (FollowedLeader, T) {
        loop {
            let disconnected = self.context.failure_tracker.next_disconnects().await;
            if let Some(followed) = FollowedLeader::current(self.raft)
                && let Some(address) = disconnected.get(&followed.leader)
            {
                let result = on_disconnect(&followed);
                if self.refuses_connections(address).await {
                    return (followed, result);
                }
            }
        }
    }

    /// Returns whether connections to `address` are refused, which means that the machine is up but nothing is listening.
    async fn refuses_connections(&self, address: &str) -> bool {
        // A refusal takes a name lookup and a round trip. If it takes longer than this, the leader counts as unreachable.
        let limit = self.context.timing.election_timeout_min;
        for delay_ms in PROBE_DELAYS_MS {
            sleep(Duration::from_millis(delay_ms)).await;
            match timeout(limit, self.context.peers.dialer().network.probe(address)).await {
                Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
                // The socket may be about to close: probe again.
                Ok(Ok(())) => {}
                Ok(Err(error)) if error.kind() == ErrorKind::ConnectionReset => {}
                Ok(Err(_)) | Err(_) => return false,
            }
        }
        false
    }

    /// Waits until the leader is unreachable or hangs.
    async fn wait_for_silence(&self) -> Option<(FollowedLeader, FailureSignal)> {
        let limit = self.context.timing.election_timeout_min;
        let probe_time = limit / 3;
        let probe_after = limit - probe_time;
        let since_contact = || self.context.freshness.time_since_contact().unwrap_or_default();
        while self.context.is_running(self.raft) {
            let elapsed = since_contact();
            if elapsed < probe_after {
                sleep(probe_after - elapsed).await;
                continue;
            }
            // Give the probe its full time even if this node was itself delayed.
            let leader = self.raft.metrics().borrow_watched().current_leader;
            let round_trip = leader.map_or(Duration::ZERO, |leader| {
                self.context.peers.round_trip(leader, &self.context.timing)
            });
            let until = Instant::now() + (round_trip * 3 / 2).clamp(probe_time, limit);
            // After a longer time without contact, leave the failover to the normal election.
            if elapsed < self.context.timing.election_timeout_max
                && let Some(followed) = FollowedLeader::current(self.raft)
                && !self.context.failure_tracker.is_known_failed(followed.leader)
                && let Some(node) =
                    followed.metrics_before.membership_config.get_node(&followed.leader)
            {
                let address = self.context.peers.address(followed.leader, node);
                let (signal, silence) = match self.accepts_connection(&address, until).await {
                    true => (FailureSignal::Hung, self.context.timing.hang_timeout()),
                    false => (FailureSignal::Unreachable, limit),
                };
                sleep_until(until).await;
                // If this node was itself suspended, the leader's heartbeats may be waiting in a socket.
                if since_contact() >= silence && until.elapsed() < probe_time {
                    return Some((followed, signal));
                }
            }
            sleep_until(until).await;
        }
        None
    }

    /// Returns whether `address` accepts a connection before `until`.
    async fn accepts_connection(&self, address: &str, until: Instant) -> bool {
        let probed = timeout_at(until, self.context.peers.dialer().network.probe(address)).await;
        matches!(probed, Ok(Ok(())))
    }
}
