//! The clients of a simulated cluster: their requests and their recorded observations.
//!
//! Up to eight clients send requests to random nodes, one at a time each: puts with or without a TTL, deletes,
//! conditional writes, transactions, reads and scans on a few groups of contended keys; stale reads, historical reads
//! and history compactions; puts of write-once keys; and operations on leases, each held by one client. A write with an
//! unknown outcome is retried on a random node if it has an idempotency key, and otherwise stays unresolved. Some
//! acknowledged writes are resent too. Watchers run concurrently ([`super::watchers`]), and some runs also have clients
//! of the etcd API ([`etcd`]) and the HTTP API ([`http`]). Two more send all other kinds of writes ([`matrix`]).
//!
//! Checked as responses arrive, in addition to the checks of [`super::recorder`]:
//! * every write has the outcome that the reference model predicts, whichever API it takes ([`routes`]);
//! * every record read was written by a client, byte for byte;
//! * a resent write gets the same response as before.
//!
//! Checked at the end, in [`verdict`]:
//! * the calls on each key group are linearizable ([`super::linearizable`]);
//! * every observation and response matches the timeline, which is the model's change history ([`super::timeline`]);
//! * no record expires early;
//! * every node has every acknowledged write-once key, in its first version;
//! * each lease ended correctly ([`leases`]);
//! * no write was applied under outdated permissions ([`users`]).

mod alarms;
mod credentials;
mod etcd;
mod http;
mod leases;
mod matrix;
mod outcomes;
mod reads;
mod routes;
mod users;
mod verdict;
mod writes;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::DerefMut;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use self::leases::HeldLease;
use self::routes::IdempotencyKey;
use self::users::AuthEpochs;
use super::client::admin;
use super::coverage::Condition;
use super::deadlines::Deadlines;
use super::exemptions::{FULL_DISK, OVERLOAD, QUOTA};
use super::features::{Feature, Features};
use super::group::{Group, Keys, Observer};
use super::history::{ObservedRecord, Step, StepResult, ValueId};
use super::linearizable::MAX_CALLS;
use super::plans::{self, ClientAction};
use super::recorder::{ClientHistory, Recorder};
use super::reference::Reference;
use super::report::Findings;
use super::timeline::RecordInfo;
use super::world::{World, join_tasks};
use conure_node::actors::messages::ChangeKind;
use conuredb::types::{Key, LeaseId, NodeId, Record, RequestId, Revision};
use futures_util::FutureExt;

/// The maximum number of calls on a key group under load, counting each possible expiry as a call. The remainder of
/// `MAX_CALLS` is reserved for the final reads.
const MAX_CALLS_UNDER_LOAD: usize = MAX_CALLS - 64;

/// The longest TTL of any record or lease.
pub const MAX_TTL: Duration = Duration::from_millis(leases::TTL_MS.end);

/// The parameters of a workload.
#[derive(Debug, Clone, Copy)]
pub struct WorkloadOptions {
    pub clients: usize,
    pub groups: usize,
    /// Longest pause of a client between two requests.
    pub max_delay: Duration,
    pub watchers: usize,
    pub features: Features,
    /// Whether history may be trimmed in this run, by a small retention, by compaction or because disks fill up.
    pub trims_history: bool,
    /// Whether any member has a quota, and whether any has small limits.
    pub has_quota: bool,
    pub has_small_limits: bool,
}

impl WorkloadOptions {
    /// Returns the maximum number of watches that may be open on one node.
    pub fn max_watches(&self) -> usize {
        let of = |feature, watches| if self.features.has(feature) { watches } else { 0 };
        self.watchers + of(Feature::Etcd, etcd::MAX_WATCHES) + of(Feature::Http, http::MAX_WATCHES)
    }
}

/// The TTL of a written record.
#[derive(Clone, Copy)]
struct Ttl {
    ttl_ms: u64,
    /// The earliest allowed expiry: the start of the call plus the TTL.
    earliest_expiry_ms: u64,
}

/// An observation of a key at a revision.
struct KeyObservation {
    caller: String,
    key: Key,
    revision: Revision,
    seen: Option<ObservedRecord>,
}

