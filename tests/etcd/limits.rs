//! Limits on the size of requests and responses, and on the memory that they take.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conure_storage::codec::{self, CodecError, MAX_ENCODED_BYTES};
use conuredb::etcd::proto::*;
use conuredb::etcd::{Etcd, EtcdOptions, Server};
use conuredb::frontend::Frontend;
use conuredb::frontend::options::Options;
use conuredb::metrics::Metrics;
use futures_util::future::join_all;
use prost::Message;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Code;

use crate::etcd::client::{Client, code_and_message, get, put};
use crate::etcd::frames::{Connection, grpc_frame};
use crate::etcd::json::Gateway;
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::txn::{nested_txn, read, txn_if, txn_of, write};
use crate::harness::fake::Fake;

const MIB: usize = 1 << 20;
const TXN: &str = "/etcdserverpb.KV/Txn";

fn address(node: &NodeProcess) -> String {
    node.etcd_addr().unwrap()
}

/// Starts an in-process server with 64 values of 64 KiB and a budget of 2 MiB for bodies in flight.
fn small_server(max_response_bytes: usize) -> (Server, String, Arc<Metrics>) {
    let (fake, metrics) = (Fake::new(), Arc::new(Metrics::new("test")));
    fake.fill(64, 64 << 10);
    let max_body_bytes_in_flight = 2 * MIB as u32;
    let options = Options { max_body_bytes_in_flight, max_response_bytes, ..Options::default() };
    let frontend = Arc::new(Frontend::new(fake.gateway(), metrics.clone(), options));
    let options = EtcdOptions {
        policy: Default::default(),
        url: String::new(),
        max_connections: 8,
        peers_have_tls: false,
        election_timeout: Duration::from_secs(1),
    };
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let server =
        Server::start(Etcd::new(frontend, options, None), vec![(socket, Default::default())], 1);
    (server.unwrap(), address, metrics)
}

fn list(limit: i64) -> RangeRequest {
    RangeRequest { range_end: "l".into(), limit, ..get("k") }
}

#[actix_web::test]
async fn responses_beyond_the_budget_wait_and_are_served() {
    let (_server, address, metrics) = small_server(64 * MIB);
    let (client, gateway) = (Client::connect(&address).await, Gateway::new(&address));
    let lists = join_all([64, 3, 20, 64, 9, 64, 1, 40].map(async |limit| {
        assert_eq!(client.clone().range(list(limit)).await.kvs.len(), limit as usize);
    }));
    let txns = join_all([(); 3].map(async |()| {
        let response = client.clone().txn(txn_of(vec![read(list(10)), read(list(64))])).await;
        assert_eq!(response.responses[1].response_range.as_ref().unwrap().kvs.len(), 64);
    }));
    let as_json = gateway.post_json("/v3/kv/range", json!({ "key": "aw==", "range_end": "bA==" }));
    let (_, _, as_json) = tokio::join!(lists, txns, as_json);
    assert_eq!(as_json["kvs"].as_array().unwrap().len(), 64);
    let is_released = async || (metrics.http_body_bytes.get() == 0).then_some(());
    until("the memory to be released", DEFAULT_TIMEOUT, is_released).await.unwrap();
}

