//! Linearizable reads using a read index (Raft dissertation, section 6.4).
//!
//! A read obtains the commit index as of its start from a leader that a quorum confirms. It then waits until this node
//! has applied that index and reads the local state. One confirmation round serves many reads (`rounds`), and usually
//! contacts only as many voters as necessary (`quorum`).
//!
//! A lease read skips the round while the leader's read lease is valid (`lease`). A follower that falls behind slows
//! the leader down (`backpressure`).

pub(super) mod backpressure;
pub(crate) mod lease;
pub(crate) mod quorum;
pub(crate) mod rounds;

use std::time::Duration;

use openraft::LinearizerOption;
use tokio::time::{Instant, timeout_at};

use super::context::{Context, DAMAGED, DIVERGED};
use super::types::{Raft, log_id};
use crate::actors::messages::{Consistency, Read, RequestError};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::identity::{Identity, Standing};
use crate::storage::kv::KvSnapshot;
use crate::types::LogId;

fn no_leader(reason: &str) -> RequestError {
    RequestError::NoLeader { reason: reason.into() }
}

/// Returns the log id, from the current term, that reads must wait for. `None` unless this node is the leader and a
/// quorum has acknowledged it within `age`.
async fn read_log_id_if_acknowledged(raft: &Raft, age: Duration) -> Option<LogId> {
    let without_waiting = LinearizerOption::new(Some(age), false).with_wait_timeout(Duration::ZERO);
    let linearizer = raft.get_read_linearizer(without_waiting).await.ok()?;
    let id = linearizer.read_log_id();
    Some(log_id(id.log_id()))
}

/// A pinned state to read from.
pub struct Pinned {
    pub state: KvSnapshot,
    /// The generation of the store: the number of times that it was wiped since this node started. Revisions of
    /// different generations are unrelated.
    pub life: u64,
    /// For stale reads, the maximum age of the state, if known.
    pub stale_for: Option<Duration>,
}

/// Pins a state with the requested consistency. Retries read index rounds until one succeeds or the request times out.
pub async fn read(context: &Context, read: Read) -> Result<Pinned, RequestError> {
    if let Consistency::Stale { max_stale } = read.consistency {
        return stale_read(context, max_stale);
    }
    let started = Instant::now();
    let arrived = match read.consistency {
        Consistency::AsOf { .. } if planted(PlantedBug::ArrivalBackdated) => context.started,
        Consistency::AsOf { arrived } => arrived,
        _ => started,
    };
    let deadline = started + read.timeout;
    let retry_deadline = deadline.min(started + context.timing.no_leader_timeout());
    if read.consistency == Consistency::Lease
        && let Some(index) = Box::pin(lease::read_index(context)).await
    {
        wait_for_read_index(context, index, deadline).await?;
        return Ok(pin(context, None));
    }
    // Planted bug: pin the current state as if it had already reached the read index.
    let early = planted(PlantedBug::AppliedNotAwaited).then(|| pin(context, None));
    loop {
        if !read.forward
            && let Ok(raft) = context.raft()
        {
            refuse_unless_leader(context, &raft)?;
        }
        match timeout_at(deadline, context.rounds.after(arrived)).await {
            Ok(Ok(index)) => {
                if let Some(early) = early {
                    return Ok(early);
                }
                wait_for_read_index(context, index, deadline).await?;
                return Ok(pin(context, None));
            }
            Ok(Err(error @ RequestError::NoLeader { .. })) => {
                // Retry after a short delay, unless that would pass `retry_deadline`.
                if !context.pause(retry_deadline).await {
                    return Err(error);
                }
            }
            Ok(Err(error)) => return Err(error),
            Err(_) if is_following(context) => {
                return Err(RequestError::TimedOut {
                    waiting_for: "the leader's read index".into(),
                });
            }
            Err(_) => {
                return Err(no_leader("timed out waiting for a quorum to confirm the leader"));
            }
        }
    }
}

/// Returns whether this node is in contact with another that leads.
fn is_following(context: &Context) -> bool {
    let leader = context.raft().ok().and_then(|raft| context.leader(&raft));
    leader.is_some_and(|(leader, _)| leader != context.own_id())
}

fn refuse_unless_leader(context: &Context, raft: &Raft) -> Result<(), RequestError> {
    match context.leader(raft) {
        Some((leader, node)) if leader != context.own_id() => Err(RequestError::NotLeader {
            leader_name: node.name,
            leader_raft: node.raft_addr,
            leader_http: node.http_addr,
        }),
        _ => Ok(()),
    }
}

async fn wait_for_read_index(
    context: &Context,
    index: u64,
    deadline: Instant,
) -> Result<(), RequestError> {
    tokio::select! {
        biased;
        applied = wait_applied(context, index, deadline) => applied,
        // Boxed on the first poll, so that a read which does not wait stays small and allocates nothing.
        never = async { Box::pin(backpressure::report_delay(context, index)).await } => never,
    }
}

pub(super) async fn wait_applied(
    context: &Context,
    index: u64,
    deadline: Instant,
) -> Result<(), RequestError> {
    // `context.applied` is the index after the last applied entry, hence `>` rather than `>=`.
    if *context.applied.borrow() > index {
        return Ok(());
    }
    let mut applied = context.applied.clone();
    let waiting = Box::pin(applied.wait_for(|next| *next > index));
    match timeout_at(deadline, waiting).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(RequestError::closing()),
        Err(_) => {
            let cause = context.full_disk_reason().map(|reason| format!(": {reason}"));
            let cause = cause.unwrap_or_default();
            let waiting_for = format!("this node to apply log index {index}{cause}");
            Err(RequestError::TimedOut { waiting_for })
        }
    }
}

fn stale_read(context: &Context, max_stale: Option<Duration>) -> Result<Pinned, RequestError> {
    let Identity { cluster_id, standing, .. } = *context.identity.borrow();
    if standing == Standing::Diverged {
        return Err(RequestError::NotReady { reason: DIVERGED.into() });
    }
    if let Some(reason) = context.not_ready.get(cluster_id) {
        return Err(RequestError::NotReady { reason });
    }
    if !cluster_id.is_some() {
        context.raft()?;
    }
    // A stale read needs no running Raft: a removed node still serves its data, unless its store could not be opened.
    if context.reader.is_placeholder() {
        return Err(RequestError::NotReady { reason: DAMAGED.into() });
    }
    let age = context.staleness();
    let Some(max) = max_stale else { return Ok(pin(context, age)) };
    match age {
        Some(age) if age <= max => Ok(pin(context, Some(age))),
        age => Err(RequestError::TooStale {
            age_ms: age.unwrap_or_else(|| context.started.elapsed()).as_millis() as u64,
            max_ms: max.as_millis() as u64,
        }),
    }
}

fn pin(context: &Context, stale_for: Option<Duration>) -> Pinned {
    let (generation, state) = context.reader.snapshot_with_generation();
    Pinned { state, life: generation, stale_for }
}
