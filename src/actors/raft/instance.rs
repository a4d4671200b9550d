//! One run of Raft, as its background tasks see it.
//!
//! The fields of [`Context`] are public, and part of the released API. A task therefore uses it only at its start, to borrow
//! the parts that it needs into a struct. That struct shows all that the task can touch.
//!
//! Request handlers keep the whole context. So do the tasks that pass it on, to the read path or to tasks that they spawn:
//! `check_in`, `monitor::run`, and the elections in `leadership`.

use std::error::Error;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::batching::propose::RaftHandle;
use super::context::{Context, RaftTiming};
use super::monitor;
use super::types::{Metrics, PeerNode};
use super::write::{Attempt, propose};
use crate::actors::messages::{Member, Write};
use crate::types::{Level, NodeId, Operation};

/// A Raft instance, and this node's role in it. The methods without a comment are those of [`Context`].
#[derive(Clone, Copy)]
pub(super) struct Instance<'a> {
    context: &'a Context,
    handle: &'a Arc<RaftHandle>,
    pub timing: &'a RaftTiming,
}

impl Deref for Instance<'_> {
    type Target = RaftHandle;

    fn deref(&self) -> &RaftHandle {
        self.handle
    }
}

impl<'a> Instance<'a> {
    pub fn new(context: &'a Context, handle: &'a Arc<RaftHandle>) -> Instance<'a> {
        Instance { context, handle, timing: &context.timing }
    }

    /// Returns whether this is still the node's current instance. Its tasks end once it is not.
    pub fn is_running(&self) -> bool {
        monitor::is_running(self.context, self.handle)
    }

    /// Proposes an operation of this node, if it is the leader, and waits for the outcome.
    pub async fn submit(&self, operation: Operation, timeout: Duration) -> Attempt {
        let write = Write { operation, request_id: None, timeout, forward: false, trace: None };
        propose(self.context, self.handle, &write, Instant::now() + timeout).await
    }

    pub async fn has_failing_disk(&self) -> bool {
        self.context.has_failing_disk().await
    }

    pub async fn next_tick(&self, interval: Duration) {
        self.context.next_tick(interval).await;
    }

    pub fn stop_node(&self, action: &str, error: &(dyn Error + 'static)) {
        self.context.stop_node(action, error);
    }

    pub fn leads(&self) -> bool {
        self.context.leads(self.handle)
    }

    pub fn leader(&self) -> Option<(NodeId, PeerNode)> {
        self.context.leader(self.handle)
    }

    pub fn leader_by(&self, metrics: &Metrics) -> Option<NodeId> {
        self.context.leader_by(metrics)
    }

    pub fn last_contact(&self, metrics: &Metrics) -> Option<Duration> {
        self.context.last_contact(metrics)
    }

    pub fn members(&self) -> Vec<Member> {
        self.context.members().members
    }

    pub fn silence(&self) -> Option<Duration> {
        self.context.silence()
    }

    pub fn staleness(&self) -> Option<Duration> {
        self.context.staleness()
    }

    pub fn own_id(&self) -> NodeId {
        self.context.own_id()
    }

    pub fn level(&self) -> Level {
        self.context.level()
    }

    pub fn log_ms(&self) -> u64 {
        self.context.log_ms()
    }

    pub fn is_eventual(&self) -> bool {
        self.context.is_eventual()
    }
}
