//! A run: random steps and faults, then rest.

use super::disk::{KEYS, Member};
use super::{Body, Faults, NODES, World};

/// Most writes of a run: there is a set of them in a number.
const MOST_WRITES: usize = 108;

/// Rounds after which nodes that hear each other have to be equal.
const ROUNDS: usize = 200;

/// Rounds for which they have to stay equal.
const QUIET_ROUNDS: usize = 5;

impl World {
    pub(super) fn run(&mut self, steps: usize) -> Result<(), String> {
        for step in 0..steps {
            if self.writes.len() >= MOST_WRITES {
                break;
            }
            self.step(step);
            self.count("steps");
            self.check_vectors().map_err(|why| format!("step {step}: {why}"))?;
        }
        self.rest()
    }

    fn step(&mut self, step: usize) {
        self.now_ms += self.below(4) as i64;
        match self.below(1_000) {
            0..550 => self.deliver_some(),
            550..620 => {
                let Some(n) = self.any_up() else { return };
                let key = self.below(KEYS);
                match self.below(10) {
                    0..=5 => self.write(n, key, false, None),
                    6 => {
                        let lasts_ms = 1 + self.below(60) as u64;
                        self.write(n, key, false, Some(lasts_ms));
                    }
                    _ => self.write(n, key, true, None),
                }
            }
            620..950 => {
                let Some(n) = self.any_up().filter(|n| !self.nodes[*n].is_out) else { return };
                self.act(n);
            }
            950..965 => {
                let (side, kind) = (self.below(1 << NODES), self.below(4));
                for from in 0..NODES {
                    for to in 0..NODES {
                        let are_apart = (side >> from ^ side >> to) & 1 == 1;
                        // Three kinds of four: one way, or both.
                        self.is_cut[from][to] = kind > 0 && are_apart && (kind > 1 || from < to);
                    }
                }
            }
            965..975 => {
                let n = self.below(self.size);
                if !self.nodes[n].is_out {
                    let is_up = self.nodes[n].is_up;
                    self.tell(|| {
                        format!("{step}: node {n} {}", if is_up { "crashes" } else { "starts" })
                    });
                    self.restart(n, !is_up);
                }
            }
            975..980 => {
                let n = self.below(self.size);
                self.nodes[n].skew_ms = self.skew();
            }
            _ if self.rules.faults == Faults::Calm => {}
            _ => self.go_wrong(step),
        }
    }

    fn any_up(&mut self) -> Option<usize> {
        let up: Vec<usize> = (0..NODES).filter(|n| self.nodes[*n].is_up).collect();
        (!up.is_empty()).then(|| up[self.below(up.len())])
    }

    /// A message arrives, perhaps twice, or is lost.
    fn deliver_some(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.below(self.network.len());
        let (from, to) = (self.network[at].from, self.network[at].to);
        let (fate, is_cut) = (self.below(20), self.is_cut[from][to]);
        if is_cut && fate < 14 {
            return; // it waits
        }
        let message = match fate {
            19 => self.network[at].clone(),
            _ => self.network.swap_remove(at),
        };
        if fate != 18 && !is_cut {
            self.deliver(message);
        }
    }

    /// What a node does by itself.
    fn act(&mut self, n: usize) {
        let others = self.members(n);
        if others.is_empty() {
            return self.settle(n);
        }
        let to = others[self.below(others.len())];
        if self.nodes[n].disk.returning.is_some() && self.below(40) == 0 {
            return self.go_on(n);
        }
        match self.below(12) {
            0..=4 => self.send(n, to, Body::Hello),
            5..=8 => self.stream(n, to),
            9 | 10 => self.walk(n, to),
            _ => {
                self.settle(n);
                self.adopt_orphans(n);
            }
        }
    }

    /// Ends what is only in memory.
    pub(super) fn restart(&mut self, n: usize, is_up: bool) {
        let node = &mut self.nodes[n];
        node.is_up = is_up;
        node.heard = Default::default();
        (node.origin, node.walk, node.cut) = (None, None, None);
    }

    /// All links are well, all nodes up, and the members the same everywhere: soon all have the same.
    pub(super) fn rest(&mut self) -> Result<(), String> {
        self.tell(|| "rest".into());
        self.is_resting = true;
        self.is_cut = Default::default();
        let all: Vec<usize> = (0..NODES).filter(|n| !self.nodes[*n].is_out).collect();
        if all.is_empty() {
            return Ok(());
        }
        self.note_lost(&all);
        for &n in &all {
            if !self.nodes[n].is_up {
                self.restart(n, true);
            }
            // A join connects what ran apart, and who is gone for good is removed.
            let member = |m| Member { count: 1_000, is_present: all.contains(&m) };
            self.nodes[n].disk.members = std::array::from_fn(member);
        }
        self.now_ms += 5_000;
        let mut quiet = 0;
        for round in 0..ROUNDS {
            self.now_ms += 1;
            self.talk(&all, round)?;
            self.check_vectors().map_err(|why| format!("rest {round}: {why}"))?;
            quiet = if self.check_equal(&all).is_ok() { quiet + 1 } else { 0 };
            if quiet == QUIET_ROUNDS {
                break;
            }
        }
        self.check_equal(&all).map_err(|why| format!("at rest: {why}"))?;
        self.check_winners(all[0])
    }

    fn talk(&mut self, all: &[usize], round: usize) -> Result<(), String> {
        let pairs =
            || all.iter().flat_map(|n| all.iter().map(|m| (*n, *m))).filter(|(n, m)| n != m);
        pairs().for_each(|(n, m)| self.send(n, m, Body::Hello));
        self.drain()?;
        pairs().for_each(|(n, m)| self.stream(n, m));
        self.drain()?;
        for &n in all {
            let m = all[round % all.len()];
            if m != n {
                self.send(n, m, Body::Hello);
            }
            self.give_up(n);
        }
        self.drain()?;
        for &n in all {
            let m = all[self.below(all.len())];
            for _ in 0..=KEYS {
                if m != n {
                    self.walk(n, m);
                    self.drain()?;
                }
            }
        }
        for &n in all {
            self.adopt_orphans(n);
            if round % 3 == 2 {
                self.settle(n);
            }
        }
        Ok(())
    }

    pub(super) fn drain(&mut self) -> Result<(), String> {
        while !self.network.is_empty() {
            let message = self.network.remove(0);
            self.deliver(message);
            self.check_vectors().map_err(|why| format!("rest: {why}"))?;
        }
        Ok(())
    }
}
