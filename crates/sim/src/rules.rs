//! Randomized model of the replication protocol of the eventually consistent store.
//!
//! Nodes are maps of a few keys. Messages are values that may be lost, duplicated, delayed and reordered. Links are
//! cut in one or both directions. Nodes crash, start from older copies or another node's directory, lose their disks,
//! leave, join, and are evicted while alive. Clock jumps are long enough to span many writes. Nodes make their
//! decisions with the production code in [`conure_storage::eventual`].
//!
//! ```text
//! disk          the persistent state of a node
//! protocol      message handling and background actions
//! steps         random steps, and the quiescent phase after them
//! faults        faults of directories and membership
//! check         the invariants after each step, and which version of a key may win
//! anti_entropy  anti-entropy scans and full resyncs
//! store         the real state machine, which executes the same steps
//! scripted      a scripted case that random steps reach too rarely
//! ```
//!
//! A node has few keys and a short index of local writes (its own recent writes, which it streams to the others), so
//! that scans, conflicts and tombstone purges are frequent.

mod anti_entropy;
mod check;
mod disk;
mod faults;
mod protocol;
mod scripted;
mod steps;
mod store;

use std::collections::BTreeMap;

use clap::ValueEnum;
use conure_storage::eventual::{GcHorizon, HybridTimestamp, Origin, SyncState, Vector};
use conuredb::types::Revision;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use self::disk::{Disk, KEYS, Member, Record, Writes};
use self::store::Store;

/// The maximum number of nodes. Most runs have at most [`USUAL_MAX_NODES`], because runs with fewer nodes reach rare
/// cases more often.
const MAX_NODES: usize = 8;
const USUAL_MAX_NODES: usize = 5;

/// The number of random steps before the quiescent phase, in which faults and writes stop and the nodes must converge.
const STEPS: usize = 400;

/// One in this many seeds runs the scripted case.
const SCRIPT_ONE_IN: u64 = 50;

/// The maximum number of messages in flight during the random steps.
const MAX_MESSAGES: usize = 14;

/// A fault profile: the kinds of faults that a run injects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Faults {
    /// All faults.
    #[default]
    All,
    /// All members are kept: none is evicted or removed, and every node starts with the member list instead of as a
    /// separate store. Deleted data must never reappear.
    Kept,
    /// Only network, process and clock faults: no node may need a full resync.
    Calm,
}

/// A deliberately broken rule, used to check that the model detects the violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BrokenRule {
    /// A received version always replaces the local one.
    ArrivingWins,
    /// Of two versions with equal timestamps, the one received last wins.
    TiesByArrival,
    /// An anti-entropy scan advances the version vector before it is complete.
    VectorEarly,
    /// Streamed changes are sent and accepted despite a gap before them.
    GapIgnored,
    /// A restarted node reuses its previous origin.
    OriginKept,
    /// The GC horizon advances once a majority covers it, instead of all members.
    MajoritySettles,
    /// Deleting an absent key leaves no tombstone.
    NothingBuried,
    /// A full resync reissues every local version whose key the peer does not have.
    ReturnTakesAll,
    /// A full resync reissues versions with the current time.
    ReturnNow,
    /// Data is accepted without comparing GC horizons.
    SettledNotCarried,
    /// A stream sends the version that each change wrote, instead of the key's current version.
    OldVersionsStreamed,
    /// Orphans, the versions that no member's version vector covers because their writer is gone, are never reissued.
    NoOrphans,
    /// A full resync is never abandoned.
    NoGiveUp,
    /// The GC horizon advances to the minimum of the version vectors, without waiting until all members cover a
    /// candidate vector (a cut).
    NoCut,
    /// A full resync does not reissue local deletions.
    ReturnForgetsDeletes,
}

/// The options of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct RunOptions {
    pub faults: Faults,
    pub broken: Option<BrokenRule>,
    /// Whether the real state machine runs alongside the model.
    pub has_stores: bool,
    /// Whether to print each step.
    pub prints_steps: bool,
}

/// The number of occurrences of each kind of event.
pub type Counts = BTreeMap<&'static str, u64>;

/// Runs a seed. An error describes the violated invariant.
pub fn run(seed: u64, options: RunOptions) -> Result<Counts, String> {
    let mut world = World::new(seed, options);
    match options.faults == Faults::Kept && seed % SCRIPT_ONE_IN == 1 && world.can_run_script() {
        true => world.run_script()?,
        false => world.run(STEPS)?,
    }
    Ok(world.counts)
}

