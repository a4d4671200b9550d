//! Requests from a node that no leader will contact: to join a cluster, or to announce a new address.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::Recipient;
use tokio::time::{Instant, sleep};

use super::contact::Contact;
use super::{ANNOUNCE_RETRY_DELAY, Shared, TICK, join_request};
use crate::actors::messages::Member;
use crate::actors::raft::members::bootstrap::BootstrapCluster;
use crate::actors::raft::types::has_quorum_without;
use crate::sync::Mutex;
use crate::types::AskedBy;

/// The maximum number of addresses whose last result is remembered. A host name may keep resolving to new addresses.
const MAX_LOGGED_SEEDS: usize = 1_024;

/// The time after startup in which it is normal that other nodes are not running yet or have no leader.
const STARTUP_PERIOD: Duration = Duration::from_secs(5);

/// The announcement of a new address to a known leader.
#[derive(Default)]
pub(super) struct Announcer {
    /// The earliest time at which to retry a failed announcement.
    retry_at: Option<Instant>,
}

/// The last logged result for each seed, used to suppress repeated log lines.
#[derive(Default)]
pub(super) struct SeedLog(Mutex<BTreeMap<String, (log::Level, String)>>);

/// Sends a join request to each seed in turn until one succeeds. Returns whether another round is needed.
///
/// A member that has moved announces its new address in the same way, to the seeds and then to the other members. If
/// there is no leader, the recipients record the address themselves.
///
/// A removed node sends nothing unless it is configured to rejoin ([`super::rejoin`]); otherwise an operator must
/// add it again. A request may succeed although its response is lost, so it is cancelled as soon as this node sees that
/// it is no longer needed.
pub(super) async fn contact_seeds(shared: Shared, bootstrap: Recipient<BootstrapCluster>) -> bool {
    let info = (shared.info)();
    let own = [Contact::Peer(info.raft_addr), Contact::Http(info.http_addr)];
    if !shared.needs_to_contact_seeds() {
        return false;
    }
    let addresses = tokio::select! {
        biased;
        () = shared.wait_until_contact_is_unneeded() => return false,
        addresses = shared.find_cluster( &bootstrap) => addresses,
    };
    let has_moved = !shared.needs_to_join();
    for seed in addresses.into_iter().chain(shared.members_to_ask()) {
        if has_moved && own.contains(&seed) {
            continue; // all members may share one seed list
        }
        // Choose the initiator only now: this node may have become a new incarnation while it waited for other nodes.
        // An address announcement is `AskedBy::Node` even if this node is corrupt, because `AskedBy::Damaged` would
        // trigger its replacement. A replacement is requested separately, and only if it is enabled.
        let (initiator, success_text, action_text) = match shared.needs_to_join() {
            true => (shared.join_initiator(), "accepted as a member", "join the cluster"),
            false => (
                AskedBy::Node,
                "announced this node's new address",
                "announce this node's new address",
            ),
        };
        let result = tokio::select! {
            biased;
            () = shared.wait_until_contact_is_unneeded() => return false,
            result = shared.request_join(&seed, shared.joins_as_voter(), initiator) => result,
        };
        match result {
            Ok(()) => {
                shared.admin.context().reachability.note_refusal(None);
                shared.seed_log.record(
                    &seed.to_string(),
                    log::Level::Info,
                    format!("{success_text} through {seed}"),
                );
                // This node may not have learned of the change yet. If it never does, it retries with growing backoff.
                return shared.needs_to_contact_seeds();
            }
            // The leader answers only once this node has caught up.
            Err(_) if shared.admin.is_receiving_snapshot() => {}
            Err(reason) => {
                let refusal =
                    format!("failed to {action_text} through {seed}, will retry: {reason}");
                shared.admin.context().reachability.note_refusal(Some(refusal.clone()));
                shared.seed_log.record(&seed.to_string(), shared.level_of_join_failure(), refusal);
            }
        }
    }
    if has_moved
        && shared.targets.is_empty()
        && shared.needs_to_contact_seeds()
        && shared.admin.known_members().len() > 1
    {
        let remedy = "no other member is reachable at its recorded address. If all addresses have changed, start each \
            node with --cluster set to the current Raft addresses of all nodes, or with --seeds set to their \
            HTTP addresses";
        shared.seed_log.record("", log::Level::Warn, remedy.into());
    }
    true
}

