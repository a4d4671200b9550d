//! The last phase of a run: HTTP clients fail over through a list of nodes, while nodes are wiped, removed and added again.
//!
//! The phase has a store of its own. Its *permanent keys* are written first and never change, and one node, the *keeper*,
//! always has them. The checks rely on the nodes' member lists and on the results of leaves, not on their own idea of their
//! state.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use conure_node::actors::messages::replica::Leave;
use conure_storage::storage::kv::replica::Replica;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{LONG_EVICTION_TIMEOUT, PORT, join_request, options, replica_state};
use crate::client::key_of;
use crate::grpc::Caller;
use crate::http::{Method, Reply, Request};
use crate::report::Findings;
use crate::world::World;

const PERMANENT_KEYS: u64 = 12;
const FAULTS: u64 = 12;
const CLIENTS: u64 = 2;

/// The time limit of a leave, of a join, and of the recovery after the last fault.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A node with an older store of its own, which gets a member as its seed and cannot be called.
const INTRUDER: &str = "intruder";

/// A little less than the time for which a member waits for the keys of a merged store.
const MERGE_WAIT: Duration = Duration::from_secs(3);

/// The time after which all members serve again, once none can fetch the writes of a new origin from another.
const MERGE_DEADLINE: Duration = Duration::from_secs(20);

struct Phase<'a> {
    world: &'a World,
    findings: &'a Findings,
    /// The last node is the keeper.
    names: Vec<String>,
    /// Whether every node has all others as seeds. Otherwise each has those before it, so the first has none.
    has_mutual_seeds: bool,
    /// The nodes whose leave was acknowledged, and that nobody has tried to add again.
    left: RefCell<BTreeSet<String>>,
    /// The nodes whose join has failed. Its request may still arrive, even after a later leave.
    invited: RefCell<BTreeSet<String>>,
    writes: Cell<u64>,
    /// The beginning of the cuts that are in force, and whether earlier ones have outlasted the wait after a merge.
    cut_at: Cell<Option<Instant>>,
    had_long_cut: Cell<bool>,
}

/// A request of a client.
enum Call {
    Get(String),
    PutIfAbsent(String),
    Count,
    Put(String),
}

pub(super) async fn run(world: &World, findings: &Findings) {
    let names = (1..=3 + world.random.below(2)).map(|number| format!("f{number}")).collect();
    let has_mutual_seeds = world.random.below(3) == 0;
    let phase = Phase {
        world,
        findings,
        names,
        has_mutual_seeds,
        left: RefCell::default(),
        invited: RefCell::default(),
        writes: Cell::new(0),
        cut_at: Cell::new(None),
        had_long_cut: Cell::new(false),
    };
    let has_intruder = world.random.below(3) == 0;
    if has_intruder {
        phase.create_intruder().await;
    }
    phase.recover(0).await;
    for number in 0..PERMANENT_KEYS {
        phase.send(phase.keeper(), &Call::Put(permanent_key(number)).request()).await;
    }
    phase.recover(PERMANENT_KEYS).await;
    for name in &phase.names {
        let round_trip = Duration::from_millis(1 + world.random.below(200));
        phase.names.iter().for_each(|other| world.network.set_round_trip(name, other, round_trip));
    }
    let faults = async {
        for _ in 0..FAULTS {
            phase.inject_fault().await;
        }
        phase.recover(PERMANENT_KEYS).await;
    };
    tokio::select! {
        biased;
        () = faults => {}
        _ = join_all((0..CLIENTS).map(|_| phase.client())) => {}
    }
    if has_intruder {
        tokio::select! {
            biased;
            () = phase.meet_intruder() => {}
            _ = join_all(phase.names.iter().map(|name| phase.write_large_values(name))) => {}
        }
    }
}

fn permanent_key(number: u64) -> String {
    format!("permanent/{number:0100}")
}

impl Call {
    fn request(&self) -> Request {
        let put = |key| Request::new(Method::PUT, format!("/kv/{key}")).body("1");
        let request = match self {
            Call::Get(key) => Request::get(format!("/kv?key={key}")),
            Call::PutIfAbsent(key) => put(key).header("if-none-match", "*"),
            Call::Count => Request::get("/kv?prefix=permanent/&count_only"),
            Call::Put(key) => put(key),
        };
        request.header("x-conure-require", "member")
    }

    /// Returns whether a reply says that a permanent key does not exist.
    fn is_miss(&self, reply: &Reply) -> bool {
        match self {
            Call::Get(_) => reply.status == 404,
            Call::PutIfAbsent(_) => reply.status == 200,
            Call::Count => reply.status == 200 && reply.json["count"] != PERMANENT_KEYS,
            Call::Put(_) => false,
        }
    }
}