#[actix_web::test]
async fn small_response_overtakes_waiting_large_ones() {
    let (_server, address, metrics) = small_server(64 * MIB);
    // This client grants too little flow-control window to receive its first responses, so its other requests wait for
    // the memory that these hold.
    let mut stalled = Connection::connect(&address).await;
    for _ in 0..40 {
        let stream = stalled.open("/etcdserverpb.KV/Range").await;
        stalled.send(stream, &grpc_frame(&list(64).encode_to_vec()), true).await;
    }
    let is_held =
        async || metrics.encode().unwrap().contains(r#"limit="body_bytes"}"#).then_some(());
    until("a response to wait", DEFAULT_TIMEOUT, is_held).await.unwrap();
    let mut client = Client::connect(&address).await;
    client.put(PutRequest { value: vec![0; MIB].into(), ..put("large", "") }).await;
    client.put(put("small", "v")).await;
    assert_eq!(client.get("small").await.unwrap().value, "v");
}

#[actix_web::test]
async fn a_response_that_can_never_fit_is_reported_as_too_large() {
    let (_server, address, _) = small_server(3 * MIB);
    let mut client = Client::connect(&address).await;
    let (code, text) = code_and_message(client.try_range(list(0)).await.map(drop));
    assert_eq!(code, Code::ResourceExhausted);
    assert!(text.contains("response is too large") && text.contains("3 MiB"), "{text}");
    assert_eq!(client.range(list(40)).await.kvs.len(), 40);
}

#[tokio::test]
#[ignore = "long: writes 120 MB"]
async fn applied_write_gets_response_when_json_exceeds_budget() {
    let node = start_node("node1", &["--set=storage.history_max_bytes=1GiB"]).await;
    let mut client = grpc_client(&node).await;
    for number in 0..30 {
        let (key, value) = (format!("k{number}").into(), vec![7; 4 * MIB].into());
        client.put(PutRequest { key, value, ..PutRequest::default() }).await;
    }
    let delete = r#"{"key":"aw==","range_end":"bA==","prev_kv":true}"#;
    let (status, body) =
        Gateway::new(&address(&node)).post_text("/v3/kv/deleterange", delete).await;
    assert_eq!(status, 200, "{body:.200}");
    assert!(body.len() > 160 * MIB);
}

#[tokio::test]
async fn an_error_after_a_large_read_keeps_its_status() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    client.put(PutRequest { value: vec![7; 100_000].into(), ..put("k", "") }).await;
    let txn = txn_of(vec![read(get("k")), read(RangeRequest { revision: 1 << 40, ..get("k") })]);
    let mut connection = Connection::connect(&address(&node)).await;
    assert_eq!(connection.call(TXN, &grpc_frame(&txn.encode_to_vec())).await, None);
    assert_eq!(code_and_message(client.try_txn(txn).await).0, Code::OutOfRange);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn long_lists_are_refused_before_decoding() {
    const ITEMS: usize = 1_000_000;
    let node = start_node("node1", &[]).await;
    let mut connection = Connection::connect(&address(&node)).await;
    let before = node.peak_resident_bytes().unwrap();
    for (path, item) in [(TXN, [0x12, 0]), ("/etcdserverpb.Cluster/MemberAdd", [0x0a, 0])] {
        assert_eq!(connection.call(path, &grpc_frame(&item.repeat(ITEMS))).await, None);
    }
    let body = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(ITEMS));
    let (status, text) = Gateway::new(&address(&node)).post_text("/v3/kv/txn", body).await;
    assert!(status == 400 && text.contains("too many operations"), "{text}");
    let growth_bytes = node.peak_resident_bytes().unwrap() - before;
    assert!(growth_bytes < 100 * MIB as u64, "{} MiB", growth_bytes >> 20);

    let create = WatchCreateRequest { filters: vec![0; 2_000], ..WatchCreateRequest::default() };
    let request = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
    let mut client = grpc_client(&node).await;
    let watch = client.open_stream::<_, WatchResponse>("/etcdserverpb.Watch/Watch", request).await;
    assert_eq!(code_and_message(watch.unwrap().try_next().await).0, Code::InvalidArgument);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn announced_length_allocates_no_memory() {
    let node = start_node("node1", &[]).await;
    let virtual_kib = || {
        let pid = node.pid().unwrap().as_raw_nonzero();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmSize:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<usize>().unwrap()
    };
    let mut connection = Connection::connect(&address(&node)).await;
    let before = virtual_kib();
    for _ in 0..1_000 {
        let stream = connection.open("/etcdserverpb.KV/Put").await;
        connection.send(stream, &[0, 0, 0x80, 0, 0, 0x0a], false).await;
    }
    let large = PutRequest { value: vec![7; MIB].into(), ..put("k", "") }.encode_to_vec();
    assert!(connection.call("/etcdserverpb.KV/Put", &grpc_frame(&large)).await.is_some());
    let growth_mib = virtual_kib().saturating_sub(before) >> 10;
    assert!(growth_mib < 4_000, "{growth_mib} MiB for 8,000 MiB announced");
}

#[tokio::test]
async fn txn_limits_total_ops_and_nesting_depth() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let wider = |txn: TxnRequest, _| {
        let branch = vec![nested_txn(txn); 17];
        txn_if(Vec::new(), branch.clone(), branch)
    };
    let (code, text) =
        code_and_message(client.try_txn((0..3).fold(TxnRequest::default(), wider)).await.map(drop));
    assert!(code == Code::InvalidArgument && text.contains("at most 32768"), "{text}");

    let nested = |levels| {
        let txn = (0..levels)
            .fold(txn_of(vec![write(put("k", "v"))]), |txn, _| txn_of(vec![nested_txn(txn)]));
        grpc_frame(&txn.encode_to_vec())
    };
    let mut connection = Connection::connect(&address(&node)).await;
    assert!(connection.call(TXN, &nested(128)).await.is_none());
    assert!(connection.call(TXN, &nested(127)).await.is_some());
    assert_eq!(client.get("k").await.expect("the key exists").version, 1);

    let gateway = Gateway::new(&address(&node));
    let as_json = |levels| {
        let put = r#"{"success":[{"request_put":{"key":"aw=="}}]}"#;
        [r#"{"success":[{"request_txn":"#.repeat(levels), put.to_owned(), "}]}".repeat(levels)]
            .concat()
    };
    assert_eq!(gateway.post_text("/v3/kv/txn", as_json(41)).await.0, 200);
    let (status, text) = gateway.post_text("/v3/kv/txn", as_json(42)).await;
    assert!(status == 400 && text.contains("41 nested transactions"), "{text}");
}

/// Encoding enforces the size limit as the decoder counts it: each `u64` counts as 8 bytes, although a zero is encoded
/// in one byte. A value of that size that is already in a log must still decode.
#[test]
fn oversized_value_fails_to_encode_but_still_decodes() {
    let value = (Bytes::from(vec![0; MAX_ENCODED_BYTES - MIB]), vec![0_u64; MIB / 8]);
    std::assert_matches!(codec::encode(&value), Err(CodecError::TooLarge { .. }));
    let mut entry = vec![1, 2, 3];
    assert!(codec::encode_append(&value, &mut entry).is_err() && entry == [1, 2, 3]);

    let mut logged = codec::encode(&value.0).expect("the value is within the size limit");
    logged.extend(codec::encode(&value.1).expect("the value is within the size limit"));
    assert!(codec::decode::<(Bytes, Vec<u64>)>(&logged).unwrap() == value);
}

#[tokio::test]
async fn oversized_message_closes_stream_but_long_key_does_not() {
    let node = start_node("node1", &["--set=limits.max_value_bytes=1KiB"]).await;
    let mut client = grpc_client(&node).await;
    let oversized = PutRequest { value: vec![0; MIB].into(), ..put("k", "") };
    assert_eq!(code_and_message(client.try_put(oversized).await).0, Code::ResourceExhausted);

    let create = |len| {
        let create = WatchCreateRequest { key: vec![b'k'; len].into(), ..Default::default() };
        WatchRequest { create_request: Some(create), ..WatchRequest::default() }
    };
    let watch = client.open_stream::<_, WatchResponse>("/etcdserverpb.Watch/Watch", create(20_000));
    let mut watch = watch.await.unwrap();
    assert!(watch.next().await.created);
    watch.send(create(1));
    while !matches!(watch.next().await, WatchResponse { created: true, canceled: false, .. }) {}
    watch.send(create(3 * MIB));
    assert_eq!(code_and_message(watch.try_next().await).0, Code::ResourceExhausted);
}

#[tokio::test]
async fn health_can_be_watched() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    for (service, status) in [("", 1), ("other", 3)] {
        let request = HealthCheckRequest { service: service.to_owned() };
        let watch = client.open_stream("/grpc.health.v1.Health/Watch", request).await;
        let response: HealthCheckResponse = watch.unwrap().next().await;
        assert_eq!(response.status, status);
    }
}

