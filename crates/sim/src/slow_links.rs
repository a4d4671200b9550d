//! Slow links, and the check for needless elections.
//!
//! With the feature `slow_links`, some or all machines are 100 or 300 ms apart, and the nodes have the default timeouts of a real
//! node. In every run, a healthy cluster must keep its leader while it is idle. With the default timeouts it must also
//! keep it through a short stall of the leader's network.

use std::time::Duration;

use tokio::time::sleep;

use super::client::status;
use super::environment::{options, with_default_timeouts};
use super::operator::Operator;
use super::world::World;
use conure_node::actors::raft::context::RaftTiming;

const ROUND_TRIPS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(300)];

/// The longest stall of the leader's network that the default timeouts tolerate.
const MAX_STALL_MS: u64 = 500;

/// The factor by which the run's deadlines grow with slow links and the longer timeouts.
const DEADLINE_FACTOR: u32 = 4;

/// Chooses the distances between the machines of a run: all apart, or one apart from the others.
pub fn choose_distances(world: &World, names: &[String]) {
    let round_trip = ROUND_TRIPS[world.random.below(2) as usize];
    let one = world.random.below(names.len() as u64) as usize;
    let distant = if world.random.below(3) == 0 { &names[one..=one] } else { names };
    world.trace(format_args!("{distant:?} are {round_trip:?} away from the other machines"));
    for name in distant {
        for other in names.iter().filter(|other| *other != name) {
            world.network.set_round_trip(name, other, round_trip);
        }
    }
}

/// Gives a node the default timeouts if this run has slow links.
pub fn adjust_timing(world: &World, timing: RaftTiming) -> RaftTiming {
    if has_slow_links(world) { with_default_timeouts(timing) } else { timing }
}

/// Chooses the timeouts for one start of a node. Without slow links, they are longer than the other nodes' at times, as
/// while an operator changes them node by node.
pub fn choose_timing(world: &World, timing: RaftTiming) -> RaftTiming {
    if has_slow_links(world) || world.random.below(4) != 0 {
        return adjust_timing(world, timing);
    }
    let factor = 2 + world.random.below(2) as u32;
    RaftTiming {
        election_timeout_min: timing.election_timeout_min * factor,
        election_timeout_max: timing.election_timeout_max * factor,
        lease_clock_drift: timing.lease_clock_drift.map(|drift| drift * factor),
        ..timing
    }
}

/// Extends a deadline if this run has slow links.
pub fn adjust_deadline(world: &World, timeout: Duration) -> Duration {
    if has_slow_links(world) { timeout * DEADLINE_FACTOR } else { timeout }
}

/// Requires that a healthy cluster holds no election while it is idle.
pub async fn check_leader_is_stable(operator: &Operator) {
    let (world, names) = (&operator.world, operator.names());
    let before = terms(operator).await;
    if has_slow_links(world)
        && let Some(leader) = names.iter().find(|name| world.is_leader(name))
    {
        operator.findings.record_fault("leader_stalled_on_slow_links");
        operator.isolate(leader, &names);
        sleep(Duration::from_millis(world.random.below(MAX_STALL_MS + 1))).await;
        world.network.heal();
    }
    // A leader whose heartbeats fail loses its lease, and a follower then waits for its lease and its own timeout.
    let timing = adjust_timing(world, options(&names[0], &[]).timing);
    sleep(timing.election_timeout_max * 3).await;
    let after = terms(operator).await;
    if after != before {
        let message = format!("needless election: the terms changed from {before:?} to {after:?}");
        operator.findings.violation(world, message);
    }
}

fn has_slow_links(world: &World) -> bool {
    !world.network.longest_round_trip().is_zero()
}

async fn terms(operator: &Operator) -> Vec<Option<u64>> {
    let mut terms = Vec::new();
    for name in operator.names() {
        terms.push(status(&operator.world, &name).await.map(|status| status.term));
    }
    terms
}
