//! Loads whose cost is not in the size of their values.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use conuredb::etcd::proto::*;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use prost::Message;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

use super::loads::{grpc, wait_for_count};
use crate::etcd::client::put;
use crate::etcd::frames::{Connection, grpc_frame};
use crate::etcd::lease::grant;
use crate::etcd::txn::{txn_of, write};
use crate::harness::process::Node;

/// Sends `text` on each of `count` HTTP connections, as far as it fits into their buffers.
pub async fn unread_requests(node: &Node, text: &str, count: usize) -> Vec<TcpStream> {
    let mut connections = Vec::new();
    for _ in 0..count {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_send_buffer_size(1 << 17).unwrap();
        let mut socket = socket.connect(node.http_addr().parse().unwrap()).await.unwrap();
        socket.write_all(text.as_bytes()).await.unwrap();
        connections.push(socket);
    }
    connections
}

/// Reads up to `count` successful responses, and returns how many there were.
pub async fn count_responses(connection: TcpStream, count: usize) -> usize {
    let (mut reader, mut line, mut found) = (BufReader::new(connection), Vec::new(), 0);
    while found < count && reader.read_until(b'\n', &mut line).await.unwrap() > 0 {
        found += usize::from(line.ends_with(b"HTTP/1.1 200 OK\r\n"));
        line.clear();
    }
    found
}

/// Requests `count` watches of ranges with the longest bounds on one stream, and returns how many were accepted.
pub async fn watches_of_long_keys(node: &Node, count: usize) -> usize {
    let request = |number: usize| {
        let [key, range_end] = ["a", "b"].map(|end| format!("{number:04000}{end}").into());
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        WatchRequest { create_request: Some(create), ..WatchRequest::default() }
    };
    let mut client = grpc(node).await;
    let stream = client.open_stream::<_, WatchResponse>("/etcdserverpb.Watch/Watch", request(0));
    let mut stream = stream.await.unwrap();
    let mut accepted = 0;
    while accepted < count && !stream.next().await.canceled {
        accepted += 1;
        stream.send(request(accepted));
    }
    accepted
}

/// Sends a compressed put on each of `count` connections at once, and returns how many succeeded.
pub async fn compressed_puts(node: &Node, value: &Bytes, count: usize) -> usize {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&PutRequest { value: value.clone(), ..put("gzip", "") }.encode_to_vec())
        .unwrap();
    let mut body = grpc_frame(&gzip.finish().unwrap());
    body[0] = 1;
    let client = async |_| {
        let mut connection = Connection::connect(&node.etcd_addr().unwrap()).await;
        connection.call("/etcdserverpb.KV/Put", &body).await
    };
    join_all((0..count).map(client)).await.iter().flatten().count()
}

/// Attaches `keys` to a lease, and returns the keys that gRPC and the gateway list for it.
pub async fn keys_of_new_lease(node: &Node, keys: &[Bytes]) -> [Vec<Bytes>; 2] {
    let mut client = grpc(node).await;
    let grant = LeaseGrantRequest { ttl: 3_600, id: 7 };
    client.unary::<_, LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", grant).await.unwrap();
    for keys in keys.chunks(128) {
        let attach = |key: &Bytes| write(PutRequest { key: key.clone(), lease: 7, ..put("", "") });
        client.txn(txn_of(keys.iter().map(attach).collect())).await;
    }
    let request = LeaseTimeToLiveRequest { id: 7, keys: true };
    let response: LeaseTimeToLiveResponse =
        client.unary("/etcdserverpb.Lease/LeaseTimeToLive", request).await.unwrap();
    assert_eq!(response.granted_ttl, 3_600);
    let url = format!("http://{}/v3/lease/timetolive", node.etcd_addr().unwrap());
    let request = node.http.post(url).body(json!({ "ID": 7, "keys": true }).to_string());
    let text = request.send().await.unwrap().bytes().await.unwrap();
    let document: Value = serde_json::from_slice(&text).unwrap();
    let decode = |key: &Value| STANDARD.decode(key.as_str().unwrap()).unwrap().into();
    [response.keys, document["keys"].as_array().unwrap().iter().map(decode).collect()]
}

/// Starts `count` campaigns for one election, whose requests also have an unknown field of `padding_bytes`.
pub async fn candidates(
    node: &Node,
    name: &'static str,
    value: &Bytes,
    padding_bytes: usize,
    count: usize,
) -> Connection {
    let mut client = grpc(node).await;
    let mut connection = Connection::connect(&node.etcd_addr().unwrap()).await;
    for number in 0..count {
        let lease = grant(&mut client).await;
        let mut request =
            CampaignRequest { name: name.into(), lease, value: value.clone() }.encode_to_vec();
        prost::encoding::bytes::encode(99, &vec![0; padding_bytes], &mut request);
        let stream = connection.open("/v3electionpb.Election/Campaign").await;
        connection.send(stream, &grpc_frame(&request), true).await;
        wait_for_count(node, name, number + 1).await;
    }
    connection
}

/// Starts `count` observers of an election, which read nothing.
pub async fn observers(node: &Node, name: Bytes, count: usize) -> Connection {
    let mut connection = Connection::connect(&node.etcd_addr().unwrap()).await;
    let request = grpc_frame(&LeaderRequest { name }.encode_to_vec());
    for _ in 0..count {
        let stream = connection.open("/v3electionpb.Election/Observe").await;
        connection.send(stream, &request, true).await;
    }
    connection
}
