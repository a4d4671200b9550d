//! Monitoring of the running Raft instance: metrics, log messages and size-based checkpoints.
//!
//! openraft triggers a checkpoint after a number of entries. Entries can be large, so this module also triggers one
//! after `checkpoint_bytes` of new log, and then purges the log (`purge.rs`). Checkpoints come earlier when disk space
//! is low. On a full disk they are taken whenever anything new has been applied, because only a checkpoint frees the
//! space of deleted data.
//!
//! To bound the recovery from a crash, a checkpoint is also due when the replay would take `MAX_REPLAY_TIME`.
//!
//! A checkpoint also follows each change of members, and any other entry within `MAX_CHECKPOINT_DELAY`. A node that loses
//! its log thus still knows its peers, and has most of its data.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::batching::propose::RaftHandle;
use super::context::{Context, peer_progress, scaled};
use super::leadership::takeover;
use super::purge::{self, LogSize};
use super::types::{Metrics, members};
use crate::actors::space::SpaceState;
use crate::knobs;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::NodeId;

/// The interval between checks of the log size and of leader contact.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The longest time for which an applied entry waits for a checkpoint.
const MAX_CHECKPOINT_DELAY: Duration = Duration::from_mins(2);

/// The estimated time of a replay at which a checkpoint is due, whatever the other thresholds.
const MAX_REPLAY_TIME: Duration = Duration::from_secs(8);

/// When disk space is scarce, the checkpoint threshold is divided by this.
const LOW_SPACE_DIVISOR: u64 = 8;

/// The log growth between two checks that counts as heavy load. Heavy load may postpone a checkpoint, which is then
/// taken once the load drops.
const BUSY_BYTES: u64 = 256 * 1024;

/// Updates the metrics until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let mut changes = raft.metrics();
    let mut leader: Option<NodeId> = None;
    let mut is_leader_logged = true;
    let mut elected_term = None;
    let mut last_led_term = None;
    let mut membership = None;
    // Keep the timer across iterations: each entry causes several metrics changes.
    let mut tick = pin!(context.next_tick(CHECK_INTERVAL));
    loop {
        {
            let raft_metrics = changes.borrow_watched();
            let metrics = &context.metrics;
            metrics.term.set(raft_metrics.current_term);
            context.elections.last_term.store(raft_metrics.current_term, Ordering::Relaxed);
            if raft_metrics.state == ServerState::Leader
                && elected_term != Some(raft_metrics.current_term)
            {
                elected_term = Some(raft_metrics.current_term);
                context.note_elected();
                if context.is_eventual() {
                    // A KVS node has no followers and no possible successor, so it needs no Raft ticks.
                    raft.runtime_config().tick(false);
                }
            }
            update_leader_gauges(&context, &raft_metrics);
            metrics.is_learner.set(u64::from(raft_metrics.state == ServerState::Learner));
            metrics.commit_index.set(raft_metrics.local_committed.map_or(0, |id| id.index));
            metrics.last_log_index.set(raft_metrics.last_log_index.unwrap_or(0));
            metrics.snapshot_index.set(raft_metrics.snapshot.map_or(0, |id| id.index));
            if *raft_metrics.membership_config.log_id() != membership {
                membership = *raft_metrics.membership_config.log_id();
                metrics.members.set(raft_metrics.membership_config.nodes().count() as u64);
                metrics.voters.set(raft_metrics.membership_config.voter_ids().count() as u64);
                metrics.peers.forget();
                let nodes = raft_metrics.membership_config.nodes();
                context
                    .peers
                    .remember(nodes.map(|(id, node)| (*id, node.raft_addr.clone())).collect());
            }
            let current_leader = context.leader_by(&raft_metrics);
            let term = raft_metrics.current_term;
            if current_leader.is_some() && last_led_term.replace(term) != Some(term) {
                metrics.leaders_seen.inc();
                context.elections.record();
            }
            if current_leader != leader {
                leader = current_leader;
                metrics.leader_changes.inc();
                context.peers.note_leader_change();
                let spawner = &context.peers.dialer().spawner;
                spawner.spawn(takeover::query_voter_leases(context.clone(), raft_metrics.clone()));
                is_leader_logged = leader.is_none();
                if leader.is_none() {
                    log::info!("no leader is known in term {}", raft_metrics.current_term);
                }
            }
            // A node that is joining learns the leader's name only later, with the membership.
            if !is_leader_logged
                && let Some(node) =
                    leader.and_then(|id| raft_metrics.membership_config.get_node(&id))
            {
                is_leader_logged = true;
                log::info!("{} is the leader in term {}", node.name, raft_metrics.current_term);
            }
        }
        // Wake up periodically too: losing contact with the leader causes no metrics change.
        let has_stopped = tokio::select! {
            biased;
            changed = changes.changed() => changed.is_err(),
            () = &mut tick => {
                tick.set(context.next_tick(CHECK_INTERVAL));
                false
            }
        };
        if has_stopped {
            break;
        }
    }
    context.metrics.has_leader.set(0);
    context.metrics.is_leader.set(0);
    // Raft has stopped. An intentional stop removes it from the context first.
    if context.is_running(&raft) {
        let reason = match &changes.borrow_watched().running_state {
            Err(fatal) => fatal.to_string(),
            Ok(()) => "no reason was reported".into(),
        };
        (context.on_fatal)(format!("Raft stopped: {reason}"));
    }
}

