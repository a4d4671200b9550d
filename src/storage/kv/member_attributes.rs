//! The [`MemberAttributes`] of all members, in one entry of the system tree.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::Batch;
use super::{BadBytes, KvSnapshot, SYSTEM, bad_value, incarnations};
use crate::codec;
use crate::storage::error::StorageError;
use crate::types::{MemberAttribute, MemberAttributes, NodeId, Outcome};

const KEY: &[u8] = b"member-attributes";

type Table = BTreeMap<NodeId, MemberAttributes>;

impl KvSnapshot {
    /// Returns the attributes of the members that have any. Those of removed members remain until the next change.
    pub fn member_attributes(&self) -> Result<Table, StorageError> {
        decode(self.snapshot.get(SYSTEM, KEY)?)
    }
}

impl Batch<'_> {
    pub(super) fn set_member_attribute(
        &mut self,
        node_id: NodeId,
        attribute: &MemberAttribute,
    ) -> Result<Outcome, StorageError> {
        let mut table = decode(self.txn.get(SYSTEM, KEY)?)?;
        let attributes = table.entry(node_id).or_default();
        match attribute {
            MemberAttribute::Name(name) => attributes.name.clone_from(name),
            MemberAttribute::PeerUrl(url) => attributes.peer_url.clone_from(url),
        }
        let mut current = Table::new();
        for (node_id, attributes) in table {
            if incarnations::is_member(&self.txn, node_id)? {
                current.insert(node_id, attributes);
            }
        }
        let encoded = codec::encode(&current)
            .map_err(|_| bad_value(BadBytes("the member attributes cannot be encoded")))?;
        self.txn.put(SYSTEM, KEY, &encoded).map(|_| Outcome::None)
    }
}

fn decode(stored: Option<Bytes>) -> Result<Table, StorageError> {
    let decoded = stored.map_or(Ok(Table::new()), |bytes| codec::decode(&bytes));
    decoded.map_err(|_| bad_value(BadBytes("the member attributes cannot be decoded")))
}