#[tokio::test]
async fn the_gateway_reads_messages_while_it_responds() {
    let node = start_node("node1", &[]).await;
    let mut socket = BufReader::new(TcpStream::connect(address(&node)).await.unwrap());
    let headers =
        "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    socket.write_all(headers.as_bytes()).await.unwrap();
    let mut exchange = async |chunk: &str| {
        let chunk = format!("{:x}\r\n{chunk}\r\n", chunk.len());
        socket.write_all(chunk.as_bytes()).await.unwrap();
        let mut line = String::new();
        while !line.starts_with('{') {
            line.clear();
            let read = timeout(DEFAULT_TIMEOUT, socket.read_line(&mut line)).await;
            assert!(read.unwrap().unwrap() > 0);
        }
        serde_json::from_str::<Value>(&line).expect("JSON")
    };
    let first =
        exchange(r#"{"create_request":{"key":"YQ==","watch_id":7,"x":"}"}} {"cancel_"#).await;
    assert_eq!(first["result"]["created"], true, "{first}");
    let second = exchange("request\":{\"watch_id\":7}}\n").await;
    assert_eq!(second["result"]["canceled"], true, "{second}");
    let third = exchange("{]").await;
    assert_eq!(third["error"]["grpc_code"], 3, "{third}");

    let mut gateway = Gateway::new(&address(&node));
    gateway.headers = vec![("upgrade", "websocket".to_owned())];
    let (status, text) = gateway.post_text("/v3/watch", "").await;
    assert!(status == 501 && text.contains("WebSocket"), "{text}");
}

#[tokio::test]
async fn a_grpc_client_on_the_http_port_is_logged() {
    let node = start_node("node1", &[]).await;
    let logged = until("the warning", DEFAULT_TIMEOUT, async || {
        let mut socket = TcpStream::connect(node.http_addr()).await.ok()?;
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.ok()?;
        node.log_lines("gRPC clients must connect to etcd_addr").pop()
    });
    logged.await.unwrap();
}