/// Updates the leadership gauges.
fn update_leader_gauges(context: &Context, raft_metrics: &Metrics) {
    let leader = context.leader_by(raft_metrics);
    context.metrics.has_leader.set(u64::from(leader.is_some()));
    context.metrics.is_leader.set(u64::from(leader == Some(raft_metrics.id)));
}

/// The checkpoint trigger. openraft ignores a request while another checkpoint is in progress, and that
/// checkpoint may include few of the new entries. The request is therefore repeated until a checkpoint includes
/// everything that was applied when the request was first made.
#[derive(Default)]
struct CheckpointTrigger {
    /// The total bytes that had been appended to the log when the last completed checkpoint was requested.
    covered_bytes: u64,
    /// The appended bytes and the applied index when the pending checkpoint was first requested.
    requested: Option<(u64, u64)>,
    /// An applied index that no checkpoint includes, and the time at which that was noticed.
    waiting: Option<(u64, Instant)>,
}

impl CheckpointTrigger {
    /// Returns whether an applied entry has waited too long for a checkpoint.
    fn is_overdue(&mut self, applied: u64, checkpoint: Option<u64>) -> bool {
        self.waiting.take_if(|(index, _)| checkpoint >= Some(*index));
        checkpoint.unwrap_or(0) < applied
            && self.waiting.get_or_insert((applied, Instant::now())).1.elapsed()
                >= MAX_CHECKPOINT_DELAY
    }

    /// Returns whether a checkpoint is due. With a `threshold` of 0, one is due whenever an applied entry is not yet
    /// checkpointed.
    fn is_due(
        &mut self,
        appended: u64,
        applied: u64,
        checkpoint: Option<u64>,
        threshold: u64,
    ) -> bool {
        if let Some((bytes, _)) = self.requested.take_if(|(_, index)| checkpoint >= Some(*index)) {
            self.covered_bytes = bytes;
        }
        let is_due = match threshold {
            0 => checkpoint.unwrap_or(0) < applied,
            _ => appended - self.covered_bytes >= threshold,
        };
        if is_due {
            self.requested.get_or_insert((appended, applied));
        }
        is_due
    }
}

