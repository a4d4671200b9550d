//! The private state of a node, in one part for each subject. `node::startup` builds it before any task runs, and
//! [`Context::node`] is the only way to it.

mod backup;
mod disks;
mod log_hold;

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::backup::Backup;
pub(crate) use self::disks::Disks;
use super::conditions::Conditions;
use super::context::Context;
use super::leadership::apply_stall::Stalls;
use super::log_needs::KnownNeeds;
use super::members::lineage::Findings;
use super::members::root_password::RootPassword;
use super::outlook::{Outlook, StartCheck};
use super::replication::transfer::Sources;
use super::timing::pauses::Pauses;
use crate::actors::admission::WriteQueue;
use crate::actors::fatal_cause::FatalCause;
use crate::actors::messages::drain::Drain;
use crate::actors::messages::relay::HandlerSlot;
use crate::actors::peer::handshake::PeerInfo;
use crate::memory::MemoryPlan;
use crate::protections::Protections;
use crate::sync::Mutex;

/// The period over which elections are counted, and the most that are.
const ELECTION_WINDOW: Duration = Duration::from_mins(10);
const MAX_ELECTIONS: usize = 100;

/// The state that a node's tasks share beside the fields of [`Context`].
#[derive(Default)]
pub(crate) struct NodeParts {
    pub disks: Disks,
    pub stalls: Stalls,
    pub conditions: Conditions,
    pub pauses: Pauses,
    pub log_needs: KnownNeeds,
    pub snapshot_sources: Sources,
    pub backup: Backup,
    pub recovery: Recovery,
    pub restart: Restart,
    pub drain: Arc<Drain>,
    pub elections: Elections,
    pub write_queue: Arc<WriteQueue>,
    pub memory: MemoryPlan,
    pub protections: Protections,
    pub root_password: Option<RootPassword>,
    pub fatal_cause: FatalCause,
    pub relay_handler: HandlerSlot,
    /// The node of the eventually consistent store that runs alongside this one, and starts after it.
    pub eventual_store: Mutex<Weak<Context>>,
}

/// The other clusters that this node has found after a recovery or the loss of its disk.
#[derive(Default)]
pub(crate) struct Recovery {
    pub findings: watch::Sender<Findings>,
    /// The description of the cluster that has superseded this one.
    pub successor: watch::Sender<Option<String>>,
    /// The last member of a cluster that dialed this node while it belonged to none.
    pub foreign_caller: ArcSwapOption<PeerInfo>,
}

/// The prediction of whether this node could start again.
#[derive(Default)]
pub(crate) struct Restart {
    /// `Node::set_start_check` may replace it.
    pub check: Mutex<Option<StartCheck>>,
    /// The last outlook, and the time of its completion.
    pub outlook: tokio::sync::Mutex<Option<(Instant, Outlook)>>,
    /// The settings whose files have changed since the start, and are not reread.
    pub changed_files: Mutex<Vec<&'static str>>,
}

/// The elections that this process has seen.
#[derive(Default)]
pub(crate) struct Elections {
    /// The last term of the running Raft instance, or of the one before it.
    pub last_term: AtomicU64,
    /// Newest first.
    times: Mutex<VecDeque<Instant>>,
}

impl Context {
    pub(crate) fn node(&self) -> &NodeParts {
        self.peers.node()
    }
}

impl Elections {
    pub fn record(&self) {
        let mut times = self.times.lock();
        times.push_front(Instant::now());
        times.truncate(MAX_ELECTIONS);
    }

    pub fn count_recent(&self) -> usize {
        self.times.lock().partition_point(|at| at.elapsed() < ELECTION_WINDOW)
    }
}
