//! Replication to a node whose disk is full.
//!
//! Such a node cannot store values, but it must still receive the deletes that would free its disk. It therefore merges
//! only the tombstones of keys that it holds, and does not advance its version vector. Streaming and anti-entropy then
//! deliver the rest once it has space. Until then it reports that it is behind.
//!
//! Limitation: a full resync makes no progress on a full disk, because it must compare every key.

use std::sync::atomic::Ordering;

use super::Core;
use crate::eventual::step::{Content, ReplicatedRecord};

impl Core {
    pub(super) fn is_disk_full(&self) -> bool {
        self.env.local.is_disk_full.load(Ordering::Acquire)
    }

    /// Removes all records but the deletes that free space, if the disk is full and some record has a value. Returns
    /// whether it did so. The merge must then not advance the version vector.
    pub(super) fn skip_values_if_full(&self, records: &mut Vec<ReplicatedRecord>) -> bool {
        if !self.is_disk_full() || !records.iter().any(has_value) {
            return false;
        }
        self.keep_only_deletes(records);
        if !self.env.local.is_behind.swap(true, Ordering::AcqRel) {
            log::warn!(
                "this node is behind the other members: its disk is full, so it takes only their deletes. Delete keys \
                 or free disk space; it then catches up automatically"
            );
        }
        true
    }

    /// Removes all records but the tombstones of keys that this node still holds.
    pub(super) fn keep_only_deletes(&self, records: &mut Vec<ReplicatedRecord>) {
        let state = self.env.reader.snapshot();
        records.retain(|record| !has_value(record) && !matches!(state.get(&record.key), Ok(None)));
    }

    pub(super) fn note_caught_up(&self) {
        if self.env.local.is_behind.swap(false, Ordering::AcqRel) {
            log::info!("this node has caught up with the other members");
        }
    }
}

fn has_value(record: &ReplicatedRecord) -> bool {
    matches!(record.content, Content::Value(_))
}
