//! What somebody may do: what their roles allow together.
//!
//! Rights to keys add up. A user who may read the keys from `a` to `c` and those from `c` to `e` may read all of them
//! at once.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::super::{Key, KeyRange};
use crate::api::access::Role;

/// A right of a role to keys that no prefix names, as clients of etcd give it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeRight {
    pub range: KeyRange,
    pub read: bool,
    pub write: bool,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Rights<'a> {
    pub is_admin: bool,
    /// Requests a second at each node, where that has a limit.
    pub rate: Option<NonZeroU32>,
    pub(super) roles: Vec<&'a Role>,
    pub(super) ranges: Vec<&'a RangeRight>,
}

impl Rights<'_> {
    pub fn of_admin() -> Self {
        Rights { is_admin: true, ..Rights::default() }
    }

    pub fn may_monitor(&self) -> bool {
        self.is_admin || self.roles.iter().any(|role| role.monitor)
    }

    pub fn may_operate(&self) -> bool {
        self.is_admin || self.roles.iter().any(|role| role.operate)
    }

    pub fn may_back_up(&self) -> bool {
        self.is_admin || self.roles.iter().any(|role| role.backup)
    }

    /// Whether all keys of a range may be read. A part of them is not enough, and is not what was asked for.
    pub fn may_read(&self, range: &KeyRange) -> bool {
        self.may(range, |role| &role.read, |right| right.read)
    }

    pub fn may_read_key(&self, key: &Key) -> bool {
        self.has_prefix_of(key, |role| &role.read) || self.may_read(&KeyRange::only(key))
    }

    pub fn may_write_key(&self, key: &Key) -> bool {
        self.has_prefix_of(key, |role| &role.write) || self.may_write(&KeyRange::only(key))
    }

    /// The usual reason for a right to a key, found without making a range of it.
    fn has_prefix_of(&self, key: &Key, prefixes: fn(&Role) -> &Vec<String>) -> bool {
        let mut prefixes = self.roles.iter().flat_map(|role| prefixes(role));
        // The address of an empty text is of no page, and `memcmp` takes as long for that as all of the judgement.
        let fits =
            |prefix: &String| prefix.is_empty() || key.as_bytes().starts_with(prefix.as_bytes());
        self.is_admin || prefixes.any(fits)
    }

    /// Whether there is a key that may be written.
    pub fn may_write_any(&self) -> bool {
        self.is_admin || self.allowed(|role| &role.write, |right| right.write).next().is_some()
    }

    pub fn may_write(&self, range: &KeyRange) -> bool {
        self.may(range, |role| &role.write, |right| right.write)
    }

    /// Whether one kind of right covers a range.
    fn may(
        &self,
        range: &KeyRange,
        prefixes: fn(&Role) -> &Vec<String>,
        counts: fn(&RangeRight) -> bool,
    ) -> bool {
        // Mostly one prefix has all of the range. To see that, no range has to be made of each.
        let has_all = |prefix: &String| lies_below(range, prefix.as_bytes());
        self.is_admin
            || self.roles.iter().flat_map(|role| prefixes(role)).any(has_all)
            || covers(|| self.allowed(prefixes, counts), range)
    }

    /// The ranges of one kind of right.
    fn allowed(
        &self,
        prefixes: fn(&Role) -> &Vec<String>,
        counts: fn(&RangeRight) -> bool,
    ) -> impl Iterator<Item = KeyRange> {
        let prefixes = self.roles.iter().flat_map(move |role| prefixes(role));
        let ranges = self.ranges.iter().filter(move |right| counts(right));
        let ranges = ranges.map(|right| right.range.clone());
        prefixes.map(|prefix| KeyRange::prefix(prefix.clone())).chain(ranges)
    }
}

/// Whether ranges have all keys of another one, each or together.
fn covers<I: Iterator<Item = KeyRange>>(ranges: impl Fn() -> I, wanted: &KeyRange) -> bool {
    if ranges().any(|range| range.includes(wanted)) {
        return true;
    }
    let mut ranges: Vec<KeyRange> = ranges().collect();
    ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    // What is wanted and not found yet.
    let mut left = wanted.clone();
    for KeyRange { start, end } in ranges {
        if start > left.start {
            return false;
        }
        match end {
            None => return true,
            Some(end) => left.start = end.max(left.start),
        }
        if left.is_empty() {
            return true;
        }
    }
    false
}

/// Whether both ends of a range begin with a prefix, or the end is the first key behind those that do.
fn lies_below(range: &KeyRange, prefix: &[u8]) -> bool {
    let Some((&last, front)) = prefix.split_last() else { return true };
    let is_within = |end: &[u8]| match end.strip_prefix(front) {
        Some([byte, rest @ ..]) => {
            *byte == last || rest.is_empty() && last.checked_add(1) == Some(*byte)
        }
        _ => false,
    };
    range.start.starts_with(prefix) && range.end.as_deref().is_some_and(is_within)
}
