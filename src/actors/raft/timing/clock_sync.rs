//! Synchronization of the log clock across nodes, and tracking of its offset from the wall clocks.
//!
//! * A follower queries each new leader immediately and then every second, and adopts its clock
//!   ([`LogClock`](super::clock::LogClock)).
//! * A leader that has followed no other since it started queries the voters before it accepts a write, and adopts the
//!   log clock of any that has one. If none does, as after a full outage, it uses the latest time that a majority of
//!   the wall clocks has reached. A single node trusts its own wall clock.
//! * A leader compares the voters' wall clocks with the log clock every second, and immediately when its own is
//!   stepped. It records the offset in the replicated state (see `clock_offset` in `storage::kv`).
//! * If the clocks that respond after an outage disagree, the log clock may have resumed too early by an unknown amount. The
//!   leader then records a lower bound on the offset, so that the next restart does not count that amount as elapsed time.
//!
//! `decision` decides what to query and what to propose, and this file does the I/O.

mod decision;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use self::decision::{Check, Offset, PAUSED_OFFSET_MS, Query, Recorded, SyncState, is_paused};
use super::wall_clocks::{MajorityTime, OFFSET_TOLERANCE_MS, SteadyClock};
use crate::actors::messages::diagnostics::Backlog;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::Lane;
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::types::{Metrics, PeerNode};
use crate::actors::storage::ClockOffset;
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::clock_steps::MIN_STEP_MS;
use crate::types::{NodeId, Operation};

/// The interval between checks of the applied state and the local wall clock.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// After a full outage, if any key or lease has a deadline, the log clock resumes this much earlier than the wall
/// clocks suggest, so that nothing expires early. The margin covers both an unrecorded change in offset and the
/// measurement error.
const MARGIN_MS: i64 = 2 * OFFSET_TOLERANCE_MS;

/// The wall clock error above which a warning is logged.
const WARN_SKEW_MS: i64 = 5_000;

impl Context {
    /// Returns the log clock. Until it is synchronized, estimates it from the wall clock and the offset in the applied
    /// state.
    pub fn log_ms(&self) -> u64 {
        if let Some(synchronized_ms) = self.log_clock.synchronized_ms() {
            return synchronized_ms;
        }
        self.load_log_clock();
        self.log_clock.now_ms()
    }

    /// Returns the offset that converts deadlines to wall-clock time.
    pub fn clock_offset(&self) -> ClockOffset {
        // On a node that is starting or catching up, the periodic check may not have seen the cluster's offset yet.
        if !self.log_clock.is_synchronized() || self.not_ready.backlog() != Backlog::Nothing {
            self.load_log_clock();
        }
        let recorded_ms = self.log_clock.ahead_ms();
        if recorded_ms < PAUSED_OFFSET_MS {
            let estimate_ms = self.log_ms() as i64 - self.clock.unix_ms() as i64;
            if is_paused(recorded_ms, estimate_ms) {
                return ClockOffset(estimate_ms);
            }
        }
        ClockOffset(recorded_ms)
    }

    /// Returns whether the cluster's offset may be among the entries that this node has yet to apply after its start.
    pub(crate) fn may_lack_clock_offset(&self) -> bool {
        match self.not_ready.backlog() {
            Backlog::Nothing => false,
            Backlog::Everything | Backlog::Endless => true,
            // A power cut can take back an offset. If the node's own clocks confirm its offset, renewals need not wait.
            Backlog::Entries | Backlog::AccessChange => {
                self.log_clock.synchronized_ms().is_none_or(|log_ms| {
                    let error_ms =
                        self.clock_offset().wall_ms(log_ms).abs_diff(self.clock.unix_ms());
                    error_ms > MARGIN_MS.unsigned_abs()
                })
            }
        }
    }

    /// Updates the log clock and its offset from the applied state.
    pub(crate) fn load_log_clock(&self) {
        let state = self.reader.snapshot();
        // A read error needs no handling here: the store records an unreadable page as corruption.
        if let Ok(ahead_ms) = state.clock_ahead_ms() {
            self.log_clock.apply(state.clock_ms(), ahead_ms);
        }
    }
}

/// Keeps the log clock synchronized until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    ClockSync { context: &context, raft: &raft }.run().await;
}

/// Records the steps of a KVS node's wall clock until this Raft instance stops. Such a node has no other log clock.
pub(crate) async fn record_steps(context: Arc<Context>, raft: Arc<RaftHandle>) {
    ClockSync { context: &context, raft: &raft }.record_steps().await;
}

/// The task that synchronizes the log clock.
struct ClockSync<'a> {
    context: &'a Context,
    raft: &'a Arc<RaftHandle>,
}

