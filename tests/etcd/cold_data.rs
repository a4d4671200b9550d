//! Data that is not in memory: reads do not hold up a worker, and the disk reads of writes and scans overlap.

mod disk;

use std::mem::DropGuard;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, until};
use conure_node::actors::messages::{Gateway, ReadView, Service};
use conure_node::actors::storage::PinnedView;
use conure_storage::storage::kv::{Entry, Kv};
use conure_storage::storage::store::StoreOptions;
use conuredb::etcd::proto::*;
use conuredb::frontend::options::Options;
use conuredb::http::{self, Socket, State};
use conuredb::metrics::Metrics;
use conuredb::types::{
    Command, Condition, Key, KeyRange, Lifetime, LogId, NestedTxn, Operation, Txn, TxnOp, TxnPart,
};
use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::disk::ColdDisk;
use crate::etcd::client::get;
use crate::etcd::outcomes::serve;
use crate::etcd::range_stream::{collect_chunks, merge_chunks};
use crate::etcd::txn::{is_absent, txn_if};
use crate::harness::fake::Fake;

const KEYS: usize = 4_000;
const VALUE_BYTES: usize = 500;

/// Held by a test that blocks the process's pool of reading threads.
static POOL: Mutex<()> = Mutex::const_new(());

fn key(number: usize) -> Key {
    Key::new(format!("k{number:04}")).unwrap()
}

fn value(number: usize) -> Bytes {
    format!("{number:VALUE_BYTES$}").into()
}

fn put(number: usize) -> Operation {
    let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
    Operation::Put { key: key(number), value: value(number), condition, lifetime }
}

/// Returns the next log entry, with `operations` as its commands.
fn next_entry(kv: &Kv, operations: impl Iterator<Item = Operation>) -> Vec<Entry> {
    let id =
        LogId { term: 1, index: kv.reader().snapshot().applied().map_or(0, |id| id.index + 1) };
    let command = |operation| Command { time_ms: 0, request_id: None, operation };
    operations.map(|it| Entry { id, payload: command(it).into() }).collect()
}

/// Applies `operations` in one commit.
fn apply(kv: &mut Kv, operations: impl Iterator<Item = Operation>) {
    kv.apply(next_entry(kv, operations)).unwrap();
}

/// Returns a store of which only the path to the first key is cached. Its leaves are scattered over the file.
fn cold_store() -> (Kv, ColdDisk) {
    let disk = ColdDisk::default();
    let open = || Kv::open(Arc::new(disk.clone()), StoreOptions::default()).unwrap();
    let mut kv = open();
    apply(&mut kv, (0..KEYS).map(|number| put(number * 1_237 % KEYS)));
    let checkpoint = kv.begin_checkpoint().unwrap().unwrap();
    kv.finish_checkpoint(checkpoint.write()).unwrap();
    drop(kv);
    let kv = open();
    kv.reader().snapshot().get(&key(0)).unwrap();
    disk.reset();
    (kv, disk)
}

fn gateway(kv: &Kv) -> Gateway {
    let reader = kv.reader();
    let read = Service::new(move |_| {
        let view = Arc::new(PinnedView(reader.snapshot()));
        Box::pin(async { Ok(Ok(ReadView { view, life: 0, stale_for: None, now_ms: 0 })) })
    });
    Gateway { read, ..Fake::new().gateway() }
}

/// Serves the HTTP API with one worker, and returns a function that sends a `GET`.
fn serve_http(kv: &Kv, options: Options) -> impl AsyncFn(&str, &str) -> (u16, String) + use<> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let state = State::new(
        Arc::new(conuredb::frontend::Frontend::new(
            gateway(kv),
            Arc::new(Metrics::new("test")),
            options,
        )),
        None,
    );
    actix_rt::spawn(
        http::server(state, vec![Socket { listener, tls: None, exposure: Default::default() }], 1)
            .unwrap(),
    );
    let client = conure_harness::http().build().unwrap();
    async move |target, accept| {
        let request = client.get(format!("http://{address}{target}")).header("accept", accept);
        let response = request.send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }
}

fn patient() -> Options {
    let mut options = Options::default();
    options.timeouts.request = DEFAULT_TIMEOUT;
    options
}

/// Runs `cold` while the disk holds back its reads, and requires that `cached` finishes once `blocked` of them wait.
async fn beside<T>(
    disk: &ColdDisk,
    blocked: usize,
    cold: impl Future<Output = T>,
    cached: impl Future<Output = ()>,
) -> T {
    let _pool = POOL.lock().await;
    disk.state().is_held = true;
    let meanwhile = async {
        let _release = DropGuard::new((), |()| disk.release());
        let is_blocked = async || (disk.state().blocked >= blocked).then_some(());
        until("reads to wait for the disk", DEFAULT_TIMEOUT, is_blocked).await.unwrap();
        timeout(DEFAULT_TIMEOUT, cached).await.expect("the worker waits for the disk");
    };
    tokio::join!(cold, meanwhile).0
}

#[actix_web::test]
async fn cold_http_reads_do_not_delay_cached_ones() {
    let (json, ndjson) = ("application/json", "application/x-ndjson");
    for (target, accept, expected) in [
        ("/kv/k3000", "*/*", " 3000"),
        ("/kv/k3000?revision=3999", "*/*", " 3000"),
        ("/kv/k3000?history=true", json, " 3000"),
        ("/kv?prefix=k3", json, "k3099"),
        ("/kv?prefix=k3&count_only=true", json, "\"count\":1000"),
        ("/kv?prefix=k&delimiter=3", json, "\"k003\""),
        ("/kv?prefix=k3", ndjson, "k3999"),
    ] {
        let (kv, disk) = cold_store();
        let get = serve_http(&kv, patient());
        let cached = async {
            assert_eq!(get("/kv/k0000", "*/*").await.1, value(0));
            assert_eq!(get("/livez", "*/*").await.0, 200);
        };
        let (status, body) = beside(&disk, 1, get(target, accept), cached).await;
        assert!(status == 200 && body.contains(expected), "{target}: {status} {body:.300}");
    }
}