/// The header of every message: the sender's sync state, member list and clock.
#[derive(Clone, Debug)]
struct Header {
    sync_state: SyncState,
    is_resyncing: bool,
    members: [Member; MAX_NODES],
    clock: HybridTimestamp,
}

#[derive(Clone, Debug)]
enum Body {
    Heartbeat,
    /// The sender's own changes in `(after, through]`, as the current version of each key.
    Stream {
        origin: Origin,
        after: Revision,
        through: Revision,
        records: Vec<(usize, Record)>,
    },
    /// A request for the versions that the sender's version vector does not cover, starting at key `from`. A resyncing
    /// node requests all versions, without the values of those that `resync_vector` covers.
    ScanRequest {
        scan_id: u32,
        from: usize,
        resync_vector: Option<Vector>,
    },
    ScanResponse {
        scan_id: u32,
        from: usize,
        to: usize,
        records: Vec<(usize, Record)>,
        /// The values of versions that this vector covers are omitted.
        omit_values: Vector,
        /// For the checks only: per key, the writes that the sender has, or had until they were superseded.
        known: [Writes; KEYS],
    },
}

#[derive(Clone, Debug)]
struct Message {
    from: usize,
    to: usize,
    header: Header,
    body: Body,
}

/// An anti-entropy scan in progress, at the requesting node. It is not persisted, so a crash restarts it.
#[derive(Clone)]
struct Scan {
    id: u32,
    next: usize,
    /// The pointwise minimum of the version vectors in the responses.
    vector: Option<Vector>,
    /// The GC horizon in the first response.
    gc_horizon: GcHorizon,
    /// Whether an omitted value turned out to be needed.
    needs_all_values: bool,
}

#[derive(Default)]
struct Node {
    disk: Disk,
    is_up: bool,
    /// Whether the node is not a member: it has left or was never started. It is not required to converge.
    is_outside_store: bool,
    /// The offset of the node's clock.
    skew_ms: i64,
    /// The origin of the node's current run, assigned at its first write.
    origin: Option<Origin>,
    last_headers: [Option<Header>; MAX_NODES],
    scan: Option<Scan>,
    /// The candidate for the next GC horizon, which all members must cover before it is adopted.
    horizon_candidate: Option<Vector>,
    /// Records that no member's version vector covered at the last check.
    orphans: [Option<Record>; KEYS],
    /// An older copy of its directory.
    old_disk_copy: Option<Disk>,
    store: Option<Store>,
    old_store_copy: Option<Store>,
}

struct Write {
    key: usize,
    record: Record,
    /// The writes of this key that the writer had received or made.
    known_writes: Writes,
    /// The tombstones that some node had purged at the time of the write.
    purged_tombstones: Writes,
    /// Whether the write may be lost, because only a lost disk had it.
    may_be_lost: bool,
    /// Whether a resyncing node reintroduced the write to members that had no version of the key.
    is_resurrected: bool,
}

struct World {
    options: RunOptions,
    rng: SmallRng,
    /// The maximum number of nodes in this run.
    size: usize,
    now_ms: i64,
    nodes: Vec<Node>,
    network: Vec<Message>,
    is_link_cut: [[bool; MAX_NODES]; MAX_NODES],
    writes: Vec<Write>,
    /// Every version that was ever assigned a dot, including reissued versions, with its key.
    all_versions: Vec<(usize, Record)>,
    origin_count: u64,
    scan_count: u32,
    counts: Counts,
    /// Whether any node has started a full resync.
    has_resynced: bool,
    is_quiescent: bool,
    /// The number of writes that a node's index of local writes retains.
    index_capacity: usize,
    /// The first divergence between a real store and its model.
    divergence: Option<String>,
}