/// Triggers checkpoints by log size and purges the log, until this Raft instance stops.
pub(crate) async fn checkpoints(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let (mut trigger, mut counted_bytes) = (CheckpointTrigger::default(), 0);
    loop {
        context.next_tick(CHECK_INTERVAL).await;
        let Some(log) = context.log.load_full() else { return };
        if !context.is_running(&raft) {
            return;
        }
        let (appended, on_disk) = (log.appended_bytes(), log.file_bytes());
        context.metrics.log_bytes.set(on_disk);
        context.metrics.log_staged_bytes.set(log.staged_bytes() as u64);
        let grown_bytes = appended.saturating_sub(counted_bytes);
        context.metrics.log_appended_bytes.inc_by(grown_bytes);
        counted_bytes = appended;
        {
            // A partitioned leader gets no metrics change, so its loss of leadership is detected here.
            let raft_metrics = raft.metrics();
            let raft_metrics = raft_metrics.borrow_watched();
            update_leader_gauges(&context, &raft_metrics);
            update_lag_gauges(&context, &raft_metrics);
        }
        let threshold = context.timing.usual_checkpoint_bytes();
        let (applied, checkpoint, membership) = {
            let raft_metrics = raft.metrics();
            let raft_metrics = raft_metrics.borrow_watched();
            (
                raft_metrics.last_applied.map_or(0, |id| id.index),
                raft_metrics.snapshot.map(|id| id.index),
                raft_metrics.committed_membership_config.log_id().map(|id| id.index),
            )
        };
        let has_new_members = checkpoint < membership && membership <= Some(applied);
        let is_replay_long = is_replay_long(&context, appended - trigger.covered_bytes);
        let due_after = match context.space.state() {
            _ if trigger.is_overdue(applied, checkpoint) || has_new_members || is_replay_long => 0,
            SpaceState::Enough if context.space.is_scarce() => threshold / LOW_SPACE_DIVISOR,
            SpaceState::Enough
                if grown_bytes >= scaled(BUSY_BYTES) || planted(PlantedBug::StretchNeverEnds) =>
            {
                context.timing.busy_checkpoint_bytes(context.space.store_usage.get().dirty_bytes)
            }
            SpaceState::Enough => threshold,
            SpaceState::Reserve | SpaceState::Exhausted => 0,
        };
        if (threshold..due_after).contains(&(appended - trigger.covered_bytes)) {
            knobs::probe("checkpoint_postponed");
        }
        if trigger.is_due(appended, applied, checkpoint, due_after)
            && raft.trigger().snapshot().await.is_err()
        {
            return;
        }
        let size = LogSize {
            on_disk_bytes: on_disk,
            checkpoint_bytes: threshold,
            keep_entries: context.timing.keep_entries,
            state_bytes: context.space.store_usage.get().live_bytes,
            free_bytes: context.space.free_bytes(),
        };
        let upto = {
            let raft_metrics = raft.metrics();
            let raft_metrics = raft_metrics.borrow_watched();
            let needs = context.log_needs.update(&raft_metrics);
            purge::purge_index(&raft_metrics, &size, &needs, &log)
        };
        let upto = upto.and_then(|upto| context.backup.log_hold.limit(upto, size.excess_bytes()));
        if let Some(upto) = upto.filter(|_| upto > log.state().purged.map(|id| id.index))
            && raft.trigger().purge_log(upto).await.is_err()
        {
            return;
        }
    }
}

/// Returns whether a restart would take too long to read `log_bytes` and to apply them.
fn is_replay_long(context: &Context, log_bytes: u64) -> bool {
    let Some(device) = context.reader.snapshot().device().cloned() else { return false };
    let estimate = device.time_to_transfer(log_bytes) + context.space.store_usage.get().replay_time;
    let is_long = estimate.as_micros() as u64 >= scaled(MAX_REPLAY_TIME.as_micros() as u64);
    if is_long {
        knobs::probe("replay_bounded");
    }
    is_long
}

/// Updates the replication lag gauges, which only a leader has.
fn update_lag_gauges(context: &Context, raft_metrics: &Metrics) {
    let peers = &context.metrics.peers;
    if raft_metrics.replication.is_none() {
        return peers.forget_lag();
    }
    for (name, progress) in peer_progress(raft_metrics, &members(&raft_metrics.membership_config)) {
        peers.set_lag(&name, progress.lag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_is_requested_until_one_covers_the_log() {
        let mut trigger = CheckpointTrigger::default();
        assert!(!trigger.is_due(99, 10, Some(5), 100));
        assert!(trigger.is_due(100, 20, Some(5), 100));
        assert!(
            trigger.is_due(130, 30, Some(15), 100),
            "that checkpoint started before the request"
        );
        assert!(!trigger.is_due(150, 40, Some(20), 100));
        assert!(!trigger.is_due(199, 50, Some(20), 100));
        assert!(trigger.is_due(200, 60, Some(20), 100), "100 bytes after the request");
        assert!(trigger.is_due(200, 60, Some(59), 0));
        assert!(!trigger.is_due(300, 60, Some(60), 0), "nothing was applied since");
    }
}
