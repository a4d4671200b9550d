//! The entries that other members still need, which every node keeps for them (`purge`).
//!
//! Only the leader knows how far each member is, and tells the others in their check-ins. They keep the same entries, so that any
//! successor can continue where it stops.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::types::Metrics;
use crate::sync::Mutex;
use crate::types::NodeId;

/// The time for which a node keeps what it was last told. Only time in which its log grows counts: without a quorum it does not, and
/// the log may be what restores the quorum.
const LIFETIME: Duration = Duration::from_mins(10);

/// The time for which a node that has just started, and was told nothing, assumes that a snapshot needs its whole log.
const START_GRACE: Duration = Duration::from_secs(30);

/// The longest pause between two appends that counts in full.
const MAX_COUNTED_PAUSE: Duration = Duration::from_secs(1);

/// The lag, in entries, at which a member counts as caught up. Under load it is never zero.
const CAUGHT_UP_ENTRIES: u64 = 128;

/// The first log indexes that members need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogNeeds {
    /// For each member, the first entry that it may lack. For the leader, the first after its checkpoint.
    pub members: Vec<u64>,
    /// The first entry after the oldest snapshot from which a member is catching up.
    pub after_snapshot: Option<u64>,
}

/// This node's knowledge of the members' needs. The replication clients and the task that purges share it.
#[derive(Default)]
pub struct NeedsTable(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The members' rows, while this node leads.
    rows: BTreeMap<NodeId, Row>,
    /// The term of that leadership, and the needs that follow from the rows.
    leadership: Option<(u64, LogNeeds)>,
    /// The needs according to an earlier or another leader, and their remaining lifetime.
    inherited: Option<(LogNeeds, Duration)>,
    /// The end of the log, and the time at which it was first seen.
    last_growth: Option<(Option<u64>, Instant)>,
    last_transfer: u64,
}

#[derive(Default)]
struct Row {
    /// If the member has acknowledged nothing in this term, the first entry of the log when that was noticed.
    assumed_index: Option<u64>,
    catch_up: Option<CatchUp>,
}

/// A member's way from a snapshot to the end of the log.
struct CatchUp {
    /// The sequence number of the transfer.
    number: u64,
    /// The member's name, for log messages.
    name: String,
    cancel: oneshot::Sender<()>,
    /// The last index in the snapshot.
    snapshot_index: u64,
    /// The last index that the member has or is about to receive.
    progress: u64,
}

/// The state of Raft from which the needs follow.
struct Positions {
    term: u64,
    first_index: u64,
    last_index: u64,
    /// For each member, the index after the last that it has acknowledged in this term. `None` unless this node leads.
    next_indexes: Option<BTreeMap<NodeId, Option<u64>>>,
}

/// A snapshot that is being sent.
pub(super) struct SnapshotTransfer {
    number: u64,
    cancelled: oneshot::Receiver<()>,
}

impl SnapshotTransfer {
    /// Resolves when the entries after the snapshot have been purged. The member then needs another snapshot.
    pub(crate) async fn cancelled(&mut self) {
        if (&mut self.cancelled).await.is_err() {
            // The member is no longer tracked, for some other reason.
            std::future::pending().await
        }
    }
}

impl NeedsTable {
    /// Records the leader's response to a check-in.
    pub(super) fn note_told(&self, needs: LogNeeds) {
        let mut table = self.0.lock();
        let (inherited, last_transfer) = (Some((needs, LIFETIME)), table.last_transfer);
        *table = Table { inherited, last_transfer, ..Table::default() };
    }

    /// Returns the needs for a response to a check-in.
    pub(super) fn current(&self) -> LogNeeds {
        let table = self.0.lock();
        table.leadership.as_ref().map_or_else(|| table.inherited(), |(_, needs)| needs.clone())
    }

    /// Updates the needs, and returns them.
    pub(super) fn update(&self, metrics: &Metrics) -> LogNeeds {
        let others =
            metrics.replication.as_ref().map(|all| all.iter().filter(|(id, _)| **id != metrics.id));
        // The next snapshot will be the leader's checkpoint, which a successor can finish only if it has the log after it.
        let own = (metrics.id, Some(metrics.snapshot.map_or(0, |id| id.index + 1)));
        let next_indexes = others.map(|others| {
            others.map(|(id, matched)| (*id, matched.map(|it| it.index + 1))).chain([own]).collect()
        });
        let first_index = metrics.purged.map_or(0, |id| id.index + 1);
        let mut table = self.0.lock();
        let at_start = LogNeeds { members: Vec::new(), after_snapshot: Some(first_index) };
        table.inherited.get_or_insert((at_start, START_GRACE));
        table.age(metrics.last_log_index);
        let (term, last_index) = (metrics.current_term, metrics.last_log_index.unwrap_or(0));
        table.update(Positions { term, first_index, last_index, next_indexes })
    }

