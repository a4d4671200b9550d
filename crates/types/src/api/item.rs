//! Documents for keys, values, pages and histories.
//!
//! Bytes are encoded as text if they are valid UTF-8, and as base64 otherwise. The field name shows which: `key` or
//! `key_base64`, `value` or `value_base64`.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::{self, general_purpose};
use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use crate::types::{Authorship, BadLeaseId, LeaseId, Record, Revision};

/// The request header, with the value `true`, by which a client says that it will not continue a page that has `limit` entries.
pub const LAST_PAGE_HEADER: &str = "x-conure-last-page";

/// Standard base64 with padding, using SIMD instructions if the CPU has them.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
pub static BASE64: LazyLock<engine::Simd> =
    LazyLock::new(|| engine::Simd::standard(general_purpose::PAD));
/// Standard base64 with padding.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub static BASE64: LazyLock<engine::GeneralPurpose> = LazyLock::new(|| general_purpose::STANDARD);

/// The JSON form of everything that describes a key: an item, a version, an event, a previous record or a common
/// prefix.
///
/// Each of these uses a subset of the fields. Values are borrowed, so serialization does not copy them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry<'a> {
    /// The kind of change, for a version in a key's history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<VersionKind>,
    /// The revision of the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// The common prefix, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Cow<'a, str>>,
    /// The common prefix in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix_base64: Option<String>,
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Cow<'a, str>>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Cow<'a, str>>,
    /// The value in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The revision of the key's last write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mod_revision: Option<Revision>,
    /// The revision that created the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<Revision>,
    /// The number of writes since the key was created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The expiry time in milliseconds since the Unix epoch, if the key has a TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// The id of the lease that the key is attached to, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
    /// The time of the change in milliseconds since the Unix epoch, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// The user who made the change, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<Arc<str>>,
    /// The previous record. JSON `null` if it was requested and the key did not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<Option<Box<Entry<'a>>>>,
}

impl<'a> Entry<'a> {
    /// Creates an entry that contains only a common prefix.
    pub fn of_prefix(prefix: &'a [u8]) -> Entry<'a> {
        let (prefix, prefix_base64) = text_or_base64(prefix);
        Entry { prefix, prefix_base64, ..Entry::default() }
    }

    /// Creates an entry that contains only a key.
    pub fn of_key(key: &'a [u8]) -> Entry<'a> {
        Entry::default().with_key(key)
    }

    /// Creates an entry with the metadata of `record`, without its key and value.
    pub fn of_record(record: &Record) -> Entry<'a> {
        Entry {
            mod_revision: Some(record.mod_revision),
            create_revision: Some(record.create_revision),
            version: Some(record.version),
            expires_at_ms: record.expires_at_ms(),
            lease: record.lease().map(|id| id.to_string()),
            ..Entry::default()
        }
        .with_authorship(&record.authorship)
    }

    /// Sets `time_ms` and `user`.
    pub fn with_authorship(self, authorship: &Authorship) -> Entry<'a> {
        Entry { time_ms: authorship.time_ms, user: authorship.user.clone(), ..self }
    }

    /// Sets `key`, or `key_base64` if the bytes are not UTF-8.
    pub fn with_key(mut self, key: &'a [u8]) -> Entry<'a> {
        (self.key, self.key_base64) = text_or_base64(key);
        self
    }

    /// Sets `value`, or `value_base64` if the bytes are not UTF-8.
    pub fn with_value(mut self, value: &'a [u8]) -> Entry<'a> {
        (self.value, self.value_base64) = text_or_base64(value);
        self
    }
}

/// Encodes `bytes` as text if they are valid UTF-8, and as base64 otherwise. Exactly one half of the pair is `Some`.
pub fn text_or_base64(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(Cow::Borrowed(text)), None),
        Err(_) => (None, Some(BASE64.encode(bytes))),
    }
}

/// Writes one field of an [`Entry`] as `"name":"text"` or `"name_base64":"…"`.
///
/// This is several times faster than serde, which matters because large range responses consist mostly of such fields.
pub fn write_bytes(out: &mut Vec<u8>, name: &str, bytes: &[u8]) {
    out.push(b'"');
    out.extend_from_slice(name.as_bytes());
    // The fold has no early exit, so the compiler can vectorize it.
    let is_plain = |byte: &u8| (b' '..0x80).contains(byte) & (*byte != b'"') & (*byte != b'\\');
    if bytes.iter().fold(true, |all, byte| all & is_plain(byte)) {
        out.extend_from_slice(b"\":\"");
        out.extend_from_slice(bytes);
        out.push(b'"');
    } else if let Ok(text) = std::str::from_utf8(bytes) {
        out.extend_from_slice(b"\":");
        serde_json::to_writer(out, text).expect("writing to a Vec cannot fail");
    } else {
        out.extend_from_slice(b"_base64\":\"");
        out.extend_from_slice(BASE64.encode(bytes).as_bytes());
        out.push(b'"');
    }
}

