//! Format versions of all stored files and of the snapshot stream. docs/FORMAT.md lists them in a table.

use std::ops::RangeInclusive;

use super::identity;
use super::log::LOG_VERSION;
use super::migrate::FIRST_LEVEL;
use super::migrate::formats::Formats;
use crate::types::{Level, NEWEST_LEVEL};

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
    let by_level = |what, version: fn(Formats) -> u32| {
        let read = version(Formats::OLDEST)..=version(Formats::NEWEST);
        versions(what, read, LEVELS.map(Formats::at).map(version))
    };
    let widen = u32::from;
    [
        versions(
            "identity",
            widen(identity::VERSION)..=widen(identity::NEWEST_VERSION),
            [identity::VERSION; 2].map(widen),
        ),
        single("log-….seg", LOG_VERSION),
        by_level("conure.db", |formats| formats.store),
        by_level("snapshot stream", |formats| formats.stream.into()),
        by_level("backup", |formats| formats.backup.into()),
    ]
}
