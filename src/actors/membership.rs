//! The membership actor: joins, removals, leadership transfers and address changes.
//!
//! * The leader executes `/join`, `/remove` and `/transfer`, one membership change at a time. It also runs the
//!   [`autopilot`], which promotes learners that have caught up. Other nodes forward these requests to the leader.
//! * A node outside the cluster sends join requests to its configured nodes (`contact.rs`, `admission.rs`).
//! * A member whose address has changed announces the new one. The leader still dials the old address, so the member
//!   may receive nothing. It then sends the announcement to its seeds and the other members, which forward it. If too
//!   many members have moved for a leader to be elected, the recipients remember the new address and dial it directly.
//! * A member that has had no contact with a leader for a while checks whether it has been removed (`removal_check.rs`).
//! * The leader admits members that were added before they started (`reservations.rs`).
//! * A node refuses requests if nodes that belong with it serve another cluster (`split_cluster.rs`).
//! * A recovered cluster replaces the old one, whose members stop (`succession.rs`).
//! * A clone stops, and so does a member with another history than its leader (`divergence.rs`).
//! * The voters change only after a quorum check (`quorum.rs`).
//!
//! The leader handles a join as follows:
//!
//! 1. Dial the address and learn the node's name, incarnation and cluster.
//! 2. Report a conflict if the name is not the requested one, or if another member has the address.
//! 3. If this incarnation is already a member, only update its addresses. The request is thus idempotent.
//! 4. Readmit a removed incarnation only if an operator requested or configured that (`rejoin.rs`).
//! 5. Invite the node. It adopts this cluster, or refuses because it holds another cluster's data.
//! 6. Remove any previous incarnation with this name and add the new one as a learner.
//! 7. Promote it to voter once its log has caught up, either now or at a later tick.
//!
//! Failure detection is only advisory: membership changes only through the log.

mod admission;
mod attributes;
pub mod autopilot;
mod changes;
mod contact;
pub(crate) mod discovery;
mod divergence;
mod join_requests;
mod monitor;
mod quorum;
mod rejoin;
mod removal;
mod removal_check;
pub mod rendezvous;
mod replacement;
mod reservations;
pub mod seeds;
mod split_cluster;
mod succession;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

pub use self::attributes::node_name;
use self::autopilot::Rules;
use self::discovery::DiscoveryTargets;
use self::join_requests::{Announcer, SeedLog, contact_seeds};
use self::monitor::PeerMonitor;
use self::rejoin::Rejoin;
use self::replacement::ReplacementRequests;
use self::seeds::Seeds;
use self::succession::Succession;
pub use self::succession::confirm_recovery;
pub use self::succession::{begin_recovery, refuse_if_superseded};
use super::messages::internal::Close;
use super::messages::{Join, Member, Remove, RequestError, Transfer};
use super::peer::handshake::PeerInfo;
use super::raft::members::admin::Admin;
use super::raft::members::bootstrap::BootstrapCluster;
use super::raft::members::removal::Exclude;
use crate::env::Random;
use crate::types::AskedBy;

/// The interval of the actor's periodic checks.
const TICK: Duration = Duration::from_millis(250);

/// The tick interval on an eventually consistent (KVS) node, which is permanently the only member of its Raft cluster.
const KVS_TICK: Duration = Duration::from_secs(5);

/// The delay before a member retries a failed announcement of its new address.
const ANNOUNCE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The limits of the exponential backoff, with jitter, between rounds over the seeds.
const MIN_SEED_BACKOFF: Duration = Duration::from_millis(250);
const MAX_SEED_BACKOFF: Duration = Duration::from_secs(5);

/// The timeout of a membership change that the node initiates itself.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The configuration of the membership actor.
#[derive(Clone)]
pub struct MembershipOptions {
    /// The nodes to query for an existing cluster.
    pub others: DiscoveryTargets,
    /// Returns the name, IDs and addresses that this node currently presents to its peers.
    pub info: Arc<dyn Fn() -> PeerInfo + Send + Sync>,
    pub rules: Rules,
    /// The URL at which this node serves the etcd API, if it does.
    pub etcd_url: Option<String>,
    /// This node's name in etcd's member list, if it runs in etcd mode.
    pub listed_name: Option<String>,
    /// The access rules, if they alone decide whether clients need credentials.
    pub access: Option<admission::AccessRules>,
}

