//! The name under which a member is recorded before its node has started (`membership::reservations`).

use super::Member;
use crate::types::NodeId;

const PREFIX: &str = "unstarted-";

/// A member id that is reserved for the node that starts at some address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reservation {
    pub node_id: NodeId,
    /// The only incarnation that may take the id, once one was found.
    pub claimant: Option<NodeId>,
}

impl Reservation {
    pub fn from_name(name: &str) -> Option<Reservation> {
        let mut ids =
            name.strip_prefix(PREFIX)?.split('-').map(|id| NodeId::from_str_radix(id, 16).ok());
        let reservation = Reservation { node_id: ids.next()??, claimant: ids.next().flatten() };
        (reservation.name() == name).then_some(reservation)
    }

    pub fn name(self) -> String {
        let claim = self.claimant.map(|id| format!("-{id:016x}")).unwrap_or_default();
        format!("{PREFIX}{:016x}{claim}", self.node_id)
    }
}

impl Member {
    /// Returns the reservation if this member has not started yet.
    pub fn reservation(&self) -> Option<Reservation> {
        Reservation::from_name(&self.name).filter(|it| it.node_id == self.node_id)
    }
}
