//! A fake node behind the `Gateway`, through which the HTTP and etcd servers reach a node. It consists of a map with
//! revisions, and of switches for fault injection.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{self, Poll};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use conure_base::memory::MemoryPlan;
use conure_node::actors::messages::*;
use conuredb::env::{Clock, Random};
use conuredb::types::*;
use futures_util::Stream;
use tokio::sync::{mpsc, watch};

mod store;
mod surroundings;
mod view;

use store::Store;
use view::FakeView;

/// The sender through which a test feeds batches to a watch.
pub type BatchSender = mpsc::UnboundedSender<Result<Arc<Batch>, RequestError>>;

type Map = BTreeMap<Bytes, Record>;

/// The fake's clock: all writes happen at `NOW_MS`, and all reads `READ_DELAY_MS` later.
pub const NOW_MS: u64 = 1_000_000;
pub const READ_DELAY_MS: u64 = 250;

/// The state of the fake node, shared by its actor and the test.
pub struct Fake {
    store: Mutex<Store>,
    /// Every request received from the HTTP layer, unchanged.
    pub writes: Mutex<Vec<Write>>,
    pub reads: Mutex<Vec<Read>>,
    pub joins: Mutex<Vec<Join>>,
    /// The requested watches, each with the sender of its batches.
    pub watches: Mutex<Vec<(Watch, BatchSender)>>,
    /// The chunks that a backup returns, and the backup requests received.
    pub backup: Mutex<Vec<Result<Bytes, RequestError>>>,
    pub backups: Mutex<Vec<TakeBackup>>,
    /// While set, the error returned for every request that can fail.
    pub fault: Mutex<Option<RequestError>>,
    /// While set, the outcome of every write.
    outcome: Mutex<Option<Outcome>>,
    /// The access rules that take effect just before the next write responds.
    pub access_after_write: Mutex<Option<Arc<Access>>>,
    pub status: Mutex<Status>,
    /// The oldest retained revision.
    pub oldest: Mutex<Revision>,
    /// The store generation: the number of stores that the node has discarded.
    pub generation: AtomicU64,
    /// The number of records read by scans.
    pub scanned: Arc<AtomicU64>,
    /// Pauses the node: requests block while this is `false`.
    pub gate: watch::Sender<bool>,
    /// Pauses only the next request, until the sender is dropped.
    pub pause_of_next: Mutex<Option<tokio::sync::oneshot::Receiver<()>>>,
    /// The number of requests received.
    pub request_count: watch::Sender<usize>,
    /// The users, roles and tokens.
    pub access: watch::Sender<Arc<Access>>,
    node: Mutex<Option<Addr<Node>>>,
}

struct FixedClock;

impl Clock for FixedClock {
    fn unix_ms(&self) -> u64 {
        NOW_MS
    }
}

/// A deterministic source of distinct numbers.
#[derive(Default)]
struct FakeRandom(AtomicU64);

impl Random for FakeRandom {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed)
    }
}

pub fn member(name: &str, port: u16) -> Member {
    Member {
        node_id: port.into(),
        name: name.to_owned(),
        raft_addr: format!("127.0.0.1:{port}"),
        http_addr: format!("http://127.0.0.1:{}", port + 1000),
        voter: port != 7003,
    }
}

impl Fake {
    pub fn new() -> Arc<Fake> {
        let status = Status {
            node_name: "node1".to_owned(),
            raft_addr: "127.0.0.1:7001".to_owned(),
            node_id: 7001,
            cluster_id: ClusterId(0xabc),
            role: Role::Leader,
            term: 3,
            leader: Some(member("node1", 7001)),
            commit_index: 12,
            applied_index: 11,
            last_log_index: 13,
            last_log_term: 3,
            snapshot_index: 5,
            snapshot_term: 2,
            first_log_index: 4,
            revision: 9,
            last_contact: Some(Duration::from_millis(4)),
            peers: BTreeMap::from([("node2".to_owned(), PeerProgress { match_index: 10, lag: 3 })]),
            member_count: 3,
            not_ready: Vec::new(),
            db_file_bytes: 4096,
            db_live_bytes: 2048,
            log_bytes: 512,
            compacting: false,
            compactions: 2,
            oldest_revision: 4,
            level: 14,
        };
        Arc::new(Fake {
            store: Mutex::default(),
            writes: Mutex::default(),
            reads: Mutex::default(),
            joins: Mutex::default(),
            watches: Mutex::default(),
            backup: Mutex::default(),
            backups: Mutex::default(),
            fault: Mutex::new(None),
            outcome: Mutex::new(None),
            access_after_write: Mutex::new(None),
            status: Mutex::new(status),
            oldest: Mutex::new(0),
            generation: AtomicU64::default(),
            scanned: Arc::default(),
            gate: watch::channel(true).0,
            pause_of_next: Mutex::default(),
            request_count: watch::channel(0).0,
            access: watch::Sender::default(),
            node: Mutex::default(),
        })
    }