impl Shared {
    /// Returns the level at which to log that this node cannot join yet: a warning, except just after startup.
    pub(super) fn level_of_join_failure(&self) -> log::Level {
        if self.admin.uptime() < STARTUP_PERIOD { log::Level::Info } else { log::Level::Warn }
    }

    /// Returns whether this node needs to join: it is not a member but may participate in Raft, corruption has
    /// destroyed its member list, or it was removed and is configured to rejoin.
    fn needs_to_join(&self) -> bool {
        // A list that is too short to replace this node may be that of an early checkpoint.
        let has_lost_members = self.rules.replace_damaged
            && self.admin.context().is_damaged()
            && !has_quorum_without(&self.admin.known_members(), self.admin.own_id());
        self.should_rejoin()
            || self.has_lost_admission()
            || self.own_member().is_none()
                && (self.admin.context().takes_part() || has_lost_members)
    }

    /// Returns the initiator to specify in this node's join requests.
    pub(super) fn join_initiator(&self) -> AskedBy {
        match self.admin.context().is_damaged() {
            true => AskedBy::Damaged,
            false if self.should_rejoin() => AskedBy::Operator,
            false => AskedBy::Node,
        }
    }

    /// Returns whether this node's addresses differ from those recorded in the membership.
    fn has_moved(&self, own: &Member) -> bool {
        let info = (self.info)();
        own.raft_addr != info.raft_addr || own.http_addr != info.http_addr
    }

    /// Returns the addresses of the other members if this node has moved or has lost its admission, and nothing otherwise.
    fn members_to_ask(&self) -> impl Iterator<Item = Contact> + use<> {
        let own = self.own_member().filter(|own| self.has_moved(own) || self.has_lost_admission());
        let others = own.map(|own| {
            self.members().into_iter().filter(move |member| member.node_id != own.node_id)
        });
        // A member may have changed only its Raft address.
        let addresses = |it: Member| {
            let http = (!it.http_addr.is_empty()).then_some(Contact::Http(it.http_addr));
            [Contact::Peer(it.raft_addr)].into_iter().chain(http)
        };
        others.into_iter().flatten().flat_map(addresses)
    }

    /// Returns whether this node must initiate contact: it is not a member, or it has moved and knows of no leader.
    fn needs_to_contact_seeds(&self) -> bool {
        let has_new_address = || self.own_member().is_some_and(|own| self.has_moved(&own));
        let participates = self.admin.context().takes_part();
        self.needs_to_join() || participates && self.admin.leader().is_none() && has_new_address()
    }

    async fn wait_until_contact_is_unneeded(&self) {
        while self.needs_to_contact_seeds() {
            sleep(TICK).await;
        }
    }

    /// Returns whether to join as a voter. A node that has moved, or has lost its admission, keeps its role.
    fn joins_as_voter(&self) -> bool {
        if self.has_lost_admission() {
            return !self.admin.is_permanent_learner();
        }
        self.should_rejoin() || self.own_member().is_none_or(|own| own.voter)
    }
}

impl Announcer {
    /// Announces this node's addresses to the leader if they differ from those in the membership.
    pub(super) async fn run(&mut self, shared: &Shared) {
        let info = (shared.info)();
        let Some(own) = shared.own_member() else { return };
        let is_early = self.retry_at.is_some_and(|at| Instant::now() < at);
        if is_early || !shared.has_moved(&own) || shared.admin.leader().is_none() {
            return;
        }
        let join = join_request(info, own.voter, AskedBy::Node);
        match shared.clone().join(join).await {
            Ok(()) => log::info!("announced this node's new address"),
            Err(error) => {
                let text =
                    format!("failed to announce this node's new address, will retry: {error}");
                shared.seed_log.record("leader", shared.level_of_join_failure(), text);
                self.retry_at = Some(Instant::now() + ANNOUNCE_RETRY_DELAY);
            }
        }
    }
}

impl SeedLog {
    /// Logs the result of a request to a seed, unless it is the same as the previous result and at the same level.
    pub(super) fn record(&self, seed: &str, level: log::Level, message: String) {
        let result = (level, message);
        let mut last_results = self.0.lock();
        if last_results.get(seed) != Some(&result) {
            log::log!(level, "{}", result.1);
            if last_results.len() >= MAX_LOGGED_SEEDS {
                last_results.clear();
            }
            last_results.insert(seed.to_owned(), result);
        }
    }
}
