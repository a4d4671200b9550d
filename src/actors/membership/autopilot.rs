//! The autopilot: membership changes that the leader makes automatically.
//!
//! It promotes learners that have caught up. Optionally, it removes members that have been unresponsive for a long time
//! ([`Rules::remove_dead_after`]) and keeps the number of voters odd ([`Rules::odd_voters`]), since an even number
//! needs a larger quorum without tolerating more failures.
//!
//! The leader's failure detection is only advisory. It triggers a proposal, which the current voters must commit
//! through the log, so a partitioned leader cannot remove anyone. Three rules protect the cluster:
//!
//! * A removal or demotion leaves at least three voters.
//! * The change passes the quorum check (`quorum`). Heartbeats only select it.
//! * Changes are made one at a time, and the cluster is evaluated again before each.
//!
//! As with `POST /remove`, the removal is permanent. A removed member that comes back must be added again by an
//! operator.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::{CHANGE_TIMEOUT, Shared};
use crate::actors::messages::Member;
use crate::actors::raft::members::admin::{MemberChange, Peer};
use crate::actors::raft::survey::{self, Survey};
use crate::actors::raft::voters::majority_of;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::NodeId;

/// The maximum lag, in entries, at which a learner is promoted.
pub(super) const MAX_PROMOTION_LAG: u64 = survey::MAX_LAG;

/// The minimum number of voters after a removal or demotion. With fewer, one more failure would stop the cluster.
const MIN_VOTERS: usize = 3;

/// The number of failed requests to connect back to the leader after which a learner is reported in the log.
const WARN_AFTER_ATTEMPTS: u32 = 2;

/// The optional automatic membership changes. Learners are always promoted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rules {
    /// The time without a response after which a member is removed; `None` disables removal.
    pub remove_dead_after: Option<Duration>,
    /// Whether to keep the number of voters odd: learners are promoted in pairs, and a surplus voter is demoted to a
    /// learner that awaits promotion.
    pub odd_voters: bool,
    /// Whether a node with corrupt data requests its own replacement. See `super::replacement`.
    pub replace_damaged: bool,
    /// Whether a removed node rejoins after a restart. See `super::rejoin`.
    pub rejoins: bool,
}

/// A membership change chosen by the autopilot.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Promote(BTreeSet<NodeId>),
    /// Turns a voter into a learner that awaits promotion.
    Demote(NodeId),
    Remove(NodeId),
}

impl Shared {
    /// Returns whether a member has lost its disk and runs with another cluster. It would take its removal for an operator's
    /// decision to keep both, and serve again.
    async fn has_founded_other_cluster(&self, member: &Member) -> bool {
        let Ok(info) = self.admin.fetch_peer_info(&member.raft_addr).await else { return false };
        info.name == member.name
            && info.cluster_id.is_some()
            && info.cluster_id != (self.info)().cluster_id
    }

