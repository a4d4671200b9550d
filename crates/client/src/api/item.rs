//! Keys and what is stored under them. Bytes are text where they are text, and base64 where they are not. The name of the
//! field says which: `key` or `key_base64`, `value` or `value_base64`.

use std::borrow::Cow;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::{self, general_purpose};
use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use crate::types::{BadLeaseId, LeaseId, Record, Revision};

/// Standard base64 with padding, by vector instructions where the processor has them.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
pub static BASE64: LazyLock<engine::Simd> =
    LazyLock::new(|| engine::Simd::standard(general_purpose::PAD));
/// Standard base64 with padding.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub static BASE64: LazyLock<engine::GeneralPurpose> = LazyLock::new(|| general_purpose::STANDARD);

/// Whatever is told of a key: an item, a version of it, an event, what was there before, a prefix that keys share. Each has
/// its part of these fields. Values are borrowed: none is copied to be written.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<VersionKind>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mod_revision: Option<Revision>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<Revision>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
    /// Null when it was asked for and there was nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<Option<Box<Entry<'a>>>>,
}

impl<'a> Entry<'a> {
    pub fn of_prefix(prefix: &'a [u8]) -> Entry<'a> {
        let (prefix, prefix_base64) = spelt(prefix);
        Entry { prefix, prefix_base64, ..Entry::default() }
    }

    pub fn of_key(key: &'a [u8]) -> Entry<'a> {
        Entry::default().with_key(key)
    }

    /// What a record says beside its key and value.
    pub fn of_record(record: &Record) -> Entry<'a> {
        Entry {
            mod_revision: Some(record.mod_revision),
            create_revision: Some(record.create_revision),
            version: Some(record.version),
            expires_at_ms: record.expires_at_ms(),
            lease: record.lease().map(|id| id.to_string()),
            ..Entry::default()
        }
    }

    pub fn with_key(mut self, key: &'a [u8]) -> Entry<'a> {
        (self.key, self.key_base64) = spelt(key);
        self
    }

    pub fn with_value(mut self, value: &'a [u8]) -> Entry<'a> {
        (self.value, self.value_base64) = spelt(value);
        self
    }
}

/// Bytes as text or in base64.
pub fn spelt(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(Cow::Borrowed(text)), None),
        Err(_) => (None, Some(BASE64.encode(bytes))),
    }
}

/// Writes a field of an [`Entry`], `"name":"text"` or `"name_base64":"…"`, in a fraction of serde's time: long ranges are made
/// of little else.
pub fn write_bytes(to: &mut Vec<u8>, name: &str, bytes: &[u8]) {
    to.push(b'"');
    to.extend_from_slice(name.as_bytes());
    // Without a way out of the loop it takes many bytes at a time.
    let is_plain = |byte: &u8| (b' '..0x80).contains(byte) & (*byte != b'"') & (*byte != b'\\');
    if bytes.iter().fold(true, |all, byte| all & is_plain(byte)) {
        to.extend_from_slice(b"\":\"");
        to.extend_from_slice(bytes);
        to.push(b'"');
    } else if let Ok(text) = std::str::from_utf8(bytes) {
        to.extend_from_slice(b"\":");
        serde_json::to_writer(to, text).expect("memory takes every write");
    } else {
        to.extend_from_slice(b"_base64\":\"");
        to.extend_from_slice(BASE64.encode(bytes).as_bytes());
        to.push(b'"');
    }
}

fn bytes_of(
    text: Option<Cow<'_, str>>,
    base64: Option<String>,
) -> Result<Option<Bytes>, base64::DecodeError> {
    match (text, base64) {
        (Some(text), _) => Ok(Some(Bytes::from(text.into_owned()))),
        (None, Some(base64)) => BASE64.decode(base64).map(|bytes| Some(Bytes::from(bytes))),
        (None, None) => Ok(None),
    }
}

/// A record.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Entry<'static>")]
pub struct Item {
    pub key: Bytes,
    /// `None` when only keys were asked for.
    pub value: Option<Bytes>,
    pub create_revision: Revision,
    pub mod_revision: Revision,
    pub version: u64,
    /// When it ends, milliseconds since the Unix epoch, if it expires.
    pub expires_at_ms: Option<u64>,
    /// The lease that it ends with.
    pub lease: Option<LeaseId>,
}

/// Why a record cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BadItem {
    #[error(transparent)]
    Bytes(#[from] base64::DecodeError),
    #[error(transparent)]
    Lease(#[from] BadLeaseId),
}

impl TryFrom<Entry<'_>> for Item {
    type Error = BadItem;

    fn try_from(entry: Entry<'_>) -> Result<Item, BadItem> {
        Ok(Item {
            key: bytes_of(entry.key, entry.key_base64)?.unwrap_or_default(),
            value: bytes_of(entry.value, entry.value_base64)?,
            create_revision: entry.create_revision.unwrap_or_default(),
            mod_revision: entry.mod_revision.unwrap_or_default(),
            version: entry.version.unwrap_or_default(),
            expires_at_ms: entry.expires_at_ms,
            lease: entry.lease.map(|id| id.parse()).transpose()?,
        })
    }
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (value, value_base64) = self.value.as_deref().map(spelt).unwrap_or_default();
        let entry = Entry {
            value,
            value_base64,
            mod_revision: Some(self.mod_revision),
            create_revision: Some(self.create_revision),
            version: Some(self.version),
            expires_at_ms: self.expires_at_ms,
            lease: self.lease.map(|id| id.to_string()),
            ..Entry::of_key(&self.key)
        };
        entry.serialize(serializer)
    }
}

/// A page of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub items: Vec<Item>,
    /// Where to go on; `None` at the end.
    #[serde(default)]
    pub next: Option<String>,
    /// The revision at which all pages of this scan are read.
    pub revision: Revision,
}

/// A page of a key's history, newest version first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub items: Vec<Version>,
    /// What to read as of for the next page; `None` at the end.
    pub next: Option<Revision>,
    /// At the end: whether there may have been earlier versions that the servers do not keep.
    pub trimmed: bool,
    /// The oldest revision that is kept.
    pub oldest_revision: Revision,
    pub revision: Revision,
}

/// What a revision made of a key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Entry<'static>")]
pub struct Version {
    pub revision: Revision,
    pub kind: VersionKind,
    /// What was put.
    pub value: Option<Bytes>,
}

/// See [`Version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VersionKind {
    Put,
    Delete,
    Expire,
    /// Of a later version of the server.
    #[serde(other)]
    Other,
}

impl VersionKind {
    /// Its name in the API.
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
            value: bytes_of(entry.value, entry.value_base64)?,
        })
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (value, value_base64) = self.value.as_deref().map(spelt).unwrap_or_default();
        let (kind, revision) = (Some(self.kind), Some(self.revision));
        Entry { kind, revision, value, value_base64, ..Entry::default() }.serialize(serializer)
    }
}
