//! Data in an etcd snapshot that exceed ConureDB's limits. One error lists them, so that they can be fixed in one go.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use sha2::{Digest, Sha256};

use super::{EtcdError, MAX_VALUE_BYTES};
use crate::types::MAX_KEY_BYTES;

/// Maximum number of items that the error lists, and of bytes that it shows of each key.
const MAX_LISTED: usize = 8;
const MAX_SHOWN_KEY_BYTES: usize = 64;

/// Descriptions of the first keys, values and leases that exceed a limit.
#[derive(Debug, Default)]
pub struct LimitViolations {
    listed: BTreeSet<String>,
    has_more: bool,
}

impl LimitViolations {
    pub fn add(&mut self, description: String) {
        if self.listed.len() < MAX_LISTED || self.listed.contains(&description) {
            self.listed.insert(description);
        } else {
            self.has_more = true;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// Fails if any item exceeds a limit.
    pub fn check(&mut self) -> Result<(), EtcdError> {
        if self.is_empty() { Ok(()) } else { Err(EtcdError::Misfits(std::mem::take(self))) }
    }
}

impl fmt::Display for LimitViolations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, description) in self.listed.iter().enumerate() {
            write!(f, "{}{description}", if number == 0 { "" } else { ", " })?;
        }
        f.write_str(if self.has_more { ", and more" } else { "" })
    }
}

/// The live keys that are longer than [`MAX_KEY_BYTES`]. They are tracked by hash, so they take a few percent of the
/// space that they have in the snapshot.
#[derive(Default)]
pub(super) struct LongKeys(BTreeMap<[u8; 32], String>);

impl LongKeys {
    /// Applies a change of a long key. Changes must be applied in revision order.
    pub(super) fn apply(&mut self, key: &[u8], is_tombstone: bool) {
        let hash: [u8; 32] = Sha256::digest(key).into();
        if is_tombstone {
            self.0.remove(&hash);
        } else {
            let description =
                format!("{} of {} bytes (at most {MAX_KEY_BYTES})", describe_key(key), key.len());
            self.0.insert(hash, description);
        }
    }

    pub(super) fn into_violations(self) -> LimitViolations {
        let mut violations = LimitViolations::default();
        self.0.into_values().for_each(|description| violations.add(description));
        violations
    }
}

/// Formats a key for an error message, shortened if it is long.
fn describe_key(key: &[u8]) -> String {
    let (prefix, ellipsis) = match key.get(..MAX_SHOWN_KEY_BYTES) {
        Some(prefix) if key.len() > prefix.len() => (prefix, "…"),
        _ => (key, ""),
    };
    format!("the key \"{}{ellipsis}\"", prefix.escape_ascii())
}

pub(crate) fn describe_large_value(key: &[u8], bytes: usize) -> String {
    format!("{} with a value of {bytes} bytes (at most {MAX_VALUE_BYTES})", describe_key(key))
}
