//! Format versions of all stored files and of the snapshot stream. docs/FORMAT.md lists them in a table.

use std::ops::RangeInclusive;

use super::backup::{self, file};
use super::identity;
use super::log::LOG_VERSION;
use super::store::root::{FIRST_FORMAT, NEWEST_FORMAT, OLDEST_FORMAT};
use crate::types::{FIRST_LEVEL, Level, NEWEST_LEVEL};

/// The versions of one kind of file or message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versions {
    /// The name of the file or message.
    pub what: &'static str,
    /// The versions that this release reads.
    pub read: RangeInclusive<u32>,
    /// The versions written at the oldest and at the newest protocol level.
    pub written: [u32; 2],
}

/// The protocol levels that the elements of [`Versions::written`] correspond to.
pub const LEVELS: [Level; 2] = [FIRST_LEVEL, NEWEST_LEVEL];

/// Returns the versions of all formats.
pub fn all() -> [Versions; 5] {
    let versions = |what, read, written| Versions { what, read, written };
    let single = |what, version: u32| versions(what, version..=version, [version; 2]);
    let widen = u32::from;
    [
        versions(
            "identity",
            widen(identity::VERSION)..=widen(identity::NEWEST_VERSION),
            [identity::VERSION; 2].map(widen),
        ),
        single("log-….seg", LOG_VERSION),
        versions("conure.db", OLDEST_FORMAT..=NEWEST_FORMAT, [FIRST_FORMAT, NEWEST_FORMAT]),
        versions(
            "snapshot stream",
            widen(backup::OLDEST_VERSION)..=widen(backup::NEWEST_VERSION),
            [backup::FIRST_VERSION, backup::NEWEST_VERSION].map(widen),
        ),
        versions(
            "backup",
            widen(file::FIRST_VERSION)..=widen(file::NEWEST_VERSION),
            [file::FIRST_VERSION, file::NEWEST_VERSION].map(widen),
        ),
    ]
}
