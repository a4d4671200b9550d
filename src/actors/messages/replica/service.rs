//! The service that a node offers in each state. Requests, readiness and health all follow from the table in
//! [`Restriction::of`], which docs/design/eventual.md shows under "What a node serves".

use super::NodeState;
use crate::planted_bugs::{PlantedBug, planted};

/// A kind of request, by the claim that its response makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// The node describes or administers its store.
    Store,
    /// A key has had this value.
    Value,
    /// A write that does not depend on the previous value will be replicated.
    Write,
    /// A key does not exist.
    Absence,
    /// The previous value of a key permits a write. If this is wrong, the write destroys data on all nodes.
    Condition,
    /// No other keys exist.
    AllKeys,
    /// A load balancer should send the clients of the store here.
    Readiness,
}

/// The limits of a node that does not have its store.
pub struct Restriction {
    /// The `status` in `GET /health`.
    pub status: &'static str,
    /// The cause, as a predicate of the node.
    pub cause: &'static str,
    refused: &'static [Claim],
    /// The claims that are also refused to a client that requires a member.
    refused_on_request: &'static [Claim],
}

/// The limits of a node that is apart from its store until an operator decides. Its writes would reach no other node.
const APART: Restriction = Restriction {
    status: "",
    cause: "",
    refused: &[Claim::Write, Claim::Absence, Claim::Condition, Claim::AllKeys, Claim::Readiness],
    refused_on_request: &[Claim::Store, Claim::Value],
};

impl Restriction {
    /// Returns `None` for a node that serves everything.
    pub fn of(state: NodeState) -> Option<&'static Restriction> {
        use Claim::{Absence, AllKeys, Condition, Readiness, Value, Write};
        Some(match state {
            NodeState::Alone | NodeState::Member | NodeState::Standalone => return None,
            NodeState::Fetching if planted(PlantedBug::FetchingNodeDeniesKeys) => return None,
            NodeState::Left if planted(PlantedBug::LeftNodeKeepsClients) => return None,
            NodeState::Fetching => &Restriction {
                status: "fetching",
                cause: "has not fetched the keys of its store yet",
                refused: &[Absence, Condition, AllKeys, Readiness],
                refused_on_request: &[],
            },
            NodeState::Unlinked => &Restriction {
                status: "unlinked",
                cause: "is new, but an existing store lists it as a member",
                ..APART
            },
            NodeState::Unrestored => &Restriction {
                status: "unlinked",
                cause: "is empty, but its backup location has data, or cannot be read",
                ..APART
            },
            NodeState::Unplaced => &Restriction {
                status: "unlinked",
                cause: "is empty, and is not in a Raft cluster yet",
                ..APART
            },
            NodeState::Outdated => &Restriction {
                status: "outdated",
                cause: "has returned with writes that no other member has, to keys that the others may have deleted since",
                ..APART
            },
            NodeState::Seeking => &Restriction {
                status: "ok",
                cause: "is new, and a seed that it has not reached may have keys that it lacks",
                refused: &[Condition, AllKeys],
                refused_on_request: &[Absence],
            },
            NodeState::Founding => &Restriction {
                status: "ok",
                cause: "has just started empty, and listens for the call of an existing store",
                refused: &[Write, Absence, Condition, AllKeys],
                refused_on_request: &[],
            },
            NodeState::Left => &Restriction {
                status: "left",
                cause: "was removed and has left its store, so its data is frozen",
                ..APART
            },
            // `Syncing`. A node that is still starting may turn out to have left.
            _ => &Restriction {
                status: "ok",
                cause: "is starting or syncing data from the other members",
                refused: &[Write, Absence, Condition, AllKeys, Readiness],
                refused_on_request: &[Value],
            },
        })
    }

    pub fn refuses(&self, claim: Claim, requires_member: bool) -> bool {
        self.refused.contains(&claim) || requires_member && self.refused_on_request.contains(&claim)
    }
}
