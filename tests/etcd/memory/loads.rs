//! The loads of the memory tests. Under overload a request may be refused or time out, so most only count their successes.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use conuredb::etcd::proto::*;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use prost::Message;
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;

use super::limit::MIB;
use crate::etcd::client::{Client, get};
use crate::etcd::frames::{Connection, grpc_frame};
use crate::etcd::txn::{nested_txn, txn_of, write};
use crate::harness::process::{Node, until};

const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The time for a download of a gigabyte on a busy machine.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_mins(2);

pub async fn grpc(node: &Node) -> Client {
    Client::connect(&node.etcd_addr().unwrap()).await
}

/// Returns the range of the keys that begin with `text`, which must end with a slash.
pub fn prefix(text: &'static str) -> RangeRequest {
    RangeRequest { range_end: text.replace('/', "0").into(), ..get(text) }
}

fn put_of(prefix: &str, number: usize, value: &Bytes) -> PutRequest {
    PutRequest {
        key: format!("{prefix}{number:07}").into(),
        value: value.clone(),
        ..PutRequest::default()
    }
}

/// Prints how often each outcome came, and returns the number of `ok`.
fn tally(what: &str, outcomes: impl IntoIterator<Item = String>) -> usize {
    let mut counts = BTreeMap::<String, usize>::new();
    outcomes.into_iter().for_each(|outcome| *counts.entry(outcome).or_default() += 1);
    println!("{what}: {counts:?}");
    counts.remove("ok").unwrap_or(0)
}

fn outcome<T>(result: Result<T, Status>) -> String {
    result.map_or_else(|status| status.message().to_owned(), |_| "ok".to_owned())
}

/// Stores `count` keys.
pub async fn fill(node: &Node, prefix: &str, value: &Bytes, count: usize) {
    let (client, numbers) = (grpc(node).await, Vec::from_iter(0..count));
    let batches = stream::iter(numbers.chunks((MIB / value.len()).clamp(1, 128)));
    let store = async |numbers: &[usize]| {
        let txn =
            txn_of(numbers.iter().map(|&number| write(put_of(prefix, number, value))).collect());
        until("a transaction", async || client.clone().try_txn(txn.clone()).await.ok()).await;
    };
    batches.for_each_concurrent(4, store).await;
}

pub async fn wait_for_count(node: &Node, text: &'static str, count: usize) {
    let client = grpc(node).await;
    let request = RangeRequest { count_only: true, ..prefix(text) };
    let counted = async || {
        client.clone().try_range(request.clone()).await.ok().filter(|it| it.count == count as i64)
    };
    conure_harness::until("the keys", DOWNLOAD_TIMEOUT, counted).await.unwrap();
}

/// Lets each of `clients` make `rounds` puts, and returns how many succeeded.
pub async fn http_puts(
    node: &Node,
    prefix: &str,
    value: &Bytes,
    clients: usize,
    rounds: usize,
) -> usize {
    let client = async |number| {
        let mut outcomes = Vec::new();
        for _ in 0..rounds {
            outcomes.push(
                match node.try_put(&format!("/kv/{prefix}{number}"), value.clone()).await {
                    Ok(reply) if reply.status == 200 => "ok".to_owned(),
                    Ok(reply) => reply.code(),
                    Err(_) => "closed".to_owned(),
                },
            );
        }
        outcomes
    };
    tally(
        &format!("HTTP puts of {} bytes", value.len()),
        join_all((0..clients).map(client)).await.concat(),
    )
}

/// Like [`http_puts`], on four connections.
pub async fn grpc_puts(
    node: &Node,
    prefix: &str,
    value: &Bytes,
    clients: usize,
    rounds: usize,
) -> usize {
    let connections = join_all([node; 4].map(grpc)).await;
    let client = async |number: usize| {
        let (mut connection, mut outcomes) = (connections[number % 4].clone(), Vec::new());
        for _ in 0..rounds {
            outcomes.push(outcome(connection.try_put(put_of(prefix, number, value)).await));
        }
        outcomes
    };
    tally(
        &format!("gRPC puts of {} bytes", value.len()),
        join_all((0..clients).map(client)).await.concat(),
    )
}

pub async fn http_gets(node: &Node, target: &str, clients: usize) {
    let client = async |_| http_outcome(node.http.get(node.url() + target).send().await).await;
    assert!(tally("HTTP gets", join_all((0..clients).map(client)).await) > 0);
}

/// Sends a transaction with 16,000 operations and nearly the most bytes.
pub async fn largest_transaction(client: &mut Client) -> Result<(), Status> {
    let value = Bytes::from(vec![7; 400]);
    let puts = |first: usize| (first..first + 25).map(|number| write(put_of("t/", number, &value)));
    let group =
        |first: usize| (first..first + 25).map(|it| nested_txn(txn_of(puts(25 * it).collect())));
    let txn = txn_of((0..25).map(|it| nested_txn(txn_of(group(25 * it).collect()))).collect());
    client.try_txn(txn).await.map(drop)
}

pub async fn transactions(node: &Node, clients: usize) {
    let client = async |_| outcome(largest_transaction(&mut grpc(node).await).await);
    tally("transactions", join_all((0..clients).map(client)).await);
}

/// Sends transactions over HTTP that each read `key`.
pub async fn reading_transactions(node: &Node, key: &str, clients: usize, rounds: usize) {
    let body =
        json!({ "success": [{ "op": "get", "key": key }, { "op": "delete", "key": "none" }] });
    let client = async |_| {
        let mut outcomes = Vec::new();
        for _ in 0..rounds {
            let response = node.http.post(node.url() + "/txn").body(body.to_string()).send().await;
            outcomes.push(http_outcome(response).await);
        }
        outcomes
    };
    tally("transactions that read", join_all((0..clients).map(client)).await.concat());
}