impl World {
    fn new(seed: u64, options: RunOptions) -> World {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (size, count) = match rng.random_range(0..8) {
            0 => (MAX_NODES, rng.random_range(USUAL_MAX_NODES..=MAX_NODES)),
            _ => (USUAL_MAX_NODES, rng.random_range(2..USUAL_MAX_NODES)),
        };
        let index_capacity = rng.random_range(2..10);
        let start_separately = options.faults == Faults::All && rng.random_range(0..4) == 0;
        let mut world = World {
            options,
            rng,
            size,
            now_ms: 2_000,
            nodes: (0..MAX_NODES)
                .map(|_| Node { is_outside_store: true, ..Node::default() })
                .collect(),
            network: Vec::new(),
            is_link_cut: [[false; MAX_NODES]; MAX_NODES],
            writes: Vec::new(),
            all_versions: Vec::new(),
            origin_count: 0,
            scan_count: 0,
            counts: Counts::new(),
            has_resynced: false,
            is_quiescent: false,
            index_capacity,
            divergence: None,
        };
        for (n, node) in world.nodes.iter_mut().enumerate().filter(|_| options.has_stores) {
            node.store = Some(Store::new(n.is_multiple_of(2)));
        }
        for n in 0..count {
            let skew_ms = world.random_skew();
            let node = &mut world.nodes[n];
            (node.is_up, node.is_outside_store, node.skew_ms) = (true, false, skew_ms);
            for m in (0..count).filter(|m| !start_separately || *m == n) {
                node.disk.members[m] = Member { count: 1, is_present: true };
            }
        }
        world
    }

    fn is_broken(&self, broken: BrokenRule) -> bool {
        self.options.broken == Some(broken)
    }

    fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    /// Chooses a clock offset. Writes are about 20 ms apart, so the offset may span many writes.
    fn random_skew(&mut self) -> i64 {
        let max = [20, 200, 2_000][self.below(3)];
        self.rng.random_range(-max / 2..max / 2)
    }

    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    /// Runs a step or a check on the node's real store, if it has one, and records any divergence.
    fn with_store(&mut self, n: usize, action: impl FnOnce(&mut Store) -> Result<(), String>) {
        let result = self.nodes[n].store.as_mut().map_or(Ok(()), action);
        if let Err(reason) = result {
            self.divergence.get_or_insert(format!("node {n}: {reason}"));
        }
    }

    fn trace(&self, message: impl FnOnce() -> String) {
        if self.options.prints_steps {
            println!("{}", message());
        }
    }

    fn clock(&self, n: usize) -> HybridTimestamp {
        HybridTimestamp::at_ms((self.now_ms + self.nodes[n].skew_ms).max(1) as u64)
    }

    fn send(&mut self, from: usize, to: usize, body: Body) {
        if self.network.len() < MAX_MESSAGES || self.is_quiescent {
            let disk = &self.nodes[from].disk;
            let header = Header {
                sync_state: disk.sync_state.clone(),
                is_resyncing: disk.resync_vector.is_some(),
                members: disk.members,
                clock: self.clock(from),
            };
            self.network.push(Message { from, to, header, body });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_converge_without_losing_writes() {
        for faults in [Faults::All, Faults::Kept, Faults::Calm] {
            for seed in 0..conure_harness::test_size(30, 150) {
                let result = run(seed, RunOptions { faults, ..RunOptions::default() });
                assert!(result.is_ok(), "{faults:?}, seed {seed}: {result:?}");
            }
        }
    }

    #[test]
    fn real_state_machine_matches_the_model() {
        for faults in [Faults::All, Faults::Kept, Faults::Calm] {
            for seed in 0..conure_harness::test_size(5, 40) {
                let result =
                    run(seed, RunOptions { faults, has_stores: true, ..RunOptions::default() });
                assert!(result.is_ok(), "{faults:?}, seed {seed}: {result:?}");
            }
        }
    }

    #[test]
    fn rare_cases_are_covered() {
        let mut counts = Counts::new();
        for seed in 0..300 {
            for (event, times) in
                run(seed, RunOptions::default()).expect("an invariant was violated")
            {
                *counts.entry(event).or_default() += times;
            }
        }
        for event in ["orphans", "resync abandoned", "reissued", "cloned", "rolled back"] {
            assert!(counts.contains_key(event), "{event}: {counts:?}");
        }
    }

    #[test]
    fn broken_rule_is_detected() {
        let options =
            RunOptions { broken: Some(BrokenRule::ArrivingWins), ..RunOptions::default() };
        assert!((0..200).any(|seed| run(seed, options).is_err()));
    }

    #[test]
    fn scripted_case_detects_premature_tombstone_gc() {
        let options = RunOptions {
            faults: Faults::Kept,
            broken: Some(BrokenRule::NoCut),
            ..RunOptions::default()
        };
        let mut failures =
            (0..10).filter_map(|run_number| run(run_number * SCRIPT_ONE_IN + 1, options).err());
        assert!(failures.any(|reason| reason.contains("which has reappeared")));
    }
}
