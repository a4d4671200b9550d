//! Read-your-writes on a member, and retries across leader changes.
//!
//! A follower acknowledges a forwarded write as soon as the leader has applied it, which can be some milliseconds
//! before the follower learns of the commit. etcd responds only after the member itself has applied the write, and
//! clients rely on that: a serializable read or a new watch on the same member must see it.
//!
//! Waiting in every write would slow down all writers. Instead the member remembers the highest revision that it has
//! acknowledged, and a read waits only if the local state is older than that. The few writes that change visible state
//! without creating a revision wait for the local apply before they respond.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::call::Call;
use crate::etcd::error::EtcdError;
use crate::frontend::admission::Permit;
use crate::types::{AccessChange, Operation, Outcome, Revision};
use conure_node::actors::messages::ReadView;

/// The interval at which a read checks whether the local state has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The pause before a failed attempt is repeated.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Retries continue for the write timeout plus this many election timeouts, about as long as etcd waits. After that,
/// the client is better off trying another member.
const RETRY_ELECTIONS: u32 = 4;

/// The highest revision that this member has acknowledged to a writer.
#[derive(Default)]
pub(crate) struct AcknowledgedRevision(AtomicU64);

impl AcknowledgedRevision {
    pub(crate) fn revision(&self) -> Revision {
        self.0.load(Ordering::Acquire)
    }

    /// Records the outcome of a write before its response is sent.
    pub(crate) fn record(&self, outcome: &Outcome) {
        let revision = match outcome {
            Outcome::Put { revision, .. }
            | Outcome::Deleted { revision, .. }
            | Outcome::Txn { revision, .. }
            | Outcome::Compacted { revision } => *revision,
            Outcome::Nested(path) => path.revision(),
            _ => return,
        };
        self.0.fetch_max(revision, Ordering::AcqRel);
    }
}

/// Returns whether this member must apply `operation` before it responds. That is the case if the operation creates no
/// revision that a later read could wait for, although its effect is served from the local state.
pub(crate) fn needs_local_apply(operation: &Operation) -> bool {
    matches!(operation, Operation::Compact { .. } | Operation::SetAlarm { .. })
        || matches!(operation, Operation::Access(change) if matches!(**change, AccessChange::Account(_)))
}

impl Call {
    /// Returns the highest revision that this member has acknowledged, or `None` if the member has already applied that
    /// revision.
    pub(crate) fn unapplied_revision(&self) -> Option<Revision> {
        let acknowledged = self.etcd.acknowledged_revision.revision();
        ((self.frontend().gateway.state)().revision < acknowledged).then_some(acknowledged)
    }

    /// Returns a view of the local state once this member has applied `revision`, which must be committed.
    pub(crate) async fn read_after_applying(
        &self,
        revision: Revision,
    ) -> Result<(ReadView, Permit), Status> {
        self.wait_for_revision(revision).await?;
        self.read_local().await
    }

    /// Waits until this member has applied `revision`, which must be committed.
    pub(crate) async fn wait_for_revision(&self, revision: Revision) -> Result<(), Status> {
        let is_applied = || (self.frontend().gateway.state)().revision >= revision;
        if is_applied() {
            return Ok(());
        }
        // Race a linearizable read against polling. On a fast network the read wins, because its read index makes the
        // leader announce the commit at once. On a slow network the leader's regular announcement of the commit
        // arrives first.
        let announced = async {
            while !is_applied() {
                sleep(POLL_INTERVAL).await;
            }
        };
        Box::pin(async {
            tokio::select! {
                read = self.read_linearizable(Instant::now()) => read.map(drop),
                () = announced => Ok(()),
            }
        })
        .await
    }

    /// Waits for this member to apply everything that is committed, on a best-effort basis. It is called after a change
    /// has succeeded, so it never fails the call, and leaves half of the remaining time for the response.
    pub(crate) async fn catch_up_after_change(&self) {
        let _ =
            timeout(self.time_left() / 2, Box::pin(self.read_linearizable(Instant::now()))).await;
    }

    /// Repeats an idempotent request while the cluster is unavailable or this member is overloaded. Each attempt gets a
    /// call with a deadline of its own.
    pub(crate) async fn retry<T, F>(&self, attempt: impl Fn(Arc<Call>) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let elections = self.etcd.options.election_timeout * RETRY_ELECTIONS;
        let deadline = Instant::now() + self.frontend().options.timeouts.write + elections;
        loop {
            match attempt(self.for_next_request()).await {
                Err(status) if is_transient(&status) && Instant::now() < deadline => {}
                result => return result,
            }
            sleep(RETRY_BACKOFF).await;
        }
    }
}

fn is_transient(status: &Status) -> bool {
    status.code() == Code::Unavailable || EtcdError::of(status) == Some(EtcdError::TooManyRequests)
}
