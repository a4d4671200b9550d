//! The limits that the members' settings put on the size of the store, in one entry of the system tree.
//!
//! A member without the setting uses the largest, so that the protection does not end when it becomes the leader.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::Batch;
use super::{BadBytes, KvSnapshot, SYSTEM, bad_value, incarnations};
use crate::codec;
use crate::storage::error::StorageError;
use crate::types::{NodeId, Outcome};

pub(in crate::storage) const MEMBER_QUOTAS: &[u8] = b"member-quotas";

type Table = BTreeMap<NodeId, u64>;

impl KvSnapshot {
    /// Returns the limit in bytes of each member that has one.
    pub fn member_quotas(&self) -> Result<Table, StorageError> {
        decode(self.snapshot.get(SYSTEM, MEMBER_QUOTAS)?)
    }
}

impl Batch<'_> {
    /// Sets or clears the limit of a member. Ignores a non-member, which may have proposed this before its removal.
    pub(super) fn set_member_quota(
        &mut self,
        node_id: NodeId,
        bytes: u64,
    ) -> Result<Outcome, StorageError> {
        let is_limited = bytes > 0 && incarnations::is_member(&self.txn, node_id)?;
        self.change_member_quotas(|table| {
            table.remove(&node_id);
            table.extend(is_limited.then_some((node_id, bytes)));
        })?;
        Ok(Outcome::None)
    }

    /// Removes the limits of nodes that are no longer members.
    pub(super) fn prune_member_quotas(&mut self, members: &[NodeId]) -> Result<(), StorageError> {
        self.change_member_quotas(|table| table.retain(|node_id, _| members.contains(node_id)))
    }

    fn change_member_quotas(
        &mut self,
        change: impl FnOnce(&mut Table),
    ) -> Result<(), StorageError> {
        let before = decode(self.txn.get(SYSTEM, MEMBER_QUOTAS)?)?;
        let mut table = before.clone();
        change(&mut table);
        if table == before {
            return Ok(());
        }
        let encoded = codec::encode(&table)
            .map_err(|_| bad_value(BadBytes("the members' quotas cannot be encoded")))?;
        self.txn.put(SYSTEM, MEMBER_QUOTAS, &encoded).map(drop)
    }
}

fn decode(stored: Option<Bytes>) -> Result<Table, StorageError> {
    let decoded = stored.map_or(Ok(Table::new()), |bytes| codec::decode(&bytes));
    decoded.map_err(|_| bad_value(BadBytes("the members' quotas cannot be decoded")))
}