/// The history of a key up to a revision as a node returned it, newest first.
struct HistoryRead {
    caller: String,
    key: Key,
    revision: Revision,
    /// The node retained the changes after this revision.
    retained_after: Revision,
    versions: Vec<(Revision, ChangeKind, Option<RecordInfo>)>,
}

/// The state that only simulated clients keep.
#[derive(Default)]
struct WorkloadState {
    /// The addresses of the users that were given a rate limit.
    rate_limited_hosts: BTreeSet<u8>,
    /// The key of each written value, indexed by value ID.
    values: Vec<Key>,
    ttls: BTreeMap<ValueId, Ttl>,
    /// All leases that were granted.
    leases: Vec<HeldLease>,
    /// For each client, the index in `leases` of the lease that it holds.
    current_leases: BTreeMap<usize, usize>,
    /// The lease that a value was put with.
    leased: BTreeMap<ValueId, LeaseId>,
    sequences: BTreeMap<usize, u64>,
    key_observations: Vec<KeyObservation>,
    history_reads: Vec<HistoryRead>,
    auth_epochs: AuthEpochs,
    revocations: Vec<credentials::Revocation>,
    etcd: etcd::Observations,
    is_stopped: bool,
}

/// One run of a node: its start count and incarnation. A node that rejoins after its removal is a new incarnation.
type NodeRun = (u64, NodeId);

/// All clients of a run, and their observations.
#[derive(Clone)]
pub struct Workload {
    world: World,
    findings: Findings,
    reference: Reference,
    deadlines: Rc<Deadlines>,
    options: WorkloadOptions,
    nodes: Rc<RefCell<Vec<String>>>,
    history: Rc<RefCell<ClientHistory>>,
    state: Rc<RefCell<WorkloadState>>,
}

impl Workload {
    /// Creates the workload. `nodes` is the list of nodes known to the clients, which may change.
    pub fn new(
        world: &World,
        findings: &Findings,
        reference: &Reference,
        options: WorkloadOptions,
        nodes: Rc<RefCell<Vec<String>>>,
    ) -> Workload {
        let group = |number| Group::new(Keys::new(format!("g{number}/"), number));
        let history = ClientHistory::new((0..options.groups).map(group).collect());
        let history = Rc::new(RefCell::new(history));
        let (world, findings) = (world.clone(), findings.clone());
        Workload {
            world,
            findings,
            reference: reference.clone(),
            deadlines: reference.deadlines(),
            options,
            nodes,
            history,
            state: Rc::default(),
        }
    }

    pub fn stop(&self) {
        self.state.borrow_mut().is_stopped = true;
    }

    /// Runs all clients until [`Workload::stop`].
    pub async fn run(&self) {
        let clients = join_tasks((0..self.options.clients).map(|client| self.client(client)));
        let all = [
            clients.boxed_local(),
            self.run_matrix_clients().boxed_local(),
            self.run_http_clients().boxed_local(),
            self.run_etcd_clients().boxed_local(),
            self.run_revocations().boxed_local(),
        ];
        join_tasks(all).await;
    }

    async fn client(&self, client: usize) {
        while !self.state.borrow().is_stopped {
            let node = self.random_node();
            match plans::random_action(|bound| self.below(bound)) {
                ClientAction::PutOnce => self.put_once(client, &node).await,
                ClientAction::Compact if self.options.trims_history => {
                    self.compact(client, &node).await
                }
                ClientAction::Alarm => self.toggle_alarm(&node).await,
                ClientAction::Lease => self.step_lease(client, &node).await,
                ClientAction::ReadStale => self.read_stale(client, &node).await,
                ClientAction::ReadAtRevision => self.read_at_revision(client, &node).await,
                ClientAction::ReadHistory => self.read_history(client, &node).await,
                ClientAction::ChangePermissions if self.has(Feature::Users) => {
                    self.change_permissions(&node).await
                }
                ClientAction::WriteAsUser if self.has(Feature::Users) => {
                    self.write_as_user(&node).await
                }
                ClientAction::Compact
                | ClientAction::ChangePermissions
                | ClientAction::WriteAsUser => {}
                ClientAction::Write(write) => self.write(client, &node, write).await,
                ClientAction::Read => self.read(client, &node).await,
            }
            self.pause(1).await;
        }
    }

