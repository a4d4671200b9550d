//! Authentication on a node that has just started.
//!
//! Until a restarted node hears from the leader, it has the users and roles of its last checkpoint, and a new member
//! has none. Under these outdated rules a valid client could be rejected. Or authentication could appear to be off, so
//! that the client is treated as unauthenticated and loses its watches as soon as the log is replayed. Requests for
//! keys that present credentials therefore wait until the node has caught up once, by a linearizable read.

use std::sync::atomic::Ordering;

use super::super::refusal::Refusal;
use super::super::{Frontend, node};
use super::RequiredPermission;

/// Returns whether a request with credentials has to call [`catch_up`] before it is authenticated.
///
/// Status and administration requests do not wait, so they stay available without a quorum. Neither do requests to an
/// eventually consistent store that runs alongside the cluster.
pub(crate) fn must_catch_up(required: RequiredPermission, state: &Frontend) -> bool {
    required == RequiredPermission::Keys
        && !state.has_caught_up.load(Ordering::Acquire)
        && !state.uses_cluster_users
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
