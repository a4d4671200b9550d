//! The membership actor: who belongs to the cluster, and how a node comes in and goes out.
//!
//! On the leader it carries out `/join`, `/remove` and `/transfer`, one change at a time, promotes learners
//! that have caught up, and does what else the [`autopilot`] is told to. On any node it passes these requests on to
//! the leader. On a node outside it asks the configured seeds to be let in; on a member it announces a changed address, and
//! when no leader has been heard for a while it asks whether it is still a member. A leader looks for a member that moved
//! where it was, so that one hears nothing, and asks its seeds and its fellow members to pass the announcement on. When too many have
//! moved for a leader to be elected, those that are asked remember where the asker is, and call it there.
//!
//! Joining, seen from the leader:
//! 1. dial the address and learn who answers: name, incarnation, cluster;
//! 2. a name that is not the one asked for, or an address that another member has, is a conflict;
//! 3. a member with this incarnation only has its addresses corrected: the request is idempotent;
//! 4. an incarnation that was removed comes back only when an operator asks for it, or has set it to (`returning.rs`);
//! 5. otherwise invite it: it adopts this cluster or refuses because it holds data of another;
//! 6. a former incarnation of the name is removed, the new one added as a learner;
//! 7. when its log has caught up it becomes a voter, now or at a later tick.
//!
//! What a node knows by contact (who answers, who is silent) only advises; members change through the log.

mod asking;
pub mod autopilot;
mod changes;
mod damage;
pub mod founding;
mod returning;
mod rival;
pub mod seeds;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::asking::ask_seeds;
use self::autopilot::Rules;
use self::founding::Others;
use self::returning::Returning;
use self::seeds::Seeds;
use super::messages::inside::Close;
use super::messages::{Join, Member, Remove, RequestError, Transfer};
use super::peer::handshake::PeerInfo;
use super::raft::members::admin::Admin;
use super::raft::members::founding::Found;
use super::raft::members::removal::NoteRemoval;
use super::raft::rpc::MemberStanding;
use crate::env::Random;
use crate::types::NodeId;

/// How often the actor looks around.
const TICK: Duration = Duration::from_millis(250);

/// The same on the only member that its cluster will ever have.
const ALONE_TICK: Duration = Duration::from_secs(5);

/// Silence of all leaders after which a member asks whether it still is one.
const DOUBT_AFTER: Duration = Duration::from_secs(3);

/// How long a member that could not announce its new address waits before it tries again.
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(1);

/// Pause between rounds over the seeds: doubled up to the longest, a random part taken off.
const SEED_PAUSE_MIN: Duration = Duration::from_millis(250);
const SEED_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Time for one change of membership that nobody outside asked for.
const CHANGE_LIMIT: Duration = Duration::from_secs(5);

/// What the actor needs to know of its node.
#[derive(Clone)]
pub struct MembershipOptions {
    pub others: Others,
    /// This node as it presents itself.
    pub info: Arc<dyn Fn() -> PeerInfo + Send + Sync>,
    pub rules: Rules,
    /// Where this node serves etcd's API, if it does.
    pub etcd_url: Option<String>,
}

/// See the module.
pub struct MembershipActor {
    parts: Parts,
    options: MembershipOptions,
    seeds: Arc<dyn Seeds>,
    random: Arc<dyn Random>,
    founder: Recipient<Found>,
    ticking: bool,
    asking_seeds: bool,
    /// Whether a call by another cluster is being looked into.
    facing: bool,
    seed_pause: Duration,
    next_seed_round: Instant,
}

/// What the actor's futures share.
#[derive(Clone)]
struct Parts {
    admin: Admin,
    removal: Recipient<NoteRemoval>,
    /// Held while a change is made; the next one waits.
    change: Arc<Mutex<()>>,
    info: Arc<dyn Fn() -> PeerInfo + Send + Sync>,
    rules: Rules,
    etcd_url: Option<String>,
    /// Since when this node, leading, has looked for an answer of each member.
    watched: Arc<std::sync::Mutex<BTreeMap<NodeId, Instant>>>,
    /// When a learner was told last to call this node, which leads, and how often.
    told_to_call: Arc<std::sync::Mutex<BTreeMap<NodeId, (Instant, u32)>>>,
    asked: Arc<std::sync::Mutex<damage::Asked>>,
    returning: Returning,
    /// Until when this node, which moved and could not announce it, tries no more.
    announce_at: Arc<std::sync::Mutex<Option<Instant>>>,
    /// What each seed said last: what it repeats is no news.
    heard: Arc<std::sync::Mutex<BTreeMap<String, String>>>,
}

