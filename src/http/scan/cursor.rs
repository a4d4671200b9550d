//! Scan cursors: tokens that encode the revision and the remaining range of a scan.
//!
//! A token is self-contained, so it is valid on any node that still has its revision:
//!
//! ```text
//! version u8 | flags u8 | revision u64 | fingerprint u32 | prefix_len u16
//!   | start_len u16, start | end_len u16, end      (flag END)
//!   | delimiter_len u8, delimiter                  (flag DELIMITER)
//!   | substring_len u16, substring                 (version 3)
//!   | crc32 of all before u32
//! ```
//!
//! Numbers are big-endian, and the token is base64url without padding. The checksum distinguishes a truncated or
//! mistyped token from an expired one. It is not a signature and need not be, because a forged token can request
//! nothing that an ordinary scan request could not. The fingerprint is a hash of the first request's parameters. A
//! client may repeat those parameters along with the cursor, and gets an error if they have changed.
//!
//! Limitation: a token does not identify its cluster. Another cluster that happens to be at the same revision continues
//! the scan.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

use crate::types::{KeyRange, MAX_KEY_BYTES, Revision};

const VERSION: u8 = 1;
/// The version of a cursor of `usage`.
const USAGE_VERSION: u8 = 2;
/// The version of a cursor of `contains`.
const SEARCH_VERSION: u8 = 3;
const REVERSE: u8 = 1;
const KEYS_ONLY: u8 = 2;
const END: u8 = 4;
const DELIMITER: u8 = 8;

/// The maximum length of a range bound: that of the successor of the longest key.
const MAX_BOUND_BYTES: usize = MAX_KEY_BYTES + 1;

/// The range and options of a scan, or of its remainder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ScanPlan {
    pub range: KeyRange,
    pub reverse: bool,
    pub keys_only: bool,
    /// Whether the range and its common prefixes are measured, and no items returned.
    pub usage: bool,
    /// Keys that contain this delimiter after the prefix are reported as one common prefix instead of individually.
    /// Never empty.
    pub delimiter: Option<Bytes>,
    /// The length of the scan's `prefix` parameter. The prefix itself is the first `prefix_len` bytes of `range.start`.
    pub prefix_len: usize,
    /// The text that the returned keys contain.
    pub substring: Option<Bytes>,
}

/// A position in a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub revision: Revision,
    /// The hash of the first request's parameters.
    pub fingerprint: u32,
    pub remaining: ScanPlan,
}

impl Cursor {
    pub(crate) fn encode(&self) -> String {
        let ScanPlan { range, reverse, keys_only, usage, delimiter, prefix_len, substring } =
            &self.remaining;
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        let mut token = vec![if *usage {
            USAGE_VERSION
        } else if substring.is_some() {
            SEARCH_VERSION
        } else {
            VERSION
        }];
        token.push(
            flag(*reverse, REVERSE)
                | flag(*keys_only, KEYS_ONLY)
                | flag(range.end.is_some(), END)
                | flag(delimiter.is_some(), DELIMITER),
        );
        token.extend(self.revision.to_be_bytes());
        token.extend(self.fingerprint.to_be_bytes());
        token.extend((*prefix_len as u16).to_be_bytes());
        for bound in [Some(&range.start), range.end.as_ref()].into_iter().flatten() {
            token.extend((bound.len() as u16).to_be_bytes());
            token.extend_from_slice(bound);
        }
        if let Some(delimiter) = delimiter {
            token.push(delimiter.len() as u8);
            token.extend_from_slice(delimiter);
        }
        if let Some(substring) = substring {
            token.extend((substring.len() as u16).to_be_bytes());
            token.extend_from_slice(substring);
        }
        token.extend(crc32fast::hash(&token).to_be_bytes());
        URL_SAFE_NO_PAD.encode(token)
    }

    /// Decodes a token. Returns `None` for anything that [`Cursor::encode`] does not produce.
    pub(crate) fn decode(token: &[u8]) -> Option<Cursor> {
        let token = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (payload, checksum) = token.split_last_chunk::<4>()?;
        if crc32fast::hash(payload) != u32::from_be_bytes(*checksum) {
            return None;
        }
        let mut reader = Reader(payload);
        let [version, flags] = reader.array()?;
        let revision = u64::from_be_bytes(reader.array()?);
        let fingerprint = u32::from_be_bytes(reader.array()?);
        let prefix_len = usize::from(u16::from_be_bytes(reader.array()?));
        let start = reader.bound()?;
        let end = if flags & END != 0 { Some(reader.bound()?) } else { None };
        let delimiter = if flags & DELIMITER != 0 {
            let [len] = reader.array()?;
            Some(reader.bytes(len.into()).filter(|delimiter| !delimiter.is_empty())?)
        } else {
            None
        };
        let substring = if version == SEARCH_VERSION { Some(reader.bound()?) } else { None };
        let is_valid = reader.0.is_empty()
            && matches!(version, VERSION | USAGE_VERSION | SEARCH_VERSION)
            && prefix_len <= start.len();
        is_valid.then_some(Cursor {
            revision,
            fingerprint,
            remaining: ScanPlan {
                range: KeyRange { start, end },
                reverse: flags & REVERSE != 0,
                keys_only: flags & KEYS_ONLY != 0,
                usage: version == USAGE_VERSION,
                substring,
                delimiter,
                prefix_len,
            },
        })
    }
}

/// A bounds-checked reader over a byte slice.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*array)
    }

    fn bytes(&mut self, len: usize) -> Option<Bytes> {
        let (bytes, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(Bytes::copy_from_slice(bytes))
    }

    fn bound(&mut self) -> Option<Bytes> {
        let len = usize::from(u16::from_be_bytes(self.array()?));
        self.bytes(len).filter(|bound| bound.len() <= MAX_BOUND_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cursors() -> impl Strategy<Value = Cursor> {
        let bound =
            || prop::collection::vec(any::<u8>(), 0..=MAX_BOUND_BYTES).prop_map(Bytes::from);
        let delimiter = prop::collection::vec(any::<u8>(), 1..=255).prop_map(Bytes::from);
        (
            any::<(u64, u32, bool, bool, prop::sample::Index)>(),
            bound(),
            prop::option::of(bound()),
            prop::option::of(delimiter),
        )
            .prop_map(
                |((revision, fingerprint, reverse, keys_only, at), start, end, delimiter)| {
                    let prefix_len = at.index(start.len() + 1);
                    let range = KeyRange { start, end };
                    let remaining = ScanPlan {
                        substring: None,
                        range,
                        reverse,
                        keys_only,
                        usage: revision % 2 == 0,
                        delimiter,
                        prefix_len,
                    };
                    Cursor { revision, fingerprint, remaining }
                },
            )
    }

    proptest! {
        #[test]
        fn cursor_round_trips_and_corrupt_token_is_rejected(
            cursor in cursors(),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let token = cursor.encode().into_bytes();
            prop_assert_eq!(Cursor::decode(&token), Some(cursor));
            let mut corrupted = token.clone();
            let at = at.index(token.len());
            corrupted[at] = byte;
            prop_assume!(corrupted != token);
            prop_assert_eq!(Cursor::decode(&corrupted), None);
            prop_assert_eq!(Cursor::decode(&token[..at]), None);
        }

        #[test]
        fn random_bytes_are_rejected(garbage in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert_eq!(Cursor::decode(&garbage), None);
            prop_assert_eq!(Cursor::decode(URL_SAFE_NO_PAD.encode(&garbage).as_bytes()), None);
        }
    }
}
