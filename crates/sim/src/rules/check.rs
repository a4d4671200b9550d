//! The invariants of the model.

use super::disk::{KEYS, Writes};
use super::{Faults, World};

impl World {
    /// Checks that if a node's version vector covers a version, the node has it, or has or had a greater one.
    pub(super) fn check_vectors(&self) -> Result<(), String> {
        self.divergence.clone().map_or(Ok(()), Err)?;
        if self.options.faults == Faults::Calm && self.has_resynced {
            return Err(
                "a member started a full resync although it never lost its data or its membership"
                    .into(),
            );
        }
        for (n, node) in self.nodes.iter().enumerate() {
            let checked = node.store.as_ref().map_or(Ok(()), |store| store.check(&node.disk));
            checked.map_err(|reason| format!("node {n}: {reason}"))?;
            let vector = &node.disk.sync_state.vector;
            if node.disk.resync_vector.is_some() {
                continue;
            }
            if !vector.covers_all(&node.disk.sync_state.settled.vector) {
                return Err(format!(
                    "the version vector of node {n} does not cover its own GC horizon"
                ));
            }
            for (key, record) in &self.all_versions {
                let known = node.disk.known[*key];
                if known >> record.write & 1 == 1 || !vector.covers(record.stamp.dot()) {
                    continue;
                }
                let mut greater = self.writes_in(known).filter(|other| {
                    let other = &self.writes[*other];
                    other.record.stamp.beats(&record.stamp)
                        || other.known_writes >> record.write & 1 == 1
                });
                if greater.next().is_none() {
                    return Err(format!(
                        "the version vector of node {n} covers {record:?} of key {key}, but the node never \
                         had that version or a greater one"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Iterates over the writes in a set.
    fn writes_in(&self, set: Writes) -> impl Iterator<Item = usize> + '_ {
        (0..self.writes.len()).filter(move |write| set >> write & 1 == 1)
    }

    /// Checks that all nodes have converged and that no tombstone remains.
    pub(super) fn check_converged(&self, all: &[usize]) -> Result<(), String> {
        let first = &self.nodes[all[0]].disk;
        for n in all {
            let disk = &self.nodes[*n].disk;
            if disk.resync_vector.is_some() {
                return Err(format!("node {n} has not finished its full resync"));
            }
            if disk.records != first.records {
                let (one, other) = (&first.records, &disk.records);
                return Err(format!("nodes {} and {n} differ: {one:?} {other:?}", all[0]));
            }
            if disk.sync_state.vector != first.sync_state.vector {
                return Err(format!("nodes {} and {n} have different version vectors", all[0]));
            }
            if let Some(record) =
                disk.records.iter().flatten().find(|record| record.is_collectable())
            {
                return Err(format!("node {n} has not purged {record:?}"));
            }
        }
        Ok(())
    }

    /// Checks that the final version of each key is a valid winner.
    pub(super) fn check_winners(&self, n: usize) -> Result<(), String> {
        for key in 0..KEYS {
            let all: Vec<usize> =
                (0..self.writes.len()).filter(|write| self.writes[*write].key == key).collect();
            if let Some(last) = self.nodes[n].disk.records[key] {
                self.check_winner(last.write, &all)
                    .map_err(|reason| format!("key {key}: {reason}"))?;
                continue;
            }
            // The key is absent, so one of the deletions must have won.
            let deletions = all.iter().filter(|write| self.writes[**write].record.is_collectable());
            let attempts: Vec<_> = deletions.map(|write| self.check_winner(*write, &all)).collect();
            let was_written = all.iter().any(|write| !self.writes[*write].may_be_lost);
            if was_written && !attempts.iter().any(Result::is_ok) {
                return Err(format!(
                    "key {key} is missing, but no deletion is a valid winner: {attempts:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_winner(&self, winner: usize, all: &[usize]) -> Result<(), String> {
        let winning = &self.writes[winner];
        for &loser in all {
            let losing = &self.writes[loser];
            if loser == winner || losing.may_be_lost {
                continue;
            }
            let beats = |other: usize| {
                let other = &self.writes[other];
                other.record.stamp.beats(&losing.record.stamp)
                    || other.known_writes >> loser & 1 == 1
            };
            let was_deleted = || {
                let mut deletions =
                    all.iter().filter(|other| self.writes[**other].record.is_collectable());
                deletions.any(|other| *other == loser || beats(*other))
            };
            // The documented exception: a node may resync after it was evicted or removed, or ran alone. It then
            // reintroduces writes that the others had not fully received, even if they were deleted since.
            let may_resurrect = self.options.faults != Faults::Kept;
            if winning.is_resurrected && may_resurrect && was_deleted() {
                continue;
            }
            if losing.known_writes >> winner & 1 == 1 {
                return Err(format!("write {loser} replaced write {winner}, which has reappeared"));
            }
            let before = winning.known_writes | winning.purged_tombstones;
            if before >> loser & 1 == 1 || beats(winner) || self.writes_in(before).any(beats) {
                continue;
            }
            if self.has_resynced && may_resurrect && was_deleted() {
                continue;
            }
            return Err(format!("write {loser} is greater than write {winner}, but lost"));
        }
        Ok(())
    }
}