/// The actor that decides on membership changes and executes them.
pub struct MembershipActor {
    shared: Shared,
    random: Arc<dyn Random>,
    bootstrap: Recipient<BootstrapCluster>,
    exclusion: Recipient<Exclude>,
    /// `None` while the checks of a tick are running.
    checks: Option<PeriodicChecks>,
    access: Option<admission::AccessRules>,
    is_contacting_seeds: bool,
    is_probing_reservations: bool,
    /// The last member of another cluster that dialed this node.
    foreign_caller: watch::Sender<Option<PeerInfo>>,
    succession: Option<Succession>,
    seed_backoff: Duration,
    next_seed_round: Instant,
}

/// The state shared by the actor's futures.
#[derive(Clone)]
struct Shared {
    admin: Admin,
    targets: Arc<DiscoveryTargets>,
    seeds: Arc<dyn Seeds>,
    info: Arc<dyn Fn() -> PeerInfo + Send + Sync>,
    rules: Rules,
    /// The lock that serializes membership changes.
    change_lock: Arc<Mutex<()>>,
    monitor: Arc<PeerMonitor>,
    rejoin: Arc<Rejoin>,
    seed_log: Arc<SeedLog>,
}

/// The checks of each tick, with the state that only they use.
#[derive(Default)]
struct PeriodicChecks {
    announcer: Announcer,
    replacement: ReplacementRequests,
    etcd_url: Option<String>,
    listed_name: Option<String>,
}

impl MembershipActor {
    pub fn new(
        admin: Admin,
        exclusion: Recipient<Exclude>,
        bootstrap: Recipient<BootstrapCluster>,
        options: MembershipOptions,
        seeds: Arc<dyn Seeds>,
        random: Arc<dyn Random>,
    ) -> MembershipActor {
        let shared = Shared {
            rejoin: Arc::new(Rejoin::new(options.rules.rejoins.then(|| admin.own_id()))),
            admin,
            targets: Arc::new(options.others),
            seeds,
            info: options.info,
            rules: options.rules,
            change_lock: Arc::default(),
            monitor: Arc::default(),
            seed_log: Arc::default(),
        };
        shared.hold_until_checked_for_split();
        let (admin, cluster) = (shared.admin.clone(), shared.targets.cluster.clone());
        let disk = admin.context().space.disk.clone();
        let succession =
            (!admin.context().is_eventual()).then(|| Succession::new(admin, disk, cluster));
        MembershipActor {
            shared,
            random,
            bootstrap,
            exclusion,
            checks: Some(PeriodicChecks {
                etcd_url: options.etcd_url,
                listed_name: options.listed_name,
                ..PeriodicChecks::default()
            }),
            access: options.access,
            is_contacting_seeds: false,
            is_probing_reservations: false,
            foreign_caller: watch::Sender::new(None),
            succession,
            seed_backoff: MIN_SEED_BACKOFF,
            next_seed_round: Instant::now(),
        }
    }

    fn schedule_tick(&self, ctx: &mut Context<Self>) {
        let is_kvs_member =
            self.shared.admin.context().is_eventual() && self.shared.own_member().is_some();
        let delay = if is_kvs_member { KVS_TICK } else { TICK };
        ctx.run_later(delay, |actor, ctx| {
            actor.schedule_tick(ctx);
            actor.tick(ctx);
        });
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let Some(checks) = self.checks.take() else { return };
        let is_seed_round_due = Instant::now() >= self.next_seed_round;
        if is_seed_round_due && !std::mem::replace(&mut self.is_contacting_seeds, true) {
            self.schedule_seed_round();
            let seed_round = contact_seeds(self.shared.clone(), self.bootstrap.clone());
            ctx.spawn(seed_round.into_actor(self).map(|needs_another_round, actor, _| {
                actor.is_contacting_seeds = false;
                if !needs_another_round {
                    actor.seed_backoff = MIN_SEED_BACKOFF;
                }
            }));
        }
        let awaits_members = self.shared.admin.leads() && self.shared.reservations().count() > 0;
        if awaits_members && !std::mem::replace(&mut self.is_probing_reservations, true) {
            let probes = self.shared.clone().probe_reservations().into_actor(self);
            ctx.spawn(probes.map(|(), actor, _| actor.is_probing_reservations = false));
        }
        let checks = checks.run(self.shared.clone()).into_actor(self);
        ctx.spawn(checks.map(|checks, actor, _| actor.checks = Some(checks)));
    }

