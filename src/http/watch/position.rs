//! The resume position of a watch, sent as the `id` of an event.
//!
//! A revision alone does not say to which history it belongs, so the ID begins with a hexadecimal number that does: `1a2b3c.41`.
//! On a node of an eventually consistent store, which counts its own revisions, that is the node's origin. In a Raft cluster it
//! is the leadership under which the revision was reached, so that a store which was recreated or has gone back refuses it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::http::State;
use crate::types::Revision;
use conure_node::actors::messages::diagnostics::Diagnostics;
use conure_node::actors::messages::replica::Origin;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The number of the origin or of the leadership.
    pub origin: Option<u64>,
    /// The revision up to which all events have been delivered.
    pub revision: Revision,
}

/// The form of the positions of one stream.
pub(crate) enum Positions {
    /// Revisions alone, for a program that may compute with them, and sends `X-Conure-Cluster-Id` instead.
    Plain,
    OfNode(Origin),
    OfCluster(Arc<dyn Diagnostics>),
}

impl Positions {
    /// `origin` is that of an eventually consistent node. `is_opaque` is whether the client only sends the positions back.
    pub(crate) fn new(origin: Option<Origin>, is_opaque: bool, state: &State) -> Positions {
        match origin {
            Some(origin) => Positions::OfNode(origin),
            None if !is_opaque => Positions::Plain,
            None => Positions::OfCluster(state.gateway.diagnostics.clone()),
        }
    }

    /// Returns whether the history of a revision that was reached is still known. It is not once the store has been wiped.
    pub(crate) fn can_identify(&self, revision: Revision) -> bool {
        match self {
            Positions::Plain | Positions::OfNode(_) => true,
            Positions::OfCluster(node) => {
                node.terms().is_ok_and(|(_, reached)| revision <= reached)
            }
        }
    }

    /// Returns a function from a revision to its position. A revision that this node has not reached yet has no leadership.
    pub(crate) fn current(&self) -> impl Fn(Revision) -> Position {
        let (origin, terms) = match self {
            Positions::Plain => (None, None),
            Positions::OfNode(origin) => (Some(origin.number()), None),
            Positions::OfCluster(node) => (None, node.terms().ok()),
        };
        move |revision| {
            let terms = terms.as_ref().filter(|(_, reached)| revision <= *reached);
            let leadership = terms.and_then(|(terms, _)| terms.leadership_at(revision));
            Position { origin: origin.or(leadership.map(|id| id.0)), revision }
        }
    }
}

impl Position {
    /// The position while the initial keys are sent. A watch that resumes from it gets them again.
    pub(crate) const LOADING: Position = Position { origin: None, revision: 0 };
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(origin) = self.origin {
            write!(f, "{origin:x}.")?;
        }
        write!(f, "{}", self.revision)
    }
}

/// The error for text that is not a valid [`Position`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidPosition;

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Position, InvalidPosition> {
        let (origin, revision) = match text.split_once('.') {
            Some((origin, revision)) => (Some(origin), revision),
            None => (None, text),
        };
        // Check the digits first, because `parse` and `from_str_radix` accept a leading `+`.
        let is_hex = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hex(revision) || !origin.is_none_or(is_hex) {
            return Err(InvalidPosition);
        }
        let origin = origin.map(|origin| u64::from_str_radix(origin, 16)).transpose();
        let origin = origin.map_err(|_| InvalidPosition)?;
        Ok(Position { origin, revision: revision.parse().map_err(|_| InvalidPosition)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_round_trips_through_text() {
        let origin = Some(Origin::new(1_798_044_532_651, 77).number());
        for position in [Position { origin: None, revision: 41 }, Position { origin, revision: 7 }]
        {
            assert_eq!(position.to_string().parse(), Ok(position));
        }
        for bad in ["", "x", "+1", "1.", ".1", "1.+1", "1.2.3", "-1", "a", "1.f", " 1"] {
            assert_eq!(bad.parse::<Position>(), Err(InvalidPosition), "{bad}");
        }
    }
}