impl Phase<'_> {
    fn below(&self, bound: usize) -> usize {
        self.world.random.below(bound as u64) as usize
    }

    fn keeper(&self) -> &str {
        &self.names[self.names.len() - 1]
    }

    fn seeds_of(&self, name: &str) -> Vec<String> {
        self.names.iter().take_while(|it| self.has_mutual_seeds || *it != name).cloned().collect()
    }

    fn replica(&self, name: &str) -> Option<Replica> {
        replica_state(self.world, name)
    }

    fn has_left(&self, name: &str) -> bool {
        let has_rejoined = self.invited.borrow().contains(name)
            && self.replica(name).is_none_or(|it| !it.is_apart);
        self.left.borrow().contains(name) && !has_rejoined
    }

    async fn start(&self, name: &str) {
        if !self.world.is_running(name) {
            self.world
                .start_replica(name, options(name, &self.seeds_of(name), LONG_EVICTION_TIMEOUT))
                .await;
        }
    }

    async fn send(&self, node: &str, request: &Request) -> Option<Reply> {
        request.send(self.world, node, &Caller { authorization: String::new(), host: 1 }).await.ok()
    }

    async fn client(&self) {
        loop {
            sleep(Duration::from_millis(self.world.random.below(200))).await;
            let key = permanent_key(self.world.random.below(PERMANENT_KEYS));
            let call = match self.below(6) {
                0 => Call::Put(format!("other/{}", self.writes.replace(self.writes.get() + 1) % 8)),
                1 => Call::PutIfAbsent(key),
                2 => Call::Count,
                _ => Call::Get(key),
            };
            let servers = self.names.iter().cycle().skip(self.below(self.names.len()));
            for node in servers.take(self.names.len()) {
                if self.is_served(node, &call).await {
                    break;
                }
            }
        }
    }

    /// Sends a call to one node, and checks the reply. Returns false if the client must move on.
    async fn is_served(&self, node: &str, call: &Call) -> bool {
        let had_left = self.has_left(node);
        // A wiped node cannot know of the store if it has no seeds, or all its seeds were wiped too.
        let knows_of_store = self.replica(node).is_some_and(|Replica { members, .. }| {
            let has_met_nobody = members.present().count() == 1 && members.removed().count() == 0;
            self.has_mutual_seeds
                // Such nodes may have formed a store, whose members do not wait for a node that they cannot reach.
                || members.has(self.keeper()) && !self.has_had_long_cut()
                || has_met_nobody && !self.seeds_of(node).is_empty()
        });
        let request = call.request();
        let Some(reply) = self.send(node, &request).await else { return false };
        self.findings.checked(1);
        let is_served = reply.status < 500;
        let fault = if is_served && had_left && self.has_left(node) {
            "has left"
        } else if knows_of_store && call.is_miss(&reply) {
            "lacks keys"
        } else if node == self.keeper() && reply.json["detail"].to_string().contains("keys") {
            "has the store"
        } else {
            return is_served;
        };
        self.findings.violation(
            self.world,
            format_args!("{node} {fault}, but answered {} with {reply:?}", request.target),
        );
        is_served
    }

    async fn inject_fault(&self) {
        let world = self.world;
        // Some pauses outlast the time for which a new node waits for its seeds.
        let pause_ms = if self.below(60) == 0 { 35_000 } else { world.random.below(1_500) };
        sleep(Duration::from_millis(pause_ms)).await;
        let victim = &self.names[self.below(self.names.len() - 1)];
        let any = &self.names[self.below(self.names.len())];
        match self.below(10) {
            0..3 => {
                self.findings.record_fault("wiped");
                world.crash(victim);
                world.lose_disk(victim);
                self.left.borrow_mut().remove(victim);
                self.start(victim).await;
            }
            3 | 4 => {
                world.crash(any);
                self.start(any).await;
            }
            5 => {
                self.cut_at.update(|at| at.or(Some(Instant::now())));
                for other in self.names.iter().filter(|other| *other != any) {
                    world.network.cut(any, other);
                    world.network.cut(other, any);
                }
            }
            6 => self.remove(victim).await,
            7 => self.add(victim).await,
            _ => self.heal(),
        }
    }

    fn has_had_long_cut(&self) -> bool {
        self.had_long_cut.get() || self.cut_at.get().is_some_and(|at| at.elapsed() > MERGE_WAIT)
    }

    fn heal(&self) {
        self.had_long_cut.set(self.has_had_long_cut());
        self.cut_at.take();
        self.world.network.heal();
    }

    /// Keeps the members behind each other by several chunks.
    async fn write_large_values(&self, name: &str) {
        for number in (0..8).cycle() {
            self.send(name, &Call::Put(format!("{name}/{number:0400}")).request()).await;
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn create_intruder(&self) {
        self.world.start_replica(INTRUDER, options(INTRUDER, &[], LONG_EVICTION_TIMEOUT)).await;
        sleep(Duration::from_secs(1)).await;
        for number in 0..PERMANENT_KEYS {
            self.send(INTRUDER, &Call::Put(format!("intruder/{number:0100}")).request()).await;
        }
        self.world.crash(INTRUDER);
    }

    /// Checks that no member stays unready because of a node that has a wrong address, or fails during the merge.
    async fn meet_intruder(&self) {
        let seed = &self.names[self.below(self.names.len())];
        let mut options = options(INTRUDER, std::slice::from_ref(seed), LONG_EVICTION_TIMEOUT);
        let has_wrong_address = self.below(3) == 0;
        if has_wrong_address {
            options.address = format!("nowhere:{PORT}");
        }
        self.findings.record_fault("intruder");
        self.world.network.set_round_trip(INTRUDER, seed, Duration::from_millis(200));
        self.world.start_replica(INTRUDER, options).await;
        if has_wrong_address {
            sleep(MERGE_WAIT).await;
        } else {
            sleep(Duration::from_millis(self.world.random.below(1_500))).await;
            self.world.crash(INTRUDER);
            if self.below(2) == 0 {
                self.world.crash(seed);
                self.start(seed).await;
            }
            self.wait_for_shared_origins().await;
            sleep(MERGE_DEADLINE).await;
        }
        for name in &self.names {
            let reply = self.send(name, &Call::Count.request()).await;
            if reply.as_ref().is_none_or(|it| it.status != 200) {
                self.findings.violation(
                    self.world,
                    format_args!("{name} waits for a node that it cannot reach: {reply:?}"),
                );
            }
        }
    }

    /// Waits until no member has writes of an origin of which another has none. Until then, a member waits for one that it can reach.
    async fn wait_for_shared_origins(&self) {
        let started = Instant::now();
        while started.elapsed() < TIMEOUT {
            let replicas = self.names.iter().filter_map(|name| self.replica(name));
            let vectors = Vec::from_iter(replicas.map(|replica| replica.standing.vector));
            if !vectors.iter().any(|own| vectors.iter().any(|other| own.lacks_origin_of(other))) {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn remove(&self, name: &str) {
        let Some(replicas) = self.world.gateway(name).and_then(|it| it.replica) else { return };
        let result = timeout(TIMEOUT, replicas.leave.send(Leave { name: None })).await;
        self.world.trace(format_args!("leave of {name}: {result:?}"));
        if matches!(result, Ok(Ok(Ok(())))) {
            self.findings.record_fault("left and running");
            self.left.borrow_mut().insert(name.into());
        }
    }

    async fn add(&self, name: &str) {
        let Some(replicas) = self.world.gateway(self.keeper()).and_then(|it| it.replica) else {
            return;
        };
        self.left.borrow_mut().remove(name);
        let result = timeout(TIMEOUT, replicas.join.send(join_request(name))).await;
        self.world.trace(format_args!("join of {name}: {result:?}"));
        if !matches!(result, Ok(Ok(Ok(())))) {
            self.invited.borrow_mut().insert(name.into());
        }
    }

    /// Ends all faults, and waits until every node is ready, lists all others, and has the first `keys` permanent keys.
    async fn recover(&self, keys: u64) {
        self.heal();
        join_all(self.names.iter().map(|name| self.start(name))).await;
        let deadline = Instant::now() + TIMEOUT;
        while let Some(name) = self.find_incomplete_node(keys).await {
            if Instant::now() > deadline {
                return self
                    .findings
                    .violation(self.world, format_args!("{name} did not become a ready member"));
            }
            sleep(Duration::from_millis(500)).await;
            for name in
                self.names.iter().filter(|name| self.replica(name).is_some_and(|it| it.is_apart))
            {
                self.add(name).await;
            }
        }
    }

    async fn find_incomplete_node(&self, keys: u64) -> Option<&str> {
        for name in &self.names {
            let has_key = |number| {
                let key = key_of(&permanent_key(number));
                self.world.state(name).is_some_and(|state| matches!(state.get(&key), Ok(Some(_))))
            };
            let is_complete = (0..keys).all(has_key)
                && self
                    .replica(name)
                    .is_some_and(|it| it.members.present().count() == self.names.len())
                && self.send(name, &Call::Count.request()).await.is_some_and(|it| it.status == 200);
            if !is_complete {
                return Some(name);
            }
        }
        None
    }
}
