//! The environment of a simulated node: seeded randomness, clocks, seed nodes reached without HTTP, and node settings.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use conure_base::config::Config;
use conure_node::actors::membership::autopilot::Rules;
use conure_node::actors::membership::seeds::{Cluster, ClusterMember, SeedState, Seeds};
use conure_node::actors::messages::{Gateway, GetMembers, GetStatus, Join, Member};
use conure_node::actors::node::{NodeOptions, Threads};
use conure_node::actors::peer::handshake::{PeerInfo, Secret};
use conure_node::actors::raft::context::RaftTiming;
use conure_storage::storage::encryption::Keyring;
use conure_storage::storage::log::LogOptions;
use conure_storage::storage::store::StoreOptions;
use conuredb::env::{Clock, Random};
use conuredb::types::{AskedBy, NEWEST_LEVEL, Retention};

use crate::net::SimNetwork;

/// The port every simulated node listens on.
const PORT: u16 = 7001;

/// The start of simulated time, in milliseconds since the Unix epoch: a plausible date in 2027.
pub(crate) const START_UNIX_MS: i64 = 1_800_000_000_000;

const HOUR_MS: u64 = 3_600_000;

/// The seeded random number generator that everything in a run shares.
pub struct SeededRandom(Mutex<SmallRng>);

impl SeededRandom {
    pub fn new(seed: u64) -> Arc<SeededRandom> {
        Arc::new(SeededRandom(Mutex::new(SmallRng::seed_from_u64(seed))))
    }
}

impl Random for SeededRandom {
    fn next_u64(&self) -> u64 {
        self.0.lock().expect("mutex poisoned").next_u64()
    }
}

/// The wall clock of one machine. It follows simulated time, with an offset and a drift.
pub struct SimClock {
    started_at: Instant,
    offset_ms: AtomicI64,
    drift_ppm: AtomicI64,
}

impl SimClock {
    pub fn new(started_at: Instant) -> SimClock {
        SimClock { started_at, offset_ms: AtomicI64::new(0), drift_ppm: AtomicI64::new(0) }
    }

    /// Moves the clock forward or backward.
    pub fn jump(&self, by_ms: i64) {
        self.offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// If `jumps` is set, makes the clock jump in either direction, by up to an hour or up to ten days. Otherwise makes
    /// it drift by up to 10 %.
    pub fn inject_fault(&self, jumps: bool, random: &dyn Random) {
        let within = |max: u64| random.below(2 * max) as i64 - max as i64;
        match jumps {
            true => self.jump(within([HOUR_MS, 240 * HOUR_MS][random.below(2) as usize])),
            false => self.drift(within(100_000)),
        }
    }

    /// Sets the difference from the true time, and ends any drift. Returns whether that changed the clock.
    pub(crate) fn set_error(&self, error_ms: i64) -> bool {
        let had_drift = self.drift_ppm.swap(0, Ordering::Relaxed) != 0;
        self.offset_ms.swap(error_ms, Ordering::Relaxed) != error_ms || had_drift
    }

    /// Sets the drift in microseconds per second. It applies retroactively from the start of the run.
    pub fn drift(&self, ppm: i64) {
        self.drift_ppm.store(ppm, Ordering::Relaxed);
    }
}

impl Clock for SimClock {
    fn unix_ms(&self) -> u64 {
        let elapsed_ms = self.started_at.elapsed().as_millis() as i64;
        let gained_ms = elapsed_ms * self.drift_ppm.load(Ordering::Relaxed) / 1_000_000;
        let ms = START_UNIX_MS + elapsed_ms + gained_ms + self.offset_ms.load(Ordering::Relaxed);
        ms.max(0) as u64
    }
}

/// The gateways (the handles to a node's actors) of the running nodes, by machine name.
pub type Gateways = Arc<Mutex<BTreeMap<String, Gateway>>>;

/// The timeout of a join through a seed node, and the delay between attempts.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);
const SEED_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Seed nodes reached through their gateways instead of HTTP. A join retries until it succeeds or times out.
pub struct SimSeeds {
    pub gateways: Gateways,
    /// Whether responses to joins are delivered.
    pub delivers_responses: Arc<AtomicBool>,
}

impl SimSeeds {
    /// Returns the gateway of a seed, given as a machine name or an HTTP address.
    fn gateway(&self, seed: &str) -> Option<Gateway> {
        let gateways = self.gateways.lock().expect("mutex poisoned");
        gateways.get(host_of(seed)).cloned()
    }
}

impl Seeds for SimSeeds {
    fn join(
        &self,
        seed: &str,
        own: &PeerInfo,
        voter: bool,
        asked_by: AskedBy,
    ) -> BoxFuture<'static, Result<(), String>> {
        let gateway = self.gateway(seed);
        let delivers_responses = self.delivers_responses.clone();
        let join = Join {
            name: own.name.clone(),
            raft_addr: own.raft_addr.clone(),
            http_addr: own.http_addr.clone(),
            voter,
            asked_by,
            timeout: SEED_TIMEOUT,
            trace: None,
        };
        Box::pin(async move {
            let gateway = gateway.ok_or("the seed node is not running")?;
            let deadline = Instant::now() + SEED_TIMEOUT;
            loop {
                let joined = gateway.join.send(join.clone()).await;
                let failure = match joined {
                    Ok(Ok(())) if delivers_responses.load(Ordering::Relaxed) => return Ok(()),
                    Ok(Ok(())) => "the response was lost".to_owned(),
                    Ok(Err(error)) => error.to_string(),
                    Err(error) => return Err(error.to_string()),
                };
                if Instant::now() >= deadline {
                    return Err(failure);
                }
                sleep(SEED_RETRY_DELAY).await;
            }
        })
    }

