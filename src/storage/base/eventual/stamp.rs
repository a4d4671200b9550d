//! Version metadata and last-writer-wins conflict resolution.
//!
//! Each version of a key carries a stamp: a hybrid timestamp, and a dot that identifies the write. Stamps are totally
//! ordered, and every node computes the order locally. Keeping the greater version is therefore commutative,
//! associative and idempotent: versions may arrive from any node, in any order and any number of times.

use std::cmp::Reverse;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::types::Revision;

/// The widths of the origin, revision and ordinal in a dot. Together they fill the custom bits of a version 8 UUID (RFC
/// 9562).
const ORIGIN_BITS: u32 = 62;
const REVISION_BITS: u32 = 48;
const ORDINAL_BITS: u32 = 12;

/// The number of random low bits in an origin.
const RANDOM_BITS: u32 = 20;

/// The width of the logical counter, which orders writes within one millisecond.
const COUNTER_BITS: u32 = 16;

/// The ID of one run of a node, and the unit that version vectors track.
///
/// A node generates a new origin after each start, before its first write. Its directory may have been restored from an
/// older copy, and under its previous origin it would reuse dots (IDs of writes) that other nodes have seen. A node
/// whose directory was created earlier has a smaller origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Origin(u64);

impl Origin {
    /// Creates an origin for a node whose data directory was created at `joined_ms`, in milliseconds since the Unix
    /// epoch. `random` distinguishes the runs of that node.
    pub fn new(joined_ms: u64, random: u64) -> Origin {
        let random = random & ((1 << RANDOM_BITS) - 1);
        Origin((joined_ms << RANDOM_BITS | random) & ((1 << ORIGIN_BITS) - 1))
    }

    /// Returns when the node's directory was created, in milliseconds since the Unix epoch.
    pub fn joined_ms(self) -> u64 {
        self.0 >> RANDOM_BITS
    }

    /// Returns the stored representation.
    pub fn number(self) -> u64 {
        self.0
    }

    pub fn from_number(number: u64) -> Origin {
        Origin(number & ((1 << ORIGIN_BITS) - 1))
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// The unique ID of a version: its origin, the revision at that origin, and its position among the keys written at that
/// revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    pub origin: Origin,
    pub revision: Revision,
    pub ordinal: u16,
}

/// Formats the dot as a version 8 UUID: revision, ordinal, origin.
impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revision = self.revision & ((1 << REVISION_BITS) - 1);
        let ordinal = u64::from(self.ordinal) & ((1 << ORDINAL_BITS) - 1);
        let (high, low) =
            (revision << 16 | 8 << ORDINAL_BITS | ordinal, 0b10 << ORIGIN_BITS | self.origin.0);
        let (head, middle, third) = (high >> 32, high >> 16 & 0xffff, high & 0xffff);
        write!(f, "{head:08x}-{middle:04x}-{third:04x}-{:04x}-{:012x}", low >> 48, low << 16 >> 16)
    }
}

/// The error for text that is not the UUID of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid version UUID: expected a version 8 UUID, with 32 hexadecimal digits in groups of 8, 4, 4, 4 and 12"
)]
pub struct InvalidVersionId;

impl std::str::FromStr for Dot {
    type Err = InvalidVersionId;

    fn from_str(text: &str) -> Result<Dot, InvalidVersionId> {
        let groups: Vec<&str> = text.split('-').collect();
        let lens: Vec<usize> = groups.iter().map(|group| group.len()).collect();
        let digits = groups.concat();
        if lens != [8, 4, 4, 4, 12] || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(InvalidVersionId);
        }
        let number = |digits: &str| u64::from_str_radix(digits, 16).map_err(|_| InvalidVersionId);
        let (high, low) = (number(&digits[..16])?, number(&digits[16..])?);
        if high >> ORDINAL_BITS & 0xf != 8 || low >> ORIGIN_BITS != 0b10 {
            return Err(InvalidVersionId);
        }
        Ok(Dot {
            origin: Origin(low & ((1 << ORIGIN_BITS) - 1)),
            revision: high >> 16,
            ordinal: (high & ((1 << ORDINAL_BITS) - 1)) as u16,
        })
    }
}

/// A hybrid timestamp: milliseconds since the Unix epoch, followed by a logical counter.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct HybridTimestamp(u64);

impl HybridTimestamp {
    pub fn at_ms(ms: u64) -> HybridTimestamp {
        HybridTimestamp(ms.min(u64::MAX >> COUNTER_BITS) << COUNTER_BITS)
    }

    pub fn ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// Returns the stored representation.
    pub fn number(self) -> u64 {
        self.0
    }

    pub fn from_number(number: u64) -> HybridTimestamp {
        HybridTimestamp(number)
    }

    /// Returns the next greater timestamp. With it, a write wins over the version that it replaces, regardless of the
    /// wall clock.
    pub fn next(self) -> HybridTimestamp {
        HybridTimestamp(self.0.saturating_add(1))
    }
}

