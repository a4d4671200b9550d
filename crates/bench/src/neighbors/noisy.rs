//! The noisy user, who keeps many expensive requests in flight.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use conuredb::etcd::proto::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::args::Via;
use crate::cluster::client::Pair;
use crate::cluster::error::ClientError;
use crate::cluster::grpc::{Connection, SCHEME};
use crate::cluster::http::HttpClient;
use crate::data::Rng;

const START: Bytes = Bytes::from_static(b"noisy/");
const END: Bytes = Bytes::from_static(b"noisy0");

const VALUE_BYTES: usize = 100;
const LARGE_VALUE_BYTES: usize = 1_000_000;
const LARGE_KEYS: usize = 50;
const PUTS_PER_TXN: u32 = 128;
const LOADERS: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(10);

// The values of etcd's enums.
const ASCEND: i32 = 1;
const DESCEND: i32 = 2;
const BY_CREATION: i32 = 2;
const BY_MODIFICATION: i32 = 3;
const GREATER: i32 = 1;
const MOD_REVISION: i32 = 2;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Load {
    /// Nothing
    Idle,
    /// 200 puts of 1 MB at a time
    LargePuts,
    /// 1,000 transactions of 128 puts at a time
    Transactions,
    /// 32 lists of all keys at a time; over HTTP, pages of 10,000 keys
    FullLists,
    /// 64 searches for the key that was changed last at a time; needs --via grpc
    SortedLists,
    /// 100 transactions that compare all keys at a time; needs --via grpc
    RangeCompares,
    /// 100 transactions that put a key and search the oldest at a time; needs --via grpc
    ListsInWrites,
    /// Atomic deletes of all keys, one at a time
    DeleteAll,
}

impl Load {
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub fn works_via(self, via: Via) -> bool {
        via == Via::Grpc
            || !matches!(self, Load::SortedLists | Load::RangeCompares | Load::ListsInWrites)
    }

    fn in_flight(self) -> usize {
        match self {
            Load::Idle => 0,
            Load::LargePuts => 200,
            Load::Transactions => 1_000,
            Load::FullLists => 32,
            Load::SortedLists => 64,
            Load::RangeCompares | Load::ListsInWrites => 100,
            Load::DeleteAll => 1,
        }
    }
}

/// The sender of one request at a time. Over gRPC, all senders share a connection.
enum Sender {
    Grpc(Connection),
    Http(HttpClient),
}

pub struct NoisyUser {
    senders: Vec<Sender>,
    load: Load,
    keys: u32,
    /// Random bytes, of which each value is a part.
    random: Bytes,
    seed: u64,
}

impl NoisyUser {
    /// Writes the user's keys, and opens its connections.
    pub async fn prepare(
        address: &str,
        load: Load,
        keys: u32,
        seed: u64,
    ) -> Result<NoisyUser, ClientError> {
        let mut rng = Rng::new(seed, 0);
        let random = Vec::from_iter((0..2 * LARGE_VALUE_BYTES).map(|_| rng.next() as u8));
        let mut user = NoisyUser { senders: Vec::new(), load, keys, random: random.into(), seed };
        let loaders = connect(address, LOADERS as usize).await?.into_iter().zip(0..);
        let loading = loaders.map(async |(mut sender, loader)| {
            let mut rng = Rng::new(seed, 1 + u64::from(loader));
            for first in (loader * PUTS_PER_TXN..keys).step_by((LOADERS * PUTS_PER_TXN) as usize) {
                let numbers = first..keys.min(first + PUTS_PER_TXN);
                sender.put_all(numbers.map(|number| user.pair(number, &mut rng)).collect()).await?;
            }
            Ok::<(), ClientError>(())
        });
        try_join_all(loading).await?;
        user.senders = connect(address, load.in_flight()).await?;
        Ok(user)
    }

    /// Sends the load until `end`. Returns the numbers of requests that succeeded and that failed.
    pub async fn run(mut self, end: Instant) -> (u64, u64) {
        let (succeeded, failed) = (Cell::new(0), Cell::new(0));
        let senders = std::mem::take(&mut self.senders).into_iter().zip(u64::from(LOADERS) + 1..);
        let sending = senders.map(async |(mut sender, stream)| {
            let mut rng = Rng::new(self.seed, stream);
            loop {
                if self.send(&mut sender, &mut rng).await.is_ok() {
                    succeeded.update(|count| count + 1);
                } else {
                    failed.update(|count| count + 1);
                    sleep(RETRY_DELAY).await;
                }
            }
        });
        let _ = timeout_at(end, join_all(sending)).await;
        (succeeded.get(), failed.get())
    }

