//! Backpressure from the reads of a follower that applies entries more slowly than its leader.
//!
//! The leader admits writes as fast as its own store applies them. In an overload, a slower follower would fall behind until
//! its linearizable reads time out. So a read that has waited for a while reports that, and the leader briefly holds back
//! expensive writes. A follower that serves no such reads, or whose store hangs, delays nobody.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::actors::messages::RequestError;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::Lane;
use crate::actors::raft::rpc::{Request, Response};
use crate::knobs;
use crate::sync::Mutex;

/// The wait that needs no report. A follower that keeps up needs less for the writes that the leader has in flight.
const TOLERATED_DELAY: Duration = Duration::from_millis(150);

/// Shorter than the leader's pause, so that the next one follows soon.
const REPORT_INTERVAL: Duration = Duration::from_millis(25);

/// The limit on the rate of reports, which all reads of a node share.
#[derive(Default)]
pub(super) struct DelayReports {
    last: Mutex<Option<Instant>>,
}

impl DelayReports {
    fn take_turn(&self) -> bool {
        let mut last = self.last.lock();
        let is_due = last.is_none_or(|sent| sent.elapsed() >= REPORT_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// Keeps telling the leader that a read waits for `index`. Never returns.
pub(super) async fn report_delay<T>(context: &Context, index: u64) -> T {
    let mut applied = context.applied.clone();
    let at_start = *applied.borrow();
    sleep(TOLERATED_DELAY).await;
    let is_applying = applied.wait_for(|next| *next > at_start).await.is_ok();
    while is_applying
        && let Some((leader, node)) = context.raft().ok().and_then(|raft| context.leader(&raft))
        && leader != context.own_id()
    {
        if context.rounds.delay_reports.take_turn() {
            let (request, limit) =
                (Request::ReadDelayed { index }, context.timing.contact_timeout());
            // A lost report only prolongs the wait.
            let _ = context.peers.ask(leader, &node, Lane::Forward, &request, limit).await;
        }
        sleep(REPORT_INTERVAL).await;
    }
    pending().await
}

/// Handles [`Request::ReadDelayed`]. The follower is the slower one only if this node has already applied `index`.
pub(crate) fn serve(context: &Context, index: u64) -> Result<Response, RequestError> {
    let raft = context.raft()?;
    if context.leads(&raft) && *context.applied.borrow() > index {
        knobs::probe("follower_read_delayed");
        context.write_queue.pause_expensive_writes();
    }
    Ok(Response::Done)
}
