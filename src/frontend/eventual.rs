//! The requests that a node of an eventually consistent store can serve, on any of its ports.
//!
//! Each protocol states what a request [needs](Need): `http::kvs::support` and `etcd::rpc::endpoint`. This module decides
//! whether the node can provide that now.

use super::Frontend;
use crate::actors::messages::RequestError;
use crate::types::Operation;

pub(crate) const NO_LEADER: &str = "a KVS node has no leader and no Raft members; see /members/";
pub(crate) const NO_TXNS_OR_LEASES: &str = "a KVS node does not support transactions, range deletes or leases: each key is replicated independently";
pub(crate) const USERS_ARE_IN_FILE: &str = "a KVS node reads its users, roles and permanent tokens from its \
    `users_file`; edit that file or run `conure-db kvs add-user`, and copy it to all members";

/// What a request needs in order to keep its promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The node's own state, whatever that is.
    Nothing,
    /// A node that has started and joined its store.
    Readiness,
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
    #[error(
        "this node is starting or syncing data from the other members; retry later, or use another node"
    )]
    Syncing,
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
        let Some(replicas) = &state.gateway.replica else { return Ok(()) };
        match self {
            Need::Consensus(reason) => Err(Obstacle::Unsupported(reason)),
            Need::Write if state.options.is_read_only => Err(Obstacle::ReadOnly),
            Need::Write | Need::Readiness if replicas.mode.is_syncing() => Err(Obstacle::Syncing),
            Need::AllKeys if replicas.mode.lacks_keys() => Err(Obstacle::Syncing),
            _ => Ok(()),
        }
    }
}

/// Checks an operation just before it is proposed, so that no protocol can bypass the rules.
pub(super) fn check_operation(operation: &Operation, state: &Frontend) -> Result<(), RequestError> {
    if state.gateway.replica.is_none() {
        return Ok(());
    }
    let need = match operation {
        // Earlier releases stored users that were created through the etcd port. They must remain manageable.
        Operation::Access(_)
            if state.has_users_file || state.security.access().users.is_empty() =>
        {
            Need::Consensus(USERS_ARE_IN_FILE)
        }
        _ if operation.needs_consensus() => Need::Consensus(NO_TXNS_OR_LEASES),
        Operation::Access(_) | Operation::Compact { .. } | Operation::SetAlarm { .. } => {
            Need::Nothing
        }
        _ => Need::Write,
    };
    need.check(state).map_err(|obstacle| match obstacle {
        Obstacle::Syncing => RequestError::NotReady { reason: obstacle.to_string() },
        _ => RequestError::Refused { detail: obstacle.to_string() },
    })
}
