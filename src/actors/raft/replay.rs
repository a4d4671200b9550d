//! The replay of the log at startup, which keeps a restart from going back in time.
//!
//! The store opens at its last checkpoint. Before the node serves, it applies the log up to the saved commit index. That
//! index may be outdated, so the node may also have applied later entries before it stopped, and only a leader knows
//! whether they are committed. [`Backlog`] tells the client APIs what to withhold until the node has caught up once.

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout};

use super::batching::propose::RaftHandle;
use super::context::Context;
use super::format::decode_entry;
use super::state_machine::{committed, stored_members};
use super::types::{self, StoredMembership};
use crate::actors::messages::Member;
use crate::actors::messages::diagnostics::Backlog;
use crate::actors::messages::entry::changes_access;
use crate::actors::messages::internal::Apply;
use crate::actors::storage::PrepareBacklog;
use crate::knobs;
use crate::storage::identity::Standing;
use crate::storage::kv::{Entry, KvSnapshot, Payload};
use crate::storage::log::{Log, LogEntry};

/// The bytes of entries that are applied in one commit.
const BATCH_BYTES: u64 = 1 << 20;

/// The interval between log lines about the progress. It doubles up to the maximum.
const FIRST_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Applies the entries that are known to be committed, and records what remains. A failure stops the node, as it would
/// under Raft.
pub(crate) async fn run(context: &Context) {
    let Some(log) = context.log.load_full() else { return };
    let backlog = replay(context, &log).await.unwrap_or_else(|error| {
        context.stop_node("replay the log", &error);
        Backlog::AccessChange
    });
    // An eventually consistent store has neither access rules nor a leader to wait for.
    if !context.is_eventual() {
        context.not_ready.set_backlog(backlog);
    }
}

/// Clears the backlog once this node has applied everything that was committed at some time after its start.
pub(super) async fn clear_backlog(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let mut applied = context.applied.clone();
    while context.is_running(&raft) {
        if context.staleness().is_some() {
            // The requests that have waited need the clock offset of the state that has just arrived.
            context.load_log_clock();
            return context.not_ready.set_backlog(Backlog::Nothing);
        }
        tokio::select! {
            biased;
            Ok(()) = applied.changed() => {}
            () = context.next_tick(context.timing.retry_pause()) => {}
        }
    }
}

/// Logs the progress until this node is ready for the first time.
pub(super) async fn log_catch_up(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let (started, mut logged_at) = (Instant::now(), Instant::now());
    while context.is_running(&raft) {
        if context.status().not_ready.is_empty() {
            return log::info!("caught up with the cluster after {:.1?}", started.elapsed());
        }
        let committed_end =
            raft.metrics().borrow_watched().cluster_committed.map_or(0, |id| id.index + 1);
        let remaining = committed_end.saturating_sub(*context.applied.borrow());
        // The storage actor logs the progress of a snapshot.
        let is_applying = remaining > 0 && context.space.store_usage.get().received_bytes.is_none();
        if is_applying && logged_at.elapsed() >= MAX_PROGRESS_INTERVAL {
            logged_at = Instant::now();
            log::info!("catching up: {remaining} committed entries are not applied yet");
        }
        context.next_tick(context.timing.heartbeat_interval).await;
    }
}

/// Returns the members of the last committed membership entry that `state` has not applied, as far as the log is readable.
/// A corrupt node cannot learn them by a replay. This reads all unapplied entries.
pub(crate) fn unapplied_members(state: &KvSnapshot, log: &Log) -> Option<Vec<Member>> {
    let range = state.applied().map_or(0, |id| id.index + 1)..committed_end(log)?;
    logged_memberships(log, range).map_while(Result::ok).last()
}

/// Returns the members of each membership entry that the log has in `range`.
pub(super) fn logged_memberships(
    log: &Log,
    range: Range<u64>,
) -> impl Iterator<Item = io::Result<Vec<Member>>> {
    let members = |entry: types::Entry| match entry.payload {
        EntryPayload::Membership(it) => Some(types::members(&StoredMembership::new(None, it))),
        _ => None,
    };
    logged_entries(log, range).filter_map(move |entry| entry.map(members).transpose())
}

/// Returns the entries that the log has in `range`. The caller must stop at the first error.
pub(super) fn logged_entries(
    log: &Log,
    range: Range<u64>,
) -> impl Iterator<Item = io::Result<types::Entry>> {
    let state = log.state();
    let first = state.purged.map_or(0, |id| id.index + 1);
    let mut range = range.start.max(first)..range.end.min(state.next_index().unwrap_or(0));
    std::iter::from_fn(move || read_batch(log, &mut range).transpose()).flat_map(move |batch| {
        match batch {
            Ok(entries) => entries.iter().map(decode_entry).collect(),
            Err(error) => vec![Err(error)],
        }
    })
}