    async fn send(&self, sender: &mut Sender, rng: &mut Rng) -> Result<(), ClientError> {
        let large_key = format!("noisy/large-{}", rng.below(LARGE_KEYS));
        match (self.load, sender) {
            (Load::Transactions, sender) => {
                // The keys are far apart, and distinct, as etcd requires.
                let step = self.keys / PUTS_PER_TXN;
                let pair = |nth| self.pair(nth * step + rng.below(step as usize) as u32, rng);
                sender.put_all((0..PUTS_PER_TXN).map(pair).collect()).await
            }
            (Load::LargePuts, Sender::Grpc(connection)) => {
                connection.put(&large_key, self.value(LARGE_VALUE_BYTES, rng)).await
            }
            (Load::LargePuts, Sender::Http(client)) => {
                client.put(&large_key, &self.value(LARGE_VALUE_BYTES, rng)).await
            }
            (Load::DeleteAll, Sender::Http(client)) => {
                client.send("DELETE", "/kv?prefix=noisy/", b"").await.map(drop)
            }
            (_, Sender::Http(client)) => {
                client.send("GET", "/kv?prefix=noisy/&limit=10000", b"").await.map(drop)
            }
            (load, Sender::Grpc(connection)) => send_range_request(load, connection).await,
        }
    }

    fn pair(&self, number: u32, rng: &mut Rng) -> Pair {
        (format!("noisy/{number:08}").into(), self.value(VALUE_BYTES, rng))
    }

    fn value(&self, len_bytes: usize, rng: &mut Rng) -> Bytes {
        let start = rng.below(LARGE_VALUE_BYTES);
        self.random.slice(start..start + len_bytes)
    }
}

/// Sends a request that concerns all keys. Its response is not decoded, which would take the cores from the nodes.
async fn send_range_request(load: Load, connection: &Connection) -> Result<(), ClientError> {
    let all = RangeRequest { key: START, range_end: END, ..Default::default() };
    let first =
        |sort_order, sort_target| RangeRequest { limit: 1, sort_order, sort_target, ..all.clone() };
    let put = PutRequest { key: "noisy/x".into(), value: "x".into(), ..Default::default() };
    let success = vec![RequestOp { request_put: Some(put), ..Default::default() }];
    let mut txn = TxnRequest { success, ..Default::default() };
    match load {
        Load::SortedLists => {
            return connection
                .call("/etcdserverpb.KV/Range", &first(DESCEND, BY_MODIFICATION))
                .await;
        }
        Load::DeleteAll => {
            let delete = DeleteRangeRequest { key: START, range_end: END, ..Default::default() };
            return connection.call("/etcdserverpb.KV/DeleteRange", &delete).await;
        }
        Load::RangeCompares => txn.compare.push(Compare {
            result: GREATER,
            target: MOD_REVISION,
            key: START,
            range_end: END,
            mod_revision: Some(0),
            ..Default::default()
        }),
        Load::ListsInWrites => {
            let request_range = Some(first(ASCEND, BY_CREATION));
            txn.success.push(RequestOp { request_range, ..Default::default() });
        }
        _ => return connection.call("/etcdserverpb.KV/Range", &all).await,
    }
    connection.call("/etcdserverpb.KV/Txn", &txn).await
}

async fn connect(address: &str, count: usize) -> Result<Vec<Sender>, ClientError> {
    if address.starts_with(SCHEME) {
        let connection = Connection::open(address).await?;
        return Ok((0..count).map(|_| Sender::Grpc(connection.clone())).collect());
    }
    let mut senders = Vec::new();
    while senders.len() < count {
        senders.push(Sender::Http(HttpClient::connect(address).await?));
    }
    Ok(senders)
}

impl Sender {
    async fn put_all(&mut self, pairs: Vec<Pair>) -> Result<(), ClientError> {
        match self {
            Sender::Grpc(connection) => connection.put_all(pairs).await.map(drop),
            Sender::Http(client) => client.put_all(&pairs).await,
        }
    }
}
