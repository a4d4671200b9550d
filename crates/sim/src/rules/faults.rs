//! Faults of data directories and membership.

use super::disk::{Disk, Member};
use super::store::Store;
use super::{Faults, MAX_NODES, World};

impl World {
    pub(super) fn inject_fault(&mut self, step: usize) {
        let (n, m) = (self.below(self.size), self.below(self.size));
        let keeps_members = self.options.faults == Faults::Kept;
        let (is_up, is_out) = (self.nodes[n].is_up, self.nodes[n].is_outside_store);
        let has_member = n != m && self.nodes[m].is_up && !self.nodes[m].is_outside_store;
        match self.below(20) {
            0..4 if !is_out => self.save_copy(n),
            4..7 if !is_out => self.roll_back(step, n),
            7..13 if is_up && !is_out && n != m && !keeps_members => self.evict(step, n, m),
            13 | 14
                if is_up && n != m && self.nodes[m].is_outside_store && !self.nodes[m].is_up =>
            {
                self.trace(|| format!("{step}: node {m} starts with a copy of {n}'s directory"));
                self.nodes[m].disk = self.nodes[n].disk.clone();
                self.nodes[m].store = self.nodes[n].store.as_mut().map(Store::copy);
                self.join(m, n);
                self.count("cloned");
            }
            15 if !is_out => self.wipe(step, n),
            16 | 17 if is_up && !is_out && !keeps_members => self.leave(step, n),
            18 | 19 if is_out && !keeps_members && has_member => {
                self.trace(|| format!("{step}: node {n} joins {m}"));
                self.join(n, m);
                self.count("joined");
            }
            _ => {}
        }
    }

    pub(super) fn save_copy(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.old_disk_copy = Some(node.disk.clone());
        node.old_store_copy = node.store.as_mut().map(Store::copy);
    }

    pub(super) fn roll_back(&mut self, step: usize, n: usize) {
        let Some(copy) = self.nodes[n].old_disk_copy.clone() else { return };
        self.trace(|| format!("{step}: node {n} starts from an older copy"));
        let node = &mut self.nodes[n];
        node.disk = copy;
        node.store = node.old_store_copy.as_mut().map(Store::copy);
        self.restart(n, true);
        self.mark_lost_writes(&std::array::from_fn::<_, MAX_NODES, _>(|n| n));
        self.count("rolled back");
    }

    fn evict(&mut self, step: usize, n: usize, m: usize) {
        let Member { count, is_present } = self.nodes[n].disk.members[m];
        if is_present {
            self.trace(|| format!("{step}: node {n} evicts {m}"));
            self.nodes[n].disk.members[m] = Member { count: count + 1, is_present: false };
            self.nodes[n].last_headers[m] = None;
            self.count("evicted");
        }
    }

    /// Wipes a node's disk. The empty node then gets the member list from a member, or starts alone.
    fn wipe(&mut self, step: usize, n: usize) {
        let keeps_members = self.options.faults == Faults::Kept;
        let is_alone = !keeps_members && self.below(2) == 0;
        let is_seed = |seed: &usize| {
            *seed != n && self.nodes[*seed].is_up && !self.nodes[*seed].is_outside_store
        };
        let seed = (0..self.size).find(is_seed);
        if seed.is_none() && !is_alone {
            return;
        }
        self.trace(|| format!("{step}: node {n} lost its disk"));
        let count = self.nodes[n].disk.members[n].count + 1;
        let mut disk = Disk::default();
        if let Some(seed) = seed.filter(|_| !is_alone) {
            disk.members = self.nodes[seed].disk.members;
        }
        disk.members[n] = Member { count, is_present: true };
        self.nodes[n].disk = disk;
        self.nodes[n].store = self.options.has_stores.then(|| Store::new(n.is_multiple_of(2)));
        // Restoring a copy from before the wipe would be equivalent to the return of a node that has been running
        // alone, which the `Kept` fault profile excludes.
        if keeps_members {
            self.nodes[n].old_disk_copy = None;
        }
        self.restart(n, true);
        self.mark_lost_writes(&std::array::from_fn::<_, MAX_NODES, _>(|n| n));
        self.count("wiped");
    }

    fn leave(&mut self, step: usize, n: usize) {
        let others = self.members(n);
        if others.is_empty() {
            return;
        }
        self.trace(|| format!("{step}: node {n} leaves"));
        let count = self.nodes[n].disk.members[n].count + 1;
        let removed = Member { count, is_present: false };
        for m in others {
            if self.nodes[m].is_up {
                self.nodes[m].disk.members[n] = removed;
            }
        }
        let node = &mut self.nodes[n];
        node.disk.members = Default::default();
        node.disk.members[n] = removed;
        node.last_headers = Default::default();
        node.is_outside_store = true;
        self.count("left");
    }

    fn join(&mut self, n: usize, at: usize) {
        let counts = self.nodes.iter().map(|node| node.disk.members[n].count);
        let joined = Member { count: counts.max().unwrap_or_default() + 1, is_present: true };
        self.restart(n, true);
        self.nodes[n].is_outside_store = false;
        self.nodes[n].old_disk_copy = None;
        self.nodes[at].disk.members[n] = joined;
        self.nodes[n].disk.members = self.nodes[at].disk.members;
    }

    /// Marks a write as possibly lost if none of the nodes in `all` has it on its disk.
    pub(super) fn mark_lost_writes(&mut self, all: &[usize]) {
        let known =
            |key: usize| all.iter().fold(0, |known, n| known | self.nodes[*n].disk.known[key]);
        let known: [_; super::disk::KEYS] = std::array::from_fn(known);
        for (number, write) in self.writes.iter_mut().enumerate() {
            write.may_be_lost |= known[write.key] >> number & 1 == 0;
        }
    }
}
