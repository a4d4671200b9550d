//! The users, clients, prefixes or keys that cause the most load.

use std::cmp::Reverse;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The response of `GET /cluster/top`: the requests of all members during a sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Top {
    /// The attribute by which requests are grouped.
    pub by: Grouping,
    /// The length of the sample.
    pub duration_ms: u64,
    /// The entries that lead in time, requests or bytes. The one with the most time is first.
    pub entries: Vec<TopEntry>,
    /// The names of the members whose requests are included.
    pub included: Vec<String>,
    /// The other members.
    pub missing: Vec<MissingMember>,
}

/// The property by which requests are grouped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Grouping {
    /// The name of the caller.
    #[default]
    User,
    /// The IP address of the caller.
    Client,
    /// The first three folders of each key.
    Prefix,
    /// Each key, and the start of each range.
    Key,
}

/// The totals of one user, client, prefix or key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TopEntry {
    /// The name for display, with `\xNN` for each byte that is not printable text.
    pub name: String,
    /// The number of requests that ended.
    pub requests: u64,
    /// The size of those requests and their responses.
    pub bytes: u64,
    /// The time for which requests were in flight during the sample, summed over all of them, in microseconds.
    pub time_us: u64,
}

/// A member that did not provide a sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MissingMember {
    /// The member's name, or `*` if the server does not know the members.
    pub id: String,
    /// The cause, for display.
    pub reason: String,
}

/// A total by which entries are ranked.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Measure {
    Time,
    Requests,
    Bytes,
}

impl Top {
    /// The length of a sample unless the caller chooses another.
    pub const DEFAULT_DURATION: Duration = Duration::from_secs(1);
    /// The length of the shortest sample.
    pub const MIN_DURATION: Duration = Duration::from_millis(100);
    /// The length of the longest sample.
    pub const MAX_DURATION: Duration = Duration::from_mins(1);
}

#[doc(hidden)]
impl Grouping {
    pub const NAMES: [&str; 4] = ["user", "client", "prefix", "key"];
    const ALL: [Grouping; 4] = [Grouping::User, Grouping::Client, Grouping::Prefix, Grouping::Key];

    pub fn name(self) -> &'static str {
        Grouping::NAMES[self as usize]
    }

    pub fn from_name(name: &str) -> Option<Grouping> {
        Grouping::ALL.into_iter().find(|it| it.name() == name)
    }
}

impl Measure {
    pub const ALL: [Measure; 3] = [Measure::Time, Measure::Requests, Measure::Bytes];

    pub fn name(self) -> &'static str {
        ["time", "requests", "bytes"][self as usize]
    }

    /// Sorts entries by this measure, the largest first. Equal ones keep their order.
    pub fn sort(self, entries: &mut [TopEntry]) {
        entries.sort_by_key(|it| Reverse([it.time_us, it.requests, it.bytes][self as usize]));
    }
}

#[doc(hidden)]
impl MissingMember {
    pub fn new(id: String, reason: String) -> MissingMember {
        MissingMember { id, reason }
    }
}
