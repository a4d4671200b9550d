//! The clients of a run and the histories that they record.
//!
//! They issue the same operations as the simulator's clients, but over HTTP and in real time. Every second client is a
//! *retrying* client: it uses the Rust client library, which retries until the outcome is known. The others are *plain*
//! and send raw HTTP requests. Two thirds of the plain clients' writes carry an idempotency key and are retried, at any
//! node, if they get no result. A group of contended keys is replaced by a new one when its history reaches the
//! checker's limit.
//!
//! ```text
//! writes  generates writes
//! send    sends a write and classifies its result
//! reads   generates and sends reads
//! ```
//!
//! The simulator's [`Recorder`] checks the results as they arrive. In addition, every observed record must match, byte
//! for byte, a write that was not reported as refused.
//!
//! The checks at the end of a round are in `verify`.

mod reads;
mod send;
mod writes;

use std::ops::DerefMut;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use conure_simulation::group::{Group, Keys, Observer};
use conure_simulation::history::{ObservedRecord, ValueId};
use conure_simulation::linearizable::MAX_CALLS;
use conure_simulation::plans::{self, ClientAction};
use conure_simulation::recorder::{ClientHistory, Recorder};
use conure_simulation::values;
use conuredb::client::{Client as RetryingClient, ClientOptions};
use conuredb::types::{Key, Record};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use crate::Failure;
use crate::findings::Findings;
use crate::fleet::{Endpoint, Fleet};
use crate::http::Http;
use crate::security::Access;

/// The maximum number of calls on a group under load. The remainder is reserved for the final reads.
const MAX_CALLS_UNDER_LOAD: usize = MAX_CALLS - 32;

/// The number of active groups of contended keys.
const GROUPS: usize = 4;

/// The maximum delay between a client's requests. Requests should be in flight whenever a fault occurs, without
/// overloading the machine.
const MAX_REQUEST_DELAY: Duration = Duration::from_millis(25);

/// The request timeout of a plain client: longer than an election, but short enough to keep the client active.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The time for which a retrying client retries one operation: longer than any leaderless period in a run.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// The clients of a round and their histories.
pub struct Workload {
    pub prefix: String,
    endpoints: Arc<Vec<Endpoint>>,
    access: Access,
    findings: Arc<Findings>,
    history: Mutex<ClientHistory>,
    /// The indexes of the groups in use. Locked before `history`.
    active_groups: Mutex<Vec<usize>>,
    value_counter: AtomicU64,
    is_stopped: AtomicBool,
}

/// The state of one client.
struct Client {
    number: usize,
    rng: StdRng,
    http: Http,
    retrying: Option<RetryingClient>,
    session: String,
    sequence: u64,
}

