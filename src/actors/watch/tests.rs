//! Tests of the watch actor and its feeds on an in-memory store, checked against the store's own history.

mod large;
mod memory;
mod progress;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use super::*;
use crate::actors::in_paused_time;
use crate::actors::messages::{Batch, ChangeKind, Feed};
use crate::storage::disk::{Disk, MemDisk};
use crate::storage::kv::{Entry, Kv, Payload};
use crate::storage::store::StoreOptions;
use crate::types::{Command, Condition, Key, Lifetime, LogId, Operation, Outcome};

/// The timeout of every wait, in the tests' paused time.
const WAIT_TIMEOUT: Duration = Duration::from_mins(10);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// A delivered event: revision, key, kind, and the value of a put.
type Delivered = (Revision, Bytes, ChangeKind, Option<Bytes>);

/// A store and its watch actor.
struct Fixture {
    kv: Kv,
    next_index: u64,
    applied: watch::Sender<u64>,
    metrics: Arc<Metrics>,
    actor: Addr<WatchActor>,
}

impl Fixture {
    fn new() -> Fixture {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let kv = Kv::open(disk, StoreOptions { cache_bytes: 16 << 20 }).unwrap();
        let (applied, changes) = watch::channel(0);
        let metrics = Arc::new(Metrics::new("test"));
        let actor =
            WatchActor::new(kv.reader(), changes, &MemoryPlan::assumed(), metrics.clone()).start();
        Fixture { kv, next_index: 0, applied, metrics, actor }
    }

    fn apply(&mut self, operations: Vec<Operation>) -> Vec<Outcome> {
        let entries = operations.into_iter().zip(self.next_index..).map(|(operation, index)| {
            let command = Command { time_ms: 0, request_id: None, operation };
            Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) }
        });
        let entries: Vec<Entry> = entries.collect();
        self.next_index += entries.len() as u64;
        let outcomes = self.kv.apply(entries).unwrap();
        self.applied.send_replace(self.next_index);
        outcomes
    }

    fn revision(&self) -> Revision {
        self.kv.reader().snapshot().revision()
    }

    async fn try_watch(&self, request: Watch) -> Result<Watching, RequestError> {
        self.actor.send(request).await.expect("the actor is running")
    }

    async fn watch(&self, range: KeyRange, from: Option<Revision>) -> Feed {
        self.try_watch(watch_request(range, from)).await.unwrap().feed
    }

    /// Returns the events that a watch of `range` from revision `from` must deliver.
    fn history(&self, range: &KeyRange, from: Revision) -> Vec<Delivered> {
        let changes = self.kv.reader().snapshot().changes(from, false).unwrap();
        let changes = changes.map(|change| change.unwrap());
        let wanted = changes.filter(|change| range.contains(change.key.as_bytes()));
        wanted
            .map(|it| (it.revision, it.key.into_bytes(), it.kind, it.record.map(|r| r.value)))
            .collect()
    }
}

fn watch_request(range: KeyRange, from: Option<Revision>) -> Watch {
    Watch { range, from, previous: false, progress_every: Some(PROGRESS_INTERVAL) }
}

fn all() -> KeyRange {
    KeyRange::default()
}

