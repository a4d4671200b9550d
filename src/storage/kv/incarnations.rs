//! The list of current and former members, by incarnation. An incarnation is a node's Raft id, which changes when its
//! data directory is wiped.
//!
//! A node that is configured to join sends the join request itself, and retries if the response is lost. A removed node
//! may return only if an operator adds it again, so the leader must distinguish a removed node from one that was never
//! admitted. The node itself may not know which it is, if it was partitioned from its admission until its removal. The
//! Raft membership does not tell either, because it lists only current members.
//!
//! The state machine therefore keeps the latest [`KNOWN_INCARNATIONS`] incarnations that appeared in a membership.
//! Beyond that limit, the earliest admitted non-member is evicted.
//!
//! A removed node that is also wiped has a new incarnation, so as many names of removed members are kept too.

use bytes::{Buf, BufMut};

use super::layout::BadBytes;
use super::view::KvSnapshot;
use super::{SYSTEM, bad_value};
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;
use crate::types::NodeId;

pub(crate) const INCARNATIONS: &[u8] = b"incarnations";

/// The key of the names of removed members: one per line, newest first.
pub(crate) const RETIRED_NAMES: &[u8] = b"retired-names";

/// Maximum incarnations that are kept. Current members are never evicted.
pub(crate) const KNOWN_INCARNATIONS: usize = 256;

/// The size of one list entry: node_id u64 · is_member u8. Entries are stored in order of admission.
const ENCODED_BYTES: usize = 8 + 1;

struct Incarnation {
    node_id: NodeId,
    is_member: bool,
}

/// Records that the membership now consists of exactly `members`.
pub(in crate::storage) fn record_membership(
    txn: &mut WriteTxn<'_>,
    members: &[NodeId],
) -> Result<(), StorageError> {
    let stored = txn.get(SYSTEM, INCARNATIONS)?;
    let mut known = decode(stored.as_deref().unwrap_or_default()).map_err(bad_value)?;
    for incarnation in &mut known {
        incarnation.is_member = members.contains(&incarnation.node_id);
    }
    for &node_id in members {
        if !known.iter().any(|incarnation| incarnation.node_id == node_id) {
            known.push(Incarnation { node_id, is_member: true });
        }
    }
    let mut surplus = known.len().saturating_sub(KNOWN_INCARNATIONS);
    known.retain(|incarnation| {
        let is_evicted = surplus > 0 && !incarnation.is_member;
        surplus -= usize::from(is_evicted);
        !is_evicted
    });
    txn.put(SYSTEM, INCARNATIONS, &encode(&known))?;
    Ok(())
}

/// Returns whether this incarnation is a member.
pub(super) fn is_member(txn: &WriteTxn<'_>, node_id: NodeId) -> Result<bool, StorageError> {
    let stored = txn.get(SYSTEM, INCARNATIONS)?;
    let known = decode(stored.as_deref().unwrap_or_default()).map_err(bad_value)?;
    Ok(known.iter().any(|incarnation| incarnation.node_id == node_id && incarnation.is_member))
}

pub(super) fn retire_name(txn: &mut WriteTxn<'_>, name: &str) -> Result<(), StorageError> {
    let stored = txn.get(SYSTEM, RETIRED_NAMES)?.unwrap_or_default();
    let others = lines(&stored).filter(|other| *other != name.as_bytes());
    let names =
        Vec::from_iter([name.as_bytes()].into_iter().chain(others).take(KNOWN_INCARNATIONS));
    txn.put(SYSTEM, RETIRED_NAMES, &names.join(&b'\n')).map(drop)
}

fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

impl KvSnapshot {
    /// Returns whether an operator has removed a member of this name. It may have been added again.
    pub fn is_name_retired(&self, name: &str) -> Result<bool, StorageError> {
        let stored = self.snapshot.get(SYSTEM, RETIRED_NAMES)?.unwrap_or_default();
        Ok(lines(&stored).any(|retired| retired == name.as_bytes()))
    }

    /// Returns the number of current and former members that are known.
    pub fn incarnation_count(&self) -> Result<usize, StorageError> {
        Ok(self
            .snapshot
            .get(SYSTEM, INCARNATIONS)?
            .map_or(0, |stored| stored.len() / ENCODED_BYTES))
    }

    /// Returns whether this incarnation is a former member.
    pub fn was_removed(&self, node_id: NodeId) -> Result<bool, StorageError> {
        let stored = self.snapshot.get(SYSTEM, INCARNATIONS)?;
        let known = decode(stored.as_deref().unwrap_or_default()).map_err(bad_value)?;
        Ok(known.iter().any(|incarnation| incarnation.node_id == node_id && !incarnation.is_member))
    }
}

fn encode(known: &[Incarnation]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(known.len() * ENCODED_BYTES);
    for Incarnation { node_id, is_member } in known {
        bytes.put_u64_le(*node_id);
        bytes.put_u8((*is_member).into());
    }
    bytes
}

fn decode(bytes: &[u8]) -> Result<Vec<Incarnation>, BadBytes> {
    let (known, rest) = bytes.as_chunks::<ENCODED_BYTES>();
    if !rest.is_empty() {
        return Err(BadBytes("the list of member incarnations has an invalid length"));
    }
    let read = |mut bytes: &[u8]| Incarnation {
        node_id: bytes.get_u64_le(),
        is_member: bytes.get_u8() != 0,
    };
    Ok(known.iter().map(|bytes| read(bytes)).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::storage::disk::MemDisk;
    use crate::storage::kv::{Entry, Kv, Payload};
    use crate::storage::store::StoreOptions;
    use crate::types::LogId;

    struct Cluster {
        kv: Kv,
        index: u64,
    }

    impl Cluster {
        fn change(&mut self, members: impl IntoIterator<Item = NodeId>) {
            let id = LogId { term: 1, index: self.index };
            self.index += 1;
            let members = members.into_iter().collect();
            let payload = Payload::Membership { entry: "opaque".into(), members };
            self.kv.apply(vec![Entry { id, payload }]).unwrap();
        }

        fn removed(&self, node_id: NodeId) -> bool {
            self.kv.reader().snapshot().was_removed(node_id).unwrap()
        }
    }

    fn cluster() -> Cluster {
        let kv = Kv::open(Arc::new(MemDisk::new()), StoreOptions::default()).unwrap();
        Cluster { kv, index: 0 }
    }

    #[test]
    fn former_member_is_reported_as_removed() {
        let mut cluster = cluster();
        assert!(!cluster.removed(2), "before the first membership");
        cluster.change([1, 2, 3]);
        cluster.change([1, 3]);
        assert_eq!([1, 2, 3, 4].map(|id| cluster.removed(id)), [false, true, false, false]);
        cluster.change([1, 2, 3]);
        assert!(!cluster.removed(2), "an operator added it again");
    }

    #[test]
    fn eviction_keeps_members_and_latest_incarnations() {
        let mut cluster = cluster();
        cluster.change([1]);
        for newcomer in 2..=KNOWN_INCARNATIONS as u64 + 10 {
            cluster.change([1, newcomer]);
        }
        cluster.change([1]);
        let removed = |id: &u64| cluster.removed(*id);
        let known: Vec<u64> = (1..1_000).filter(removed).collect();
        assert_eq!(known, Vec::from_iter(12..=KNOWN_INCARNATIONS as u64 + 10));
        let members = 5_000..5_000 + KNOWN_INCARNATIONS as u64 + 1;
        cluster.change(members.clone());
        cluster.change([1]);
        assert!(members.skip(2).all(|id| cluster.removed(id)));
    }
}
