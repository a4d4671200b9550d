//! The rules between the nodes of an eventually consistent store, over random steps and faults.
//!
//! Nodes are maps of a few keys, messages are values: lost, repeated, late and out of order. Links are cut, also one way; nodes
//! crash, start from older copies or with another's directory, lose their disks, leave, join, and are forgotten while they live; clocks
//! jump by many writes. What a node decides by is the product's own [`conuredb::eventual`].
//!
//! ```text
//! disk      what a node keeps                     protocol  what it does with a message, and by itself
//! steps     random steps, and the rest after them  faults    what goes wrong
//! check     what must hold after each step, and which version of a key may win
//! walk      how it gets what no stream brings       store    the real state machine, which takes the same steps
//! story     what random steps come to too seldom
//! ```
//!
//! A node has few keys and a short index of changes, so that walks, conflicts and settled deletions are frequent.

mod check;
mod disk;
mod faults;
mod protocol;
mod steps;
mod store;
mod story;
mod walk;

use std::collections::BTreeMap;

use clap::ValueEnum;
use conuredb::eventual::{Moment, Origin, Settled, Standing, Vector};
use conuredb::types::Revision;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use self::disk::{Disk, KEYS, Member, Record, Writes};
use self::store::Store;

/// Nodes that there can be. Most runs have up to [`FEW`], and come to more of what is rare.
const NODES: usize = 8;
const FEW: usize = 5;

/// Steps of a run before it comes to rest.
const STEPS: usize = 400;

/// One of so many seeds is that of the story.
const STORY_EVERY: u64 = 50;

/// Messages under way while steps go on.
const MOST_MESSAGES: usize = 14;

/// Which faults there are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Faults {
    /// All of them.
    #[default]
    All,
    /// No member is forgotten or removed, and none begins alone: nothing may come back.
    Kept,
    /// Those of network, processes and clocks alone: nobody may have to return.
    Calm,
}

/// A rule that is broken on purpose, to prove that the model finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BrokenRule {
    ArrivingWins,
    TiesByArrival,
    VectorEarly,
    GapIgnored,
    OriginKept,
    MajoritySettles,
    NothingBuried,
    ReturnTakesAll,
    ReturnNow,
    SettledNotCarried,
    OldVersionsStreamed,
    NoOrphans,
    NoGiveUp,
    NoCut,
    ReturnForgetsDeletes,
}

/// Which run it is.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rules {
    pub faults: Faults,
    pub broken: Option<BrokenRule>,
    /// Whether the real state machine goes along.
    pub has_stores: bool,
    /// Prints each step.
    pub is_told: bool,
}

/// What happened in runs, and how often.
pub type Counts = BTreeMap<&'static str, u64>;

/// Runs a seed; an error says what does not hold.
pub fn run(seed: u64, rules: Rules) -> Result<Counts, String> {
    let mut world = World::new(seed, rules);
    match rules.faults == Faults::Kept && seed % STORY_EVERY == 1 && world.has_story() {
        true => world.outrun_a_write()?,
        false => world.run(STEPS)?,
    }
    Ok(world.counts)
}

/// What travels with all data: who sends, and how things stand there.
#[derive(Clone, Debug)]
struct Head {
    standing: Standing,
    is_returning: bool,
    members: [Member; NODES],
    clock: Moment,
}

#[derive(Clone, Debug)]
enum Body {
    Hello,
    /// The sender's own changes in `(after, through]`: for each key its present version.
    Stream {
        origin: Origin,
        after: Revision,
        through: Revision,
        records: Vec<(usize, Record)>,
    },
    /// "What have you from this key on, beyond my vector?" A returning node asks for everything, but for the values of what this
    /// covers.
    Ask {
        walk: u32,
        from: usize,
        all: Option<Vector>,
    },
    Piece {
        walk: u32,
        from: usize,
        to: usize,
        records: Vec<(usize, Record)>,
        /// The values of what it covers are left out.
        without: Vector,
        known: [Writes; KEYS],
    },
}

#[derive(Clone, Debug)]
struct Message {
    from: usize,
    to: usize,
    head: Head,
    body: Body,
}

/// A walk under way, at the node that asked. Not on disk: a crash begins it anew.
#[derive(Clone)]
struct Walk {
    id: u32,
    next: usize,
    /// The least of the vectors that the answers carried.
    vector: Option<Vector>,
    /// What was settled at the first answer.
    settled: Settled,
    /// A value is needed that was left out.
    wants_all: bool,
}

#[derive(Default)]
struct Node {
    disk: Disk,
    is_up: bool,
    /// It left, or was never started: nobody expects anything of it.
    is_out: bool,
    /// By how much its clock is wrong.
    skew_ms: i64,
    /// That of its present life, once it has written.
    origin: Option<Origin>,
    heard: [Option<Head>; NODES],
    walk: Option<Walk>,
    cut: Option<Vector>,
    /// Records that no member's vector covered when it last looked.
    orphans: [Option<Record>; KEYS],
    /// An older copy of its directory.
    copy: Option<Disk>,
    store: Option<Store>,
    copy_of_store: Option<Store>,
}

struct Write {
    key: usize,
    record: Record,
    /// What its writer knew under the key.
    past: Writes,
    /// Deletions that were settled somewhere when it was written.
    after: Writes,
    /// Only a disk that is gone had it: it may be lost.
    is_unsure: bool,
    /// A returning node brought it back to members that had nothing under the key.
    is_revived: bool,
}