    /// Makes the next change, if one is needed and no other is in progress.
    pub(super) async fn run_autopilot(&self) {
        self.prompt_learners_to_connect().await;
        let serving = self.serving_learners().await;
        let mut peers = self.monitor.peers(&self.admin);
        let learners = peers.iter_mut().filter(|peer| !peer.member.voter);
        for peer in learners.filter(|peer| !serving.contains(&peer.member.node_id)) {
            peer.lag = None;
        }
        let step = loop {
            let Some(step) = next_step(&peers, self.rules, self.admin.response_timeout()) else {
                return;
            };
            let dead = peers.iter_mut().find(|it| step == Step::Remove(it.member.node_id));
            match dead {
                Some(peer) if self.has_founded_other_cluster(&peer.member).await => {
                    peer.silent_for = self.rules.remove_dead_after.unwrap_or_default();
                }
                _ => break step,
            }
        };
        let Ok(_guard) = self.change_lock.try_lock() else { return };
        let (change, ids, event) = match step {
            Step::Promote(ids) => {
                (MemberChange::Promote(ids.clone()), ids, "promoted to voter after catching up")
            }
            Step::Demote(id) => {
                let event = "demoted to learner to keep the number of voters odd";
                (MemberChange::Demote(id), BTreeSet::from([id]), event)
            }
            Step::Remove(id) => {
                let event = "removed after being unreachable for too long";
                (MemberChange::Remove(id), BTreeSet::from([id]), event)
            }
        };
        let names: Vec<&str> = peers
            .iter()
            .filter(|peer| ids.contains(&peer.member.node_id))
            .map(|peer| peer.member.name.as_str())
            .collect();
        if !planted(PlantedBug::LearnerStageSkipped)
            && let Err(missed) = self.check_quorum(&change, None, Instant::now()).await
        {
            return log::debug!(
                "automatic membership change for {} waits for {missed}",
                names.join(", ")
            );
        }
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let removed = peers
            .iter()
            .find(|it| matches!(change, MemberChange::Remove(id) if id == it.member.node_id));
        let changed = match removed {
            Some(peer) => self.remove_permanently(&peer.member, deadline).await,
            None => self.admin.change(change, deadline).await,
        };
        match changed {
            Ok(()) => log::info!("{event}: {}", names.join(", ")),
            Err(error) => log::warn!(
                "automatic membership change for {} failed, will retry: {error}",
                names.join(", ")
            ),
        }
    }

    /// Returns the learners whose log has caught up, and which report that their store has too. They are asked only if a promotion
    /// is due.
    async fn serving_learners(&self) -> BTreeSet<NodeId> {
        let (peers, timeout) = (self.monitor.peers(&self.admin), self.admin.response_timeout());
        if !matches!(next_step(&peers, self.rules, timeout), Some(Step::Promote(_))) {
            return BTreeSet::new();
        }
        let ready = peers.iter().filter(|peer| is_ready(peer, timeout));
        let mut ids: BTreeSet<NodeId> = ready.map(|peer| peer.member.node_id).collect();
        if planted(PlantedBug::LearnerStageSkipped) {
            return ids;
        }
        let have_answered = |survey: &Survey| ids.iter().all(|id| survey.answers.contains_key(id));
        let survey = self.admin.survey(have_answered).await;
        ids.retain(|&id| match survey.report(id) {
            Some(report) => !report.is_behind || report.not_ready.is_empty(),
            None => survey.has_responded(id),
        });
        ids
    }

    /// Prompts learners that are otherwise ready for promotion to connect to this leader. A voter that cannot reach its
    /// leader cannot serve clients, yet would be relied on when another voter fails.
    async fn prompt_learners_to_connect(&self) {
        let response_timeout = self.admin.response_timeout();
        for peer in self.monitor.peers(&self.admin) {
            if peer.calls || !is_ready(&Peer { calls: true, ..peer.clone() }, response_timeout) {
                continue;
            }
            let Some(attempts) = self.monitor.begin_connect_back(peer.member.node_id) else {
                continue;
            };
            // Do not warn after the first attempt: the learner may not know the leader yet.
            if !self.admin.prompt_to_connect(&peer.member).await && attempts == WARN_AFTER_ATTEMPTS
            {
                log::warn!(
                    "not promoting {} to voter: it cannot reach this node at {}. Set raft_advertise_addr on \
                     this node to an address that the other nodes can reach",
                    peer.member.name,
                    (self.info)().raft_addr
                );
            }
        }
    }

    /// Returns whether a learner is ready but must wait for a second learner, because [`Rules::odd_voters`] promotes
    /// them in pairs.
    pub(super) fn awaits_second_learner(&self, node_id: NodeId) -> bool {
        let peers = self.monitor.peers(&self.admin);
        let response_timeout = self.admin.response_timeout();
        let is_ready =
            |peer: &Peer| peer.member.node_id == node_id && is_ready(peer, response_timeout);
        peers.iter().any(is_ready) && next_step(&peers, self.rules, response_timeout).is_none()
    }
}

