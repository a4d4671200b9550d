//! The effective permissions of a user: the union of the permissions of their roles.
//!
//! Key permissions combine. A user who may read from `a` to `c` and from `c` to `e` may read from `a` to `e` in one
//! request.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::super::{Key, KeyRange};
use crate::api::access::Role;

/// A role's permission on a key range that is not a prefix, as granted through the etcd API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangePermission {
    pub range: KeyRange,
    pub read: bool,
    pub write: bool,
}

/// The combined permissions of a user's roles.
#[derive(Clone, Debug, Default)]
pub struct RolePermissions<'a> {
    pub is_admin: bool,
    /// The rate limit in requests per second on each node, if any.
    pub rate: Option<NonZeroU32>,
    pub(super) roles: Vec<&'a Role>,
    pub(super) ranges: Vec<&'a RangePermission>,
}

impl RolePermissions<'_> {
    pub fn of_admin() -> Self {
        RolePermissions { is_admin: true, ..RolePermissions::default() }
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

    /// Returns whether the whole range may be read. Permission on a part is not enough: a partial result is not what
    /// the client requested.
    pub fn may_read(&self, range: &KeyRange) -> bool {
        self.covers_range(range, |role| &role.read, |permission| permission.read)
    }

    pub fn may_read_key(&self, key: &Key) -> bool {
        self.has_prefix_of(key, |role| &role.read) || self.may_read(&KeyRange::only(key))
    }

    pub fn may_write_key(&self, key: &Key) -> bool {
        self.has_prefix_of(key, |role| &role.write) || self.may_write(&KeyRange::only(key))
    }

    /// Returns the ranges of the write permissions, sorted by their start.
    pub(crate) fn writable_ranges(&self) -> Vec<KeyRange> {
        let mut ranges = Vec::from_iter(self.is_admin.then(KeyRange::default));
        ranges.extend(self.granted_ranges(|role| &role.write, |permission| permission.write));
        ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        ranges
    }

    /// Returns whether the user is an admin or has a matching prefix. This fast path avoids building a range.
    fn has_prefix_of(&self, key: &Key, prefixes: fn(&Role) -> &Vec<String>) -> bool {
        let mut prefixes = self.roles.iter().flat_map(|role| prefixes(role));
        // Test for an empty prefix first. Its pointer is dangling, and `memcmp` on such a pointer takes as long as all
        // the rest of the authorization.
        let is_match =
            |prefix: &String| prefix.is_empty() || key.as_bytes().starts_with(prefix.as_bytes());
        self.is_admin || prefixes.any(is_match)
    }

    /// Returns whether the user may write at least one key.
    pub fn may_write_any(&self) -> bool {
        self.is_admin
            || self
                .granted_ranges(|role| &role.write, |permission| permission.write)
                .next()
                .is_some()
    }

    pub fn may_write(&self, range: &KeyRange) -> bool {
        self.covers_range(range, |role| &role.write, |permission| permission.write)
    }

    /// Returns whether the permissions of one kind (read or write) cover `range`.
    fn covers_range(
        &self,
        range: &KeyRange,
        prefixes: fn(&Role) -> &Vec<String>,
        grants: fn(&RangePermission) -> bool,
    ) -> bool {
        // Fast path: usually a single prefix covers the range, which can be checked without building ranges.
        let covers_all = |prefix: &String| is_within_prefix(range, prefix.as_bytes());
        self.is_admin
            || self.roles.iter().flat_map(|role| prefixes(role)).any(covers_all)
            || covers(|| self.granted_ranges(prefixes, grants), range)
    }

    /// Returns the ranges of the permissions of one kind.
    fn granted_ranges(
        &self,
        prefixes: fn(&Role) -> &Vec<String>,
        grants: fn(&RangePermission) -> bool,
    ) -> impl Iterator<Item = KeyRange> {
        let prefixes = self.roles.iter().flat_map(move |role| prefixes(role));
        let ranges = self.ranges.iter().filter(move |permission| grants(permission));
        let ranges = ranges.map(|permission| permission.range.clone());
        prefixes.map(|prefix| KeyRange::prefix(prefix.clone())).chain(ranges)
    }
}

/// Returns whether the union of `ranges` contains `requested`.
fn covers<I: Iterator<Item = KeyRange>>(ranges: impl Fn() -> I, requested: &KeyRange) -> bool {
    if ranges().any(|range| range.includes(requested)) {
        return true;
    }
    let mut ranges: Vec<KeyRange> = ranges().collect();
    ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    // The part of `requested` that is not covered yet.
    let mut uncovered = requested.clone();
    for KeyRange { start, end } in ranges {
        if start > uncovered.start {
            return false;
        }
        match end {
            None => return true,
            Some(end) => uncovered.start = end.max(uncovered.start),
        }
        if uncovered.is_empty() {
            return true;
        }
    }
    false
}

/// Returns whether `range` lies within `prefix`: its start has the prefix, and its end either has it too or is the
/// first key after all keys that do.
fn is_within_prefix(range: &KeyRange, prefix: &[u8]) -> bool {
    let Some((&last, front)) = prefix.split_last() else { return true };
    let is_within = |end: &[u8]| match end.strip_prefix(front) {
        Some([byte, rest @ ..]) => {
            *byte == last || rest.is_empty() && last.checked_add(1) == Some(*byte)
        }
        _ => false,
    };
    range.start.starts_with(prefix) && range.end.as_deref().is_some_and(is_within)
}
