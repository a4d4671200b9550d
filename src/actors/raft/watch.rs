//! Watches a running Raft: metrics and log lines, and when a checkpoint is due by bytes.
//!
//! openraft takes a checkpoint after so many entries. Entries may be large, so bytes are bounded here: past
//! `checkpoint_bytes` of new log a checkpoint is taken, too. The log is purged behind it (`purge.rs`). On a disk with
//! little room checkpoints come earlier, and on a full one as long as they hold anything new: what was deleted gives its
//! room back by them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::batching::propose::Running;
use super::context::{Context, peer_progress};
use super::leadership::takeover;
use super::purge::{self, LogSize};
use super::types::{Metrics, members};
use crate::actors::space::Room;
use crate::types::NodeId;

/// How often the size of the log is looked at, and whether the leader was heard.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Where room is scarce a checkpoint is due after this part of the bytes.
const SCARCE_PART: u64 = 8;

/// A log that grows by so much between two looks is busy. When it is no more, the checkpoint that was put off comes.
const BUSY_BYTES: u64 = 256 * 1024;

/// Keeps the metrics up to date until this Raft ends.
pub async fn follow(context: Arc<Context>, raft: Arc<Running>) {
    let mut changes = raft.metrics();
    let mut leader: Option<NodeId> = None;
    let mut elected_in = None;
    let mut membership = None;
    // Outlives the changes, of which each entry makes several.
    let mut look = pin!(context.next_look(LOOK_EVERY));
    loop {
        {
            let now = changes.borrow_watched();
            let metrics = &context.metrics;
            metrics.term.set(now.current_term);
            if now.state == ServerState::Leader && elected_in != Some(now.current_term) {
                elected_in = Some(now.current_term);
                context.note_elected();
                if context.is_eventual() {
                    // Nobody waits for its heartbeats, or could lead in its place.
                    raft.runtime_config().tick(false);
                }
            }
            note_leader(&context, &now);
            metrics.is_learner.set(u64::from(now.state == ServerState::Learner));
            metrics.commit_index.set(now.local_committed.map_or(0, |id| id.index));
            metrics.last_log_index.set(now.last_log_index.unwrap_or(0));
            metrics.snapshot_index.set(now.snapshot.map_or(0, |id| id.index));
            if *now.membership_config.log_id() != membership {
                membership = *now.membership_config.log_id();
                metrics.members.set(now.membership_config.nodes().count() as u64);
                metrics.voters.set(now.membership_config.voter_ids().count() as u64);
                metrics.peers.forget();
                let nodes = now.membership_config.nodes();
                context
                    .peers
                    .remember(nodes.map(|(id, node)| (*id, node.raft_addr.clone())).collect());
            }
            let leads = context.leader_by(&now);
            if leads != leader {
                leader = leads;
                metrics.leader_changes.inc();
                let spawner = &context.peers.dialer().spawner;
                spawner.spawn(takeover::greet(context.clone(), now.clone()));
                let known = leader.and_then(|id| now.membership_config.get_node(&id));
                match known {
                    Some(node) => log::info!("{} leads in term {}", node.name, now.current_term),
                    None => log::info!("no leader is known in term {}", now.current_term),
                }
            }
        }
        // A leader that falls silent changes nothing here.
        let has_ended = tokio::select! {
            biased;
            changed = changes.changed() => changed.is_err(),
            () = &mut look => {
                look.set(context.next_look(LOOK_EVERY));
                false
            }
        };
        if has_ended {
            break;
        }
    }
    context.metrics.has_leader.set(0);
    context.metrics.is_leader.set(0);
    // Raft ended. Whoever ends it on purpose takes it out of the context first.
    if is_running(&context, &raft) {
        let reason = match &changes.borrow_watched().running_state {
            Err(fatal) => fatal.to_string(),
            Ok(()) => "it ended without a reason".into(),
        };
        (context.on_fatal)(format!("consensus stopped: {reason}"));
    }
}

/// Who leads, for the metrics.
fn note_leader(context: &Context, now: &Metrics) {
    let leader = context.leader_by(now);
    context.metrics.has_leader.set(u64::from(leader.is_some()));
    context.metrics.is_leader.set(u64::from(leader == Some(now.id)));
}

/// Whether this is the Raft that the node runs now, and not one that it has given up.
pub(super) fn is_running(context: &Context, raft: &Arc<Running>) -> bool {
    context.raft.load_full().is_some_and(|running| Arc::ptr_eq(&running, raft))
}

