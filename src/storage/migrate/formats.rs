//! The format versions of each protocol level, and the page layouts of the store's formats.
//!
//! Every level adds one to each version, so that an older release refuses data that it would misread. A file keeps the pages that it
//! has when its version rises, and every layout describes itself. Only the writer therefore depends on the version.

use super::{FIRST_LEVEL, encode_level};
use crate::types::{Level, NEWEST_LEVEL};

/// The most that a level adds to the versions, so that each fits into a byte.
const MAX_RAISED: u8 = u8::MAX - 3;

/// The versions of the formats that hold a state.
#[derive(Clone, Copy)]
pub(crate) struct Formats {
    /// The file `conure.db`.
    pub store: u32,
    /// The stream of a snapshot.
    pub stream: u8,
    /// A backup file.
    pub backup: u8,
}

impl Formats {
    /// The oldest that are read. That store has shorter inline values, and its first checkpoint gives it the format of
    /// [`Formats::FIRST`]. That stream splits some values into parts.
    pub(crate) const OLDEST: Formats = Formats { store: 3, stream: 2, backup: 1 };

    /// Those of a store that was never raised.
    pub(crate) const FIRST: Formats = Formats::at(FIRST_LEVEL);

    pub(crate) const NEWEST: Formats = Formats::at(NEWEST_LEVEL);

    /// Returns the versions in which a state of this level is written.
    pub(crate) const fn at(level: Level) -> Formats {
        // A corrupt snapshot can name any level. Its versions must be higher than those that are read.
        let raised = encode_level(level);
        let raised = if raised > MAX_RAISED as u16 { MAX_RAISED } else { raised as u8 };
        Formats { store: 4 + raised as u32, stream: 3 + raised, backup: 1 + raised }
    }

    /// Returns the versions of the state in a stream of this version.
    pub(crate) fn of_stream(version: u8) -> Formats {
        Formats::at(FIRST_LEVEL + Level::from(version.saturating_sub(Formats::FIRST.stream)))
    }
}

/// Returns whether the branches of the records' tree get totals in this format of the store.
pub(crate) fn has_totals(format: u32) -> bool {
    format >= 8
}

/// Returns the limit on the remainder of a new value, if this format of the store has a lower one than the newest.
pub(crate) fn lower_remainder_limit(format: u32) -> Option<usize> {
    match format {
        ..8 => Some(0),
        8 => Some(1_680),
        9.. => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unknown_level_has_unknown_versions() {
        let newest = Formats::NEWEST;
        for formats in (NEWEST_LEVEL + 1..=Level::MAX).map(Formats::at) {
            assert!(formats.store > newest.store);
            assert!(formats.stream > newest.stream && formats.backup > newest.backup);
        }
    }
}