impl Workload {
    pub fn new(fleet: &Fleet, findings: &Arc<Findings>, round: u64) -> Workload {
        Workload {
            prefix: format!("soak/{round}/"),
            endpoints: fleet.endpoints.clone(),
            access: fleet.access.clone(),
            findings: findings.clone(),
            history: Mutex::default(),
            active_groups: Mutex::default(),
            value_counter: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Starts `clients` clients.
    pub fn start(self: &Arc<Self>, clients: usize, seed: u64) -> Result<JoinSet<()>, Failure> {
        let mut running = JoinSet::new();
        for number in 0..clients {
            let mut rng = StdRng::seed_from_u64(
                seed ^ (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15),
            );
            // The session ID is not derived from the seed, because nodes remember the outcomes of sessions, including
            // those of another run.
            let session_id: u128 = rand::random();
            let retrying = match number % 2 {
                0 => Some(self.new_retrying_client(session_id, &mut rng)?),
                _ => None,
            };
            let (http, session) =
                (Http::with_access(REQUEST_TIMEOUT, &self.access)?, format!("{session_id:032x}"));
            let mut client = Client { number, rng, http, retrying, session, sequence: 0 };
            let workload = self.clone();
            running.spawn(async move {
                while !workload.is_stopped.load(Ordering::SeqCst) {
                    workload.run_action(&mut client).await;
                    tokio::time::sleep(MAX_REQUEST_DELAY.mul_f64(client.rng.random())).await;
                }
            });
        }
        Ok(running)
    }

    fn new_retrying_client(
        &self,
        session_id: u128,
        rng: &mut StdRng,
    ) -> Result<RetryingClient, Failure> {
        let options = ClientOptions {
            timeout: RETRY_TIMEOUT,
            patience: RETRY_TIMEOUT,
            attempt_timeout: Duration::from_secs(6),
            ..ClientOptions::new(session_id)
        };
        let first = rng.random_range(0..self.endpoints.len());
        let mut servers: Vec<String> =
            self.endpoints.iter().map(|endpoint| endpoint.url.clone()).collect();
        servers.rotate_left(first);
        self.access.client(servers, options)
    }

    /// Stops the clients after their current operations.
    pub async fn stop(&self, running: JoinSet<()>) {
        self.is_stopped.store(true, Ordering::SeqCst);
        running.join_all().await;
    }

    /// Returns the number of operations recorded so far.
    pub fn operations(&self) -> u64 {
        self.history().operations
    }

    pub fn acknowledged(&self) -> u64 {
        self.history().acknowledged.len() as u64
    }

    fn new_value(&self) -> ValueId {
        self.value_counter.fetch_add(1, Ordering::SeqCst)
    }

    fn random_node(&self, client: &mut Client) -> usize {
        client.rng.random_range(0..self.endpoints.len())
    }

    /// Performs a random action, skipping those that only simulated clients support.
    async fn run_action(&self, client: &mut Client) {
        loop {
            return match plans::random_action(|bound| client.rng.random_range(0..bound)) {
                ClientAction::Write(write) => self.write(client, write).await,
                ClientAction::Read => self.read(client).await,
                ClientAction::ReadStale => self.read_stale(client).await,
                ClientAction::PutOnce => self.put_once(client).await,
                _ => continue,
            };
        }
    }

    /// Picks an active group and reserves a call in it. A full group is replaced by a new one.
    fn reserve_random_group(&self, client: &mut Client) -> (usize, Keys) {
        let slot = client.rng.random_range(0..GROUPS);
        let mut active = self.active_groups.lock().unwrap_or_else(PoisonError::into_inner);
        let mut history = self.history();
        let groups = &mut history.groups;
        let mut number = active.get(slot).copied().unwrap_or(groups.len());
        if !groups.get_mut(number).is_some_and(|group| group.reserve_call(MAX_CALLS_UNDER_LOAD)) {
            number = groups.len();
            let mut group =
                Group::new(Keys::new(format!("{}group/{number}/", self.prefix), number));
            group.reserve_call(MAX_CALLS_UNDER_LOAD);
            groups.push(group);
            match active.get_mut(slot) {
                Some(active) => *active = number,
                None => active.push(number),
            }
        }
        (number, groups[number].keys.clone())
    }
}

impl Observer for Workload {
    fn identify(&self, key: &Key, record: &Record) -> Option<ObservedRecord> {
        let written = values::parse(&record.value);
        let known = written.filter(|value| *value < self.value_counter.load(Ordering::SeqCst));
        let Some(value) = known else {
            let len = record.value.len();
            self.violation(format!("{key} holds {len} bytes that no client wrote"));
            return None;
        };
        if self.history().refused.contains(&value) {
            self.violation(format!("{key} holds value {value}, whose write was refused"));
        }
        Some(ObservedRecord { value, version: record.version, revision: record.mod_revision })
    }

    fn violation(&self, message: String) {
        self.findings.violation(message);
    }
}

impl Recorder for Workload {
    fn history(&self) -> impl DerefMut<Target = ClientHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn duplicated(&self, message: String) {
        self.findings.duplicated(message);
    }

    fn undecided(&self, prefix: &str) {
        self.findings.undecided(prefix);
    }
}