/// How far the others are, which only a leader knows.
fn note_lag(context: &Context, now: &Metrics) {
    let peers = &context.metrics.peers;
    if now.replication.is_none() {
        return peers.forget_lag();
    }
    for (name, progress) in peer_progress(now, &members(&now.membership_config)) {
        peers.set_lag(&name, progress.lag);
    }
}

/// Whether a checkpoint is due by the bytes of the log. openraft drops the wish for one while another is under way, which may hold
/// little of what the wish is for: so it is said again until there is one that holds all.
#[derive(Default)]
struct Due {
    /// Bytes that were appended before the last checkpoint.
    covered: u64,
    /// Bytes that had been appended, and the last index that was applied, when the next one was wished for.
    wished: Option<(u64, u64)>,
}

impl Due {
    /// With a limit of 0 a checkpoint is due as long as the last one lacks anything that was applied.
    fn look(&mut self, appended: u64, applied: u64, checkpoint: Option<u64>, limit: u64) -> bool {
        if let Some((bytes, _)) = self.wished.take_if(|(_, index)| checkpoint >= Some(*index)) {
            self.covered = bytes;
        }
        let is_due = match limit {
            0 => checkpoint.unwrap_or(0) < applied,
            _ => appended - self.covered >= limit,
        };
        if is_due {
            self.wished.get_or_insert((appended, applied));
        }
        is_due
    }
}

/// Takes checkpoints when the log grew by `checkpoint_bytes`, until this Raft ends.
pub async fn checkpoints(context: Arc<Context>, raft: Arc<Running>) {
    let (mut due, mut counted) = (Due::default(), 0);
    loop {
        context.next_look(LOOK_EVERY).await;
        let Some(log) = context.log.load_full() else { return };
        if !is_running(&context, &raft) {
            return;
        }
        let (appended, on_disk) = (log.appended_bytes(), log.file_bytes());
        context.metrics.log_bytes.set(on_disk);
        context.metrics.log_staged_bytes.set(log.staged_bytes() as u64);
        let grown = appended.saturating_sub(counted);
        context.metrics.log_appended_bytes.inc_by(grown);
        counted = appended;
        {
            // A leader that is cut off hears nothing, and nothing changes: that it leads no more is seen here.
            let now = raft.metrics();
            let now = now.borrow_watched();
            note_leader(&context, &now);
            note_lag(&context, &now);
        }
        let limit = context.timing.usual_checkpoint_bytes();
        let (applied, checkpoint) = {
            let now = raft.metrics();
            let now = now.borrow_watched();
            (now.last_applied.map_or(0, |id| id.index), now.snapshot.map(|id| id.index))
        };
        let due_after = match context.space.room() {
            Room::Enough if context.space.is_scarce() => limit / SCARCE_PART,
            Room::Enough if grown >= BUSY_BYTES => {
                context.timing.busy_checkpoint_bytes(context.metrics.db_dirty_bytes.get())
            }
            Room::Enough => limit,
            Room::Reserve | Room::Exhausted => 0,
        };
        if due.look(appended, applied, checkpoint, due_after)
            && raft.trigger().snapshot().await.is_err()
        {
            return;
        }
        let size = LogSize {
            on_disk_bytes: on_disk,
            checkpoint_bytes: limit,
            keep_entries: context.timing.keep_entries,
            state_bytes: context.metrics.db_live_bytes.get(),
            free_bytes: context.space.free_bytes(),
        };
        let upto = purge::upto(&raft.metrics().borrow_watched(), &size, raft.catch_ups());
        if let Some(upto) = upto
            && raft.trigger().purge_log(upto).await.is_err()
        {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_wished_for_until_one_holds_what_it_was_due_for() {
        let mut due = Due::default();
        assert!(!due.look(99, 10, Some(5), 100));
        assert!(due.look(100, 20, Some(5), 100));
        assert!(due.look(130, 30, Some(15), 100), "that one was under way before");
        assert!(!due.look(150, 40, Some(20), 100));
        assert!(!due.look(199, 50, Some(20), 100));
        assert!(due.look(200, 60, Some(20), 100), "100 bytes after the wish");
        assert!(due.look(200, 60, Some(59), 0));
        assert!(!due.look(300, 60, Some(60), 0), "nothing was applied since");
    }
}
