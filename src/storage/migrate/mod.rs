//! Everything that is known about the protocol levels before 13, and about their formats.
//!
//! Old data is not converted when it is opened, because that could not be complete. Only a quorum can decide on an uncommitted tail,
//! a lagging member receives old entries from its leader, and a restore replays a backup's log. Each entry must have the effect that
//! it had in its own release, or replicas diverge. Other modules therefore ask for a rule or a format, and never compare a level with
//! an old one. `tests/architecture` enforces that.
//!
//! ```text
//! rules      the rules under which the entries of a level apply
//! formats    the versions of the store's file, of snapshots and of backups at each level, and their page layouts
//! totals     adds totals to a tree that was written without them
//! store_ids  derives the IDs of an eventually consistent store that has none
//! revisions  continues after a store that was restored without a ceiling
//! ```
//!
//! The first leader raises an old store to [`OLDEST_LIVE_LEVEL`](crate::types::OLDEST_LIVE_LEVEL), before it proposes anything else.

pub(crate) mod formats;
pub(crate) mod revisions;
mod rules;
mod store_ids;
mod totals;

pub(crate) use self::rules::Rules;
pub use self::store_ids::derive_store_ids;
use crate::types::Level;

/// The level of a store that was never raised.
pub(crate) const FIRST_LEVEL: Level = 6;

/// Returns the number that a store's metadata holds for a level.
pub(crate) const fn encode_level(level: Level) -> u16 {
    level.saturating_sub(FIRST_LEVEL)
}

/// Returns the level for which a store's metadata holds `raised`.
pub(crate) const fn decode_level(raised: u16) -> Level {
    FIRST_LEVEL.saturating_add(raised)
}