    /// Starts the fake's actor and returns a gateway to it. This one actor handles all message types, which makes no
    /// difference to the HTTP layer.
    pub fn gateway(self: &Arc<Fake>) -> Gateway {
        let node = Node(self.clone()).start();
        *self.node.lock().unwrap() = Some(node.clone());
        Gateway {
            write: node.clone().recipient().into(),
            read: node.clone().recipient().into(),
            status: node.clone().recipient(),
            members: node.clone().recipient(),
            join: node.clone().recipient(),
            remove: node.clone().recipient(),
            transfer: node.clone().recipient(),
            watch: node.clone().recipient(),
            backup: node.clone().recipient(),
            etcd_file: node.clone().recipient(),
            compact: node.recipient(),
            replica: None,
            diagnostics: Arc::new(surroundings::NoDiagnostics),
            relay: surroundings::relay(),
            backups: Backups::default(),
            write_queue: Arc::default(),
            drain: Arc::new(drain::Drain::new(Duration::ZERO)),
            memory: MemoryPlan::assumed(),
            // No watch of a test lasts until the check of its node.
            election_timeout: Duration::from_hours(1),
            etcd: watch::Sender::default().subscribe(),
            security: Security {
                access: self.access.subscribe(),
                log_ms: Arc::new(|| NOW_MS),
                wall: Arc::new(FixedClock),
                random: Arc::new(FakeRandom::default()),
            },
            state: {
                let fake = self.clone();
                Arc::new(move || {
                    let Status { cluster_id, node_id, term, role, leader, revision, .. } =
                        fake.status.lock().unwrap().clone();
                    NodeState {
                        cluster_id,
                        node_id,
                        term,
                        revision,
                        // `life` is the store generation.
                        life: fake.generation.load(Ordering::Relaxed),
                        has_leftover: false,
                        has_leader: leader.is_some(),
                        is_learner: role == Role::Learner,
                    }
                })
            },
        }
    }

    pub fn fail_with(&self, error: RequestError) {
        *self.fault.lock().unwrap() = Some(error);
    }

    #[allow(dead_code, reason = "used by the lease tests")]
    pub fn respond_with(&self, outcome: Outcome) {
        *self.outcome.lock().unwrap() = Some(outcome);
    }

    /// Stops the node, so that requests get no response.
    pub async fn stop(&self) {
        let node = self.node.lock().unwrap().clone().expect("a node that was started");
        node.send(Stop).await.expect("the node is running");
    }

    pub async fn wait_for_requests(&self, count: usize) {
        self.request_count
            .subscribe()
            .wait_for(|&request_count| request_count >= count)
            .await
            .unwrap();
    }

    /// Stores `keys` keys in one step, with values of `value_bytes` bytes.
    #[allow(dead_code, reason = "used by the memory test")]
    pub fn fill(&self, keys: usize, value_bytes: usize) {
        let mut store = self.store();
        let value = Bytes::from(vec![b'v'; value_bytes]);
        let (create_revision, mod_revision, version) = (2, 2, 1);
        let record = Record { create_revision, mod_revision, version, value, ..Record::default() };
        let pairs = (0..keys).map(|n| (Bytes::from(format!("key{n:08}")), record.clone()));
        store.map = Arc::new(pairs.collect());
        (store.revision, store.history) = (2, vec![Arc::default(); 2]);
    }

    async fn admit(&self) -> Result<(), RequestError> {
        self.request_count.send_modify(|request_count| *request_count += 1);
        let pause = self.pause_of_next.lock().unwrap().take();
        if let Some(pause) = pause {
            let _ = pause.await;
        }
        self.gate.subscribe().wait_for(|&open| open).await.unwrap();
        self.fault.lock().unwrap().clone().map_or(Ok(()), Err)
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }
}

struct Node(Arc<Fake>);

#[derive(Message)]
#[rtype(result = "()")]
struct Stop;

impl Handler<Stop> for Node {
    type Result = ();

    fn handle(&mut self, _: Stop, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

impl Actor for Node {
    type Context = Context<Self>;
}

impl Handler<Write> for Node {
    type Result = ResponseFuture<Result<Outcome, RequestError>>;

    fn handle(&mut self, write: Write, _: &mut Self::Context) -> Self::Result {
        let fake = self.0.clone();
        Box::pin(async move {
            // This arrives at any time after a request, so tests must not see it.
            if let Operation::RecordTokenUse { .. } = write.operation {
                return Ok(Outcome::None);
            }
            fake.writes.lock().unwrap().push(write.clone());
            fake.admit().await?;
            if let Some(rules) = fake.access_after_write.lock().unwrap().take() {
                fake.access.send_replace(rules);
            }
            let forced_outcome = fake.outcome.lock().unwrap().clone();
            Ok(forced_outcome.unwrap_or_else(|| fake.store().apply(write)))
        })
    }
}

impl Handler<Read> for Node {
    type Result = ResponseFuture<Result<ReadView, RequestError>>;

    fn handle(&mut self, read: Read, _: &mut Self::Context) -> Self::Result {
        let fake = self.0.clone();
        Box::pin(async move {
            fake.reads.lock().unwrap().push(read);
            fake.admit().await?;
            let store = fake.store();
            let view = FakeView {
                revision: store.revision,
                oldest: *fake.oldest.lock().unwrap(),
                map: store.map.clone(),
                history: store.history.clone(),
                leases: store.leases.clone(),
                scanned: fake.scanned.clone(),
            };
            let stale_for = match read.consistency {
                Consistency::Linearizable | Consistency::AsOf { .. } | Consistency::Lease => None,
                Consistency::Stale { .. } => Some(Duration::from_millis(120)),
            };
            let (view, life) = (Arc::new(view), fake.generation.load(Ordering::Relaxed));
            Ok(ReadView { view, life, stale_for, now_ms: NOW_MS + READ_DELAY_MS })
        })
    }
}

impl Handler<GetStatus> for Node {
    type Result = MessageResult<GetStatus>;

    fn handle(&mut self, _: GetStatus, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.0.status.lock().unwrap().clone())
    }
}

impl Handler<GetMembers> for Node {
    type Result = MessageResult<GetMembers>;

