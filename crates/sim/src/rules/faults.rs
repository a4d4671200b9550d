//! What goes wrong with directories and members.

use super::disk::{Disk, Member};
use super::store::Store;
use super::{Faults, NODES, World};

impl World {
    pub(super) fn go_wrong(&mut self, step: usize) {
        let (n, m) = (self.below(self.size), self.below(self.size));
        let is_kept = self.rules.faults == Faults::Kept;
        let (is_up, is_out) = (self.nodes[n].is_up, self.nodes[n].is_out);
        let has_member = n != m && self.nodes[m].is_up && !self.nodes[m].is_out;
        match self.below(20) {
            0..4 if !is_out => self.copy(n),
            4..7 if !is_out => self.put_back(step, n),
            7..13 if is_up && !is_out && n != m && !is_kept => self.forget(step, n, m),
            13 | 14 if is_up && n != m && self.nodes[m].is_out && !self.nodes[m].is_up => {
                self.tell(|| format!("{step}: node {m} starts with a copy of {n}'s directory"));
                self.nodes[m].disk = self.nodes[n].disk.clone();
                self.nodes[m].store = self.nodes[n].store.as_mut().map(Store::copy);
                self.join(m, n);
                self.count("cloned");
            }
            15 if !is_out => self.wipe(step, n),
            16 | 17 if is_up && !is_out && !is_kept => self.leave(step, n),
            18 | 19 if is_out && !is_kept && has_member => {
                self.tell(|| format!("{step}: node {n} joins {m}"));
                self.join(n, m);
                self.count("joined");
            }
            _ => {}
        }
    }

    pub(super) fn copy(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.copy = Some(node.disk.clone());
        node.copy_of_store = node.store.as_mut().map(Store::copy);
    }

    pub(super) fn put_back(&mut self, step: usize, n: usize) {
        let Some(copy) = self.nodes[n].copy.clone() else { return };
        self.tell(|| format!("{step}: node {n} starts from an older copy"));
        let node = &mut self.nodes[n];
        node.disk = copy;
        node.store = node.copy_of_store.as_mut().map(Store::copy);
        self.restart(n, true);
        self.note_lost(&std::array::from_fn::<_, NODES, _>(|n| n));
        self.count("put back");
    }

    fn forget(&mut self, step: usize, n: usize, m: usize) {
        let Member { count, is_present } = self.nodes[n].disk.members[m];
        if is_present {
            self.tell(|| format!("{step}: node {n} forgets {m}"));
            self.nodes[n].disk.members[m] = Member { count: count + 1, is_present: false };
            self.nodes[n].heard[m] = None;
            self.count("forgotten");
        }
    }

    /// A node loses its disk. Without data it waits for a member that has the list, or begins alone.
    fn wipe(&mut self, step: usize, n: usize) {
        let is_kept = self.rules.faults == Faults::Kept;
        let is_alone = !is_kept && self.below(2) == 0;
        let is_seed =
            |seed: &usize| *seed != n && self.nodes[*seed].is_up && !self.nodes[*seed].is_out;
        let seed = (0..self.size).find(is_seed);
        if seed.is_none() && !is_alone {
            return;
        }
        self.tell(|| format!("{step}: node {n} lost its disk"));
        let count = self.nodes[n].disk.members[n].count + 1;
        let mut disk = Disk::default();
        if let Some(seed) = seed.filter(|_| !is_alone) {
            disk.members = self.nodes[seed].disk.members;
        }
        disk.members[n] = Member { count, is_present: true };
        self.nodes[n].disk = disk;
        self.nodes[n].store = self.rules.has_stores.then(|| Store::new(n.is_multiple_of(2)));
        // A copy from before is that of a node which ran alone since.
        if is_kept {
            self.nodes[n].copy = None;
        }
        self.restart(n, true);
        self.note_lost(&std::array::from_fn::<_, NODES, _>(|n| n));
        self.count("wiped");
    }

    fn leave(&mut self, step: usize, n: usize) {
        let others = self.members(n);
        if others.is_empty() {
            return;
        }
        self.tell(|| format!("{step}: node {n} leaves"));
        let count = self.nodes[n].disk.members[n].count + 1;
        let gone = Member { count, is_present: false };
        for m in others {
            if self.nodes[m].is_up {
                self.nodes[m].disk.members[n] = gone;
            }
        }
        let node = &mut self.nodes[n];
        node.disk.members = Default::default();
        node.disk.members[n] = gone;
        node.heard = Default::default();
        node.is_out = true;
        self.count("left");
    }

    fn join(&mut self, n: usize, at: usize) {
        let counts = self.nodes.iter().map(|node| node.disk.members[n].count);
        let joined = Member { count: counts.max().unwrap_or_default() + 1, is_present: true };
        self.restart(n, true);
        self.nodes[n].is_out = false;
        self.nodes[n].copy = None;
        self.nodes[at].disk.members[n] = joined;
        self.nodes[n].disk.members = self.nodes[at].disk.members;
    }

    /// What none of these disks knows any more may be lost.
    pub(super) fn note_lost(&mut self, all: &[usize]) {
        let known =
            |key: usize| all.iter().fold(0, |known, n| known | self.nodes[*n].disk.known[key]);
        let known: [_; super::disk::KEYS] = std::array::from_fn(known);
        for (number, write) in self.writes.iter_mut().enumerate() {
            write.is_unsure |= known[write.key] >> number & 1 == 0;
        }
    }
}
