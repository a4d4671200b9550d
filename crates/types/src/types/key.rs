//! Keys and key ranges.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::shared;

/// The maximum key length in bytes. A B-tree branch node still fits three separators of this length, and an HTTP
/// request line can carry such a key percent-encoded (12 KiB).
pub const MAX_KEY_BYTES: usize = 4_096;

/// A validated key: 1 to [`MAX_KEY_BYTES`] arbitrary bytes.
///
/// # Examples
///
/// ```
/// use conure_client::types::{Key, KeyError};
///
/// let key = Key::new("user/1")?;
/// assert_eq!(key.as_bytes(), b"user/1");
/// assert_eq!(Key::new(""), Err(KeyError::Empty));
/// # Ok::<(), KeyError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct Key(Bytes);

/// The error for an invalid key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key has no bytes.
    #[error("a key must not be empty")]
    Empty,
    /// The key is longer than [`MAX_KEY_BYTES`].
    #[error("a key of {len_bytes} bytes exceeds the limit of {MAX_KEY_BYTES} bytes")]
    TooLong {
        /// The length of the rejected key.
        len_bytes: usize,
    },
}

impl Key {
    /// Creates a key from `bytes`.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is empty or longer than `MAX_KEY_BYTES`.
    pub fn new(bytes: impl Into<Bytes>) -> Result<Key, KeyError> {
        let bytes = bytes.into();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            len_bytes if len_bytes > MAX_KEY_BYTES => Err(KeyError::TooLong { len_bytes }),
            _ => Ok(Key(bytes)),
        }
    }

    /// Returns the bytes of the key.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Converts the key into its bytes, without copying.
    #[inline]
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
/// The bounds are raw bytes, not [`Key`]s. An empty `start` has no lower bound, and `end: None` has no upper bound.
///
/// # Examples
///
/// ```
/// use conure_client::types::KeyRange;
///
/// let users = KeyRange::prefix("user/");
/// assert!(users.contains(b"user/1"));
/// assert!(!users.contains(b"users"));
/// // The default range contains every key.
/// assert!(KeyRange::default().includes(&users));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The exclusive upper bound, or `None` if there is none.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Returns the range of all keys that start with `prefix`.
    ///
    /// The end is the smallest byte string above every such key: the prefix with trailing `0xff` bytes removed and its
    /// last byte incremented. If the prefix consists only of `0xff` bytes, the range is unbounded.
    pub fn prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let start: Bytes = prefix.into();
        let end = start.iter().rposition(|&byte| byte != 0xff).map(|last| {
            let mut end = start[..=last].to_vec();
            end[last] += 1;
            Bytes::from(end)
        });
        KeyRange { start, end }
    }

    /// Returns whether `key` is in the range.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Returns whether every key of `other` is in this range.
    pub fn includes(&self, other: &KeyRange) -> bool {
        let ends_within = match (&self.end, &other.end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(end), Some(other)) => other <= end,
        };
        other.is_empty() || other.start >= self.start && ends_within
    }

    /// Returns the range that contains only `key`.
    pub fn only(key: &Key) -> KeyRange {
        let successor = [key.as_bytes(), &[0]].concat();
        KeyRange { start: key.clone().into_bytes(), end: Some(successor.into()) }
    }

    /// Shrinks the range to the keys after `key`, or to those before it if `reverse` is set.
    pub fn advance_past(&mut self, key: &Key, reverse: bool) {
        match reverse {
            true => self.end = Some(key.clone().into_bytes()),
            false => self.start = [key.as_bytes(), &[0]].concat().into(),
        }
    }

    /// Returns the intersection of the two ranges, which may be empty.
    pub fn intersect(&self, other: &KeyRange) -> KeyRange {
        let start = self.start.clone().max(other.start.clone());
        let end = match (&self.end, &other.end) {
            (Some(a), Some(b)) => Some(a.clone().min(b.clone())),
            (a, b) => a.clone().or_else(|| b.clone()),
        };
        KeyRange { start, end }
    }

    /// Returns the total length of the bounds in bytes.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }

    /// Returns whether the range cannot contain any key.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_ends_above_every_matching_key() {
        let end = |prefix: &'static [u8]| KeyRange::prefix(prefix).end;
        assert_eq!(end(b"a"), Some(Bytes::from_static(b"b")));
        assert_eq!(end(b"a\xff\xff"), Some(Bytes::from_static(b"b")));
        assert_eq!(end(b"\xff"), None);
        assert_eq!(end(b""), None);
        assert!(KeyRange::prefix(&b"a\xff"[..]).contains(b"a\xff\xff\xff"));
        assert!(!KeyRange::prefix(&b"a\xff"[..]).contains(b"b"));
    }

    #[test]
    fn key_length_is_validated() {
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
