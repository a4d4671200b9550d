//! The policy that decides whether this node is fit to lead. It alone switches elections on and off, and hands over because of
//! a disk or a link.
//!
//! * A leader hands over to a voter that is fitter than itself. Leadership thus does not circulate if all disks are full.
//! * A leader that commits nothing hands over to a voter that has just sent as much to a quorum, in a fraction of the time.
//!   Leadership thus does not circulate if all links are slow or faulty.
//! * A stalled node campaigns only if no other member wins an election, since it may have entries that they lack.
//! * A node that has just started first searches for a successor of its cluster, for members with newer data, and for a node of which it
//!   is a clone. It also waits until any promise from before its restart has expired. Two old members that are close to each other
//!   could otherwise elect a leader before a distant successor has answered. The last leader has promised nothing, so it
//!   campaigns right after that search.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::{
    best_successor, log_stall, step_aside, takeover, time_since_response, transfer_leadership,
};
use crate::actors::messages::Member;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::conditions::Obstacle;
use crate::actors::raft::context::{Context, peer_progress};
use crate::actors::raft::link_test::{self, MIN_TEST_BYTES};
use crate::actors::raft::read::quorum::stored_vote;
use crate::actors::raft::voters::Voters;
use crate::knobs;
use crate::types::NodeId;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The first pause between the pre-votes of a restarted leader, whose voters may still be starting. Each is half as long again.
const FIRST_CAMPAIGN_PAUSE: Duration = Duration::from_millis(20);

/// The pause after a search for a successor with better links. A slow leader waits longer, because its tests are large.
const BLOCKED_TEST_INTERVAL: Duration = Duration::from_secs(2);
const SLOW_TEST_INTERVAL: Duration = Duration::from_secs(30);

/// The factor by which a successor's links must be faster. Equal links can differ by two, because a leader sends to one more member.
const MIN_SPEEDUP: u32 = 4;

/// The most entries that the successor of a full leader may be missing. It cannot be elected before it has them.
const MAX_SUCCESSOR_LAG: u64 = 16;

/// The fitness of a node for leadership, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    /// Its log or its store hangs (`log_stall`, `apply_stall`).
    Stalled,
    /// Its disk is full, so it would refuse the puts of the whole cluster ([`crate::actors::space`]).
    Full,
    Fit,
}

impl Fitness {
    pub(crate) fn own(context: &Context) -> Fitness {
        let (stalls, is_full) = (&context.stalls, context.is_full());
        // The log of a full disk may be waiting for space.
        Fitness::new(stalls.own().is_some() || log_stall::is_stalled(context) && !is_full, is_full)
    }

    pub(crate) fn of_member(context: &Context, id: NodeId) -> Fitness {
        Fitness::new(context.conditions.is_stalled(id), context.full_members().contains(&id))
    }

    fn new(is_stalled: bool, is_full: bool) -> Fitness {
        match (is_stalled, is_full) {
            (true, _) => Fitness::Stalled,
            (false, true) => Fitness::Full,
            (false, false) => Fitness::Fit,
        }
    }

    /// Returns whether a leader hands over. One that is only full still serves, so it waits until the successor `is_prepared`.
    fn yields_to(self, successor: Fitness, is_prepared: bool) -> bool {
        self < successor && (self == Fitness::Stalled || is_prepared)
    }
}

/// Applies the policy until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let members = context.members().members;
    let (has_successor, (), ()) = tokio::join!(
        biased;
        context.find_successor(members.clone()),
        context.compare_histories(&members),
        wait_while_original_runs(&context, &members)
    );
    if has_successor {
        return;
    }
    let spawner = &context.peers.dialer().spawner;
    if !raft.voter_ids().eq([context.own_id()]) {
        spawner.spawn(campaign_as_last_leader(context.clone(), raft.clone()));
    } else if raft.trigger().elect(false).await.is_err() {
        log::warn!("failed to start an election: Raft has stopped");
    }
    spawner.spawn(takeover::run(context.clone(), raft.clone()));
    sleep(context.remaining_restart_promise()).await;
    let (mut leader_seen_at, mut is_enabled) = (Instant::now(), false);
    let mut next_link_test = Instant::now();
    while context.is_running(&raft) {
        let fitness = Fitness::own(&context);
        if fitness != Fitness::Stalled || context.leader(&raft).is_some() {
            leader_seen_at = Instant::now();
        }
        let may_campaign = fitness != Fitness::Stalled
            || leader_seen_at.elapsed() > context.timing.contact_timeout();
        if std::mem::replace(&mut is_enabled, may_campaign) != may_campaign {
            raft.runtime_config().elect(may_campaign);
        }
        // A KVS node is the only member of its Raft cluster.
        if context.is_eventual() && is_enabled {
            return;
        }
        let obstacle = context.obstacle(&raft.metrics().borrow_watched());
        if fitness != Fitness::Fit && context.leads(&raft) {
            hand_over(&context, &raft, fitness).await;
        }
        if let Some(obstacle) = obstacle
            && context.leads(&raft)
            && Instant::now() >= next_link_test
        {
            Box::pin(hand_over_to_better_links(&context, &raft, obstacle)).await;
            let is_blocked = obstacle == Obstacle::Blocked;
            next_link_test = Instant::now()
                + if is_blocked { BLOCKED_TEST_INTERVAL } else { SLOW_TEST_INTERVAL };
        }
        context.next_tick(CHECK_INTERVAL).await;
    }
}

