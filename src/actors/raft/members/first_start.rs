//! The state of a node that has no cluster yet. `membership::discovery` decides whether it joins, bootstraps or waits.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::actors::raft::context::Context;
use crate::sync::Mutex;
use crate::types::NodeId;

/// The time for which requests wait for the next step of a decision that is in progress.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The bootstrap state of a node without a cluster, which the other listed nodes query. It travels as JSON, so that a later release can add fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Intent {
    /// Whether it has listened for long enough, so that the other fields are final.
    pub has_listened: bool,
    /// Whether a member of a running cluster has called it, and may list it.
    pub is_expected_elsewhere: bool,
    /// Whether it bootstraps a cluster if it finds no existing one.
    pub may_bootstrap: bool,
    /// The nodes without a cluster that it has reached. It yields to none but these.
    pub known_nodes: Vec<NodeId>,
}

pub(crate) struct FirstStart {
    pub listen_time: Duration,
    listens_until: Mutex<Instant>,
    pub intent: Mutex<Intent>,
    /// The time until which requests wait for a cluster instead of failing.
    decided_by: Mutex<Instant>,
}

impl FirstStart {
    pub(crate) fn new(listen_time: Duration) -> FirstStart {
        let decided_by = Mutex::new(Instant::now() + listen_time + STEP_TIMEOUT);
        let listens_until = Mutex::new(Instant::now() + listen_time);
        FirstStart { listen_time, listens_until, intent: Mutex::default(), decided_by }
    }

    pub(crate) fn left_to_listen(&self) -> Duration {
        self.listens_until.lock().saturating_duration_since(Instant::now())
    }

    pub(crate) fn listen_again(&self) {
        *self.listens_until.lock() = Instant::now() + self.listen_time;
    }

    /// Records whether the node expects to have a cluster in a moment.
    pub(crate) fn set_deciding(&self, is_deciding: bool) {
        let timeout = if is_deciding { STEP_TIMEOUT } else { Duration::ZERO };
        *self.decided_by.lock() = Instant::now() + timeout;
    }

    pub(crate) fn is_deciding(&self) -> bool {
        Instant::now() < *self.decided_by.lock()
    }
}

impl Context {
    /// Waits until this node has a cluster, or has found that it must wait for one.
    pub(crate) async fn until_first_decision(&self) {
        while !self.identity.borrow().cluster_id.is_some() && self.first_start.is_deciding() {
            sleep(POLL_INTERVAL).await;
        }
    }
}