/// Adds users, which takes the memory of as many logins.
pub async fn hash_passwords(node: &Node, count: usize) {
    let (mut client, mut outcomes) = (grpc(node).await, Vec::new());
    for number in 0..count {
        let (name, password) = (format!("user{number}"), "secret".to_owned());
        let user = AuthUserAddRequest { name, password, options: None };
        let added = client.unary::<_, AuthResponse>("/etcdserverpb.Auth/UserAdd", user);
        outcomes.push(outcome(added.await));
    }
    tally("new users", outcomes);
}

async fn http_outcome(response: reqwest::Result<reqwest::Response>) -> String {
    match response {
        Ok(response) if response.status() == 200 => {
            count_bytes(response).await.map_or("closed", |_| "ok").to_owned()
        }
        Ok(response) => response.status().to_string(),
        Err(_) => "closed".to_owned(),
    }
}

async fn count_bytes(mut response: reqwest::Response) -> reqwest::Result<usize> {
    let mut len_bytes = 0;
    while let Some(chunk) = response.chunk().await? {
        len_bytes += chunk.len();
    }
    Ok(len_bytes)
}

/// Returns the length of a response, which is not kept.
pub async fn download(node: &Node, method: Method, url: String, body: String) -> usize {
    let request = node.http.request(method, url).body(body).timeout(DOWNLOAD_TIMEOUT);
    count_bytes(request.send().await.unwrap().error_for_status().unwrap()).await.unwrap()
}

pub async fn json_range_bytes(node: &Node, text: &'static str) -> usize {
    let RangeRequest { key, range_end, .. } = prefix(text);
    let body = json!({ "key": STANDARD.encode(key), "range_end": STANDARD.encode(range_end) });
    let url = format!("http://{}/v3/kv/range", node.etcd_addr().unwrap());
    download(node, Method::POST, url, body.to_string()).await
}

pub async fn etcd_snapshot_bytes(node: &Node) -> usize {
    let (mut client, mut len_bytes) = (grpc(node).await, 0);
    let stream = client.open_stream::<_, SnapshotResponse>(
        "/etcdserverpb.Maintenance/Snapshot",
        SnapshotRequest {},
    );
    let mut stream = stream.await.unwrap();
    while let Some(response) = stream.next_or_end().await.unwrap() {
        len_bytes += response.blob.len();
    }
    len_bytes
}

fn watch_of(text: &'static str) -> WatchRequest {
    let RangeRequest { key, range_end, .. } = prefix(text);
    let create =
        WatchCreateRequest { key, range_end, prev_kv: true, ..WatchCreateRequest::default() };
    WatchRequest { create_request: Some(create), ..WatchRequest::default() }
}

/// Starts a watch that ends once it has received `count` events with their previous values.
pub async fn previous_values(node: &Node, text: &'static str, count: usize) -> JoinHandle<()> {
    let mut client = grpc(node).await;
    let mut watch = client.open_stream::<_, WatchResponse>(WATCH, watch_of(text)).await.unwrap();
    assert!(watch.next().await.created);
    tokio::spawn(async move {
        let (_client, mut keys) = (client, Vec::new());
        while keys.len() < count {
            let response = watch.next().await;
            assert!(!response.canceled, "{}", response.cancel_reason);
            keys.extend(
                response.events.into_iter().map(|event| event.prev_kv.unwrap().key.to_vec()),
            );
        }
        assert!(keys.len() == count && keys.is_sorted_by(|a, b| a < b));
    })
}

/// Clients that read nothing more.
#[derive(Default)]
pub struct Stalled {
    http: Vec<TcpStream>,
    grpc: Vec<Connection>,
}

/// Opens `count` watches on streams of their own, and as many over HTTP. The node may refuse some.
pub async fn stalled_watchers(node: &Node, text: &'static str, count: usize) -> Stalled {
    let (mut stalled, request) = (Stalled::default(), grpc_frame(&watch_of(text).encode_to_vec()));
    for _ in 0..20 {
        stalled.grpc.push(Connection::connect(&node.etcd_addr().unwrap()).await);
    }
    for number in 0..count {
        let connection = &mut stalled.grpc[number % 20];
        let stream = connection.open(WATCH).await;
        connection.send(stream, &request, false).await;
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4_096).unwrap();
        let mut socket = socket.connect(node.http_addr().parse().unwrap()).await.unwrap();
        let head =
            format!("GET /watch?prefix={text}&prev=true HTTP/1.1\r\nHost: localhost\r\n\r\n");
        socket.write_all(head.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        timeout(DOWNLOAD_TIMEOUT, socket.read_exact(&mut status)).await.unwrap().unwrap();
        assert!(matches!(&status[9..], b"200" | b"429"), "{}", String::from_utf8_lossy(&status));
        stalled.http.extend(status.ends_with(b"200").then_some(socket));
    }
    println!("{} of {count} watches over HTTP were accepted", stalled.http.len());
    stalled
}

/// Requests a range `count` times, and returns when the node has no memory left for them.
pub async fn stalled_ranges(node: &Node, text: &'static str, count: usize) -> Stalled {
    let mut connection = Connection::connect(&node.etcd_addr().unwrap()).await;
    for _ in 0..count {
        let stream = connection.open("/etcdserverpb.KV/Range").await;
        connection.send(stream, &grpc_frame(&prefix(text).encode_to_vec()), true).await;
    }
    until("the limit to be reached", async || node.log_lines("reached the limit on memory").pop())
        .await;
    Stalled { http: Vec::new(), grpc: vec![connection] }
}