#[actix_web::test]
async fn cold_etcd_reads_do_not_delay_cached_ones() {
    let range = || RangeRequest { range_end: "k4".into(), ..get("k3") };
    for call in ["get", "range", "sorted", "stream", "compare", "hash"] {
        let (kv, disk) = cold_store();
        let (_server, mut client) = serve(gateway(&kv)).await;
        let mut other = client.clone();
        let cold = async {
            match call {
                "get" => assert_eq!(client.get("k3000").await.unwrap().value, value(3_000)),
                "range" => assert_eq!(client.range(range()).await.kvs.len(), 1_000),
                "sorted" => {
                    let sorted = RangeRequest { sort_target: 3, limit: 5, ..range() };
                    assert_eq!(client.range(sorted).await.kvs[4].value.len(), VALUE_BYTES);
                }
                "stream" => {
                    let merged = merge_chunks(collect_chunks(&mut client, range()).await.unwrap());
                    assert!(merged.kvs.into_iter().map(|it| it.value).eq((3_000..KEYS).map(value)));
                }
                "compare" => {
                    let request = txn_if(vec![is_absent("k3000")], Vec::new(), Vec::new());
                    assert!(!client.txn(request).await.succeeded);
                }
                _ => {
                    let method = "/etcdserverpb.Maintenance/HashKV";
                    let response = client.unary(method, HashKvRequest::default()).await;
                    let HashKvResponse { hash_revision, .. } = response.unwrap();
                    assert_eq!(hash_revision, KEYS as i64);
                }
            }
        };
        let cached = async { assert_eq!(other.get("k0000").await.unwrap().value, value(0)) };
        beside(&disk, 1, cold, cached).await;
    }
}

#[actix_web::test]
async fn cold_reads_overlap_on_a_bounded_number_of_threads() {
    let (kv, disk) = cold_store();
    let get = serve_http(&kv, patient());
    let cold = join_all((100..KEYS).step_by(39).map(async |number| {
        assert_eq!(get(&format!("/kv/k{number:04}"), "*/*").await.1, value(number));
    }));
    let cached = async { assert_eq!(get("/kv/k0000", "*/*").await.0, 200) };
    beside(&disk, 32, cold, cached).await;
    assert_eq!(disk.state().max_blocked, 32);
}

#[actix_web::test]
async fn failed_read_is_reported_and_a_hung_one_times_out() {
    let _pool = POOL.lock().await;
    let (kv, disk) = cold_store();
    disk.state().fails = true;
    let (status, body) = serve_http(&kv, patient())("/kv/k3000", "application/json").await;
    assert!(status == 500 && body.contains("the medium has failed"), "{status} {body}");

    disk.reset();
    disk.state().is_held = true;
    let mut options = Options::default();
    options.timeouts.request = Duration::from_millis(50);
    let (_, body) = serve_http(&kv, options)("/kv/k3000", "application/json").await;
    disk.release();
    assert!(body.contains("timed out waiting for a read from this node's disk"), "{body}");
    assert_eq!(kv.reader().damage(), None);
}

#[test]
fn writes_start_their_disk_reads_together() {
    let numbers = || (40..KEYS).step_by(40);
    let lifetime = Lifetime::Unbounded;
    let flat = numbers().map(|it| TxnOp::Put { key: key(it), value: value(it), lifetime });
    let nested = numbers().map(|it| TxnPart::Put {
        key: key(it),
        value: Some(value(it)),
        lifetime: Some(lifetime),
        with_previous: false,
    });
    let nested = NestedTxn { success: nested.collect(), ..NestedTxn::default() };
    for operations in [
        numbers().map(put).collect(),
        vec![Operation::Txn(Txn::new(Vec::new(), flat.collect(), Vec::new()).unwrap())],
        vec![Operation::Nested(Box::new(TxnPart::Txn(nested)))],
    ] {
        let (mut kv, disk) = cold_store();
        // Nested transactions need a newer protocol level than a new store has.
        let raise = Operation::Raise { level: conuredb::types::NEWEST_LEVEL };
        apply(&mut kv, [raise].into_iter());
        let before = kv.reader().snapshot().revision();
        disk.reset();
        apply(&mut kv, operations.into_iter());
        assert!(kv.reader().snapshot().get(&key(40)).unwrap().unwrap().mod_revision > before);
        let unannounced = disk.state().unannounced;
        assert!(unannounced < 20, "{unannounced} reads of 99 puts waited one after another");
    }
}

#[test]
fn appended_entry_starts_its_disk_reads_and_changes_nothing() {
    let (mut kv, disk) = cold_store();
    let (numbers, before) = (|| (40..KEYS).step_by(40), kv.reader().snapshot().applied());
    kv.read_ahead(&next_entry(&kv, numbers().map(put)));
    let state = kv.reader().snapshot();
    assert_eq!(state.applied(), before);
    for number in numbers() {
        assert_eq!(state.get(&key(number)).unwrap().unwrap().version, 1);
    }
    assert_eq!(disk.state().unannounced, 0);
}

#[test]
fn scans_read_ahead_in_both_directions() {
    for reverse in [false, true] {
        let (kv, disk) = cold_store();
        let records = kv.reader().snapshot().records(&KeyRange::default(), reverse, false);
        assert_eq!(records.map(Result::unwrap).count(), KEYS);
        let unannounced = disk.state().unannounced;
        assert!(unannounced < 80, "{unannounced} reads of 500 leaves or more were not announced");
    }
}
