//! The requests that a node of an eventually consistent store can serve, on any of its ports.
//!
//! Each protocol states what a request [needs](Need): `http::kvs::support` and `etcd::rpc::endpoint`. This module decides
//! whether the node can provide that now.

use tokio::sync::RwLockReadGuard;

use super::{Frontend, trace};
use crate::types::{Condition, Operation};
use conure_node::actors::messages::RequestError;
use conure_node::actors::messages::replica::Replicas;
pub(crate) use conure_node::actors::messages::replica::service::Claim;
use conure_node::actors::messages::replica::service::Restriction;

pub(crate) const NO_LEADER: &str = "a KVS node has no leader and no Raft members; see /members/";
pub(crate) const NO_TXNS_OR_LEASES: &str = "a KVS node does not support transactions, range deletes or leases: each key is replicated independently";
pub(crate) const USERS_ARE_IN_FILE: &str = "a KVS node reads its users, roles and permanent tokens from its \
    `users_file`; edit that file or run `conure-db kvs add-user`, and copy it to all members";

/// The precondition for serving a request with its documented guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The node's own state, whatever that is.
    Nothing,
    /// A state in which the node can make this claim.
    Claim(Claim),
    /// A state in which the node can write, and can say whether the key existed.
    Update,
    /// An agreement among the nodes. The text explains the refusal.
    Consensus(&'static str),
}

/// The reason why a node cannot provide a [`Need`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    /// The client may retry, here or at another node.
    #[error("this node {0}; use another node, or see `conuresh doctor`")]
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
    pub(crate) fn check(self, state: &Frontend) -> Result<(), Obstacle> {
        match self {
            Need::Claim(claim) => check(claim, state),
            Need::Update => check(Claim::Write, state).and(check(Claim::Absence, state)),
            Need::Consensus(reason) if state.gateway.replica.is_some() => {
                Err(Obstacle::Unsupported(reason))
            }
            Need::Consensus(_) | Need::Nothing => Ok(()),
        }
    }
}

/// Checks that this node can make a claim to the current client. A claim about keys must be checked before they are read,
/// because the node may finish fetching them in between.
pub(crate) fn check(claim: Claim, state: &Frontend) -> Result<(), Obstacle> {
    let Some(replicas) = &state.gateway.replica else { return Ok(()) };
    if claim == Claim::Write && state.options.is_read_only {
        // A client that has other servers moves on only from a node that is not ready.
        return Err(match trace::requires_member() {
            true => Obstacle::NotReady("is read-only (`read_only` is set in its configuration)"),
            false => Obstacle::ReadOnly,
        });
    }
    let Some(restriction) = Restriction::of(replicas.local.state()) else { return Ok(()) };
    // The store alongside a Raft cluster takes writes only on the members of that cluster.
    let requires_member =
        trace::requires_member() || claim == Claim::Write && state.cluster().is_some();
    if restriction.refuses(claim, requires_member) {
        return Err(Obstacle::NotReady(restriction.cause));
    }
    Ok(())
}

/// Resolves when the node has left its store, and must end the streams of clients that require a member.
pub(crate) async fn departure(replicas: &Replicas) -> Obstacle {
    let mut states = replicas.local.state.subscribe();
    loop {
        let restriction = Restriction::of(*states.borrow_and_update());
        if let Some(restriction) = restriction.filter(|it| it.refuses(Claim::Store, true)) {
            return Obstacle::NotReady(restriction.cause);
        }
        // `replicas` keeps the sender alive.
        let _ = states.changed().await;
    }
}

/// Checks an operation just before it is proposed, so that no protocol can bypass the rules. The node does not leave its
/// store while the returned guard exists.
pub(super) fn admit<'a>(
    operation: &Operation,
    state: &'a Frontend,
) -> Result<Option<RwLockReadGuard<'a, ()>>, RequestError> {
    let Some(replicas) = &state.gateway.replica else { return Ok(None) };
    let pass = replicas
        .local
        .write_gate
        .try_read()
        .map_err(|_| Obstacle::NotReady("is leaving its store"))?;
    // Earlier releases stored users that were created through the etcd port. They must remain manageable.
    let has_stored_users = || !state.has_users_file() && !state.security.access().users.is_empty();
    let is_access_change = matches!(operation, Operation::Access(_));
    if operation.needs_consensus() {
        return Err(Obstacle::Unsupported(NO_TXNS_OR_LEASES).into());
    }
    if is_access_change && !has_stored_users() {
        return Err(Obstacle::Unsupported(USERS_ARE_IN_FILE).into());
    }
    if !is_access_change
        && !matches!(operation, Operation::Compact { .. } | Operation::SetAlarm { .. })
    {
        check(Claim::Write, state)?;
        if !ignores_previous_value(operation) {
            check(Claim::Condition, state)?;
        }
    }
    Ok(Some(pass))
}

fn ignores_previous_value(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Put { condition: Condition::None, .. }
            | Operation::Delete { condition: Condition::None, .. }
    )
}

impl From<Obstacle> for RequestError {
    fn from(obstacle: Obstacle) -> RequestError {
        match obstacle {
            Obstacle::NotReady(_) => RequestError::NotReady { reason: obstacle.to_string() },
            _ => RequestError::Refused { detail: obstacle.to_string() },
        }
    }
}
