//! The replica actor: keeps a node of an eventually consistent store equal to the others.
//!
//! A node takes writes into its own log, and tells the others of them. What it hears goes into that log, too, as steps of
//! [`crate::eventual::step`]; this actor decides when to say and ask what, and holds nothing that a crash may not take.
//!
//! ```text
//! wire, courier   what nodes say to each other, and how it gets there
//! peers           what was heard of each member        talk     a question asked, or answered
//! greet           hellos and seeds                     roll     who is a member, joins and leaves
//! stream          own writes, as they are made         pace     how large the pieces of a walk are
//! walk            what no stream brings, and the way back after deletions were missed
//! settle          which deletions may be forgotten     prove    whether two nodes have the same
//! sync            what a new node gets before it takes writes
//! observe         what operators are told of lags and clocks
//! serve           what the front end asks
//! ```
//!
//! All of it runs on one thread, and each part is a loop that sleeps until there is something to do.

pub mod courier;
mod greet;
mod observe;
mod pace;
mod peers;
mod prove;
mod roll;
mod serve;
mod settle;
mod stream;
mod sync;
mod talk;
mod walk;
pub mod wire;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::courier::Courier;
use self::peers::Peers;
use super::look_after;
use super::messages::replica::Mode;
use super::messages::{RequestError, Service, Write};
use super::peer::handshake::Secret;
use crate::env::{Clock, Random};
use crate::eventual::step::{Carried, Conflict, Knowledge, Step, Stepped};
use crate::eventual::{Members, Origin, Standing};
use crate::metrics::Metrics;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::replica::Replica;
use crate::storage::kv::{KvReader, KvSnapshot};
use crate::types::{LogId, Operation, Outcome};

/// How long a step may take until it is in the log: as long as a full disk may need to be noticed.
const STEP_LIMIT: Duration = Duration::from_secs(10);

/// How long a node waits before it tries again what its own log did not take.
const PAUSE: Duration = Duration::from_millis(50);

/// How often a node looks whom to greet and what it lacks, and how often when it knows of nothing to do.
const TICK: Duration = Duration::from_millis(250);
const IDLE_TICK: Duration = Duration::from_secs(1);

/// Versions that are looked at before others get their turn on this thread: some 20 ms.
const LOOKED_AT_ONCE: usize = 100_000;

/// What a node is told of its part among the others.
#[derive(Debug, Clone)]
pub struct ReplicaOptions {
    pub name: String,
    /// `host:port` at which the others reach it. An address that means every interface stands for the one that it calls from.
    pub address: String,
    /// Addresses of nodes that are asked who the others are.
    pub seeds: Vec<String>,
    pub secret: Secret,
    /// The longest pause before the list of members goes to others without a reason, drawn between the two.
    pub list_pause: (Duration, Duration),
    /// How often it proves with another one that both have the same.
    pub proof_pause: Duration,
    /// The longest pause between attempts to get what it lacks.
    pub walk_pause: Duration,
    /// For how long deletions wait for a silent member.
    pub patience: Duration,
    /// Keys and values of one message; one version may have more.
    pub piece_bytes: usize,
    /// The pause for each `piece_bytes` that it takes in, while it serves clients and before.
    pub piece_pause: (Duration, Duration),
}

/// What the actor stands in.
#[derive(Clone)]
pub struct ReplicaEnvironment {
    pub reader: KvReader,
    /// Wakes whoever waits for a newer state.
    pub applied: watch::Receiver<u64>,
    pub write: Service<Write>,
    pub courier: Arc<dyn Courier>,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    pub metrics: Arc<Metrics>,
    pub mode: Arc<Mode>,
}

/// See the module.
pub struct ReplicaActor {
    core: Rc<Core>,
}

/// What the loops share.
struct Core {
    options: ReplicaOptions,
    around: ReplicaEnvironment,
    peers: RefCell<Peers>,
    /// What the node knows, and the last entry of the state that it is of.
    known: RefCell<Option<(Option<LogId>, Rc<Replica>)>>,
    batch: RefCell<Option<stream::Batch>>,
    /// Something was heard, or a batch has arrived.
    news: Notify,
    /// A member has something else than this node, or does not answer, or is new.
    stirred: watch::Sender<()>,
    is_leaving: Cell<bool>,
    /// Whether the present life is in the log.
    has_begun: watch::Sender<bool>,
    /// When this node's directory was made.
    joined_ms: Cell<u64>,
    /// How often another node was met under this one's name, or others had one.
    namesake_signs: Cell<u64>,
    started: Instant,
    started_ms: u64,
}

impl ReplicaActor {
    pub fn new(options: ReplicaOptions, around: ReplicaEnvironment) -> ReplicaActor {
        let started_ms = around.clock.unix_ms();
        let core = Core {
            started_ms,
            joined_ms: Cell::new(started_ms),
            namesake_signs: Cell::new(0),
            started: Instant::now(),
            options,
            around,
            peers: RefCell::default(),
            known: RefCell::default(),
            batch: RefCell::default(),
            news: Notify::new(),
            stirred: watch::Sender::new(()),
            is_leaving: Cell::new(false),
            has_begun: watch::Sender::new(false),
        };
        ReplicaActor { core: Rc::new(core) }
    }
}