impl ClockSync<'_> {
    async fn run(&self) {
        let (context, mut state) = (self.context, SyncState::default());
        let mut step_detector = SteadyClock::new(&*context.clock);
        let mut skewed = Vec::new();
        loop {
            context.next_tick(CHECK_INTERVAL).await;
            if !context.is_running(self.raft) {
                return;
            }
            let applied = context.reader.snapshot();
            // A read error needs no handling here: the store records an unreadable page as corruption.
            let Ok(ahead_ms) = applied.clock_ahead_ms() else { continue };
            context.log_clock.apply(applied.clock_ms(), ahead_ms);
            let step_ms =
                step_detector.detect_step(&*context.clock).inspect(|ms| warn_about_step(*ms));
            let Some((leader, node)) = context.leader(self.raft) else { continue };
            let check = Check {
                now: Instant::now(),
                leader,
                is_leader: leader == context.own_id(),
                was_stepped: step_ms.is_some(),
                synchronized_ms: context.log_clock.synchronized_ms(),
                applied_clock_ms: applied.clock_ms(),
            };
            let Some(query) = state.next_query(&check) else { continue };
            let metrics = self.raft.metrics().borrow_watched().clone();
            match query {
                Query::Initialize => self.initialize(&metrics, &applied).await,
                Query::Compare => {
                    if let Some(offset) = self.compare_clocks(&metrics, &mut skewed).await {
                        self.propose_once(state.record(offset, &self.recorded(&applied))).await;
                    }
                }
                // If the leader returned no time, retry at the next check.
                Query::Follow if !self.follow_leader(leader, &node).await => continue,
                Query::Follow => {}
            }
            state.note_query(leader, Instant::now());
        }
    }

    async fn record_steps(&self) {
        let mut clock = SteadyClock::new(&*self.context.clock);
        while self.context.is_running(self.raft) {
            if let Some(step_ms) = clock.detect_step(&*self.context.clock)
                && step_ms.unsigned_abs() > MIN_STEP_MS
            {
                let step = Operation::ClockStep { ahead_ms: 0, step_ms, is_measured: true };
                self.propose_once(Some(step)).await;
            }
            self.context.next_tick(2 * CHECK_INTERVAL).await;
        }
    }

    /// Synchronizes with the leader's log clock. Returns whether the leader provided it.
    async fn follow_leader(&self, leader: NodeId, node: &PeerNode) -> bool {
        let leader_ms = self
            .query_clock(leader, node, &SteadyClock::new(&*self.context.clock))
            .await
            .and_then(|sample| sample.log_ms);
        leader_ms.inspect(|log_ms| self.context.log_clock.follow(*log_ms)).is_some()
    }

    /// Initializes the log clock on a leader that has not been synchronized since it started.
    async fn initialize(&self, metrics: &Metrics, state: &KvSnapshot) {
        // The replicated clock is known only once all entries of earlier leaders are applied.
        if state.applied().is_none_or(|applied| applied.term < metrics.current_term) {
            return;
        }
        // If the deadline index is unreadable, assume that deadlines are pending.
        let margin_ms = if matches!(state.next_deadline_ms(), Ok(None)) { 0 } else { MARGIN_MS };
        let local = SteadyClock::new(&*self.context.clock);
        let (samples, voters) = self.query_voters(metrics, &local).await;
        if let Some(log_ms) = samples.iter().filter_map(|sample| sample.log_ms).max() {
            return self.context.log_clock.follow(log_ms);
        }
        let behind = samples.iter().map(|sample| sample.behind_ms).collect();
        let Some(majority) = MajorityTime::from_offsets(behind, voters) else { return };
        // The last leader is elected as soon as a quorum has started. The voters that would decide may be about to follow.
        let awaits_voters = !majority.is_certain()
            && self.context.started.elapsed() < self.context.timing.election_timeout_max;
        if awaits_voters || state.clock_bound_ms().is_err() {
            return;
        }
        let (recorded, now_ms) = (self.recorded(state), local.now_ms());
        let lag_ms = majority.behind_ms + margin_ms + recorded.doubt_ms();
        self.context.log_clock.begin(now_ms.saturating_add_signed(-lag_ms));
        let ahead_of_local_ms = self.context.log_clock.now_ms() as i64 - now_ms as i64;
        // Both proposals go ahead of the clients' writes.
        let proposals = recorded.after_outage(&majority, ahead_of_local_ms).into_iter().flatten();
        let timeout = self.context.timing.election_timeout_max;
        self.context.submit_first(self.raft, proposals, timeout).await;
    }

    fn recorded(&self, state: &KvSnapshot) -> Recorded {
        Recorded {
            ahead_ms: self.context.log_clock.ahead_ms(),
            bound_ms: state.clock_bound_ms().ok().flatten(),
        }
    }

    /// Measures the log clock's offset from the wall clocks, and warns about voters whose wall clock is wrong.
    async fn compare_clocks(&self, metrics: &Metrics, skewed: &mut Vec<NodeId>) -> Option<Offset> {
        let local = SteadyClock::new(&*self.context.clock);
        let (mut samples, voters) = self.query_voters(metrics, &local).await;
        // Assume that each clock was read halfway through the round trip, as NTP does.
        samples.retain_mut(|sample| {
            let one_way_ms = sample.round_trip.as_millis() as i64 / 2;
            sample.behind_ms -= one_way_ms;
            one_way_ms <= OFFSET_TOLERANCE_MS
        });
        let behind = samples.iter().map(|sample| sample.behind_ms).collect();
        let majority = MajorityTime::from_offsets(behind, voters)?;
        let ahead_of_local_ms =
            self.context.log_clock.synchronized_ms()? as i64 - local.now_ms() as i64;
        if !majority.is_certain() {
            return Some(Offset::AtLeast(ahead_of_local_ms + majority.least_behind_ms));
        }
        for ClockSample { node_id, name, behind_ms, .. } in &samples {
            let behind_ms = behind_ms - majority.behind_ms;
            let is_skewed = behind_ms.abs() > WARN_SKEW_MS;
            if is_skewed && !skewed.contains(node_id) {
                log::warn!(
                    "clock skew: the wall clock of {name} is {} than that of the majority; check its time \
                 synchronization (NTP). Leases and TTLs are not affected",
                    format_skew(-behind_ms)
                );
            }
            skewed.retain(|known| known != node_id);
            skewed.extend(is_skewed.then_some(*node_id));
        }
        Some(Offset::Measured(ahead_of_local_ms + majority.behind_ms))
    }

    /// Proposes an operation, if there is one. The next comparison retries a failure.
    async fn propose_once(&self, operation: Option<Operation>) {
        if let Some(operation) = operation {
            self.context
                .submit(self.raft, operation, self.context.timing.election_timeout_max)
                .await;
        }
    }

    /// Queries all voters, including this node. Returns the responses and the number of voters.
    async fn query_voters(
        &self,
        metrics: &Metrics,
        local: &SteadyClock,
    ) -> (Vec<ClockSample>, usize) {
        let membership = &metrics.membership_config;
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let requests = voters
            .iter()
            .filter_map(|id| Some(self.query_clock(*id, membership.get_node(id)?, local)));
        let samples = join_all(requests).await.into_iter().flatten().collect();
        (samples, voters.len())
    }

    async fn query_clock(
        &self,
        node_id: NodeId,
        node: &PeerNode,
        local: &SteadyClock,
    ) -> Option<ClockSample> {
        let started = Instant::now();
        let (wall_ms, log_ms) = if node_id == self.context.own_id() {
            (self.context.clock.unix_ms(), self.context.log_clock.synchronized_ms())
        } else {
            // A quorum that is slower than this could not elect a leader either.
            let limit = self.context.timing.election_timeout_max;
            let request =
                self.context.peers.ask(node_id, node, Lane::Forward, &Request::AskClock, limit);
            let Ok(Response::Clock { wall_ms, log_ms }) = request.await else { return None };
            (wall_ms, log_ms)
        };
        let behind_ms = local.now_ms() as i64 - wall_ms as i64;
        let (name, round_trip) = (node.name.clone(), started.elapsed());
        Some(ClockSample { node_id, name, behind_ms, log_ms, round_trip })
    }
}

/// A voter's response to a clock query.
struct ClockSample {
    node_id: NodeId,
    name: String,
    /// The amount by which its wall clock is behind this node's.
    behind_ms: i64,
    /// Its log clock, if synchronized.
    log_ms: Option<u64>,
    round_trip: Duration,
}

fn warn_about_step(step_ms: i64) {
    if step_ms.abs() > WARN_SKEW_MS {
        log::warn!(
            "wall clock jump: this machine's clock is {} than expected, because it was set or the machine was \
             suspended. Leases and TTLs follow elapsed time and are not affected. If this recurs, check the \
             time synchronization (NTP)",
            format_skew(step_ms)
        );
    }
}

/// Formats a clock error for a log message.
fn format_skew(ahead_ms: i64) -> String {
    let amount = Duration::from_secs(ahead_ms.unsigned_abs() / 1_000);
    format!("{amount:?} {}", if ahead_ms < 0 { "earlier" } else { "later" })
}
