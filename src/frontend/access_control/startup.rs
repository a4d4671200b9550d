//! Authentication on a node that has just started.
//!
//! A node never applies older access rules than it did before a restart, and a new member does not take its lack of
//! rules for an open cluster. Requests wait while the node's [`Backlog`] may hide newer rules.
//!
//! The rules may also have changed while the node was down. A valid client could then be rejected, or be treated as
//! unauthenticated and lose its watches a moment later. Requests for keys that present credentials therefore wait until
//! the node has caught up once, by a linearizable read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::refusal::Refusal;
use super::super::{Frontend, node};
use super::RequiredPermission;
use conure_node::actors::messages::diagnostics::Backlog;
use conure_node::actors::messages::replica::NodeState;
use conure_node::actors::messages::{Gateway, GetStatus, RequestError};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns what the node may lack. An empty node of an eventually consistent store listens for its store first.
pub(crate) fn backlog(state: &Frontend) -> Backlog {
    let is_founding =
        state.gateway.replica.as_ref().is_some_and(|it| it.local.state() == NodeState::Founding);
    match source_of_rules(state).diagnostics.backlog() {
        Backlog::Nothing | Backlog::Entries if is_founding => Backlog::Everything,
        backlog => backlog,
    }
}

/// Returns whether the node's access rules may be too old for a request that needs `required`.
pub(crate) fn lacks_rules(required: RequiredPermission, state: &Frontend) -> bool {
    match backlog(state) {
        Backlog::Nothing | Backlog::Entries => false,
        Backlog::AccessChange => required != RequiredPermission::Nothing,
        // Operators must be able to follow a join or a repair, as on a node that has no cluster yet.
        Backlog::Everything | Backlog::Endless => {
            !matches!(required, RequiredPermission::Nothing | RequiredPermission::Monitor)
        }
    }
}

/// Waits until the node has no backlog.
///
/// # Errors
///
/// Fails if it does not catch up in time. The client may retry, here or at another node.
pub(crate) async fn wait_for_backlog(
    timeout: Duration,
    state: &Frontend,
) -> Result<(), RequestError> {
    let (gateway, deadline) = (source_of_rules(state), Instant::now() + timeout);
    let lacking = loop {
        match backlog(state) {
            Backlog::Nothing => return Ok(()),
            Backlog::Endless => return Err(cut_off_error()),
            _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Backlog::Entries => {
                break "this node has restarted and may lack writes that it served before";
            }
            Backlog::AccessChange => {
                break "this node has restarted or its disk is stalled, and it may lack a change of the access rules";
            }
            Backlog::Everything => {
                break "this node does not have the cluster's data and access rules";
            }
        }
    };
    let causes = node::query_local(&gateway.status, GetStatus).await?.not_ready.join("; ");
    let reason = format!(
        "{lacking}, so it must first catch up with a leader ({causes}); use another node, or start a majority of the voters"
    );
    Err(RequestError::NotReady { reason })
}

/// Returns whether the store has users, and this node no longer learns of revocations.
pub(super) fn is_cut_off(state: &Frontend) -> bool {
    source_of_rules(state).diagnostics.backlog() == Backlog::Endless
}

fn cut_off_error() -> RequestError {
    let reason = "this node no longer takes part in its cluster, so its users and permissions may be outdated; use a member";
    RequestError::NotReady { reason: reason.into() }
}

/// Returns whether the node belongs to a cluster, whose rules it then has or is about to get.
pub(crate) fn has_cluster(state: &Frontend) -> bool {
    (source_of_rules(state).state)().cluster_id.is_some()
}

fn source_of_rules(state: &Frontend) -> &Gateway {
    state.cluster().unwrap_or(&state.gateway)
}

/// Returns whether a request with credentials has to call [`catch_up`] before it is authenticated.
///
/// Status and administration requests do not wait, so they stay available without a quorum. Neither do requests to an
/// eventually consistent store that runs alongside the cluster.
pub(crate) fn must_catch_up(required: RequiredPermission, state: &Frontend) -> bool {
    required == RequiredPermission::Keys
        && !state.has_caught_up.load(Ordering::Acquire)
        && state.cluster().is_none()
}

/// Waits until the node has applied all changes of users and roles that were acknowledged before the call.
///
/// # Errors
///
/// Fails if no leader responds in time. The client may retry, here or at another node.
pub(crate) async fn catch_up(state: &Frontend) -> Result<(), Refusal> {
    node::catch_up(state).await?;
    state.has_caught_up.store(true, Ordering::Release);
    Ok(())
}
