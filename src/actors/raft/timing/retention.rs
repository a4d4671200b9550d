//! The leader's role in history retention: it proposes its retention settings, and the entries that trim old history.
//!
//! The retention is part of the replicated state (`storage::kv`'s `retention`). A leader whose settings differ from the effective ones
//! proposes its own. So nodes with different settings still trim identically, the last leader's settings apply, and every other node
//! logs the difference. A leader whose disk is short of space proposes lower limits.
//!
//! Applying a client write trims history only to the hard limits, and an idle store trims nothing by itself. Whenever
//! history is too old or too large, the leader therefore proposes the retention again. Each such entry trims a bounded
//! amount, and the leader repeats it until nothing is left to trim. The changes that a history compaction has discarded
//! are physically removed in the same way, but one check later, so that watches that are slightly behind can still read
//! them.

use std::sync::Arc;
use std::time::Duration;

use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::write::Attempt;
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;
use crate::types::{Operation, Retention, Revision};

/// The interval between checks, and so the longest delay before history is trimmed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time to wait for a proposal before checking again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// State carried over from earlier checks.
#[derive(Default)]
struct CheckState {
    /// The retention that was last logged as differing from this node's settings.
    logged: Option<Retention>,
    /// The oldest readable revision at the last check.
    oldest: Revision,
}

/// Enforces the retention until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let mut checks = CheckState::default();
    loop {
        context.next_tick(CHECK_INTERVAL).await;
        if !context.is_running(&raft) {
            return;
        }
        if let Err(error) = enforce(&context, &raft, &mut checks).await {
            context.stop_node("read the history retention", &error);
            return;
        }
    }
}

async fn enforce(
    context: &Context,
    raft: &Arc<RaftHandle>,
    checks: &mut CheckState,
) -> Result<(), StorageError> {
    loop {
        let next = next_operation(context, context.leads(raft), checks)?;
        let Some(operation) = next else { return Ok(()) };
        let proposed = context.submit(raft, operation, PROPOSAL_TIMEOUT).await;
        if !matches!(proposed, Attempt::Done(_)) {
            return Ok(()); // retried at the next check
        }
    }
}

/// Returns the entry that this node should propose now, if any.
fn next_operation(
    context: &Context,
    leads: bool,
    checks: &mut CheckState,
) -> Result<Option<Operation>, StorageError> {
    let own = context.space.retention(context.retention);
    let state = context.reader.snapshot();
    let effective = state.retention()?;
    if effective != own && checks.logged != Some(effective) {
        log::info!(
            "history retention differs between the cluster and this node: the cluster uses {}; this node would use {}. \
             The leader's settings apply, and a leader that is short of disk space or has a quota lowers them",
            describe(effective),
            describe(own)
        );
        checks.logged = Some(effective);
    }
    // The changes that a history compaction has discarded since the last check are removed only at the next one.
    let is_newly_compacted = state.has_leftover() && state.oldest_revision() != checks.oldest;
    checks.oldest = state.oldest_revision();
    if !leads {
        return Ok(None);
    }
    if let Some(bounds) = changed_bounds(context, &state)? {
        return Ok(Some(bounds));
    }
    if effective != own {
        log::info!("applying this leader's history retention: {}", describe(own));
        return Ok(Some(Operation::Retain(own)));
    }
    let now_ms = context.log_ms().max(state.clock_ms());
    Ok((!is_newly_compacted && state.needs_trimming(now_ms)?).then_some(Operation::Retain(own)))
}

/// Returns the entry that sets this node's history bounds, if they differ from the effective ones.
fn changed_bounds(
    context: &Context,
    state: &KvSnapshot,
) -> Result<Option<Operation>, StorageError> {
    let effective = state.history_bounds()?;
    let own =
        context.space.history_bounds(context.retention, effective, state.stored_history_bytes()?);
    if own.space_bytes != effective.space_bytes {
        match own.space_bytes {
            Some(bytes) => log::info!(
                "history retention is limited to {bytes} bytes by the available disk space"
            ),
            None => log::info!("history retention is no longer limited by disk space"),
        }
    }
    Ok((own != effective).then_some(Operation::BoundHistory(own)))
}

/// Formats the limits for a log line.
fn describe(Retention { changes, bytes, age_ms }: Retention) -> String {
    let age = match age_ms {
        Some(ms) => {
            format!("a maximum age of {}", humantime::format_duration(Duration::from_millis(ms)))
        }
        None => "no age limit".to_owned(),
    };
    format!("{changes} changes, {bytes} bytes and {age}")
}
