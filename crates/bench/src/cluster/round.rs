//! One round of a fixed time or number of operations. In a closed loop, each client sends its next request as soon as
//! it has a response. In an open loop, an idle client takes the next arrival time and waits for it.
//!
//! All clients run on one thread, so the measurement includes no locks.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::args::{ClusterArgs, Op, Spread, System};
use super::client::{Client, RunningSystem};
use super::error::{ClientError, ClusterError};
use super::keys::{KeyPicker, Keys};
use super::process::mean_resident_bytes;
use super::window::{Measurement, Window, join_until};
use super::{counter, etcd_ops};
use crate::data::Rng;

/// The number of clients that load and verify the keys.
const LOAD_AND_VERIFY_CLIENTS: usize = 64;

/// The number of keys per scan.
const SCAN_KEYS: usize = 100;

/// The number of keys in a verification sample, spread over all nodes.
const SAMPLE_KEYS: usize = 2_000;

/// The state that the clients of a round share.
struct Shared {
    system: System,
    keys: Rc<Keys>,
    op: Op,
    batch: u16,
    leases: u16,
    window: Window,
    /// The clients that have finished.
    finished: RefCell<Vec<Client>>,
    /// The results of increments.
    sums: RefCell<Vec<i64>>,
}

/// Runs a round, with new connections.
pub async fn run(
    running: &RunningSystem,
    keys: &Rc<Keys>,
    args: &ClusterArgs,
    number: u32,
) -> Result<Measurement, ClusterError> {
    let clients = running.clients(args.clients as usize, args.spread()).await?;
    Ok(run_with(clients, running, keys, args, number, None).await?.0)
}

/// Runs a round with the given clients, and returns them for reuse.
pub async fn run_with(
    clients: Vec<Client>,
    running: &RunningSystem,
    keys: &Rc<Keys>,
    args: &ClusterArgs,
    number: u32,
    rate: Option<f64>,
) -> Result<(Measurement, Vec<Client>), ClusterError> {
    let window = match args.ops {
        Some(ops) => Window::for_operations(ops),
        None => Window::for_duration(args.warmup, args.seconds),
    };
    let shared = Rc::new(Shared {
        system: running.system,
        keys: keys.clone(),
        op: args.op,
        batch: args.batch,
        leases: args.leases,
        window: window?.with_rate(rate),
        finished: RefCell::default(),
        sums: RefCell::default(),
    });
    let mut tasks = JoinSet::new();
    let count = clients.len();
    for (index, client) in clients.into_iter().enumerate() {
        let rng = Rng::new(args.run.seed + u64::from(number), index as u64 + 1);
        let picker = KeyPicker::new(rng, args.dist, keys.len(), index, count);
        tasks.spawn_local(run_client(shared.clone(), client, picker));
    }
    let puts = match args.op {
        Op::Put => 1,
        Op::Txn => u64::from(args.batch),
        _ => 0,
    };
    let value_bytes = args.values.as_ref().map_or(args.value_bytes.into(), |it| it.mean_bytes());
    let pair_bytes = Keys::name(0).len() as u64 + value_bytes;
    let processes = running.processes();
    let mut measurement =
        shared.window.measure(tasks, running.system, processes, puts * pair_bytes).await?;
    if let (Some(memory_delay_s), Some(rss_bytes)) = (args.rest, &mut measurement.rss_bytes) {
        sleep(Duration::from_secs(memory_delay_s)).await;
        *rss_bytes = mean_resident_bytes(processes)? as f64;
    }
    counter::check(shared.sums.take()).map_err(|reason| ClusterError::WrongData {
        system: running.system,
        key: counter::KEY.into(),
        reason,
    })?;
    Ok((measurement, shared.finished.take()))
}

async fn run_client(
    shared: Rc<Shared>,
    mut client: Client,
    mut picker: KeyPicker,
) -> Result<(), ClusterError> {
    if let Client::Grpc(connection) = &client
        && shared.op.needs_grpc()
    {
        let Shared { op, keys, leases, window, .. } = &*shared;
        let result = etcd_ops::run(*op, connection, keys, picker.next(), *leases, window).await;
        let (system, operation) = (shared.system, shared.op.name());
        shared.finished.borrow_mut().push(client);
        return result.map_err(|source| ClusterError::Request {
            system,
            operation,
            key: None,
            source,
        });
    }
    let mut sum = 0;
    while let Some(started) = shared.window.next_arrival().await {
        let number = picker.next();
        let is_write = shared.op == Op::Put || shared.op == Op::Mixed && picker.flip_coin();
        let (keys, system) = (&shared.keys, shared.system);
        match shared.op {
            _ if is_write => put(keys, system, &mut client, number).await?,
            Op::Add => {
                sum = counter::increment(&mut client, sum).await.map_err(request_error(
                    system,
                    "adding to",
                    counter::KEY,
                ))?;
                shared.sums.borrow_mut().push(sum);
            }
            Op::Scan => scan(keys, system, &mut client, number).await?,
            Op::Txn => {
                let mut numbers = BTreeSet::from([number]);
                // With few keys, duplicates may make the transaction smaller than `batch`.
                for _ in 1..shared.batch {
                    numbers.insert(picker.next());
                }
                put_all(keys, system, &mut client, numbers).await?;
            }
            op => get(keys, system, &mut client, number, op == Op::GetStale).await?,
        }
        shared.window.end(started);
    }
    shared.finished.borrow_mut().push(client);
    Ok(())
}