/// Appends the state machine's entries for one log entry to `decoded`.
pub(super) fn decode_into(entry: &LogEntry, decoded: &mut Vec<Entry>) -> io::Result<()> {
    committed(decode_entry(entry)?)?.open_into(decoded).map(drop).map_err(io::Error::other)
}

async fn replay(context: &Context, log: &Log) -> io::Result<Backlog> {
    let standing = context.identity.borrow().standing;
    // The replay could stop the node at every start, and its log may be gone.
    if standing == Standing::Damaged || context.reader.is_placeholder() {
        return Ok(Backlog::Everything);
    }
    let start = context.reader.snapshot().applied().map_or(0, |id| id.index + 1);
    let known = start..committed_end(log).unwrap_or(0).max(start);
    apply(context, log, known.clone()).await?;
    let mut rest = known.end..log.state().next_index().unwrap_or(0);
    let is_complete = rest.is_empty() && log.committed().is_none_or(|id| id.index < known.end);
    let (state, own) = (context.reader.snapshot(), context.own_id());
    let mut has_joined = standing == Standing::Founder
        || stored_members(&state)?.iter().any(|member| member.node_id == own)
        || state.was_removed(own).map_err(io::Error::other)?;
    while let Some(entries) = next_batch(log, &mut rest)? {
        if entries.iter().any(changes_access) {
            return Ok(Backlog::AccessChange);
        }
        has_joined |= entries.iter().any(|entry| {
            matches!(&entry.payload, Payload::Membership { members, .. } if members.contains(&own))
        });
    }
    Ok(match (has_joined, is_complete) {
        (false, _) => Backlog::Everything,
        (true, false) => Backlog::Entries,
        (true, true) => Backlog::Nothing,
    })
}

/// Applies a range of entries, and logs the progress.
async fn apply(context: &Context, log: &Log, mut range: Range<u64>) -> io::Result<()> {
    let (first, total, started) = (range.start, range.end - range.start, Instant::now());
    if total == 0 {
        return Ok(());
    }
    log::info!("replaying {total} log entries");
    let applying = async {
        while let Some(entries) = next_batch(log, &mut range)? {
            if !range.is_empty() {
                let backlog = PrepareBacklog(*context.applied.borrow()..range.end);
                context.storage.send(backlog).await.map_err(io::Error::other)?;
            }
            context.storage.send(Apply { life: 0, entries }).await.map_err(io::Error::other)??;
        }
        io::Result::Ok(())
    };
    let (mut applying, mut interval) = (pin!(applying), FIRST_PROGRESS_INTERVAL);
    loop {
        if let Ok(result) = timeout(interval, &mut applying).await {
            return result.inspect(|()| {
                log::info!("replayed {total} log entries in {:.1?}", started.elapsed())
            });
        }
        let done = context.applied.borrow().saturating_sub(first);
        log::info!("replaying the log: {done} of {total} entries are applied");
        interval = MAX_PROGRESS_INTERVAL.min(2 * interval);
    }
}

/// Returns the index after the last entry of the log that is known to be committed.
pub(super) fn committed_end(log: &Log) -> Option<u64> {
    let committed = log.committed()?;
    // A crash may have lost the committed entry. Earlier entries of the same leader are committed too.
    let index = committed.index.min(log.state().last?.index);
    (log.term_at(index) == Some(committed.term)).then_some(index + 1)
}

/// Decodes the first entries of `range`, and removes them from it.
fn next_batch(log: &Log, range: &mut Range<u64>) -> io::Result<Option<Vec<Entry>>> {
    let Some(entries) = read_batch(log, range)? else { return Ok(None) };
    let mut decoded = Vec::new();
    entries.iter().try_for_each(|entry| decode_into(entry, &mut decoded))?;
    Ok(Some(decoded))
}

/// Reads the first entries of `range`, and removes them from it.
fn read_batch(log: &Log, range: &mut Range<u64>) -> io::Result<Option<Vec<LogEntry>>> {
    if range.is_empty() {
        return Ok(None);
    }
    let max_bytes = BATCH_BYTES >> knobs::get().checkpoint_shift;
    let entries = log.read(range.clone(), max_bytes).map_err(io::Error::other)?;
    range.start = entries.last().map_or(range.end, |last| last.id.index + 1);
    Ok(Some(entries))
}