fn key(text: &str) -> Key {
    Key::new(Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

fn put(text: &str, value: impl Into<Bytes>) -> Operation {
    Operation::Put {
        key: key(text),
        value: value.into(),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    }
}

fn events_of(batch: &Batch) -> impl Iterator<Item = Delivered> + '_ {
    batch.events.iter().map(|it| {
        let value = it.record.as_ref().map(|record| record.value.clone());
        (it.revision, it.key.clone().into_bytes(), it.kind, value)
    })
}

/// Collects the events of `feed` until revision `through` is complete.
async fn collect_through(feed: &mut Feed, through: Revision) -> Vec<Delivered> {
    let mut delivered = Vec::new();
    loop {
        let batch = timeout(WAIT_TIMEOUT, feed.next()).await.expect("the feed timed out");
        let batch = batch.unwrap().unwrap();
        delivered.extend(events_of(&batch));
        if batch.through >= through {
            return delivered;
        }
    }
}

async fn final_error(feed: &mut Feed) -> RequestError {
    loop {
        match timeout(WAIT_TIMEOUT, feed.next()).await.expect("the feed timed out") {
            Some(Ok(_)) => {}
            Some(Err(reason)) => return reason,
            None => panic!("the feed ended without an error"),
        }
    }
}

/// A watcher that resumes by revision alone, as a real client does.
struct Client {
    range: KeyRange,
    from: Revision,
    feed: Feed,
    delivered: Vec<Delivered>,
    through: Revision,
}

impl Client {
    fn receive(&mut self, batch: &Batch) {
        assert!(batch.through >= self.through, "the position moved backwards");
        let is_new = |(revision, ..): &Delivered| *revision > self.through;
        assert!(
            events_of(batch).all(|delivered| is_new(&delivered)),
            "a completed revision was delivered again"
        );
        self.delivered.extend(events_of(batch));
        self.through = batch.through;
    }

    async fn resume(&mut self, fixture: &Fixture) {
        self.delivered.retain(|(revision, ..)| *revision <= self.through);
        self.feed = fixture.watch(self.range.clone(), Some(self.through + 1)).await;
    }
}

fn random_key(rng: &mut StdRng) -> String {
    let len = rng.random_range(1..4);
    (0..len).map(|_| rng.random_range('a'..'d')).collect()
}

fn random_range(rng: &mut StdRng) -> KeyRange {
    let (a, b) = (Bytes::from(random_key(rng)), Bytes::from(random_key(rng)));
    match rng.random_range(0..4) {
        0 => all(),
        1 => KeyRange::prefix(a),
        2 => KeyRange { start: a.clone(), end: Some([&a[..], b"\0"].concat().into()) },
        _ => KeyRange { start: a.clone().min(b.clone()), end: Some(a.max(b)) },
    }
}

fn random_operation(rng: &mut StdRng) -> Operation {
    match rng.random_range(0..20) {
        0 => Operation::DeleteRange { range: random_range(rng) },
        1..4 => Operation::Delete { key: key(&random_key(rng)), condition: Condition::None },
        n => put(&random_key(rng), vec![n; rng.random_range(0..40)]),
    }
}

/// Runs fast and slow watchers of overlapping ranges, which start and resume at random points.
async fn watch_at_random(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut fixture = Fixture::new();
    let mut clients: Vec<Client> = Vec::new();
    for _ in 0..100 {
        let count = rng.random_range(1..60);
        fixture.apply((0..count).map(|_| random_operation(&mut rng)).collect());
        if clients.len() < 20 {
            let range = random_range(&mut rng);
            let from = rng.random_range(1..fixture.revision() + 20);
            let feed = fixture.watch(range.clone(), Some(from)).await;
            clients.push(Client { range, from, feed, delivered: Vec::new(), through: from - 1 });
        }
        for client in &mut clients {
            for _ in 0..rng.random_range(0..6) {
                match client.feed.next().now_or_never() {
                    Some(batch) => client.receive(&batch.unwrap().unwrap()),
                    None => tokio::task::yield_now().await,
                }
            }
            if rng.random_bool(0.05) {
                client.resume(&fixture).await;
            }
        }
    }
    let last = fixture.revision();
    for client in &mut clients {
        while client.through < last {
            let batch =
                timeout(WAIT_TIMEOUT, client.feed.next()).await.expect("the feed timed out");
            client.receive(&batch.unwrap().unwrap());
        }
        assert_eq!(client.delivered, fixture.history(&client.range, client.from));
    }
}

#[test]
fn resumed_watch_delivers_each_change_once_and_in_order() {
    for seed in 0..conure_harness::test_size(3, 10) {
        println!("seed {seed}");
        in_paused_time(watch_at_random(seed));
    }
}

/// The revision has more keys than a history chunk or a batch holds.
#[test]
fn large_revision_completes_only_with_its_last_batch() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        fixture.apply((0..3_000).map(|n| put(&format!("k{n:04}"), "v")).collect());
        let mut live = fixture.watch(all(), None).await;
        assert!(live.next().now_or_never().is_none());
        sleep(Duration::from_millis(1)).await;
        fixture.apply(vec![Operation::DeleteRange { range: all() }]);
        let deleted = fixture.revision();
        let mut history = fixture.watch(all(), Some(deleted)).await;
        for feed in [&mut live, &mut history] {
            let mut delivered = Vec::new();
            while delivered.len() < 3_000 {
                let batch = timeout(WAIT_TIMEOUT, feed.next()).await.expect("the feed timed out");
                let batch = batch.unwrap().unwrap();
                delivered.extend(events_of(&batch));
                let is_last = delivered.len() == 3_000;
                assert_eq!(
                    batch.through >= deleted,
                    is_last,
                    "{} events were delivered",
                    delivered.len()
                );
            }
            assert_eq!(delivered, fixture.history(&all(), deleted));
        }
    });
}

