//! Keys, and ranges of them.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::shared;

/// Longest key, in bytes. A key of this length still leaves room for three separators in a branch
/// node of the B-tree, and an HTTP request line can carry it percent-encoded (12 KiB).
pub const MAX_KEY_BYTES: usize = 4_096;

/// A key that was checked: 1 to [`MAX_KEY_BYTES`] bytes of any value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct Key(Bytes);

/// Why bytes are not a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("a key has at least one byte")]
    Empty,
    #[error("a key has at most {MAX_KEY_BYTES} bytes, this one has {len_bytes}")]
    TooLong { len_bytes: usize },
}

impl Key {
    /// Checks the length of `bytes` and makes them a key.
    pub fn new(bytes: impl Into<Bytes>) -> Result<Key, KeyError> {
        let bytes = bytes.into();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            len_bytes if len_bytes > MAX_KEY_BYTES => Err(KeyError::TooLong { len_bytes }),
            _ => Ok(Key(bytes)),
        }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Key, D::Error> {
        Key::new(shared::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

impl TryFrom<Bytes> for Key {
    type Error = KeyError;

    fn try_from(bytes: Bytes) -> Result<Key, KeyError> {
        Key::new(bytes)
    }
}

impl From<Key> for Bytes {
    fn from(key: Key) -> Bytes {
        key.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({self})")
    }
}

/// A half-open range of keys in byte order: `start <= key < end`.
///
/// The bounds are raw bytes, not [`Key`]s: an empty `start` means the first key, `end: None` the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    pub start: Bytes,
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// All keys that begin with `prefix`.
    ///
    /// The end is the smallest byte string above every such key: the prefix without its trailing
    /// `0xff` bytes, its last byte plus one; a prefix of `0xff` only has no end.
    pub fn prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let start: Bytes = prefix.into();
        let end = start.iter().rposition(|&byte| byte != 0xff).map(|last| {
            let mut end = start[..=last].to_vec();
            end[last] += 1;
            Bytes::from(end)
        });
        KeyRange { start, end }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Whether all keys of another range are in this one.
    pub fn includes(&self, other: &KeyRange) -> bool {
        let ends_within = match (&self.end, &other.end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(end), Some(other)) => other <= end,
        };
        other.is_empty() || other.start >= self.start && ends_within
    }

    /// The range of one key.
    pub fn only(key: &Key) -> KeyRange {
        let successor = [key.as_bytes(), &[0]].concat();
        KeyRange { start: key.clone().into_bytes(), end: Some(successor.into()) }
    }

    /// Leaves what comes behind `key` in a walk upwards, or downwards with `reverse`.
    pub fn pass(&mut self, key: &Key, reverse: bool) {
        match reverse {
            true => self.end = Some(key.clone().into_bytes()),
            false => self.start = [key.as_bytes(), &[0]].concat().into(),
        }
    }

    /// The keys that are in both ranges; may be empty.
    pub fn intersect(&self, other: &KeyRange) -> KeyRange {
        let start = self.start.clone().max(other.start.clone());
        let end = match (&self.end, &other.end) {
            (Some(a), Some(b)) => Some(a.clone().min(b.clone())),
            (a, b) => a.clone().or_else(|| b.clone()),
        };
        KeyRange { start, end }
    }

    /// Bytes of the bounds.
    pub fn payload_bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }

    /// Whether no key can be inside.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_range_ends_above_every_key_with_the_prefix() {
        let end = |prefix: &'static [u8]| KeyRange::prefix(prefix).end;
        assert_eq!(end(b"a"), Some(Bytes::from_static(b"b")));
        assert_eq!(end(b"a\xff\xff"), Some(Bytes::from_static(b"b")));
        assert_eq!(end(b"\xff"), None);
        assert_eq!(end(b""), None);
        assert!(KeyRange::prefix(&b"a\xff"[..]).contains(b"a\xff\xff\xff"));
        assert!(!KeyRange::prefix(&b"a\xff"[..]).contains(b"b"));
    }

    #[test]
    fn key_lengths_are_checked_also_when_decoded() {
        assert_eq!(Key::new(Bytes::new()), Err(KeyError::Empty));
        assert!(Key::new(vec![0; MAX_KEY_BYTES]).is_ok());
        assert_eq!(
            Key::new(vec![0; MAX_KEY_BYTES + 1]),
            Err(KeyError::TooLong { len_bytes: MAX_KEY_BYTES + 1 })
        );
    }

    #[test]
    fn ranges_intersect_to_the_tighter_bounds() {
        let all = KeyRange::default();
        let a = KeyRange::prefix(&b"a"[..]);
        assert_eq!(all.intersect(&a), a);
        assert!(a.intersect(&KeyRange::prefix(&b"b"[..])).is_empty());
    }
}
