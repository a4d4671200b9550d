//! The requests that a node of an eventually consistent store can serve, on any of its ports.
//!
//! Each protocol states what a request [needs](Need): `http::kvs::support` and `etcd::rpc::endpoint`. This module decides
//! whether the node can provide that now.

use super::Frontend;
use crate::actors::messages::RequestError;
use crate::actors::messages::replica::Replicas;
use crate::types::Operation;

pub(crate) const NO_LEADER: &str = "a KVS node has no leader and no Raft members; see /members/";
pub(crate) const NO_TXNS_OR_LEASES: &str = "a KVS node does not support transactions, range deletes or leases: each key is replicated independently";
pub(crate) const USERS_ARE_IN_FILE: &str = "a KVS node reads its users, roles and permanent tokens from its \
    `users_file`; edit that file or run `conure-db kvs add-user`, and copy it to all members";

const SYNCING: &str = "this node is starting or syncing data from the other members; retry later, or use another node";
const MISSES_SEED: &str = "this node is new, and a seed that it has not reached may have keys that it lacks; use another \
    node, or see `conuresh doctor`";
const HAS_LEFT: &str = "this node has left its store; use another node";

/// The precondition for serving a request with its documented guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The node's own state, whatever that is.
    Nothing,
    /// A node that has finished its initial sync.
    Readiness,
    /// Such a node, to which a load balancer should send the clients of the store.
    Membership,
    /// All keys of the store, because the response implies that others do not exist.
    AllKeys,
    /// The right to change one key.
    Write,
    /// An agreement among the nodes. The text explains the refusal.
    Consensus(&'static str),
}

/// The reason why a node cannot provide a [`Need`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    /// The client may retry, here or at another node.
    #[error("{0}")]
    NotReady(&'static str),
    #[error(
        "this node is read-only (`read_only` is set in its configuration); send writes to another node"
    )]
    ReadOnly,
    #[error("{0}")]
    Unsupported(&'static str),
}

impl Need {
    /// Checks that this node can provide the need. A node of a Raft cluster always can.
    pub fn check(self, state: &Frontend) -> Result<(), Obstacle> {
        let Some(Replicas { mode, .. }) = &state.gateway.replica else { return Ok(()) };
        match self {
            Need::Nothing => Ok(()),
            Need::Consensus(reason) => Err(Obstacle::Unsupported(reason)),
            Need::Write if state.options.is_read_only => Err(Obstacle::ReadOnly),
            _ if mode.is_syncing() => Err(Obstacle::NotReady(SYNCING)),
            Need::AllKeys if mode.is_fetching() => Err(Obstacle::NotReady(SYNCING)),
            Need::AllKeys if mode.misses_seed() => Err(Obstacle::NotReady(MISSES_SEED)),
            Need::Membership if mode.has_just_left() => Err(Obstacle::NotReady(HAS_LEFT)),
            // Only a KVS node continues as a store of its own.
            Need::Write if mode.has_just_left() && state.cluster.is_some() => {
                Err(Obstacle::NotReady(HAS_LEFT))
            }
            _ => Ok(()),
        }
    }
}

/// Checks an operation just before it is proposed, so that no protocol can bypass the rules.
pub(super) fn check_operation(operation: &Operation, state: &Frontend) -> Result<(), RequestError> {
    if state.gateway.replica.is_none() {
        return Ok(());
    }
    // Earlier releases stored users that were created through the etcd port. They must remain manageable.
    let has_stored_users = || !state.has_users_file && !state.security.access().users.is_empty();
    let need = if operation.needs_consensus() {
        Need::Consensus(NO_TXNS_OR_LEASES)
    } else if matches!(operation, Operation::Access(_)) && !has_stored_users() {
        Need::Consensus(USERS_ARE_IN_FILE)
    } else if matches!(
        operation,
        Operation::Access(_) | Operation::Compact { .. } | Operation::SetAlarm { .. }
    ) {
        Need::Nothing
    } else {
        Need::Write
    };
    need.check(state).map_err(|obstacle| match obstacle {
        Obstacle::NotReady(_) => RequestError::NotReady { reason: obstacle.to_string() },
        _ => RequestError::Refused { detail: obstacle.to_string() },
    })
}
