//! The requests of the clients. A key always gets the same value, so every read can be verified.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use conuredb::etcd::proto::RangeRequest;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::args::CloudArgs;
use crate::cluster::error::ClientError;
use crate::cluster::grpc::Connection;
use crate::data::{Rng, Values};

pub const PROBE_KEY: &str = "probe";
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The puts of a transaction, and the most transactions in flight.
const STEADY_BATCH: usize = 10;
const STEADY_IN_FLIGHT: usize = 200;
const FLOOD_BATCH: usize = 100;
const FLOOD_IN_FLIGHT: usize = 16;

const PAGE_KEYS: usize = 500;

/// The workload, and what the clients have seen since the fields were last taken.
pub struct Load {
    keys: usize,
    rate: u32,
    values: Values,
    rng: RefCell<Rng>,
    pub puts: Cell<usize>,
    pub errors: Cell<u64>,
    pub probe_ms: RefCell<Vec<f64>>,
}

impl Load {
    pub fn new(args: &CloudArgs) -> Load {
        Load {
            keys: args.keys as usize,
            rate: args.rate,
            values: Values::new(args.value_bytes as usize, args.run.seed),
            rng: Rng::new(args.run.seed, 1).into(),
            puts: Cell::default(),
            errors: Cell::default(),
            probe_ms: RefCell::default(),
        }
    }

    /// Writes each key once, in random order.
    pub async fn fill(&self, connection: &Connection) -> Result<(), ClientError> {
        let mut order = Vec::from_iter(0..self.keys);
        order.sort_by_cached_key(|_| self.rng.borrow_mut().next());
        let batches = stream::iter(order.chunks(FLOOD_BATCH)).map(Ok);
        batches.try_for_each_concurrent(FLOOD_IN_FLIGHT, |batch| self.put(connection, batch)).await
    }

    /// Overwrites random keys as fast as possible, twice as often as there are keys.
    pub async fn flood(&self, connection: &Connection) {
        let batches = stream::iter(0..2 * self.keys / FLOOD_BATCH);
        batches
            .for_each_concurrent(FLOOD_IN_FLIGHT, |_| self.put_random(connection, FLOOD_BATCH))
            .await;
    }

    /// Overwrites random keys at the steady rate while `is_running`.
    pub async fn steady(&self, connection: &Connection, is_running: &Cell<bool>) {
        let (started, interval) =
            (Instant::now(), Duration::from_secs(STEADY_BATCH as u64) / self.rate);
        let batches = stream::iter((0..).take_while(|_| is_running.get()));
        let due = batches.then(|index| sleep_until(started + interval * index));
        due.for_each_concurrent(STEADY_IN_FLIGHT, |()| self.put_random(connection, STEADY_BATCH))
            .await;
    }

    /// Measures small puts while `is_running`. A slow one also counts for those that were due meanwhile.
    pub async fn probe(&self, connection: &Connection, is_running: &Cell<bool>) {
        while is_running.get() {
            let sent_at = Instant::now();
            self.attempt(connection.put(PROBE_KEY, "probe".into())).await;
            let latencies =
                std::iter::successors(Some(sent_at.elapsed()), |it| it.checked_sub(PROBE_INTERVAL));
            self.probe_ms.borrow_mut().extend(latencies.map(|it| it.as_secs_f64() * 1e3));
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Reads and verifies all keys in pages.
    pub async fn list(&self, connection: &Connection) -> Result<(), ClientError> {
        for first in (0..self.keys).step_by(PAGE_KEYS) {
            let end = self.keys.min(first + PAGE_KEYS);
            let request = RangeRequest {
                key: key(first).into(),
                range_end: key(end).into(),
                ..Default::default()
            };
            let found =
                connection.range(&request).await?.kvs.into_iter().map(|record| record.value);
            if !found.eq((first..end).map(|number| self.values.value(number, 0))) {
                return Err(connection
                    .protocol_error(format!("wrong values in the page from {}", key(first))));
            }
        }
        Ok(())
    }

    async fn put_random(&self, connection: &Connection, count: usize) {
        // etcd refuses a transaction that has a key twice.
        let numbers =
            BTreeSet::from_iter((0..count).map(|_| self.rng.borrow_mut().below(self.keys)));
        self.attempt(self.put(connection, &Vec::from_iter(numbers))).await;
    }

    async fn put(&self, connection: &Connection, numbers: &[usize]) -> Result<(), ClientError> {
        let pairs =
            numbers.iter().map(|&number| (key(number).into(), self.values.value(number, 0)));
        connection.put_all(pairs.collect()).await?;
        self.puts.set(self.puts.get() + numbers.len());
        Ok(())
    }

    async fn attempt(&self, request: impl Future<Output = Result<(), ClientError>>) {
        if !matches!(timeout(REQUEST_TIMEOUT, request).await, Ok(Ok(()))) {
            self.errors.set(self.errors.get() + 1);
        }
    }
}

fn key(number: usize) -> String {
    format!("key/{number:09}")
}