impl Actor for ReplicaActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let core = self.core.clone();
        ctx.spawn(core.live().into_actor(self));
    }
}

impl Core {
    async fn live(self: Rc<Self>) {
        self.begin().await;
        let core = || self.clone();
        tokio::join!(
            core().greet(),
            core().seek(),
            core().stream(),
            core().catch_up(),
            core().settle(),
            core().prove()
        );
    }

    /// Begins a life of the node, before which it takes no writes: an older copy of its directory would otherwise give
    /// names again that others know.
    async fn begin(&self) {
        // After a crash the state is that of the last checkpoint. A step that changes nothing is answered when the log is applied.
        self.insist_on(|| Step::Members(Members::default())).await;
        let known = loop {
            match self.around.reader.snapshot().replica() {
                Ok(known) => break known,
                Err(error) => {
                    log::error!("what this node knows of the others cannot be read: {error}")
                }
            }
            sleep(STEP_LIMIT).await;
        };
        if let Some(own) = known.as_ref().and_then(|known| known.members.get(&self.options.name)) {
            self.joined_ms.set(own.joined_ms);
        }
        let is_kept = known.is_some() && planted(PlantedBug::OriginKept);
        let is_new = known.as_ref().is_none_or(|known| known.standing == Default::default());
        if !is_kept {
            self.insist_on(|| Step::Begin { origin: self.new_origin() }).await;
        }
        self.has_begun.send_replace(true);
        let mut members = known.map(|known| known.members).unwrap_or_default();
        if self.write_in(&mut members) {
            self.try_step(Step::Members(members)).await;
        }
        if !is_new || self.options.seeds.is_empty() {
            self.around.mode.set_normal();
        } else {
            log::info!("this node is new, and gets the data of the others before it takes writes");
        }
    }

    /// Has the log take a step, however long that needs.
    async fn insist_on(&self, step: impl Fn() -> Step) {
        let mut told = None;
        while let Err(reason) = self.step(step()).await {
            if told.as_ref() != Some(&reason) {
                log::info!("this node does not take writes yet: {reason}");
                told = Some(reason);
            }
            sleep(PAUSE).await;
        }
    }

    fn new_origin(&self) -> Origin {
        Origin::new(self.joined_ms.get(), self.around.random.next_u64())
    }

    /// The step that takes what a member of this standing sent.
    fn taking(&self, there: Standing, records: Vec<Carried>, knows: Knowledge) -> Step {
        Step::Take { there, records, knows, anew: self.new_origin() }
    }

    /// The newest state, and what the node knows then.
    fn state(&self) -> Result<(KvSnapshot, Rc<Replica>), String> {
        let state = self.around.reader.snapshot();
        let applied = state.applied();
        if let Some((known_at, replica)) = &*self.known.borrow()
            && *known_at == applied
        {
            return Ok((state, replica.clone()));
        }
        match state.replica() {
            Ok(Some(replica)) => {
                let replica = Rc::new(replica);
                *self.known.borrow_mut() = Some((applied, replica.clone()));
                Ok((state, replica))
            }
            Ok(None) => Err("this node has not begun yet".into()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Has the node's log take a step.
    async fn step(&self, step: Step) -> Result<Stepped, String> {
        let operation = Operation::Replica(Arc::new(step));
        let write =
            Write { operation, request_id: None, timeout: STEP_LIMIT, forward: false, trace: None };
        match self.around.write.send(write).await {
            Ok(Ok(Outcome::Stepped(stepped))) => {
                self.note(&stepped);
                Ok(stepped)
            }
            Ok(Ok(outcome)) => Err(format!("a step was answered with {outcome:?}")),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("this node is closing".into()),
        }
    }

    /// The same, where nothing depends on it: it is tried again when there is a reason again.
    async fn try_step(&self, step: Step) -> bool {
        match self.step(step).await {
            Ok(stepped) => stepped.is_done,
            Err(reason) => {
                log::debug!("a step was not taken: {reason}");
                false
            }
        }
    }

    fn note(&self, stepped: &Stepped) {
        let metrics = &self.around.metrics;
        metrics.replica_taken.inc_by(stepped.taken.into());
        metrics.replica_conflicts.inc_by(stepped.conflicts.into());
        for Conflict { key, won, lost } in &stepped.examples {
            log::info!("conflict key={key} won={won} lost={lost}");
        }
    }

    fn now_ms(&self) -> u64 {
        self.around.clock.unix_ms()
    }

    /// Waits for the first tick after `at`, which is a longer one at most, or after something has stirred.
    async fn next_tick(&self, at: Instant, stirred: &mut watch::Receiver<()>) {
        let tick_after = |time| look_after(time, self.started, TICK);
        let at = at.min(Instant::now() + IDLE_TICK - TICK);
        if let Ok(Ok(())) = timeout_at(tick_after(at), stirred.changed()).await {
            sleep_until(tick_after(Instant::now())).await;
        }
    }

    fn draw(&self, between: (Duration, Duration)) -> Duration {
        let (least, most) = between;
        let more = most.saturating_sub(least).as_millis() as u64;
        least + Duration::from_millis(self.around.random.below(more + 1))
    }
}

fn not_ready(reason: String) -> RequestError {
    RequestError::NotReady { reason }
}
