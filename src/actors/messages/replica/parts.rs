//! The private state of a node of an eventually consistent store. New state belongs here, because the fields of
//! [`Replicas`](super::Replicas) are released and cannot grow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use actix::Recipient;
use arc_swap::ArcSwap;
use tokio::sync::{RwLock, watch};

use super::{NodeState, SurveyReplicas};
use crate::api::health::HealthProblem;

/// The state that the replica actor, the client APIs and the health checks share. The default belongs to no node.
#[derive(Debug, Default)]
pub(crate) struct ReplicaParts {
    /// The name of this member.
    pub name: String,
    pub survey: Option<Recipient<SurveyReplicas>>,
    pub is_disk_full: Arc<AtomicBool>,
    pub state: watch::Sender<NodeState>,
    /// Whether the node has skipped writes of its peers because its disk was full, and has not caught up yet.
    pub is_behind: AtomicBool,
    /// Each write of a client holds this lock shared. A leaving node takes it exclusively.
    pub write_gate: Arc<RwLock<()>>,
    pub join_failures: ArcSwap<Vec<JoinFailure>>,
    pub users_file: ArcSwap<UsersFileStatus>,
    /// The problems of the settings with which the node has started.
    pub settings_problems: ArcSwap<Vec<HealthProblem>>,
    pub observed: ArcSwap<ObservedReplicas>,
}

/// This node's latest observation of the other members.
#[derive(Debug, Default)]
pub(crate) struct ObservedReplicas {
    /// For each, the age of the oldest change that it lacks.
    pub lag_seconds: BTreeMap<String, u64>,
    /// The offset of this node's clock from the members' median, if it is large and lasting.
    pub clock_skew_ms: Option<i64>,
}

/// A seed, or a member of the Raft cluster, with which this node does not share a store.
#[derive(Debug)]
pub(crate) struct JoinFailure {
    pub address: String,
    pub reason: String,
    /// Whether that node is a former member.
    pub was_removed: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct UsersFileStatus {
    /// A hash of the rules in force. `None` if the node has no users file.
    pub digest: Option<String>,
    /// The reason why the file's current contents are not in force.
    pub error: Option<String>,
    /// The probable mistakes in the rules in force.
    pub warnings: Vec<String>,
}

impl ReplicaParts {
    pub fn state(&self) -> NodeState {
        *self.state.borrow()
    }

    pub fn set_state(&self, state: NodeState) {
        self.state.send_if_modified(|current| std::mem::replace(current, state) != state);
    }
}