#[test]
fn slow_watcher_is_disconnected_while_others_continue() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        let (mut slow, mut fast) =
            (fixture.watch(all(), None).await, fixture.watch(all(), None).await);
        assert!(slow.next().now_or_never().is_none() && fast.next().now_or_never().is_none());
        // The feeds are attached once the actor has run.
        sleep(Duration::from_millis(1)).await;
        assert!(slow.next().now_or_never().is_none() && fast.next().now_or_never().is_none());
        let mut delivered = Vec::new();
        for round in 0..=mailbox::MAX_EVENTS / 100 {
            fixture.apply((0..100).map(|n| put("k", format!("{round}.{n}"))).collect());
            delivered.extend(collect_through(&mut fast, fixture.revision()).await);
        }
        assert_eq!(final_error(&mut slow).await, RequestError::SlowWatcher);
        assert_eq!(delivered, fixture.history(&all(), 1));
        assert_eq!((fixture.metrics.watchers_cut.get(), fixture.metrics.watchers.get()), (1, 2));
        drop(slow);
        let last = fixture.revision();
        fixture.apply(vec![put("k", "after")]);
        assert_eq!(collect_through(&mut fast, last + 1).await.len(), 1);
        assert_eq!(fixture.metrics.watchers.get(), 1);
    });
}

#[test]
fn idle_watch_reports_progress() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        let started = tokio::time::Instant::now();
        let mut feed = fixture.watch(KeyRange::prefix("quiet"), None).await;
        assert!(feed.next().now_or_never().is_none());
        sleep(Duration::from_millis(1)).await;
        assert!(feed.next().now_or_never().is_none());
        fixture.apply(vec![put("loud", "1"), put("loud", "2")]);
        let batch = feed.next().await.unwrap().unwrap();
        assert!(started.elapsed() >= PROGRESS_INTERVAL && batch.events.is_empty());
        assert_eq!(batch.through, 2);
    });
}

#[test]
fn watch_waits_for_a_future_revision() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        fixture.apply(vec![put("a", "1")]);
        let mut feed = fixture.watch(all(), Some(4)).await;
        for n in 2..5 {
            assert!(feed.next().now_or_never().is_none(), "revision {n} does not exist yet");
            fixture.apply(vec![put("a", n.to_string())]);
            sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(collect_through(&mut feed, 4).await, fixture.history(&all(), 4));
    });
}

