//! The bbolt file format, in which etcd stores its data and which `etcdctl snapshot save` writes.
//!
//! ```text
//! page 0, 1      two meta pages; the one with the higher transaction id is current
//! page 2 …       tree pages, a free list
//! ```
//!
//! * The root tree maps the name of each bucket to the number of the bucket's root page. If that number is 0, the
//!   bucket is inline: a whole leaf page follows in the same value.
//! * An element holds the offset of its key relative to the element itself. The value follows the key.
//! * Numbers are little-endian, as on the machines that etcd runs on.

pub(crate) mod auth;
#[cfg(test)]
pub(crate) mod fixtures;
mod message;
pub mod page;
pub mod read;
mod walk;
pub mod write;

pub use message::{KeyValue, Lease, MAX_KEY_OFFSET, locate_key};

/// The buckets that ConureDB adds, and the entries of the first (docs/FORMAT.md). etcd ignores them.
pub(crate) const EXTENSION_BUCKET: &str = "conuredb";
pub(crate) const DEADLINES_BUCKET: &str = "conuredb_deadlines";
pub(crate) const EXTENSION_KEY: &str = "v1";
pub(crate) const QUOTAS_KEY: &str = "v1-quotas";

/// The state that etcd's buckets cannot hold.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Extension {
    pub revision: crate::types::Revision,
    /// The log clock, to which the deadlines of keys and tokens refer, and its lead over the wall clock.
    pub clock_ms: u64,
    pub clock_ahead_ms: i64,
    pub access: crate::types::Access,
    /// They have an entry of their own, which release 0.8 ignores.
    #[serde(skip)]
    pub quotas: Vec<(bytes::Bytes, crate::types::QuotaLimits)>,
}

/// Returns whether `bytes` are the start of a bbolt file.
pub(crate) fn has_magic(bytes: &[u8]) -> bool {
    let meta = bytes.get(size_of::<page::Header>()..);
    meta.is_some_and(|meta| meta.starts_with(&page::MAGIC.to_le_bytes()))
}