fn request_error(
    system: System,
    operation: &'static str,
    key: &str,
) -> impl FnOnce(ClientError) -> ClusterError {
    let key = key.to_owned();
    move |source| ClusterError::Request { system, operation, key: Some(key), source }
}

async fn put(
    keys: &Keys,
    system: System,
    client: &mut Client,
    number: usize,
) -> Result<(), ClusterError> {
    let key = Keys::name(number);
    let written = client.put(&key, keys.next_value(number)).await;
    written.map_err(request_error(system, "writing", &key))?;
    keys.record_write(number);
    Ok(())
}

async fn put_all(
    keys: &Keys,
    system: System,
    client: &mut Client,
    numbers: BTreeSet<usize>,
) -> Result<(), ClusterError> {
    let pairs = numbers.iter().map(|number| (Keys::name(*number).into(), keys.next_value(*number)));
    let written = client.put_all(pairs.collect()).await;
    let operation = "writing a batch of keys";
    written.map_err(|source| ClusterError::Request { system, operation, key: None, source })?;
    numbers.into_iter().for_each(|number| keys.record_write(number));
    Ok(())
}

async fn get(
    keys: &Keys,
    system: System,
    client: &mut Client,
    number: usize,
    stale: bool,
) -> Result<(), ClusterError> {
    let key = Keys::name(number);
    let found = client.get(&key, stale).await.map_err(request_error(system, "reading", &key))?;
    let checked = keys.check(number, found.as_ref());
    checked.map_err(|reason| ClusterError::WrongData { system, key, reason })
}

async fn scan(
    keys: &Keys,
    system: System,
    client: &mut Client,
    first: usize,
) -> Result<(), ClusterError> {
    let key = Keys::name(first);
    let found = client.scan(&key, SCAN_KEYS).await;
    let found = found.map_err(request_error(system, "scanning from", &key))?;
    let checked = keys.check_scan(first, SCAN_KEYS, &found);
    checked.map_err(|reason| ClusterError::WrongData { system, key, reason })
}

/// Writes every key once, so that reads find values.
pub async fn load(running: &RunningSystem, keys: &Rc<Keys>) -> Result<(), ClusterError> {
    for_each_key(
        running,
        Spread::Leader,
        (0..keys.len()).collect(),
        keys,
        |keys, system, client, number| Box::pin(put(keys, system, client, number)),
    )
    .await
}

/// Reads a sample of the keys at all nodes and verifies the values.
pub async fn verify(
    running: &RunningSystem,
    keys: &Rc<Keys>,
    rng: &mut Rng,
) -> Result<(), ClusterError> {
    running.wait_for_convergence().await?;
    let sample = (0..SAMPLE_KEYS).map(|_| rng.below(keys.len())).collect();
    for_each_key(running, Spread::All, sample, keys, |keys, system, client, number| {
        Box::pin(get(keys, system, client, number, false))
    })
    .await
}

/// The time limit for loading or verifying a set of keys.
const ALL_KEYS_TIMEOUT: Duration = Duration::from_hours(1);

type KeyFuture<'a> = std::pin::Pin<Box<dyn Future<Output = Result<(), ClusterError>> + 'a>>;

/// Runs `action` for each key in `numbers`, with concurrent clients.
async fn for_each_key(
    running: &RunningSystem,
    spread: Spread,
    numbers: Vec<usize>,
    keys: &Rc<Keys>,
    action: for<'a> fn(&'a Keys, System, &'a mut Client, usize) -> KeyFuture<'a>,
) -> Result<(), ClusterError> {
    let system = running.system;
    let queue = Rc::new(RefCell::new(numbers));
    let mut tasks = JoinSet::new();
    for mut client in running.clients(LOAD_AND_VERIFY_CLIENTS, spread).await? {
        let (queue, keys) = (queue.clone(), keys.clone());
        tasks.spawn_local(async move {
            loop {
                let Some(number) = queue.borrow_mut().pop() else { return Ok(()) };
                action(&keys, system, &mut client, number).await?;
            }
        });
    }
    match join_until(&mut tasks, Instant::now() + ALL_KEYS_TIMEOUT).await? {
        true => Ok(()),
        false => Err(ClusterError::Unresponsive { system, timeout: ALL_KEYS_TIMEOUT }),
    }
}