/// Returns whether a learner is meant to vote, has caught up, is responsive and can reach this leader.
fn is_ready(peer: &Peer, response_timeout: Duration) -> bool {
    let has_caught_up = peer.lag.is_some_and(|lag| lag <= MAX_PROMOTION_LAG);
    !peer.member.voter
        && peer.wants_vote
        && peer.member.reservation().is_none()
        && (planted(PlantedBug::LearnerStageSkipped)
            || (has_caught_up && peer.calls && peer.silent_for <= response_timeout))
}

/// Chooses the next change. A member counts as responsive if it has responded within `response_timeout`.
fn next_step(peers: &[Peer], rules: Rules, response_timeout: Duration) -> Option<Step> {
    let voters: Vec<&Peer> = peers.iter().filter(|peer| peer.member.voter).collect();
    let mut ready: Vec<&Peer> =
        peers.iter().filter(|peer| is_ready(peer, response_timeout)).collect();
    ready.sort_by_key(|peer| peer.lag);
    let is_dead =
        |peer: &Peer| rules.remove_dead_after.is_some_and(|after| peer.silent_for > after);
    let can_spare = |target: &Peer| {
        let remaining_voters =
            || voters.iter().filter(|voter| voter.member.node_id != target.member.node_id);
        let responsive =
            remaining_voters().filter(|voter| voter.silent_for <= response_timeout).count();
        let count = remaining_voters().count();
        count >= MIN_VOTERS && responsive >= majority_of(count)
    };

    let dead_learner = peers.iter().find(|peer| !peer.member.voter && is_dead(peer));
    let dead_voter = voters.iter().find(|voter| is_dead(voter));
    let removable = dead_voter.filter(|voter| can_spare(voter));
    if let Some(target) = dead_learner.or(removable.copied()) {
        return Some(Step::Remove(target.member.node_id));
    }

    let promotion_count = match rules.odd_voters {
        false => ready.len(),
        // Promote one learner if that makes the number odd, plus as many pairs as are ready.
        true => {
            let needed_for_odd = 1 - voters.len() % 2;
            if ready.len() < needed_for_odd {
                0
            } else {
                ready.len() - (ready.len() - needed_for_odd) % 2
            }
        }
    };
    // Allow an even number temporarily, to replace a dead voter that cannot be removed yet.
    let replacements = usize::from(dead_voter.is_some() && voters.len() == MIN_VOTERS);
    let promotion_count = promotion_count.max(replacements.min(ready.len()));
    if promotion_count > 0 {
        let ids = ready[..promotion_count].iter().map(|peer| peer.member.node_id).collect();
        return Some(Step::Promote(ids));
    }

    if rules.odd_voters && voters.len().is_multiple_of(2) {
        let others = voters.iter().filter(|voter| !voter.leads && can_spare(voter));
        // A new leader does not know the lag of a voter that has never responded to it, such as its failed predecessor.
        let weakest = others.max_by_key(|voter| {
            (voter.silent_for > response_timeout, voter.lag.unwrap_or(u64::MAX))
        });
        return weakest.map(|voter| Step::Demote(voter.member.node_id));
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::actors::messages::Member;

    pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
    const DEAD_AFTER: Duration = Duration::from_mins(1);
    const REMOVES: Rules = Rules {
        remove_dead_after: Some(DEAD_AFTER),
        odd_voters: false,
        replace_damaged: false,
        rejoins: false,
    };
    const ODD: Rules = Rules { remove_dead_after: None, odd_voters: true, ..REMOVES };
    const BOTH: Rules = Rules { odd_voters: true, ..REMOVES };

    /// Builds a cluster from one letter per member. Voters: `L` leader, `v` responsive, `s` unresponsive, `d` dead, `l`
    /// lagging. Learners: `r` ready, `n` lagging, `u` unable to reach the leader, `x` dead.
    pub(crate) fn peers(cluster: &str) -> Vec<Peer> {
        let peer = |(number, kind): (usize, char)| Peer {
            member: Member {
                node_id: number as NodeId,
                name: format!("n{number}"),
                raft_addr: String::new(),
                http_addr: String::new(),
                voter: "Lvsdl".contains(kind),
            },
            leads: kind == 'L',
            wants_vote: true,
            calls: kind != 'u',
            lag: Some(if "nl".contains(kind) { MAX_PROMOTION_LAG + 1 } else { number as u64 }),
            silent_for: match kind {
                's' => RESPONSE_TIMEOUT * 2,
                'd' | 'x' => DEAD_AFTER * 2,
                _ => Duration::ZERO,
            },
        };
        cluster.chars().enumerate().map(peer).collect()
    }

    fn step(cluster: &str, rules: Rules) -> Option<Step> {
        next_step(&peers(cluster), rules, RESPONSE_TIMEOUT)
    }

    fn promote<const N: usize>(ids: [NodeId; N]) -> Option<Step> {
        Some(Step::Promote(BTreeSet::from(ids)))
    }

    #[test]
    fn learners_are_promoted_when_they_have_caught_up() {
        assert_eq!(step("Lr", Rules::default()), promote([1]));
        assert_eq!(step("Lnrr", Rules::default()), promote([2, 3]));
        assert_eq!(step("Ln", Rules::default()), None);
        assert_eq!(step("Lu", Rules::default()), None);
        assert_eq!(step("Lur", Rules::default()), promote([2]));
    }

    #[test]
    fn removal_and_demotion_are_off_by_default() {
        assert_eq!(step("Lvvddx", Rules::default()), None);
        assert_eq!(step("Lvvv", Rules::default()), None);
    }

    #[test]
    fn dead_members_are_removed_if_a_responsive_quorum_remains() {
        assert_eq!(step("Lvvd", REMOVES), Some(Step::Remove(3)));
        assert_eq!(step("Lvvdd", REMOVES), Some(Step::Remove(3)));
        assert_eq!(step("Lvd", REMOVES), None, "only two voters would remain");
        assert_eq!(step("Lsssd", REMOVES), None, "only one of four would be responsive");
        assert_eq!(step("Lvssd", REMOVES), None, "two of four are not a quorum");
        assert_eq!(step("Lvx", REMOVES), Some(Step::Remove(2)), "a learner can always be removed");
        assert_eq!(step("Lvss", REMOVES), None, "not unreachable for long enough");
    }

    #[test]
    fn learner_replaces_a_dead_voter_that_cannot_be_removed_yet() {
        for rules in [REMOVES, BOTH] {
            assert_eq!(step("Lvdr", rules), promote([3]));
            assert_eq!(step("Lvdv", rules), Some(Step::Remove(2)));
            assert_eq!(step("Lvdn", rules), None);
        }
    }

    #[test]
    fn the_number_of_voters_is_kept_odd() {
        assert_eq!(step("Lr", ODD), None, "two voters tolerate no more failures than one");
        assert_eq!(step("Lrr", ODD), promote([1, 2]));
        assert_eq!(step("Lrrr", ODD), promote([1, 2]));
        assert_eq!(step("Lvr", ODD), promote([2]));
        assert_eq!(step("Lvvr", ODD), None);
        assert_eq!(step("Lvvv", ODD), Some(Step::Demote(3)));
        assert_eq!(step("Lvsv", ODD), Some(Step::Demote(2)));
        assert_eq!(step("Lv", ODD), None, "never below three");
        assert_eq!(step("Lvvvv", ODD), None);
    }

    #[test]
    fn new_leader_demotes_the_voter_that_has_not_responded_to_it() {
        let mut peers = peers("Lvvv");
        peers[1].lag = None;
        assert_eq!(next_step(&peers, ODD, RESPONSE_TIMEOUT), Some(Step::Demote(1)));
    }
}
