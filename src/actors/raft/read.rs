//! Linearizable reads by read index (Raft dissertation, section 6.4).
//!
//! A read needs a log index that was committed when the read began, confirmed by a leader that a quorum
//! still follows; it then waits until this node has applied that far and reads its own state. One
//! round serves many reads ([`rounds`]), and mostly asks no more voters than it has to ([`quorum`]).
//!
//! A read that asks for it is spared the round where the leader's lease holds (dissertation, section 6.4.1). From when it
//! sent what a quorum acknowledged last, no other can lead before the shortest election timeout has passed: a node that
//! has acknowledged it gives no vote for longer than that, nor for that long after a restart ([`super::serve`]), nor
//! stands for election. That timeout runs by their clocks and the lease by the leader's own, so the lease is shorter by
//! what clocks may differ in that time, as the operator says (`raft.lease_clock_drift`). A leader that hands over
//! answers none of these any more.

pub mod quorum;
pub mod rounds;

use std::time::Duration;

use openraft::LinearizerOption;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout_at};

use super::context::{Context, DAMAGED};
use super::types::{Raft, log_id};
use crate::actors::messages::{Consistency, Read, RequestError};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::KvSnapshot;
use crate::types::LogId;

fn no_leader(reason: &str) -> RequestError {
    RequestError::NoLeader { reason: reason.into() }
}

/// The index that a read by the lease waits for; `None` where this node has no lease.
async fn leased(context: &Context) -> Option<u64> {
    let lease = context.timing.lease_of_reads()?;
    let raft = context.raft().ok()?;
    if planted(PlantedBug::LeaseTooLong) {
        let metrics = raft.metrics().borrow_watched().clone();
        let leads = metrics.current_leader == Some(metrics.id);
        return leads.then(|| metrics.local_committed.map_or(0, |id| id.index));
    }
    acknowledged_within(&raft, lease).await.map(|id| id.index)
}

/// The entry that reads wait for, which is of this node's term, if it leads and a quorum has acknowledged that so lately.
async fn acknowledged_within(raft: &Raft, age: Duration) -> Option<LogId> {
    let at_once = LinearizerOption::new(Some(age), false).with_wait_timeout(Duration::ZERO);
    let linearizer = raft.get_read_linearizer(at_once).await.ok()?;
    let id = linearizer.read_log_id();
    Some(log_id(id.log_id()))
}

/// A state to read from.
pub struct Pinned {
    pub state: KvSnapshot,
    pub life: u64,
    /// Only for stale reads: how old the state can be, if that is known.
    pub stale_for: Option<Duration>,
}

/// Carries out a read: asks until a round gives an index, or it is of no use.
pub async fn read(context: &Context, read: Read) -> Result<Pinned, RequestError> {
    if let Consistency::Stale { max_stale } = read.consistency {
        return stale(context, max_stale);
    }
    let begun = Instant::now();
    let arrived = match read.consistency {
        Consistency::AsOf { arrived } => arrived,
        _ => begun,
    };
    let deadline = begun + read.timeout;
    let give_up = deadline.min(begun + context.timing.patience());
    if read.consistency == Consistency::Lease
        && let Some(index) = Box::pin(leased(context)).await
    {
        wait_applied(context, index, deadline).await?;
        return Ok(pin(context, None));
    }
    // A planted bug: the state that is there, as if it were that of the index which the round will bring.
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
                wait_applied(context, index, deadline).await?;
                return Ok(pin(context, None));
            }
            Ok(Err(error @ RequestError::NoLeader { .. })) => {
                if !context.pause(give_up).await {
                    return Err(error);
                }
            }
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err(no_leader("no quorum confirmed a leader in time")),
        }
    }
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

pub(super) async fn wait_applied(
    context: &Context,
    index: u64,
    deadline: Instant,
) -> Result<(), RequestError> {
    if *context.applied.borrow() > index {
        return Ok(());
    }
    let mut applied = context.applied.clone();
    let waiting = Box::pin(applied.wait_for(|next| *next > index));
    match timeout_at(deadline, waiting).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(RequestError::closing()),
        Err(_) => Err(RequestError::TimedOut {
            waiting_for: format!("this node to apply log index {index}"),
        }),
    }
}

fn stale(context: &Context, max_stale: Option<Duration>) -> Result<Pinned, RequestError> {
    let cluster_id = context.identity.borrow().cluster_id;
    if let Some(reason) = context.hindrance.get(cluster_id) {
        return Err(RequestError::NotReady { reason });
    }
    // Needs no running Raft: a removed node still shows what it had, unless that cannot be opened.
    if context.reader.is_stand_in() {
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
    let (life, state) = context.reader.snapshot_in_life();
    Pinned { state, life, stale_for }
}