pub(super) fn decode_bytes(
    text: Option<Cow<'_, str>>,
    base64: Option<String>,
) -> Result<Option<Bytes>, base64::DecodeError> {
    match (text, base64) {
        (Some(text), _) => Ok(Some(Bytes::from(text.into_owned()))),
        (None, Some(base64)) => BASE64.decode(base64).map(|bytes| Some(Bytes::from(bytes))),
        (None, None) => Ok(None),
    }
}

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Entry<'static>")]
pub struct Item {
    /// The key.
    pub key: Bytes,
    /// The value, or `None` if only keys were requested.
    pub value: Option<Bytes>,
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision of the key's last write.
    pub mod_revision: Revision,
    /// The number of writes since the key was created, starting at 1.
    pub version: u64,
    /// The expiry time in milliseconds since the Unix epoch, if the key has a TTL.
    pub expires_at_ms: Option<u64>,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
    /// The time of the last write in milliseconds since the Unix epoch. See [`Authorship`] for when it is unknown.
    pub time_ms: Option<u64>,
    /// The user who made the last write.
    pub user: Option<Arc<str>>,
}

/// An error from decoding an item.
#[derive(Debug, thiserror::Error)]
pub enum BadItem {
    /// The key or value is not valid base64.
    #[error(transparent)]
    Bytes(#[from] base64::DecodeError),
    /// The lease id is invalid.
    #[error(transparent)]
    Lease(#[from] BadLeaseId),
}

impl TryFrom<Entry<'_>> for Item {
    type Error = BadItem;

    fn try_from(entry: Entry<'_>) -> Result<Item, BadItem> {
        Ok(Item {
            key: decode_bytes(entry.key, entry.key_base64)?.unwrap_or_default(),
            value: decode_bytes(entry.value, entry.value_base64)?,
            create_revision: entry.create_revision.unwrap_or_default(),
            mod_revision: entry.mod_revision.unwrap_or_default(),
            version: entry.version.unwrap_or_default(),
            expires_at_ms: entry.expires_at_ms,
            lease: entry.lease.map(|id| id.parse()).transpose()?,
            time_ms: entry.time_ms,
            user: entry.user,
        })
    }
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (value, value_base64) = self.value.as_deref().map(text_or_base64).unwrap_or_default();
        let entry = Entry {
            value,
            value_base64,
            mod_revision: Some(self.mod_revision),
            create_revision: Some(self.create_revision),
            version: Some(self.version),
            expires_at_ms: self.expires_at_ms,
            lease: self.lease.map(|id| id.to_string()),
            time_ms: self.time_ms,
            user: self.user.clone(),
            ..Entry::of_key(&self.key)
        };
        entry.serialize(serializer)
    }
}

/// A page of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The items of this page, in the order of the scan.
    pub items: Vec<Item>,
    /// The cursor of the next page; `None` on the last page.
    #[serde(default)]
    pub next: Option<String>,
    /// The revision at which all pages of this scan are read.
    pub revision: Revision,
}

/// A page of a key's history, newest version first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The versions on this page.
    pub items: Vec<Version>,
    /// The revision at which to read the next page; `None` on the last page.
    pub next: Option<Revision>,
    /// On the last page, whether earlier versions may have been trimmed from the history.
    pub trimmed: bool,
    /// The oldest revision that is still retained.
    pub oldest_revision: Revision,
    /// The revision at which the history was read.
    pub revision: Revision,
}

/// The change that one revision made to a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Entry<'static>")]
pub struct Version {
    /// The revision of the change.
    pub revision: Revision,
    /// The kind of change.
    pub kind: VersionKind,
    /// The value, for a put.
    pub value: Option<Bytes>,
    /// The time of the change in milliseconds since the Unix epoch. See [`Authorship`] for when it is unknown.
    pub time_ms: Option<u64>,
    /// The user who made the change.
    pub user: Option<Arc<str>>,
}

/// The kind of change in a [`Version`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VersionKind {
    /// The key was written.
    #[default]
    Put,
    /// The key was deleted.
    Delete,
    /// The key's TTL or lease expired.
    Expire,
    /// A kind that was introduced by a newer server.
    #[serde(other)]
    Other,
}

impl VersionKind {
    /// Returns the name of this kind in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            VersionKind::Put => "put",
            VersionKind::Delete => "delete",
            VersionKind::Expire => "expire",
            VersionKind::Other => "other",
        }
    }
}

impl TryFrom<Entry<'_>> for Version {
    type Error = base64::DecodeError;

    fn try_from(entry: Entry<'_>) -> Result<Version, base64::DecodeError> {
        Ok(Version {
            revision: entry.revision.unwrap_or_default(),
            kind: entry.kind.unwrap_or(VersionKind::Other),
            value: decode_bytes(entry.value, entry.value_base64)?,
            time_ms: entry.time_ms,
            user: entry.user,
        })
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (value, value_base64) = self.value.as_deref().map(text_or_base64).unwrap_or_default();
        let (kind, revision) = (Some(self.kind), Some(self.revision));
        let (time_ms, user) = (self.time_ms, self.user.clone());
        Entry { kind, revision, value, value_base64, time_ms, user, ..Entry::default() }
            .serialize(serializer)
    }
}
