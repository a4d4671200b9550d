//! The parts of a node's [`Context`](super::context::Context) that belong to no other module.

mod backup;
mod disks;
mod log_hold;

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::backup::Backup;
pub(crate) use self::disks::Disks;
use super::members::lineage::Findings;
use super::outlook::{Outlook, StartCheck};
use crate::actors::peer::handshake::PeerInfo;
use crate::sync::Mutex;

/// The period over which elections are counted, and the most that are.
const ELECTION_WINDOW: Duration = Duration::from_mins(10);
const MAX_ELECTIONS: usize = 100;

/// The other clusters that this node has found after a recovery or the loss of its disk.
#[derive(Default)]
pub struct Recovery {
    pub findings: watch::Sender<Findings>,
    /// The description of the cluster that has superseded this one.
    pub successor: watch::Sender<Option<String>>,
    /// The last member of a cluster that dialed this node while it belonged to none.
    pub foreign_caller: ArcSwapOption<PeerInfo>,
}

/// The prediction of whether this node could start again.
#[derive(Default)]
pub struct Restart {
    pub check: Option<StartCheck>,
    /// The last outlook, and the time of its completion.
    pub outlook: tokio::sync::Mutex<Option<(Instant, Outlook)>>,
    /// The settings whose files have changed since the start, and are not reread.
    pub changed_files: Mutex<Vec<&'static str>>,
}

/// The elections that this process has seen.
#[derive(Default)]
pub struct Elections {
    /// The last term of the running Raft instance, or of the one before it.
    pub last_term: AtomicU64,
    /// Newest first.
    times: Mutex<VecDeque<Instant>>,
}

impl Elections {
    pub fn record(&self) {
        let mut times = self.times.lock();
        times.push_front(Instant::now());
        times.truncate(MAX_ELECTIONS);
    }

    pub(crate) fn count_recent(&self) -> usize {
        self.times.lock().partition_point(|at| at.elapsed() < ELECTION_WINDOW)
    }
}
