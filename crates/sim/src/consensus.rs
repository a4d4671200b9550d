//! The invariants of consensus, checked at each step of each incarnation.
//!
//! Clients notice a broken invariant only if further faults follow at the right moment. These checks need no such luck:
//!
//! * A term has one leader, and a node one vote in it.
//! * A vote and an acknowledged entry survive a restart.
//! * A leader counts only what that very incarnation has acknowledged to it, and finds no log regressed.
//! * A voter keeps its promise to a leader that serves lease reads, and no lease read follows the election of a later leader.
//! * Only the leader of a term confirms a read index for it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use conure_node::actors::raft::observer::{self, DelayPoint, Event, Observer};
use conuredb::types::NodeId;
use tokio::time::{Duration, Instant};

use crate::features::Choose;
use crate::operator::Operator;
use crate::report::Findings;
use crate::world::World;

/// A promise is sent in whole milliseconds, and openraft's timeouts are rounded down likewise.
const ROUNDING: Duration = Duration::from_millis(1);

/// Keeps the checks running until it is dropped. The nodes must all belong to one new cluster.
pub struct ConsensusChecks;

impl ConsensusChecks {
    pub fn start(operator: &Operator) -> ConsensusChecks {
        ConsensusChecks::observe(&operator.world, &operator.findings, operator.delays_tasks.clone())
    }

    fn observe(
        world: &World,
        findings: &Findings,
        delays_tasks: Rc<Cell<bool>>,
    ) -> ConsensusChecks {
        observer::set(Some(Box::new(Checker {
            world: world.clone(),
            findings: findings.clone(),
            delays_tasks,
            cluster: RefCell::default(),
        })));
        ConsensusChecks
    }
}

impl Drop for ConsensusChecks {
    fn drop(&mut self) {
        observer::set(None);
    }
}

struct Checker {
    world: World,
    findings: Findings,
    delays_tasks: Rc<Cell<bool>>,
    cluster: RefCell<Cluster>,
}

#[derive(Default)]
struct Cluster {
    nodes: BTreeMap<NodeId, Incarnation>,
    /// By term.
    leaders: BTreeMap<u64, Leader>,
}

struct Leader {
    id: NodeId,
    may_hold_lease: bool,
}

/// The votes, acknowledgements and promises of an incarnation, by term.
#[derive(Default)]
struct Incarnation {
    has_lease_reads: bool,
    votes: BTreeMap<u64, NodeId>,
    acknowledged: BTreeMap<u64, u64>,
    promises: BTreeMap<u64, Instant>,
}

impl Observer for Checker {
    fn observe(&self, node: NodeId, event: Event) {
        if let Err(problem) = self.cluster.borrow_mut().check(node, event) {
            self.findings.violation(&self.world, format!("{problem}: {event:?} on {node:016x}"));
        }
    }

    fn delay(&self, point: DelayPoint) -> Option<Duration> {
        let one_in = if point == DelayPoint::Takeover { 2 } else { 3 };
        let is_delayed = self.delays_tasks.get() && self.world.random.one_in(one_in);
        is_delayed.then(|| Duration::from_millis(self.world.random.below(500)))
    }
}