    fn cluster(&self, address: &str) -> BoxFuture<'static, Result<SeedState, String>> {
        let gateway = self.gateway(address);
        let query = async move {
            let gateway = gateway.ok_or("the seed node is not running")?;
            let to_message = |error: actix::MailboxError| error.to_string();
            let status = gateway.status.send(GetStatus).await.map_err(to_message)?;
            let membership = gateway.members.send(GetMembers).await.map_err(to_message)?;
            let member =
                |Member { name, raft_addr, voter, .. }| ClusterMember { name, raft_addr, voter };
            let members = membership.members.into_iter().map(member).collect();
            let cluster =
                Cluster { leader: membership.leader.map(|leader| leader.raft_addr), members };
            Ok(match status.cluster_id.is_some() {
                true => SeedState::Member(cluster),
                false => SeedState::NoCluster { raft_addr: Some(status.raft_addr) },
            })
        };
        Box::pin(async {
            let response = timeout(SEED_TIMEOUT, query).await;
            response.unwrap_or_else(|_| Err("no response".to_owned()))
        })
    }
}

/// Seed nodes behind the simulated network, whose faults hit the requests and the responses.
pub(crate) struct RemoteSeeds {
    pub seeds: SimSeeds,
    pub network: SimNetwork,
    pub host: String,
}

impl RemoteSeeds {
    fn call<T: Send + 'static>(
        &self,
        seed: &str,
        handler: BoxFuture<'static, Result<T, String>>,
    ) -> BoxFuture<'static, Result<T, String>> {
        let (network, host, seed) =
            (self.network.clone(), self.host.clone(), host_of(seed).to_owned());
        Box::pin(async move {
            let transmit = async |from: String, to: String| match timeout(
                SEED_TIMEOUT,
                network.transmit(&from, &to),
            )
            .await
            {
                Ok(true) => Ok(()),
                _ => Err("no response".to_owned()),
            };
            transmit(host.clone(), seed.clone()).await?;
            let response = handler.await;
            transmit(seed, host).await.and(response)
        })
    }
}

impl Seeds for RemoteSeeds {
    fn join(
        &self,
        seed: &str,
        own: &PeerInfo,
        voter: bool,
        asked_by: AskedBy,
    ) -> BoxFuture<'static, Result<(), String>> {
        self.call(seed, self.seeds.join(seed, own, voter, asked_by))
    }

    fn cluster(&self, address: &str) -> BoxFuture<'static, Result<SeedState, String>> {
        self.call(address, self.seeds.cluster(address))
    }
}

fn host_of(seed: &str) -> &str {
    seed.strip_prefix("http://").and_then(|address| address.split(':').next()).unwrap_or(seed)
}