impl MembershipActor {
    pub fn new(
        admin: Admin,
        removal: Recipient<NoteRemoval>,
        founder: Recipient<Found>,
        options: MembershipOptions,
        seeds: Arc<dyn Seeds>,
        random: Arc<dyn Random>,
    ) -> MembershipActor {
        let (info, rules) = (options.info.clone(), options.rules);
        let returning = match rules.rejoins {
            true => Returning::of(admin.context().own_id()),
            false => Returning::default(),
        };
        let parts = Parts {
            admin,
            removal,
            change: Arc::default(),
            info,
            rules,
            watched: Arc::default(),
            told_to_call: Arc::default(),
            asked: Arc::default(),
            returning,
            etcd_url: options.etcd_url.clone(),
            announce_at: Arc::default(),
            heard: Arc::default(),
        };
        MembershipActor {
            parts,
            options,
            seeds,
            random,
            founder,
            ticking: false,
            asking_seeds: false,
            facing: false,
            seed_pause: SEED_PAUSE_MIN,
            next_seed_round: Instant::now(),
        }
    }

    fn plan_tick(&self, ctx: &mut Context<Self>) {
        let stays_alone =
            self.parts.admin.context().is_eventual() && self.parts.own_member().is_some();
        let pause = if stays_alone { ALONE_TICK } else { TICK };
        ctx.run_later(pause, |actor, ctx| {
            actor.plan_tick(ctx);
            actor.tick(ctx);
        });
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.ticking, true) {
            return;
        }
        let is_time = Instant::now() >= self.next_seed_round;
        if is_time && !std::mem::replace(&mut self.asking_seeds, true) {
            self.plan_seed_round();
            let (parts, others) = (self.parts.clone(), self.options.others.clone());
            let asking = ask_seeds(parts, others, self.seeds.clone(), self.founder.clone());
            ctx.spawn(asking.into_actor(self).map(|goes_on, actor, _| {
                actor.asking_seeds = false;
                if !goes_on {
                    actor.seed_pause = SEED_PAUSE_MIN;
                }
            }));
        }
        let looking = self.parts.clone().look_around().into_actor(self);
        ctx.spawn(looking.map(|(), actor, _| actor.ticking = false));
    }

    fn plan_seed_round(&mut self) {
        let pause = self.seed_pause;
        let shorter = self.random.below(pause.as_millis() as u64 / 2);
        self.next_seed_round = Instant::now() + pause - Duration::from_millis(shorter);
        self.seed_pause = (pause * 2).min(SEED_PAUSE_MAX);
    }
}

impl Parts {
    fn members(&self) -> Vec<Member> {
        self.admin.context().members().members
    }

    fn own_member(&self) -> Option<Member> {
        let own = self.admin.context().own_id();
        self.members().into_iter().find(|member| member.node_id == own)
    }

    async fn look_around(self) {
        self.note_arrival();
        if self.admin.leads() {
            self.finish_joint().await;
        }
        self.steer().await;
        self.announce().await;
        self.admin.tell_etcd_url(self.etcd_url.as_ref()).await;
        self.doubt().await;
        self.admin.call_leader().await;
        self.ask_to_be_replaced().await;
    }

    /// Cut off for long, a member asks whether it was removed meanwhile. So does one whose own log has its removal: a
    /// leader that finishes the change of another tells nobody.
    async fn doubt(&self) {
        let context = self.admin.context();
        let silence = context.silence().unwrap_or_else(|| context.started.elapsed());
        let may_be_removed = || self.own_member().is_some() || self.admin.was_member();
        if silence < DOUBT_AFTER || self.admin.leads() || !may_be_removed() {
            return;
        }
        if self.admin.ask_standing().await == MemberStanding::NotMember {
            let node_id = context.own_id();
            let _ = self.removal.send(NoteRemoval { node_id }).await;
        }
    }
}

impl Actor for MembershipActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.plan_tick(ctx);
    }
}

impl Handler<Join> for MembershipActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, message: Join, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.parts.clone().join(message))
    }
}

impl Handler<Remove> for MembershipActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, message: Remove, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.parts.clone().remove(message))
    }
}

impl Handler<Transfer> for MembershipActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, message: Transfer, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.parts.clone().transfer(message))
    }
}

/// A member of another cluster called this node for one of its own.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Astray {
    pub caller: PeerInfo,
}

impl Handler<Astray> for MembershipActor {
    type Result = ();

    fn handle(&mut self, Astray { caller }: Astray, ctx: &mut Self::Context) {
        let own = (self.options.info)().cluster_id;
        let is_other = own.is_some() && caller.cluster_id.is_some() && own != caller.cluster_id;
        if is_other && !std::mem::replace(&mut self.facing, true) {
            let facing = self.parts.clone().face(caller, self.seeds.clone()).into_actor(self);
            ctx.spawn(facing.map(|(), actor, _| actor.facing = false));
        }
    }
}

impl Handler<Close> for MembershipActor {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        ctx.stop();
    }
}