/// The new dot of a reissued version. A node reissues a version under a dot of its own when the original writer will no
/// longer deliver it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Reissue {
    /// The number of times the version has been reissued.
    pub times: u8,
    pub dot: Dot,
}

/// The metadata of a version: its hybrid timestamp and identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamp {
    pub time: HybridTimestamp,
    /// The version's ID: the dot assigned by the original writer.
    pub name: Dot,
    /// The latest reissue of the version, if it was reissued.
    pub told: Option<Reissue>,
    /// The timestamp of the version that the writer replaced, for detecting conflicts.
    pub base: HybridTimestamp,
}

impl Stamp {
    /// Creates the stamp of a write that replaces `previous`, the node's current version or tombstone of the key. The
    /// timestamp is `clock`, raised if necessary to exceed that of `previous`.
    pub fn for_write(previous: Option<&Stamp>, clock: HybridTimestamp, dot: Dot) -> Stamp {
        let base = previous.map_or(HybridTimestamp::default(), |previous| previous.time);
        let earliest = previous.map_or(HybridTimestamp::default(), |previous| previous.time.next());
        Stamp { time: clock.max(earliest), name: dot, told: None, base }
    }

    /// Returns the dot under which the version is replicated: the reissued one, if any.
    pub fn dot(&self) -> Dot {
        self.told.map_or(self.name, |reissue| reissue.dot)
    }

    /// Returns the stamp of this version reissued under `dot`.
    pub fn reissue(&self, dot: Dot) -> Stamp {
        let times = self.told.map_or(0, |reissue| reissue.times).saturating_add(1);
        Stamp { told: Some(Reissue { times, dot }), ..*self }
    }

    /// Returns whether this version wins over `other` by last-writer-wins. On equal timestamps, the older node wins.
    pub fn beats(&self, other: &Stamp) -> bool {
        self.rank() > other.rank()
    }

    /// Returns whether the writes were concurrent: the writer of this version cannot have seen `loser`.
    pub fn conflicts_with(&self, loser: &Stamp) -> bool {
        self.name != loser.name && loser.time > self.base
    }

    fn rank(&self) -> impl Ord + use<> {
        let Dot { origin, revision, ordinal } = self.name;
        (self.time, Reverse(origin), revision, ordinal, self.told)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(joined_ms: u64, revision: Revision) -> Dot {
        Dot { origin: Origin::new(joined_ms, 7), revision, ordinal: 0 }
    }

    fn stamp(ms: u64, dot: Dot) -> Stamp {
        Stamp::for_write(None, HybridTimestamp::at_ms(ms), dot)
    }

    #[test]
    fn dot_round_trips_as_a_version_8_uuid() {
        for name in [
            Dot { origin: Origin::new(1_672_531_200_000, 0xf_ffff), revision: 1, ordinal: 0 },
            Dot { origin: Origin::new(0, 0), revision: (1 << 48) - 1, ordinal: 4_095 },
        ] {
            let text = name.to_string();
            let (version, variant) = (text.as_bytes()[14], text.as_bytes()[19]);
            assert!(version == b'8' && b"89ab".contains(&variant), "{text}");
            assert_eq!(text.parse(), Ok(name), "{text}");
            assert_eq!(text.to_uppercase().parse(), Ok(name), "{text}");
        }
        for text in [
            "",
            "00000000-0001-8000-8000",
            "00000000-0001-4000-8000-000000000000",
            "00000000-0001-8000-0000-000000000000",
            "000000000-001-8000-8000-000000000000",
            "+0000000-0001-8000-8000-000000000000",
            "0000000é-001-8000-8000-000000000000",
        ] {
            assert_eq!(text.parse::<Dot>(), Err(InvalidVersionId), "{text}");
        }
    }

    #[test]
    fn later_version_wins_and_older_node_breaks_ties() {
        let (old, young) = (dot(1_000, 9), dot(2_000, 1));
        assert!(stamp(6, young).beats(&stamp(5, old)));
        assert!(stamp(5, old).beats(&stamp(5, young)));
        assert!(!stamp(5, old).beats(&stamp(5, old)));
    }

    #[test]
    fn write_beats_the_version_it_replaces_despite_the_clock() {
        let first = stamp(1_000, dot(1, 1));
        let second = Stamp::for_write(Some(&first), HybridTimestamp::at_ms(3), dot(2, 1));
        assert!(second.beats(&first) && !second.conflicts_with(&first));
        assert_eq!(second.time.ms(), 1_000);
        let concurrent = stamp(2_000, dot(3, 1));
        assert!(concurrent.beats(&second) && concurrent.conflicts_with(&second));
    }

    #[test]
    fn reissued_version_keeps_its_id_and_beats_the_original() {
        let first = stamp(5, dot(1, 1));
        let reissued = first.reissue(dot(2, 8));
        assert_eq!(
            (reissued.name, reissued.dot(), reissued.time),
            (first.name, dot(2, 8), first.time)
        );
        assert!(reissued.beats(&first) && reissued.reissue(dot(1, 2)).beats(&reissued));
        assert!(!reissued.conflicts_with(&first));
    }
}