/// The rate of the scrub, on the nodes that have one.
pub(crate) const SCRUB_BYTES_PER_SECOND: u64 = 1 << 20;

/// Returns the settings of the node on a machine.
pub fn options(machine: &str, seeds: &[&str]) -> NodeOptions {
    NodeOptions {
        name: machine.into(),
        raft_addr: raft_addr(machine),
        raft_advertise_addr: None,
        http_advertise_addr: format!("http://{machine}:8081"),
        etcd_url: None,
        founds: seeds.is_empty(),
        seeds: seeds.iter().map(|seed| seed.to_string()).collect(),
        cluster: Vec::new(),
        is_eventual: false,
        secret: Secret::new("simulated"),
        newest_level: NEWEST_LEVEL,
        timing: RaftTiming {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(600),
            // Small, so that checkpoints, purges and snapshots happen in a short run.
            checkpoint_entries: 40,
            checkpoint_bytes: 1 << 20,
            keep_entries: 10,
            snapshot_bytes_per_second: 0,
            lease_clock_drift: Some(Duration::from_millis(50)),
        },
        retention: Retention::default(),
        store: StoreOptions { cache_bytes: 1 << 20 },
        log: LogOptions {
            segment_bytes: 64 << 10,
            // Large enough for a transaction with four large values of under 12,000 bytes each.
            max_payload_bytes: 48 << 10,
            cache_bytes: 64 << 10,
            max_staged_bytes: 4 << 20,
            ..LogOptions::default()
        },
        rules: Rules { replace_damaged: true, ..Rules::default() },
        threads: Threads::Here,
    }
}

/// Replaces the short timeouts of a simulated node by the defaults of a real one. The tolerated clock drift keeps its
/// share of the election timeout.
pub fn with_default_timeouts(timing: RaftTiming) -> RaftTiming {
    let defaults = Config::default().raft;
    let factor = defaults.election_timeout_min.div_duration_f64(timing.election_timeout_min);
    RaftTiming {
        heartbeat_interval: defaults.heartbeat_interval,
        election_timeout_min: defaults.election_timeout_min,
        election_timeout_max: defaults.election_timeout_max,
        lease_clock_drift: timing.lease_clock_drift.map(|drift| drift.mul_f64(factor)),
        ..timing
    }
}

/// Scales the timing for a clock that runs at `per_mille` thousandths of the true rate. All nodes share one simulated
/// time, so a fast clock is modelled by shorter intervals.
pub fn scale_timing(timing: RaftTiming, per_mille: u32) -> RaftTiming {
    let real = |measured: Duration| measured * 1_000 / per_mille;
    RaftTiming {
        heartbeat_interval: real(timing.heartbeat_interval),
        election_timeout_min: real(timing.election_timeout_min),
        election_timeout_max: real(timing.election_timeout_max),
        lease_clock_drift: timing.lease_clock_drift.map(real),
        ..timing
    }
}

/// The range of monotonic clock rates, in thousandths of the true rate. The slowest and the fastest differ by about
/// the drift that lease reads tolerate: 50 ms (`lease_clock_drift`) in 300 ms (`election_timeout_min`).
pub const CLOCK_RATES: std::ops::RangeInclusive<u32> = 920..=1_080;

/// Returns a keyring with the keys of these numbers, of which the first encrypts. Without any, encryption is off.
pub(crate) fn keyring(random: &Arc<dyn Random>, numbers: impl IntoIterator<Item = u64>) -> Keyring {
    let (random, lines) = (random.clone(), numbers.into_iter().map(|key| format!("{key:064}\n")));
    let salts = move || std::array::from_fn(|_| random.next_u64() as u8);
    Keyring::parse(String::from_iter(lines).as_bytes(), salts).unwrap_or_default()
}

/// Returns the etcd URL that a machine advertises after its `start`-th start. It changes with every start.
pub(crate) fn etcd_url(machine: &str, start: u64) -> String {
    format!("http://{machine}:{}", 2_378 + start)
}

/// Returns the Raft address of the node on a machine.
pub fn raft_addr(machine: &str) -> String {
    format!("{machine}:{PORT}")
}
