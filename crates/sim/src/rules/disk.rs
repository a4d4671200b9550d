//! The persistent state of a model node.

use conure_storage::eventual::{GcHorizon, HybridTimestamp, Stamp, SyncState, Vector};
use conuredb::types::Revision;

use super::{BrokenRule, MAX_NODES, RunOptions};

pub(super) const KEYS: usize = 4;

/// A bit set of write numbers.
pub(super) type Writes = u128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub stamp: Stamp,
    pub is_deleted: bool,
    /// The expiry time.
    pub expiry: Option<HybridTimestamp>,
    /// The number of the write. Only the checks use it, not the protocol.
    pub write: usize,
}

/// One entry of the member list. `count` is the version of the entry: when two lists are merged, the greater one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub(super) struct Member {
    pub count: u16,
    pub is_present: bool,
}

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub records: [Option<Record>; KEYS],
    pub sync_state: SyncState,
    /// The version vector from before a full resync. While it is set, the node sends no data.
    pub resync_vector: Option<Vector>,
    pub revision: Revision,
    /// The index of local writes: the revision, key and version of each write of the current origin.
    /// The oldest come first and are trimmed first.
    pub changes: Vec<(Revision, usize, Record)>,
    /// The revision of the last change that was trimmed from `changes`.
    pub trimmed: Revision,
    pub members: [Member; MAX_NODES],
    /// For the checks: per key, the writes that the node has, or had until they were superseded.
    pub known: [Writes; KEYS],
    /// The value of `known` before the full resync.
    pub known_before: [Writes; KEYS],
}

impl Record {
    pub fn is_purged(&self, horizon: &GcHorizon) -> bool {
        horizon.removes(&self.stamp, self.is_deleted, self.expiry)
    }

    /// Returns whether this is a tombstone or a record that expires.
    pub fn is_collectable(&self) -> bool {
        self.is_deleted || self.expiry.is_some()
    }
}

impl Disk {
    /// Merges a received version by last-writer-wins.
    pub fn merge(&mut self, options: RunOptions, key: usize, new: Record) {
        self.known[key] |= 1 << new.write;
        let wins = match (self.records[key], options.broken) {
            (None, _) | (Some(_), Some(BrokenRule::ArrivingWins)) => true,
            (Some(old), Some(BrokenRule::TiesByArrival)) => new.stamp.time >= old.stamp.time,
            (Some(old), _) => new.stamp.beats(&old.stamp),
        };
        if wins {
            self.records[key] = Some(new);
        }
    }

    /// Adopts a GC horizon, and purges the tombstones and expired records that it covers.
    pub fn advance_horizon(&mut self, horizon: GcHorizon) {
        for record in &mut self.records {
            if record.is_some_and(|record| record.is_purged(&horizon)) {
                *record = None;
            }
        }
        self.sync_state.settled = horizon;
    }
}
