//! The replies to the commands of a proposed entry.

use std::time::Duration;

use openraft::errors::{ClientWriteError, Fatal};
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::OneshotReceiverOf;
use tokio::sync::oneshot;

use crate::actors::raft::tracker::{Resolution, TrackedProposal};
use crate::actors::raft::types::TypeConfig;
use crate::actors::raft::write::Attempt;
use crate::types::Outcome;

/// An entry that has been committed or refused.
pub(super) struct Committed {
    pub submitted: Result<(), Fatal<TypeConfig>>,
    pub is_committed: bool,
    /// The time from its proposal to its commit or refusal.
    pub commit_latency: Duration,
    pub completed: OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>,
    pub tracked: Option<TrackedProposal>,
    pub waiting: Vec<oneshot::Sender<Attempt>>,
}

impl Committed {
    /// Waits until the entry is applied or has failed, and replies to each of its commands.
    pub(crate) async fn reply_when_applied(self) {
        let Committed { submitted, completed, tracked, waiting, .. } = self;
        let result = match submitted {
            Ok(()) => completed.await.map_err(|_| Fatal::Stopped),
            Err(fatal) => Err(fatal),
        };
        let (resolution, reason) = match (result, tracked) {
            (Ok(Ok(response)), _) => return send_outcomes(waiting, response.data.0),
            (Ok(Err(ClientWriteError::ForwardToLeader(_))), _) => (Resolution::Lost, String::new()),
            // Another leader has overwritten the entry here, but a later one may still commit a copy of it.
            (Ok(Err(error @ ClientWriteError::LogEntryDiscarded(_))), Some(mut tracked)) => {
                (tracked.resolution().await, error.to_string())
            }
            (Ok(Err(error)), _) => (Resolution::Unknown, error.to_string()),
            (Err(fatal), _) => (Resolution::Unknown, fatal.to_string()),
        };
        match resolution {
            // The applied copy of the entry has come from a peer.
            Resolution::Applied(outcomes) if outcomes.len() == waiting.len() => {
                send_outcomes(waiting, outcomes)
            }
            Resolution::Lost => send_failure(waiting, Attempt::leadership_changing),
            Resolution::Applied(_) | Resolution::Unknown => {
                send_failure(waiting, || Attempt::Unknown { reason: reason.clone() })
            }
        }
    }
}

fn send_outcomes(waiting: Vec<oneshot::Sender<Attempt>>, outcomes: Vec<Outcome>) {
    assert_eq!(waiting.len(), outcomes.len(), "each command of an entry has one outcome");
    for (reply, outcome) in waiting.into_iter().zip(outcomes) {
        let _ = reply.send(Attempt::Done(outcome));
    }
}

fn send_failure(waiting: Vec<oneshot::Sender<Attempt>>, failure: impl Fn() -> Attempt) {
    for reply in waiting {
        let _ = reply.send(failure());
    }
}