/// Keeps a clone from campaigning in the name of its original, until the membership actor stops it.
async fn wait_while_original_runs(context: &Context, members: &[Member]) {
    let (own_id, address) = (context.own_id(), (context.peers.dialer().info)().raft_addr);
    let moved = members.iter().find(|it| it.node_id == own_id && it.raft_addr != address);
    while let Some(own) =
        moved.filter(|it| !it.raft_addr.is_empty() && members.len() > 1 && context.takes_part())
        && context.is_running_at(own_id, &own.raft_addr).await
    {
        sleep(CHECK_INTERVAL).await;
    }
}

/// Campaigns without waiting for the election timer if this node led or campaigned until its restart. The voters of another leader
/// refuse the pre-vote, so that leader is not disturbed.
async fn campaign_as_last_leader(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let own_vote =
        stored_vote(&context).filter(|vote| vote.leader_id.voted_for == context.own_id());
    let mut pause = FIRST_CAMPAIGN_PAUSE;
    while pause < context.timing.election_timeout_min / 2
        && own_vote.is_some()
        && stored_vote(&context) == own_vote
        && Fitness::own(&context) == Fitness::Fit
        && raft.trigger().elect(true).await.is_ok()
    {
        knobs::probe("last_leader_campaigned_at_start");
        sleep(pause).await;
        pause += pause / 2;
    }
}

async fn hand_over(context: &Context, raft: &RaftHandle, own: Fitness) {
    let Some(successor) = best_successor(context, raft, &[]) else { return };
    // A new leader first waits for the followers to report their disks.
    let knows_disks = context.led_for() >= context.timing.election_timeout_min;
    let progress =
        peer_progress(&raft.metrics().borrow_watched(), std::slice::from_ref(&successor));
    let has_caught_up = progress.values().any(|peer| peer.lag <= MAX_SUCCESSOR_LAG);
    if own.yields_to(Fitness::of_member(context, successor.node_id), knows_disks && has_caught_up) {
        let condition = if own == Fitness::Full { "is full" } else { "has stalled" };
        log::warn!("the leader's disk {condition}; transferring leadership to {}", successor.name);
        step_aside(context, raft, &[], Instant::now() + context.timing.contact_timeout()).await;
    }
}

/// Hands over to a voter that could commit without this node, whose longer log keeps it from voting.
async fn hand_over_to_better_links(context: &Context, raft: &RaftHandle, obstacle: Obstacle) {
    let Some(successor) = find_better_links(context, raft, obstacle).await else { return };
    if context.obstacle(&raft.metrics().borrow_watched()).is_none() {
        return;
    }
    knobs::probe("leader_handed_over_to_better_links");
    let cause = match obstacle {
        Obstacle::Blocked => {
            "reach no quorum, although its heartbeats do; check the MTU of its links"
        }
        Obstacle::Slow { .. } => "reach a quorum too slowly; check the bandwidth of its links",
    };
    log::warn!(
        "this leader's entries {cause}. It hands over, because {} has better ones",
        successor.name
    );
    // The successor lacks entries, so it does not campaign at once. The election that follows may choose another voter.
    let deadline = Instant::now() + context.timing.contact_timeout();
    if let Err(error) = transfer_leadership(context, raft, &successor, deadline).await {
        log::info!("{error}");
    }
}

async fn find_better_links(
    context: &Context,
    raft: &RaftHandle,
    obstacle: Obstacle,
) -> Option<Member> {
    let metrics = raft.metrics().borrow_watched().clone();
    let mut fit = context.members().members;
    fit.retain(|&Member { node_id, voter, .. }| {
        voter
            && node_id != metrics.id
            && Fitness::of_member(context, node_id) == Fitness::Fit
            && time_since_response(context, &metrics, node_id)
                <= context.timing.transfer_target_timeout()
    });
    let is_fit = |id| fit.iter().any(|member| member.node_id == id);
    let voters = Voters::of(&metrics.membership_config);
    let len_bytes = match obstacle {
        Obstacle::Slow { len_bytes } => len_bytes.max(MIN_TEST_BYTES as u64),
        Obstacle::Blocked => MIN_TEST_BYTES as u64,
    };
    for candidate in fit.iter().filter(|_| voters.has_quorum(is_fit)) {
        let reached =
            link_test::request(context, candidate, len_bytes, context.stuck_time() / MIN_SPEEDUP)
                .await;
        if voters.has_quorum(|id| is_fit(id) && (id == candidate.node_id || reached.contains(&id)))
        {
            return Some(candidate.clone());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::Fitness::{Fit, Full, Stalled};

    #[test]
    fn leader_yields_only_to_a_fitter_voter() {
        let all = [Stalled, Full, Fit];
        let table = |is_prepared| all.map(|own| all.map(|other| own.yields_to(other, is_prepared)));
        assert_eq!(table(true), [[false, true, true], [false, false, true], [false; 3]]);
        assert_eq!(table(false), [[false, true, true], [false; 3], [false; 3]]);
    }
}
