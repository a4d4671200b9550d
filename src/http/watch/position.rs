//! The resume position of a watch, sent as the `id` of an event.
//!
//! A position is a revision. Each node of an eventually consistent store counts its own revisions, so on such a node
//! the ID also includes the node's origin in hexadecimal: `1a2b3c.41`. No other node accepts such a position.

use std::fmt;
use std::str::FromStr;

use crate::types::Revision;
use conure_node::actors::messages::replica::Origin;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub origin: Option<Origin>,
    /// The revision up to which all events have been delivered.
    pub revision: Revision,
}

impl Position {
    /// The position while the initial keys are sent. A watch that resumes from it gets them again.
    pub(crate) const LOADING: Position = Position { origin: None, revision: 0 };
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(origin) = self.origin {
            write!(f, "{:x}.", origin.number())?;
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
        let origin = origin.map_err(|_| InvalidPosition)?.map(Origin::from_number);
        Ok(Position { origin, revision: revision.parse().map_err(|_| InvalidPosition)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_round_trips_through_text() {
        let origin = Some(Origin::new(1_798_044_532_651, 77));
        for position in [Position { origin: None, revision: 41 }, Position { origin, revision: 7 }]
        {
            assert_eq!(position.to_string().parse(), Ok(position));
        }
        for bad in ["", "x", "+1", "1.", ".1", "1.+1", "1.2.3", "-1", "a", "1.f", " 1"] {
            assert_eq!(bad.parse::<Position>(), Err(InvalidPosition), "{bad}");
        }
    }
}