    /// Pauses a client between two requests, for up to `factor` times the longest usual pause.
    async fn pause(&self, factor: u64) {
        let max_delay_us = factor * self.options.max_delay.as_micros() as u64;
        sleep(Duration::from_micros(self.world.random.below(max_delay_us))).await;
    }

    fn has(&self, feature: Feature) -> bool {
        self.options.features.has(feature)
    }

    /// Returns whether this run explains a refusal for lack of space.
    fn may_lack_space(&self) -> bool {
        self.findings.exempts(FULL_DISK, self.findings.has_had_fault("disk_full"))
            || self.findings.exempts(QUOTA, self.options.has_quota)
    }

    /// Returns whether this run explains a refusal for overload.
    fn may_be_overloaded(&self) -> bool {
        self.findings.meets(Condition::AtLimit);
        self.findings
            .exempts(OVERLOAD, self.options.has_small_limits || self.has(Feature::NoisyClient))
    }

    fn is_stopped(&self) -> bool {
        self.state.borrow().is_stopped
    }

    fn duration_below(&self, bound_ms: usize) -> Duration {
        Duration::from_millis(self.below(bound_ms) as u64)
    }

    fn below(&self, bound: usize) -> usize {
        self.world.random.below(bound as u64) as usize
    }

    fn random_node(&self) -> String {
        let nodes = self.nodes.borrow();
        nodes[self.below(nodes.len())].clone()
    }

    /// Allocates the value ID for a write of `key`.
    fn new_value(&self, key: &Key) -> ValueId {
        let values = &mut self.state.borrow_mut().values;
        values.push(key.clone());
        values.len() as ValueId - 1
    }

    /// Chooses a key group and reserves a call in it. Returns `None` if its call history is full.
    fn reserve_random_group(&self) -> Option<(usize, Keys)> {
        let number = self.below(self.options.groups);
        let group = &mut self.history.borrow_mut().groups[number];
        group.reserve_call(MAX_CALLS_UNDER_LOAD).then(|| (number, group.keys.clone()))
    }

    /// Chooses a key group, for a request that is not checked for linearizability.
    fn random_group_keys(&self) -> (usize, Keys) {
        let number = self.below(self.options.groups);
        (number, self.history.borrow().groups[number].keys.clone())
    }

    fn idempotency_key(&self, client: usize) -> IdempotencyKey {
        let mut state = self.state.borrow_mut();
        let sequence = state.sequences.entry(client).or_default();
        *sequence += 1;
        IdempotencyKey::Sequence(RequestId { client: format!("c{client}"), sequence: *sequence })
    }
}

impl Observer for Workload {
    fn identify(&self, key: &Key, record: &Record) -> Option<ObservedRecord> {
        match RecordInfo::from_record(key, record) {
            Ok(written) => Some(written.to_observed()),
            Err(message) => {
                self.violation(message);
                None
            }
        }
    }

    fn violation(&self, message: String) {
        self.findings.violation(&self.world, message);
    }
}

impl Recorder for Workload {
    fn history(&self) -> impl DerefMut<Target = ClientHistory> {
        self.history.borrow_mut()
    }

    fn duplicated(&self, message: String) {
        self.findings.duplicated(&self.world, message);
    }

    fn undecided(&self, prefix: &str) {
        self.findings.undecided(&self.world, prefix);
    }

    /// Keeps the observed records, to be checked against the timeline.
    fn on_read(
        &self,
        caller: &str,
        group: usize,
        step: Step,
        result: StepResult,
        revision: Revision,
    ) {
        let keys = self.history.borrow().groups[group].keys.clone();
        for (slot, seen) in step.observed_records(result, keys.slots) {
            let observation =
                KeyObservation { caller: caller.to_string(), key: keys.key(slot), revision, seen };
            self.state.borrow_mut().key_observations.push(observation);
        }
    }
}
