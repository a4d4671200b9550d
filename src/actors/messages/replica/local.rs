//! The shared state of a node of an eventually consistent store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use tokio::sync::{RwLock, watch};

use super::NodeState;
use crate::protections::Protections;

/// The state that the replica actor, the client APIs and the health checks share.
#[derive(Debug, Default)]
pub struct LocalReplica {
    /// The name of this member.
    pub name: String,
    pub is_disk_full: Arc<AtomicBool>,
    pub state: watch::Sender<NodeState>,
    /// Whether the node has skipped writes of its peers because its disk was full, and has not caught up yet.
    pub is_behind: AtomicBool,
    /// Each write of a client holds this lock shared. A leaving node takes it exclusively.
    pub write_gate: Arc<RwLock<()>>,
    pub wait: ArcSwap<Wait>,
    pub join_failures: ArcSwap<Vec<JoinFailure>>,
    pub users_file: ArcSwap<UsersFileStatus>,
    pub protections: Protections,
    pub observed: ArcSwap<ObservedReplicas>,
}

/// This node's latest observation of the other members.
#[derive(Debug, Default)]
pub struct ObservedReplicas {
    /// For each, the age of the oldest change that it lacks.
    pub lag_seconds: BTreeMap<String, u64>,
    /// The offset of this node's clock from the members' median, if it is large and lasting.
    pub clock_skew_ms: Option<i64>,
}

/// The nodes that this one waits for before it has its store.
#[derive(Debug, Default)]
pub struct Wait {
    /// This node's own address, unless it has yet to learn it.
    pub address: Option<String>,
    /// The members from which it fetches.
    pub sources: Vec<String>,
    pub silent_members: Vec<String>,
    /// The addresses of the seeds that it has not joined.
    pub seeds: Vec<String>,
}

impl Wait {
    pub(crate) fn is_only_for_seeds(&self) -> bool {
        self.sources.is_empty() && self.silent_members.is_empty() && !self.seeds.is_empty()
    }
}

/// A seed, or a member of the Raft cluster, with which this node does not share a store.
#[derive(Debug)]
pub struct JoinFailure {
    pub address: String,
    pub reason: String,
    /// Whether that node is a former member.
    pub was_removed: bool,
}

#[derive(Clone, Debug, Default)]
pub struct UsersFileStatus {
    /// A hash of the rules in force. `None` if the node has no users file.
    pub digest: Option<String>,
    /// The reason why the file's current contents are not in force.
    pub error: Option<String>,
    /// The probable mistakes in the rules in force.
    pub warnings: Vec<String>,
}

impl LocalReplica {
    pub fn state(&self) -> NodeState {
        *self.state.borrow()
    }

    /// Returns whether the node is in its initial sync: it is new, and accepts no writes until it has fetched the data
    /// of its peers.
    pub fn is_syncing(&self) -> bool {
        self.state() == NodeState::Syncing
    }

    /// Returns the state that users see, and the members and seeds that a waiting node waits for.
    pub fn visible_state(&self) -> (&'static str, Vec<String>) {
        match self.state() {
            NodeState::Member | NodeState::Alone | NodeState::Founding | NodeState::Standalone => {
                ("serving", Vec::new())
            }
            NodeState::Left => ("removed", Vec::new()),
            NodeState::Unlinked | NodeState::Unrestored | NodeState::Outdated => {
                ("waiting", vec!["an operator".to_owned()])
            }
            _ => {
                let wait = self.wait.load();
                ("waiting", [&wait.sources[..], &wait.silent_members, &wait.seeds].concat())
            }
        }
    }

    pub(crate) fn set_state(&self, state: NodeState) {
        self.state.send_if_modified(|current| std::mem::replace(current, state) != state);
    }
}
