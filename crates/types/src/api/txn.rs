//! Transaction results. The request is a [`crate::types::Txn`].

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::item::Item;
use crate::types::Revision;

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnDone {
    /// Whether all comparisons were true, so that the success branch ran.
    pub succeeded: bool,
    /// The revision of the writes, or the store's current revision if nothing was written.
    pub revision: Revision,
    /// One result for each operation of the branch that ran.
    pub results: Vec<TxnOpResult>,
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub enum TxnOpResult {
    /// The result of a put.
    Put {
        /// The revision that created the key.
        create_revision: Revision,
        /// The number of writes since the key was created, including this one.
        version: u64,
    },
    /// The result of reading one key.
    Get {
        /// The record. `None` if the key does not exist, or if `too_large` or `forgotten` is set.
        item: Option<Item>,
        /// The value was too large to be read in a transaction.
        #[serde(default)]
        too_large: bool,
        /// This is the response to a retry, and the result of the original read was not retained.
        #[serde(default)]
        forgotten: bool,
    },
    /// The result of reading a range.
    Range {
        /// The records that were read.
        #[serde(default)]
        items: Vec<Item>,
        /// The range has more items than were returned.
        #[serde(default)]
        more: bool,
        /// This is the response to a retry, and the result of the original read was not retained.
        #[serde(default)]
        forgotten: bool,
    },
    /// The result of a delete.
    Delete {
        /// The number of keys that were deleted.
        deleted: u64,
    },
}

/// Omits the item if it was not read, to distinguish that from an absent key, which is `null`.
impl Serialize for TxnOpResult {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        match self {
            TxnOpResult::Put { create_revision, version } => {
                map.serialize_entry("op", "put")?;
                map.serialize_entry("create_revision", create_revision)?;
                map.serialize_entry("version", version)?;
            }
            TxnOpResult::Get { item, too_large, forgotten } => {
                map.serialize_entry("op", "get")?;
                match (too_large, forgotten) {
                    (true, _) => map.serialize_entry("too_large", &true)?,
                    (_, true) => map.serialize_entry("forgotten", &true)?,
                    _ => map.serialize_entry("item", item)?,
                }
            }
            TxnOpResult::Range { forgotten: true, .. } => {
                map.serialize_entry("op", "range")?;
                map.serialize_entry("forgotten", &true)?;
            }
            TxnOpResult::Range { items, more, .. } => {
                map.serialize_entry("op", "range")?;
                map.serialize_entry("items", items)?;
                map.serialize_entry("more", more)?;
            }
            TxnOpResult::Delete { deleted } => {
                map.serialize_entry("op", "delete")?;
                map.serialize_entry("deleted", deleted)?;
            }
        }
        map.end()
    }
}

/// The result of an [`ExtendedTxn`](crate::types::ExtendedTxn).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedTxnDone {
    /// Whether all comparisons were true, so that the success branch ran.
    pub succeeded: bool,
    /// The revision of the writes, or the store's current revision if nothing was written.
    pub revision: Revision,
    /// One result for each operation of the branch that ran.
    pub results: Vec<ExtendedOpResult>,
}

impl ExtendedTxnDone {
    /// Creates a response from its fields.
    pub fn new(
        succeeded: bool,
        revision: Revision,
        results: Vec<ExtendedOpResult>,
    ) -> ExtendedTxnDone {
        ExtendedTxnDone { succeeded, revision, results }
    }
}

/// The result of an [`ExtendedOp`](crate::types::ExtendedOp).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
#[non_exhaustive]
pub enum ExtendedOpResult {
    /// The result of an add.
    Add {
        /// The new value. JSON has it as text, like every value, because JavaScript would round a number.
        #[serde(serialize_with = "serialize_counter", deserialize_with = "deserialize_counter")]
        value: i64,
        /// The revision that created the key.
        create_revision: Revision,
        /// The number of writes since the key was created, including this one.
        version: u64,
    },
    /// The result of any other operation.
    #[serde(untagged)]
    Basic(TxnOpResult),
}

fn serialize_counter<S: Serializer>(value: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

fn deserialize_counter<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
}
