//! A round: clients in closed loops, each asking again as soon as it is answered, for a set time or number of
//! operations. All of them run on one thread, so that no lock is in what is measured.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::args::{ClusterArgs, Op, Spread, System};
use super::client::{Client, Running};
use super::error::{ClientError, ClusterError};
use super::keys::{Draw, Keys};
use super::process::mean_resident_bytes;
use super::window::{Figures, LAST_ANSWERS, Window, pin_until};
use crate::data::Rng;

/// Clients that load the keys, and read them afterwards.
const SERVICE_CLIENTS: usize = 64;

/// Keys of a scan.
const SCAN_KEYS: usize = 100;

/// Keys that are read after each round, at all nodes.
const SAMPLE_KEYS: usize = 2_000;

/// What the clients of a round share.
struct Shared {
    system: System,
    keys: Rc<Keys>,
    op: Op,
    batch: u16,
    window: Window,
    /// The clients that have ended.
    done: RefCell<Vec<Client>>,
}

/// Runs a round, with new connections.
pub async fn run(
    running: &Running,
    keys: &Rc<Keys>,
    args: &ClusterArgs,
    number: u32,
) -> Result<Figures, ClusterError> {
    let clients = running.clients(args.clients as usize, args.spread()).await?;
    Ok(run_with(clients, running, keys, args, number).await?.0)
}

/// Runs a round with these clients, and gives them back.
pub async fn run_with(
    clients: Vec<Client>,
    running: &Running,
    keys: &Rc<Keys>,
    args: &ClusterArgs,
    number: u32,
) -> Result<(Figures, Vec<Client>), ClusterError> {
    let window = match args.ops {
        Some(ops) => Window::of_operations(ops),
        None => Window::of_time(args.warmup, args.seconds),
    };
    let shared = Rc::new(Shared {
        system: running.system,
        keys: keys.clone(),
        op: args.op,
        batch: args.batch,
        window: window?,
        done: RefCell::default(),
    });
    let mut tasks = JoinSet::new();
    let count = clients.len();
    for (index, client) in clients.into_iter().enumerate() {
        let rng = Rng::new(args.run.seed + u64::from(number), index as u64 + 1);
        let draw = Draw::new(rng, args.dist, keys.len(), index, count);
        tasks.spawn_local(work(shared.clone(), client, draw));
    }
    let puts = match args.op {
        Op::Put => 1,
        Op::Txn => u64::from(args.batch),
        Op::Get | Op::GetStale | Op::Mixed | Op::Scan => 0,
    };
    let pair_bytes = Keys::name(0).len() as u64 + u64::from(args.value_bytes);
    let processes = running.processes();
    let mut figures =
        shared.window.measure(tasks, running.system, processes, puts * pair_bytes).await?;
    if let (Some(rest), Some(rss_bytes)) = (args.rest, &mut figures.rss_bytes) {
        sleep(Duration::from_secs(rest)).await;
        *rss_bytes = mean_resident_bytes(processes)? as f64;
    }
    Ok((figures, shared.done.take()))
}

async fn work(shared: Rc<Shared>, mut client: Client, mut draw: Draw) -> Result<(), ClusterError> {
    while let Some(begun) = shared.window.begin() {
        let number = draw.next();
        let writes = shared.op == Op::Put || shared.op == Op::Mixed && draw.coin();
        let (keys, system) = (&shared.keys, shared.system);
        match shared.op {
            _ if writes => put(keys, system, &mut client, number).await?,
            Op::Scan => scan(keys, system, &mut client, number).await?,
            Op::Txn => {
                let mut numbers = BTreeSet::from([number]);
                // Few keys may be fewer than a transaction takes.
                for _ in 1..shared.batch {
                    numbers.insert(draw.next());
                }
                put_all(keys, system, &mut client, numbers).await?;
            }
            op => get(keys, system, &mut client, number, op == Op::GetStale).await?,
        }
        shared.window.end(begun);
    }
    shared.done.borrow_mut().push(client);
    Ok(())
}

fn request_error(
    system: System,
    doing: &'static str,
    key: &str,
) -> impl FnOnce(ClientError) -> ClusterError {
    let key = key.to_owned();
    move |source| ClusterError::Request { system, doing, key, source }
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
    keys.note_written(number);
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
    written.map_err(request_error(system, "writing", "several"))?;
    numbers.into_iter().for_each(|number| keys.note_written(number));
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
    checked.map_err(|what| ClusterError::WrongBytes { system, key, what })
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
    checked.map_err(|what| ClusterError::WrongBytes { system, key, what })
}

/// Writes every key once, so that reads find something.
pub async fn load(running: &Running, keys: &Rc<Keys>) -> Result<(), ClusterError> {
    each(
        running,
        Spread::Leader,
        (0..keys.len()).collect(),
        keys,
        |keys, system, client, number| Box::pin(put(keys, system, client, number)),
    )
    .await
}

/// Reads a sample of the keys at all nodes, and compares.
pub async fn verify(running: &Running, keys: &Rc<Keys>, rng: &mut Rng) -> Result<(), ClusterError> {
    running.settle().await?;
    let sample = (0..SAMPLE_KEYS).map(|_| rng.below(keys.len())).collect();
    each(running, Spread::All, sample, keys, |keys, system, client, number| {
        Box::pin(get(keys, system, client, number, false))
    })
    .await
}

type Doing<'a> = std::pin::Pin<Box<dyn Future<Output = Result<(), ClusterError>> + 'a>>;

/// Does something with each of these keys.
async fn each(
    running: &Running,
    spread: Spread,
    numbers: Vec<usize>,
    keys: &Rc<Keys>,
    act: for<'a> fn(&'a Keys, System, &'a mut Client, usize) -> Doing<'a>,
) -> Result<(), ClusterError> {
    let system = running.system;
    let queue = Rc::new(RefCell::new(numbers));
    let mut tasks = JoinSet::new();
    for mut client in running.clients(SERVICE_CLIENTS, spread).await? {
        let (queue, keys) = (queue.clone(), keys.clone());
        tasks.spawn_local(async move {
            loop {
                let Some(number) = queue.borrow_mut().pop() else { return Ok(()) };
                act(&keys, system, &mut client, number).await?;
            }
        });
    }
    match pin_until(&mut tasks, Instant::now() + Duration::from_secs(3_600)).await? {
        true => Ok(()),
        false => Err(ClusterError::Stuck { system, limit: LAST_ANSWERS }),
    }
}
