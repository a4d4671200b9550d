//! A run of the model: random steps and faults, followed by a quiescent phase.

use super::disk::{KEYS, Member};
use super::{Body, Faults, MAX_NODES, World};

/// The maximum number of writes in a run, which must fit the bit set `Writes`.
const MAX_WRITES: usize = 108;

/// The number of rounds within which connected nodes must converge.
const ROUNDS: usize = 200;

/// The number of rounds for which they must then stay equal.
const STABLE_ROUNDS: usize = 5;

impl World {
    pub(super) fn run(&mut self, steps: usize) -> Result<(), String> {
        for step in 0..steps {
            if self.writes.len() >= MAX_WRITES {
                break;
            }
            self.step(step);
            self.count("steps");
            self.check_vectors().map_err(|reason| format!("step {step}: {reason}"))?;
        }
        self.quiesce()
    }

    fn step(&mut self, step: usize) {
        self.now_ms += self.below(4) as i64;
        match self.below(1_000) {
            0..550 => self.deliver_random(),
            550..620 => {
                let Some(n) = self.random_running_node() else { return };
                let key = self.below(KEYS);
                match self.below(10) {
                    0..=5 => self.write(n, key, false, None),
                    6 => {
                        let ttl_ms = 1 + self.below(60) as u64;
                        self.write(n, key, false, Some(ttl_ms));
                    }
                    _ => self.write(n, key, true, None),
                }
            }
            620..950 => {
                let Some(n) =
                    self.random_running_node().filter(|n| !self.nodes[*n].is_outside_store)
                else {
                    return;
                };
                self.run_background_action(n);
            }
            950..965 => {
                let (side, kind) = (self.below(1 << MAX_NODES), self.below(4));
                for (from, links) in self.is_link_cut.iter_mut().enumerate() {
                    for (to, is_cut) in links.iter_mut().enumerate() {
                        let are_separated = (side >> from ^ side >> to) & 1 == 1;
                        // Three of the four kinds partition the network, in one direction or both.
                        *is_cut = kind > 0 && are_separated && (kind > 1 || from < to);
                    }
                }
            }
            965..975 => {
                let n = self.below(self.size);
                if !self.nodes[n].is_outside_store {
                    let is_up = self.nodes[n].is_up;
                    self.trace(|| {
                        format!("{step}: node {n} {}", if is_up { "crashes" } else { "starts" })
                    });
                    self.restart(n, !is_up);
                }
            }
            975..980 => {
                let n = self.below(self.size);
                self.nodes[n].skew_ms = self.random_skew();
            }
            _ if self.options.faults == Faults::Calm => {}
            _ => self.inject_fault(step),
        }
    }

    fn random_running_node(&mut self) -> Option<usize> {
        let up: Vec<usize> = (0..MAX_NODES).filter(|n| self.nodes[*n].is_up).collect();
        (!up.is_empty()).then(|| up[self.below(up.len())])
    }

    /// Picks a random message and delivers it, possibly twice, or drops it.
    fn deliver_random(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.below(self.network.len());
        let (from, to) = (self.network[at].from, self.network[at].to);
        let (roll, is_link_cut) = (self.below(20), self.is_link_cut[from][to]);
        if is_link_cut && roll < 14 {
            return; // it stays in flight
        }
        let message = match roll {
            19 => self.network[at].clone(),
            _ => self.network.swap_remove(at),
        };
        if roll != 18 && !is_link_cut {
            self.deliver(message);
        }
    }

    /// Performs one random background action of a node.
    fn run_background_action(&mut self, n: usize) {
        let others = self.members(n);
        if others.is_empty() {
            return self.advance_horizon(n);
        }
        let to = others[self.below(others.len())];
        if self.nodes[n].disk.resync_vector.is_some() && self.below(40) == 0 {
            return self.abandon_resync(n);
        }
        match self.below(12) {
            0..=4 => self.send(n, to, Body::Heartbeat),
            5..=8 => self.stream(n, to),
            9 | 10 => self.scan(n, to),
            _ => {
                self.advance_horizon(n);
                self.reissue_orphans(n);
            }
        }
    }

    /// Stops or restarts a node, which discards its volatile state.
    pub(super) fn restart(&mut self, n: usize, is_up: bool) {
        let node = &mut self.nodes[n];
        node.is_up = is_up;
        node.last_headers = Default::default();
        (node.origin, node.scan, node.horizon_candidate) = (None, None, None);
    }

    /// Heals all links, starts all nodes and unifies their member lists, then requires convergence.
    pub(super) fn quiesce(&mut self) -> Result<(), String> {
        self.trace(|| "quiescent phase".into());
        self.is_quiescent = true;
        self.is_link_cut = Default::default();
        let all: Vec<usize> = (0..MAX_NODES).filter(|n| !self.nodes[*n].is_outside_store).collect();
        if all.is_empty() {
            return Ok(());
        }
        self.mark_lost_writes(&all);
        for &n in &all {
            if !self.nodes[n].is_up {
                self.restart(n, true);
            }
            // Join the nodes that ran separately, and remove those that are permanently gone.
            let member = |m| Member { count: 1_000, is_present: all.contains(&m) };
            self.nodes[n].disk.members = std::array::from_fn(member);
        }
        self.now_ms += 5_000;
        let mut stable_rounds = 0;
        for round in 0..ROUNDS {
            self.now_ms += 1;
            self.sync_round(&all, round)?;
            self.check_vectors().map_err(|reason| format!("quiescent round {round}: {reason}"))?;
            stable_rounds = if self.check_converged(&all).is_ok() { stable_rounds + 1 } else { 0 };
            if stable_rounds == STABLE_ROUNDS {
                break;
            }
        }
        self.check_converged(&all)
            .map_err(|reason| format!("after the quiescent phase: {reason}"))?;
        self.check_winners(all[0])
    }

    fn sync_round(&mut self, all: &[usize], round: usize) -> Result<(), String> {
        let pairs =
            || all.iter().flat_map(|n| all.iter().map(|m| (*n, *m))).filter(|(n, m)| n != m);
        pairs().for_each(|(n, m)| self.send(n, m, Body::Heartbeat));
        self.drain()?;
        pairs().for_each(|(n, m)| self.stream(n, m));
        self.drain()?;
        for &n in all {
            let m = all[round % all.len()];
            if m != n {
                self.send(n, m, Body::Heartbeat);
            }
            self.abandon_resync_if_alone(n);
        }
        self.drain()?;
        for &n in all {
            let m = all[self.below(all.len())];
            for _ in 0..=KEYS {
                if m != n {
                    self.scan(n, m);
                    self.drain()?;
                }
            }
        }
        for &n in all {
            self.reissue_orphans(n);
            if round % 3 == 2 {
                self.advance_horizon(n);
            }
        }
        Ok(())
    }

    pub(super) fn drain(&mut self) -> Result<(), String> {
        while !self.network.is_empty() {
            let message = self.network.remove(0);
            self.deliver(message);
            self.check_vectors().map_err(|reason| format!("while draining messages: {reason}"))?;
        }
        Ok(())
    }
}