struct World {
    rules: Rules,
    rng: SmallRng,
    /// Nodes that there can be in this run.
    size: usize,
    now_ms: i64,
    nodes: Vec<Node>,
    network: Vec<Message>,
    is_cut: [[bool; NODES]; NODES],
    writes: Vec<Write>,
    /// All versions under all dots that were ever given.
    stamps: Vec<(usize, Record)>,
    origins: u64,
    walks: u32,
    counts: Counts,
    /// Somebody has returned.
    has_returned: bool,
    is_resting: bool,
    /// How many own changes a node's index holds.
    reach: usize,
    /// How a store came to something else than its model.
    differs: Option<String>,
}

impl World {
    fn new(seed: u64, rules: Rules) -> World {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (size, count) = match rng.random_range(0..8) {
            0 => (NODES, rng.random_range(FEW..=NODES)),
            _ => (FEW, rng.random_range(2..FEW)),
        };
        let reach = rng.random_range(2..10);
        let are_apart = rules.faults == Faults::All && rng.random_range(0..4) == 0;
        let mut world = World {
            rules,
            rng,
            size,
            now_ms: 2_000,
            nodes: (0..NODES).map(|_| Node { is_out: true, ..Node::default() }).collect(),
            network: Vec::new(),
            is_cut: [[false; NODES]; NODES],
            writes: Vec::new(),
            stamps: Vec::new(),
            origins: 0,
            walks: 0,
            counts: Counts::new(),
            has_returned: false,
            is_resting: false,
            reach,
            differs: None,
        };
        for (n, node) in world.nodes.iter_mut().enumerate().filter(|_| rules.has_stores) {
            node.store = Some(Store::new(n.is_multiple_of(2)));
        }
        for n in 0..count {
            let skew_ms = world.skew();
            let node = &mut world.nodes[n];
            (node.is_up, node.is_out, node.skew_ms) = (true, false, skew_ms);
            for m in (0..count).filter(|m| !are_apart || *m == n) {
                node.disk.members[m] = Member { count: 1, is_present: true };
            }
        }
        world
    }

    fn has(&self, broken: BrokenRule) -> bool {
        self.rules.broken == Some(broken)
    }

    fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    /// Between two writes lie some 20 ms: a clock may be off by many writes.
    fn skew(&mut self) -> i64 {
        let most = [20, 200, 2_000][self.below(3)];
        self.rng.random_range(-most / 2..most / 2)
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Has the store of a node, if it has one, do the same or be looked at.
    fn in_store(&mut self, n: usize, act: impl FnOnce(&mut Store) -> Result<(), String>) {
        let acted = self.nodes[n].store.as_mut().map_or(Ok(()), act);
        if let Err(why) = acted {
            self.differs.get_or_insert(format!("node {n}: {why}"));
        }
    }

    fn tell(&self, what: impl FnOnce() -> String) {
        if self.rules.is_told {
            println!("{}", what());
        }
    }

    fn clock(&self, n: usize) -> Moment {
        Moment::at_ms((self.now_ms + self.nodes[n].skew_ms).max(1) as u64)
    }

    fn send(&mut self, from: usize, to: usize, body: Body) {
        if self.network.len() < MOST_MESSAGES || self.is_resting {
            let disk = &self.nodes[from].disk;
            let head = Head {
                standing: disk.standing.clone(),
                is_returning: disk.returning.is_some(),
                members: disk.members,
                clock: self.clock(from),
            };
            self.network.push(Message { from, to, head, body });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_fault_makes_nodes_differ_or_lose_what_was_written() {
        for faults in [Faults::All, Faults::Kept, Faults::Calm] {
            for seed in 0..150 {
                let ended = run(seed, Rules { faults, ..Rules::default() });
                assert!(ended.is_ok(), "{faults:?}, seed {seed}: {ended:?}");
            }
        }
    }

    #[test]
    fn the_real_state_machine_comes_to_what_the_model_does() {
        for faults in [Faults::All, Faults::Kept, Faults::Calm] {
            for seed in 0..40 {
                let ended = run(seed, Rules { faults, has_stores: true, ..Rules::default() });
                assert!(ended.is_ok(), "{faults:?}, seed {seed}: {ended:?}");
            }
        }
    }

    #[test]
    fn what_is_rare_happens_here() {
        let mut counts = Counts::new();
        for seed in 0..300 {
            for (what, times) in run(seed, Rules::default()).expect("it holds") {
                *counts.entry(what).or_default() += times;
            }
        }
        for what in ["orphans", "gave up", "told anew", "cloned", "put back"] {
            assert!(counts.contains_key(what), "{what}: {counts:?}");
        }
    }

    #[test]
    fn a_broken_rule_is_found() {
        let rules = Rules { broken: Some(BrokenRule::ArrivingWins), ..Rules::default() };
        assert!((0..200).any(|seed| run(seed, rules).is_err()));
    }

    #[test]
    fn the_story_shows_why_a_cut_is_waited_for() {
        let rules =
            Rules { faults: Faults::Kept, broken: Some(BrokenRule::NoCut), ..Rules::default() };
        let mut failures = (0..10).filter_map(|story| run(story * STORY_EVERY + 1, rules).err());
        assert!(failures.any(|why| why.contains("which is there again")));
    }
}