    fn handle(&mut self, _: GetMembers, _: &mut Self::Context) -> Self::Result {
        let leader = self.0.status.lock().unwrap().leader.clone();
        let members = vec![member("node1", 7001), member("node2", 7002), member("node3", 7003)];
        MessageResult(Members { leader, members })
    }
}

impl Handler<Join> for Node {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, join: Join, _: &mut Self::Context) -> Self::Result {
        let fake = self.0.clone();
        fake.joins.lock().unwrap().push(join);
        Box::pin(async move { fake.admit().await })
    }
}

impl Handler<Remove> for Node {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, remove: Remove, _: &mut Self::Context) -> Self::Result {
        let fake = self.0.clone();
        Box::pin(async move {
            fake.admit().await?;
            match remove.name.as_str() {
                "node2" => Ok(()),
                _ => Err(RequestError::UnknownNode {
                    name: remove.name,
                    members: "node1, node2".to_owned(),
                }),
            }
        })
    }
}

impl Handler<Watch> for Node {
    type Result = Result<Watching, RequestError>;

    fn handle(&mut self, watch: Watch, _: &mut Self::Context) -> Self::Result {
        if let Some(error) = self.0.fault.lock().unwrap().clone() {
            return Err(error);
        }
        let revision = self.0.store().revision;
        let next = watch.from.unwrap_or(revision + 1);
        let (sender, batches) = mpsc::unbounded_channel();
        self.0.watches.lock().unwrap().push((watch, sender));
        Ok(Watching { revision, next, feed: Box::pin(FakeWatchStream(batches)) })
    }
}

/// The event stream of a watch, fed by the test.
struct FakeWatchStream(mpsc::UnboundedReceiver<Result<Arc<Batch>, RequestError>>);

impl Stream for FakeWatchStream {
    type Item = Result<Arc<Batch>, RequestError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(cx)
    }
}

impl WatchStream for FakeWatchStream {
    fn through(&self, _: &mut task::Context<'_>) -> Revision {
        0
    }
}

impl Handler<Transfer> for Node {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, _: Transfer, _: &mut Self::Context) -> Self::Result {
        let fake = self.0.clone();
        Box::pin(async move { fake.admit().await })
    }
}

impl Handler<TakeBackup> for Node {
    type Result = ResponseFuture<Result<Backup, RequestError>>;

    fn handle(&mut self, message: TakeBackup, _: &mut Self::Context) -> Self::Result {
        let fake = self.0.clone();
        fake.backups.lock().unwrap().push(message);
        Box::pin(async move {
            fake.admit().await?;
            let (cluster_id, revision) = (ClusterId(0xabc), fake.store().revision);
            let applied = LogId { term: 3, index: 11 };
            let chunks = Box::new(fake.backup.lock().unwrap().clone().into_iter());
            Ok(Backup { cluster_id, revision, applied, chunks })
        })
    }
}

/// The HTTP API never sends this message.
impl Handler<TakeEtcdFile> for Node {
    type Result = ResponseFuture<Result<EtcdFile, RequestError>>;

    fn handle(&mut self, _: TakeEtcdFile, _: &mut Self::Context) -> Self::Result {
        let detail = "there is no such file here".to_owned();
        Box::pin(async { Err(RequestError::Refused { detail }) })
    }
}

impl Handler<Compact> for Node {
    type Result = ResponseFuture<Result<Compacting, RequestError>>;

    /// The first request starts a compaction, and later ones find it in progress.
    fn handle(&mut self, _: Compact, _: &mut Self::Context) -> Self::Result {
        let fake = self.0.clone();
        Box::pin(async move {
            fake.admit().await?;
            let mut status = fake.status.lock().unwrap();
            let started = !std::mem::replace(&mut status.compacting, true);
            Ok(Compacting { begun: started, file_bytes: 4096, live_bytes: 2048, free_bytes: 1024 })
        })
    }
}
