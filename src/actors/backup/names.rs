//! The names in a location. They hold everything that planning a restore needs, so a listing replaces reading objects.
//!
//! ```text
//! NUMBER-TERM-CLUSTER-RANDOM/
//!   begin
//!   log/LAST-COUNT-REVISION-TIME
//!   position/NUMBER
//!   snapshot/INDEX-RANDOM/PART
//!   snapshot/INDEX-RANDOM/end-PARTS-REVISION-TIME-CLOCK-LEVEL
//! ```
//!
//! A merged log object sorts after all those that it replaces, so a listing in order cannot miss both.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::storage::kv::clock_steps::{ClockStep, Reading};
use crate::types::{ClusterId, Revision};

/// No number in a name reaches this, so sums of them cannot overflow.
const MAX_NUMBER: u64 = 1 << 60;

/// The folder of one leader's uploads. The greatest is the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{number:08}-{term:08}-{}-{random:08x}", ClusterId(*cluster))]
pub(super) struct TimelineId {
    pub number: u64,
    pub term: u64,
    pub cluster: u128,
    pub random: u32,
}

impl TimelineId {
    pub(crate) fn parse(text: &str) -> Option<TimelineId> {
        let (rest, random) = text.rsplit_once('-')?;
        let (rest, cluster) = rest.rsplit_once('-')?;
        let [number, term] = numbers(rest)?;
        let (cluster, random) =
            (u128::from_str_radix(cluster, 16).ok()?, u32::from_str_radix(random, 16).ok()?);
        Some(TimelineId { number, term, cluster, random }).filter(|id| id.to_string() == text)
    }

    pub(crate) fn path(self, name: Name) -> String {
        format!("{self}/{name}")
    }
}

/// The label of `begin`, in JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Begin {
    /// The timeline that this one continues, and the last index that both have in common.
    pub parent: Option<(String, u64)>,
    /// The time at which another writer was last noticed.
    pub shared_at_ms: Option<u64>,
    /// The time at which this store or an ancestor first wrote to the location; 0 if that was before release 0.5.
    #[serde(default)]
    pub claimed_at_ms: u64,
    /// The cluster's previous timeline and the current time, if this node lacks entries of that timeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandons: Option<(String, u64)>,
}

/// The label of a log object or of a snapshot's end, in JSON. It is left empty if there are no steps.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct DataLabel {
    #[serde(default)]
    pub clock_steps: Vec<ClockStep>,
}

/// A revision, and a wall-clock time at which it was current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub revision: Revision,
    /// Its era is not part of the name, and is 0 until the catalog has read the clock steps.
    pub time: Reading,
}

impl Point {
    pub(crate) fn new(revision: Revision, ms: u64) -> Point {
        Point { revision, time: Reading::in_first_era(ms) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogRange {
    pub first: u64,
    pub last: u64,
    /// The state after `last`. Unknown for all but the last object of a backlog.
    pub end: Option<Point>,
}

/// One attempt to upload the state at a log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("snapshot/{index:015}-{random}")]
pub(super) struct SnapshotId {
    pub index: u64,
    pub random: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SnapshotEnd {
    pub id: SnapshotId,
    pub parts: u64,
    pub point: Point,
    /// The log clock when the snapshot was taken. Retention uses it, because it jumps less often than a wall clock.
    pub clock_ms: u64,
    pub level: u64,
}

/// The name of an object within its timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Begin,
    Log(LogRange),
    Position(u64),
    Part(SnapshotId, u64),
    End(SnapshotEnd),
}

impl SnapshotId {
    pub(crate) fn parse(folder: &str) -> Option<SnapshotId> {
        numbers(folder).map(|[index, random]| SnapshotId { index, random })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Name::Begin => write!(f, "begin"),
            Name::Log(LogRange { first, last, end }) => {
                let Point { revision, time: Reading { ms: time_ms, .. } } = end.unwrap_or_default();
                write!(f, "log/{last:015}-{:07}-{revision}-{time_ms}", last - first + 1)
            }
            Name::Position(number) => write!(f, "position/{number:09}"),
            Name::Part(id, number) => write!(f, "{id}/{number:07}"),
            Name::End(SnapshotEnd { id, parts, point, clock_ms, level }) => {
                write!(
                    f,
                    "{id}/end-{parts}-{}-{}-{clock_ms}-{level}",
                    point.revision, point.time.ms
                )
            }
        }
    }
}

impl Name {
    /// Returns the last log index that the object makes restorable.
    pub(crate) fn index(&self) -> Option<u64> {
        match self {
            Name::Log(range) => Some(range.last),
            Name::End(end) => Some(end.id.index),
            Name::Begin | Name::Position(_) | Name::Part(..) => None,
        }
    }

    /// Parses the result of [`TimelineId::path`].
    pub(crate) fn of_path(path: &str) -> Option<Name> {
        let (_, text) = path.split_once('/')?;
        let name = match text.split_once('/') {
            None => Name::Begin,
            Some(("log", rest)) => {
                let [last, count, revision, time_ms] = numbers(rest)?;
                let end = (revision > 0).then_some(Point::new(revision, time_ms));
                Name::Log(LogRange { first: last.checked_sub(count.checked_sub(1)?)?, last, end })
            }
            Some(("position", number)) => Name::Position(number.parse().ok()?),
            Some((_, rest)) => {
                let (id, part) = rest.split_once('/')?;
                let id = SnapshotId::parse(id)?;
                match part.strip_prefix("end-").and_then(numbers) {
                    Some([parts, revision, time_ms, clock_ms, level]) => Name::End(SnapshotEnd {
                        id,
                        parts,
                        point: Point::new(revision, time_ms),
                        clock_ms,
                        level,
                    }),
                    None => Name::Part(id, part.parse().ok()?),
                }
            }
        };
        (name.to_string() == text).then_some(name)
    }
}

fn numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    let parsed =
        text.split('-').map(|part| part.parse().ok().filter(|number| *number < MAX_NUMBER));
    parsed.collect::<Option<Vec<u64>>>()?.try_into().ok()
}