impl Cluster {
    fn check(&mut self, id: NodeId, event: Event) -> Result<(), &'static str> {
        // The leases of a leader end with its process, whether or not the next one runs Raft.
        if matches!(event, Event::Started { .. } | Event::StartedWithoutRaft) {
            let own_terms = self.leaders.values_mut().filter(|leader| leader.id == id);
            own_terms.for_each(|leader| leader.may_hold_lease = false);
        }
        let node = self.nodes.entry(id).or_default();
        let require = |holds: bool, problem| if holds { Ok(()) } else { Err(problem) };
        match event {
            Event::Started { term, last_index, has_lease_reads } => {
                node.has_lease_reads = has_lease_reads;
                let known_term = node.votes.keys().chain(node.acknowledged.keys()).max();
                require(known_term <= Some(&term), "a restart lost a vote")?;
                // Only a later leader can have truncated the log.
                require(
                    node.acknowledged.get(&term).copied() <= last_index,
                    "a restart lost an acknowledged entry",
                )?;
            }
            Event::StartedWithoutRaft => {}
            Event::Acknowledged { term, index } => {
                let highest = node.acknowledged.entry(term).or_default();
                *highest = index.max(*highest);
            }
            Event::Promised { term, until } => drop(node.promises.insert(term, until - ROUNDING)),
            // A request may arrive after its election is decided.
            Event::Voted { term, candidate }
                if self.leaders.get(&term).is_some_and(|it| it.id == candidate) => {}
            Event::Voted { term, candidate } => {
                require(
                    *node.votes.entry(term).or_insert(candidate) == candidate,
                    "a node voted twice",
                )?;
                // A later leader proves that the leases of earlier terms have ended.
                if let Some((led, leader)) =
                    self.leaders.last_key_value().filter(|(led, _)| **led < term)
                {
                    let is_bound =
                        node.promises.get(led).is_some_and(|until| Instant::now() < *until);
                    require(
                        !is_bound || !leader.may_hold_lease || candidate == leader.id,
                        "a voter broke its promise",
                    )?;
                }
            }
            Event::Led { term } => {
                let leader = Leader { id, may_hold_lease: node.has_lease_reads };
                require(
                    self.leaders.entry(term).or_insert(leader).id == id,
                    "a term has two leaders",
                )?;
            }
            Event::Counted { term, peer, index } => {
                let acknowledged =
                    self.nodes.get(&peer).and_then(|peer| peer.acknowledged.get(&term));
                require(
                    Some(&index) <= acknowledged,
                    "a leader counted an entry that was not acknowledged",
                )?;
            }
            Event::FoundRegression { .. } => return Err("a log has regressed without a rollback"),
            Event::HandedOver { term } => {
                self.leaders.insert(term, Leader { id, may_hold_lease: false });
            }
            Event::ConfirmedRead { term } => {
                let is_leader = self.leaders.get(&term).is_none_or(|leader| leader.id == id);
                require(is_leader, "a follower confirmed a read index")?;
            }
            Event::LeaseRead { term } => {
                require(
                    self.leaders.range(term + 1..).next().is_none(),
                    "a lease overlaps a later leader",
                )?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use conure_node::actors::node::NodeOptions;
    use conure_node::actors::raft::context::RaftTiming;
    use conure_storage::storage::disk::Disk;
    use tokio::time::sleep;

    use super::*;
    use crate::client;
    use crate::environment::{options, with_default_timeouts};

    fn slow_options(name: &str, seeds: &[&str]) -> NodeOptions {
        let defaults = options(name, seeds);
        NodeOptions { timing: with_default_timeouts(defaults.timing), ..defaults }
    }

    /// The new process tells the voters that it serves no lease reads, and the old one can serve none either.
    #[test]
    fn promise_ends_when_the_leader_restarts_without_its_log() {
        World::run(1, async |world| {
            let findings = Findings::default();
            let _checks = ConsensusChecks::observe(&world, &findings, Rc::default());
            world.try_start("n1", slow_options("n1", &[])).await.unwrap();
            for name in ["n2", "n3"] {
                world.try_start(name, slow_options(name, &["n1"])).await.unwrap();
            }
            client::wait_for_voters(&world, &["n1", "n2", "n3"], 3).await;
            sleep(Duration::from_secs(5)).await;
            assert!(world.is_leader("n1"));

            world.kill("n1");
            let killed_at = Instant::now();
            for disk in world.disks("n1") {
                for name in disk.list().unwrap().iter().filter(|name| name.ends_with(".seg")) {
                    disk.remove(name).unwrap();
                }
            }
            let options = slow_options("n1", &["n2"]);
            let timing = RaftTiming { lease_clock_drift: None, ..options.timing };
            world.try_start("n1", NodeOptions { timing, ..options }).await.unwrap();
            // Its connections prompt the voters to ask it about lease reads.
            sleep(timing.election_timeout_min * 6 / 10).await;
            world.crash("n1");

            while !world.is_leader("n2") && !world.is_leader("n3") {
                sleep(Duration::from_millis(1)).await;
            }
            let promise = timing.election_timeout_min - timing.heartbeat_interval;
            assert!(killed_at.elapsed() < promise, "elected after {:?}", killed_at.elapsed());
            assert_eq!(findings.into_report(1, 0).violations, Vec::<String>::new());
        });
    }
}