#[test]
fn trimmed_revision_is_refused_and_ends_a_watch() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        fixture.apply(vec![put("a", "1"); 10]);
        let mut behind = fixture.watch(all(), Some(1)).await;
        for _ in 0..8 {
            fixture.apply(vec![put("a", "1"); 10_000]);
        }
        let state = fixture.kv.reader().snapshot();
        let reason = RequestError::RevisionTrimmed {
            oldest: state.oldest_revision() + 1,
            revision: state.revision(),
        };
        assert_eq!(final_error(&mut behind).await, reason);
        let refused = fixture.try_watch(watch_request(all(), Some(state.oldest_revision()))).await;
        assert_eq!(refused.err(), Some(reason));
        assert!(
            fixture
                .try_watch(watch_request(all(), Some(state.oldest_revision() + 1)))
                .await
                .is_ok()
        );
    });
}

#[test]
fn watch_of_a_retained_revision_resumes_after_a_snapshot_install() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        fixture.apply(vec![put("a", "1")]);
        let mut ahead = fixture.watch(all(), Some(80_000)).await;
        assert!(ahead.next().now_or_never().is_none());
        sleep(Duration::from_millis(5)).await;
        // Skip the intermediate states, as a snapshot install does: the actor sees only the last one.
        fixture.kv.reader().watch_backlog().clear();
        for _ in 0..8 {
            fixture.apply(vec![put("a", "1"); 10_000]);
        }
        assert!(fixture.kv.reader().snapshot().oldest_revision() > 1);
        std::assert_matches!(final_error(&mut ahead).await, RequestError::NotReady { .. });
        let mut resumed = fixture.watch(all(), Some(80_000)).await;
        assert_eq!(collect_through(&mut resumed, 80_001).await, fixture.history(&all(), 80_000));
    });
}

#[test]
fn watch_ends_on_store_wipe_and_on_shutdown() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        fixture.apply(vec![put("a", "1")]);
        let mut live = fixture.watch(all(), None).await;
        assert!(live.next().now_or_never().is_none());
        sleep(Duration::from_millis(1)).await;
        let mut history = fixture.watch(all(), Some(1)).await;
        fixture.kv.wipe().unwrap();
        fixture.applied.send_replace(0);
        for feed in [&mut live, &mut history] {
            assert_eq!(final_error(feed).await, store_reset_error());
            assert!(feed.next().await.is_none());
        }
        let mut live = fixture.watch(all(), None).await;
        let mut history = fixture.watch(all(), Some(1)).await;
        assert!(live.next().now_or_never().is_none());
        fixture.actor.send(Close).await.expect("the actor is running");
        for feed in [&mut live, &mut history] {
            assert_eq!(final_error(feed).await, shutdown_error());
        }
    });
}

/// The prefixes are nested, so every change matches several watches, most of them specific to its key's branch.
#[test]
#[ignore = "long: compares 1,000 watches with the history"]
fn thousand_overlapping_watchers_each_get_their_events() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        let prefix = |n: usize| format!("{n:03}").chars().rev().collect::<String>();
        let mut feeds = Vec::new();
        for n in 0..1_000 {
            let prefix = prefix(n);
            let range = KeyRange::prefix(prefix[..n % 4].to_owned());
            let mut feed = fixture.watch(range.clone(), None).await;
            assert!(feed.next().now_or_never().is_none());
            feeds.push((range, feed));
        }
        sleep(Duration::from_millis(50)).await;
        for round in 0..10 {
            let puts = (0..100).map(|n| put(&prefix((n * 37 + round) % 1_000), "v"));
            fixture.apply(puts.collect());
        }
        let last = fixture.revision();
        for (range, feed) in &mut feeds {
            let history = fixture.history(range, 1);
            let mut delivered = Vec::new();
            while delivered.len() < history.len() {
                let batch = timeout(WAIT_TIMEOUT, feed.next()).await.expect("the feed timed out");
                let batch = batch.unwrap().unwrap();
                assert!(batch.through <= last);
                delivered.extend(events_of(&batch));
            }
            assert_eq!(delivered, history);
        }
    });
}