    fn schedule_seed_round(&mut self) {
        let delay = self.seed_backoff;
        let jitter_ms = self.random.below(delay.as_millis() as u64 / 2);
        self.next_seed_round = Instant::now() + delay - Duration::from_millis(jitter_ms);
        self.seed_backoff = (delay * 2).min(MAX_SEED_BACKOFF);
    }
}

impl Shared {
    fn members(&self) -> Vec<Member> {
        self.admin.members()
    }

    fn own_member(&self) -> Option<Member> {
        let own = self.admin.own_id();
        self.members().into_iter().find(|member| member.node_id == own)
    }
}

impl PeriodicChecks {
    /// Runs the checks once, and returns their state for the next tick.
    async fn run(mut self, shared: Shared) -> PeriodicChecks {
        shared.disable_rejoin_if_member();
        if shared.admin.leads() {
            shared.finish_joint_consensus().await;
        }
        shared.run_autopilot().await;
        self.announcer.run(&shared).await;
        if let Err(error) = shared.reconcile_attributes(self.listed_name.clone()).await {
            log::debug!("failed to update the member attributes, will retry: {error}");
        }
        shared.admin.publish_etcd_url(self.etcd_url.as_ref()).await;
        shared.admin.publish_quota().await;
        shared.admin.check_leader_reachable().await;
        self.replacement.run(&shared).await;
        self
    }
}

/// Returns the request with which `node` asks to be a member at its current addresses.
fn join_request(node: PeerInfo, voter: bool, asked_by: AskedBy) -> Join {
    let PeerInfo { name, raft_addr, http_addr, .. } = node;
    Join { name, raft_addr, http_addr, voter, asked_by, timeout: CHANGE_TIMEOUT, trace: None }
}

impl Actor for MembershipActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.schedule_tick(ctx);
        if !self.shared.admin.has_cluster() {
            self.tick(ctx);
        }
        if !self.shared.admin.context().is_eventual() {
            let (shared, exclusion) = (|| self.shared.clone(), || self.exclusion.clone());
            ctx.spawn(shared().watch_for_removal(exclusion()).into_actor(self));
            ctx.spawn(shared().watch_for_fork(exclusion()).into_actor(self));
            ctx.spawn(shared().watch_for_original(exclusion()).into_actor(self));
        }
        let check = self.shared.clone().watch_for_split(self.foreign_caller.subscribe());
        match self.succession.take() {
            Some(succession) => {
                ctx.spawn(succession.run(self.foreign_caller.subscribe(), check).into_actor(self))
            }
            None => ctx.spawn(check.into_actor(self)),
        };
    }
}

impl Handler<Join> for MembershipActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, message: Join, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.shared.clone().join(message))
    }
}

impl Handler<Remove> for MembershipActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, message: Remove, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.shared.clone().remove(message))
    }
}

impl Handler<Transfer> for MembershipActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, message: Transfer, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.shared.clone().transfer(message))
    }
}

/// A notification that a member of another cluster dialed this node's address, expecting to find a member of its own
/// cluster there.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ForeignPeer {
    pub caller: PeerInfo,
}

impl Handler<ForeignPeer> for MembershipActor {
    type Result = ();

    fn handle(&mut self, ForeignPeer { caller }: ForeignPeer, _: &mut Self::Context) {
        let own = (self.shared.info)().cluster_id;
        let is_other_cluster =
            own.is_some() && caller.cluster_id.is_some() && own != caller.cluster_id;
        if is_other_cluster {
            self.foreign_caller.send_replace(Some(caller));
        } else if !own.is_some() {
            self.shared.admin.context().recovery.foreign_caller.store(Some(Arc::new(caller)));
        }
    }
}

impl Handler<Close> for MembershipActor {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        ctx.stop();
    }
}