    /// Records that a member is getting a snapshot up to `index`.
    pub(super) fn begin_transfer(
        &self,
        member: NodeId,
        name: &str,
        index: u64,
    ) -> SnapshotTransfer {
        let mut table = self.0.lock();
        table.last_transfer += 1;
        let (number, name) = (table.last_transfer, name.to_owned());
        let (cancel, cancelled) = oneshot::channel();
        table.rows.entry(member).or_default().catch_up =
            Some(CatchUp { number, name, cancel, snapshot_index: index, progress: index });
        SnapshotTransfer { number, cancelled }
    }

    /// Records that such a member continues from `index`, if that is earlier than its snapshot.
    pub(super) fn keep_after(&self, member: NodeId, index: u64) {
        if let Some(Row { catch_up: Some(catch_up), .. }) = self.0.lock().rows.get_mut(&member) {
            catch_up.progress = catch_up.progress.min(index);
        }
    }

    /// Records that a transfer has failed. A newer one to the same member is not affected.
    pub(super) fn abandon_transfer(&self, member: NodeId, transfer: &SnapshotTransfer) {
        if let Some(row) = self.0.lock().rows.get_mut(&member) {
            row.catch_up.take_if(|catch_up| catch_up.number == transfer.number);
        }
    }
}

impl Table {
    fn inherited(&self) -> LogNeeds {
        let valid = self.inherited.as_ref().filter(|(_, lifetime)| !lifetime.is_zero());
        valid.map(|(needs, _)| needs.clone()).unwrap_or_default()
    }

    /// Shortens the lifetime of the inherited needs, if the log has grown.
    fn age(&mut self, last_index: Option<u64>) {
        let (seen, grown_at) = *self.last_growth.get_or_insert((last_index, Instant::now()));
        if seen != last_index
            && let Some((_, lifetime)) = &mut self.inherited
        {
            *lifetime = lifetime.saturating_sub(grown_at.elapsed().min(MAX_COUNTED_PAUSE));
            self.last_growth = Some((last_index, Instant::now()));
        }
    }

    fn update(&mut self, positions: Positions) -> LogNeeds {
        let Positions { term, first_index, last_index, next_indexes } = positions;
        let ended = self.leadership.take_if(|(led, _)| *led != term || next_indexes.is_none());
        if let Some((_, needs)) = ended {
            self.inherited = Some((needs, LIFETIME));
            self.rows.values_mut().for_each(|row| row.assumed_index = None);
        }
        let Some(next_indexes) = next_indexes else {
            self.rows.clear();
            return self.inherited();
        };
        self.rows.retain(|id, _| next_indexes.contains_key(id));
        let mut members = Vec::new();
        for (id, next) in &next_indexes {
            let row = self.rows.entry(*id).or_default();
            row.follow_catch_up(next.unwrap_or(0).saturating_sub(1), first_index, last_index);
            members.push(next.unwrap_or_else(|| *row.assumed_index.get_or_insert(first_index)));
        }
        // A member that has not answered yet may be the one that receives a snapshot from an earlier leader.
        if next_indexes.values().all(Option::is_some) {
            self.inherited = Some((LogNeeds::default(), Duration::ZERO));
        }
        let earlier = self.inherited().after_snapshot.filter(|index| *index >= first_index);
        let own = self.rows.values().filter_map(|row| Some(row.catch_up.as_ref()?.progress + 1));
        let needs = LogNeeds { members, after_snapshot: own.chain(earlier).min() };
        self.leadership = Some((term, needs.clone()));
        needs
    }
}

impl Row {
    /// Ends the member's catch-up if it has succeeded, or if the log no longer has its next entry.
    fn follow_catch_up(&mut self, matched: u64, first_index: u64, last_index: u64) {
        let Some(mut catch_up) = self.catch_up.take() else { return };
        catch_up.progress = catch_up.progress.max(matched);
        if matched >= catch_up.snapshot_index && matched + CAUGHT_UP_ENTRIES >= last_index {
            return;
        }
        if catch_up.progress + 1 >= first_index {
            self.catch_up = Some(catch_up);
            return;
        }
        log::warn!(
            "{} needs another snapshot: clients write faster than it catches up, and the log retained \
             for it exceeded its size limit. Raise raft.snapshot_bytes_per_second if it is set, or free space on this \
             disk, since the retained log is also limited to the free space",
            catch_up.name
        );
        let _ = catch_up.cancel.send(()); // the transfer may have finished
    }
}

#[cfg(test)]
mod tests;
