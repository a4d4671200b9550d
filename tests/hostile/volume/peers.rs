//! Hostile input on the Raft port: truncated, corrupt and replayed frames, other protocol versions, and more
//! unauthenticated connections than the node allows in the handshake at once. None of the senders knows the cluster
//! secret.

use std::time::Duration;

use bytes::Bytes;
use conure_node::actors::peer::frame::{self, Frame, Kind};
use conure_node::actors::peer::handshake::{self, PeerInfo, Purpose, Reject, Secret};
use conure_storage::codec;
use conuredb::types::{ClusterId, NEWEST_LEVEL};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::harness::process::{DEFAULT_TIMEOUT, Node, until};
use crate::hostile::volume::bystander::Bystander;
use crate::hostile::volume::{MIB, exchange, peak_memory, start_node, wait_until_ready};

const SECRET: &str = "--cluster-secret=open sesame";

/// The delay before a disconnected flooding client reconnects.
const RECONNECT_DELAY: Duration = Duration::from_secs(3);

/// A copy of the first handshake message, with its fields in wire order.
#[derive(Serialize)]
struct Hello {
    magic: [u8; 8],
    version: u16,
    purpose: Purpose,
    info: PeerInfo,
    nonce: u128,
}

/// A copy of the handshake response. The variants match the real ones by position.
#[derive(Serialize, Deserialize)]
enum HandshakeResponse {
    _Welcome { _version: u16, _info: PeerInfo, _nonce: u128, _proof: [u8; 32] },
    _Accepted,
    Reject(Reject),
}

fn info() -> PeerInfo {
    PeerInfo {
        cluster_id: ClusterId(7),
        node_id: 7,
        name: "stranger".into(),
        raft_addr: "127.0.0.1:1".into(),
        http_addr: "http://127.0.0.1:2".into(),
    }
}

async fn hello(version: u16) -> Vec<u8> {
    let hello = Hello {
        magic: *b"ConureDB",
        version,
        purpose: Purpose::Introduction,
        info: info(),
        nonce: 7,
    };
    let payload = Bytes::from(codec::encode(&hello).expect("the message should encode"));
    let mut bytes = Vec::new();
    frame::write(&mut bytes, &Frame { kind: Kind::Handshake, number: 0, payload })
        .await
        .expect("writing to a Vec should succeed");
    bytes
}

async fn start_single_node() -> Node {
    start_node(&[SECRET]).await
}

#[tokio::test]
async fn truncated_and_corrupt_frames_are_rejected_without_harm() {
    let node = start_single_node().await;
    let bystander = Bystander::start(&node);
    bystander.wait_until_served(5).await;
    let before = node.resident_bytes();
    let valid_hello = hello(NEWEST_LEVEL).await;
    let mut callers = JoinSet::new();
    for truncated_len in 0..valid_hello.len() {
        let (address, bytes) = (node.raft_addr(), valid_hello[..truncated_len].to_vec());
        callers.spawn(async move {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(&bytes).await.expect("the partial frame should be sent");
            stream.shutdown().await.expect("the half-close should succeed");
            let closed =
                tokio::time::timeout(DEFAULT_TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
            assert!(
                closed.is_ok(),
                "the connection stayed open after a frame truncated at byte {}",
                bytes.len()
            );
        });
    }
    for at in 0..valid_hello.len() {
        let (address, mut bytes) = (node.raft_addr(), valid_hello.clone());
        bytes[at] ^= 0x55;
        callers.spawn(async move {
            assert!(
                exchange(&address, &bytes).await.is_some(),
                "the connection stayed open after corruption of byte {at}"
            );
        });
    }
    while let Some(result) = callers.join_next().await {
        result.expect("the node should close the connection");
    }
    let growth = peak_memory(&node).saturating_sub(before);
    assert!(growth < 32 * MIB, "memory grew by {} MiB", growth / MIB);
    bystander.assert_unaffected().await;
}

#[tokio::test]
async fn hello_with_unsupported_version_is_rejected() {
    let node = start_single_node().await;
    for version in [NEWEST_LEVEL + 1, u16::MAX] {
        let received = exchange(&node.raft_addr(), &hello(version).await)
            .await
            .expect("the node should close the connection");
        let response = frame::read(&mut &received[..], frame::MAX_HANDSHAKE_BYTES).await.unwrap();
        let HandshakeResponse::Reject(reject) = codec::decode(&response.payload).unwrap() else {
            panic!("version {version} was accepted");
        };
        let ours = NEWEST_LEVEL;
        // A rejection names the versions from the point of view of the caller, so `theirs` is the node's version.
        assert_eq!(reject, Reject::Version { theirs: ours, ours: version });
        // The caller receives the rejection before the node logs it.
        let refusal = format!("the peer uses version {version} and this node version {ours}");
        until("the refusal in the log", async || {
            (node.log_lines(&refusal).len() == 1).then_some(())
        })
        .await;
    }
}

/// Starts a fake node of the next protocol version, which rejects any other version and reports its own. Returns its
/// address.
async fn start_newer_node() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let hello = frame::read(&mut stream, frame::MAX_HANDSHAKE_BYTES).await;
            assert_eq!(hello.unwrap().kind, Kind::Handshake);
            let ours = NEWEST_LEVEL;
            let response = HandshakeResponse::Reject(Reject::Version { theirs: ours + 1, ours });
            let payload = Bytes::from(codec::encode(&response).expect("the message should encode"));
            let refusal = Frame { kind: Kind::Handshake, number: 0, payload };
            frame::write(&mut stream, &refusal).await.expect("the rejection should be sent");
        }
    });
    address
}

#[tokio::test]
async fn joining_a_newer_node_fails_with_remedy() {
    let node = start_single_node().await;
    let address = start_newer_node().await;
    let join = serde_json::json!({ "ID": "next", "RaftAddr": address });
    let http = conure_harness::http().build().unwrap();
    let request = http.post(format!("{}/join", node.url())).body(join.to_string());
    let reply = request.send().await.unwrap();
    let (status, body) = (reply.status(), reply.text().await.unwrap());
    let (ours, theirs) = (NEWEST_LEVEL, NEWEST_LEVEL + 1);
    let expected = format!(
        "the peer uses version {theirs} and this node version {ours}; run the same release"
    );
    assert!(!status.is_success() && body.contains(&expected), "{status}: {body}");
    let bystander = Bystander::start(&node);
    bystander.assert_unaffected().await;
}

/// Performs a handshake with the secret, and returns the bytes that the caller sent.
async fn record_handshake(node: &Node) -> Vec<u8> {
    let (mut caller_end, relay_end) = tokio::io::duplex(64 * 1024);
    let stream = TcpStream::connect(node.raft_addr()).await.unwrap();
    let (mut from_node, mut to_node) = stream.into_split();
    let (mut from_caller, mut to_caller) = tokio::io::split(relay_end);
    let record = async {
        let (mut recorded, mut chunk) = (Vec::new(), [0; 4096]);
        while let Ok(len @ 1..) = from_caller.read(&mut chunk).await {
            recorded.extend_from_slice(&chunk[..len]);
            to_node.write_all(&chunk[..len]).await.unwrap();
        }
        recorded
    };
    let relay_responses = async {
        let _ = tokio::io::copy(&mut from_node, &mut to_caller).await;
        std::future::pending::<()>().await;
    };
    let call = async move {
        let secret = Secret::new("open sesame");
        let peer = handshake::call(
            &mut caller_end,
            NEWEST_LEVEL,
            info(),
            Purpose::Introduction,
            &secret,
            7,
        )
        .await;
        peer.expect("the handshake should succeed").name
    };
    let handshake_and_record = async { tokio::join!(call, record) };
    let (name, recorded) = tokio::select! {
        result = handshake_and_record => result,
        () = relay_responses => unreachable!("this future never completes"),
    };
    assert_eq!(name, node.name);
    recorded
}

#[tokio::test]
async fn replayed_handshake_is_rejected() {
    let node =
        start_node(&[SECRET, "--log-level=info,conuredb::actors::peer::listener=debug"]).await;
    let recorded = record_handshake(&node).await;
    assert!(
        node.log_lines("secrets differ").is_empty(),
        "the original handshake should be accepted"
    );
    for _ in 0..20 {
        assert!(
            exchange(&node.raft_addr(), &recorded).await.is_some(),
            "the connection stayed open after a replay"
        );
    }
    let refusals = until("the refusals in the log", async || {
        let lines = node.log_lines("the cluster secrets differ");
        (lines.len() >= 20).then_some(lines)
    })
    .await;
    assert_eq!(refusals.len(), 20);
    assert_eq!(refusals.iter().filter(|line| line.contains("WARN")).count(), 1);
}

#[tokio::test]
async fn unauthenticated_flood_blocks_neither_clients_nor_peers() {
    /// More than the number of concurrent handshakes that a node allows.
    const FLOOD_CONNECTIONS: usize = 300;
    let flags = [SECRET];
    let leader = start_node(&flags).await;
    let seeds = format!("--seeds={}", leader.url());
    let flags = [&flags[..], &["--bootstrap=false", &seeds]].concat();
    let mut follower = Node::start("node2", &flags).await;
    // The third node preserves the majority while the second is down.
    let third = Node::start("node3", &flags).await;
    for node in [&follower, &third] {
        wait_until_voter(node).await;
    }
    let bystander = Bystander::start(&leader);
    bystander.wait_until_served(5).await;
    let before = leader.resident_bytes();
    let mut flood = JoinSet::new();
    let hello = hello(NEWEST_LEVEL).await;
    for number in 0..FLOOD_CONNECTIONS {
        let (address, hello) = (leader.raft_addr(), hello.clone());
        flood.spawn(async move {
            loop {
                let Ok(mut stream) = TcpStream::connect(&address).await else { continue };
                // Half of the callers send nothing, and the others stall after their hello.
                if number % 2 == 0 {
                    let _ = stream.write_all(&hello).await;
                }
                let _ = stream.read_to_end(&mut Vec::new()).await;
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        });
    }
    until("unauthenticated connections to be dropped", async || {
        (!leader.log_lines("unauthenticated peer connections").is_empty()).then_some(())
    })
    .await;
    bystander.wait_until_served(20).await;
    // During the flood, the follower and the leader must reconnect to each other.
    follower.kill();
    follower.restart().await;
    wait_until_ready(&follower).await;
    follower.put_with_retries("/kv/flooded", "v").await;
    let growth = leader.resident_bytes().saturating_sub(before);
    assert!(
        growth < 64 * MIB,
        "{FLOOD_CONNECTIONS} unauthenticated connections used {} MiB",
        growth / MIB
    );
    flood.shutdown().await;
    bystander.assert_unaffected().await;
}

/// Waits until a node is ready and one of three voters.
async fn wait_until_voter(node: &Node) {
    wait_until_ready(node).await;
    until("three voters", async || {
        let config = node.try_get("/raft/config").await.ok()?.text();
        (config.matches("\"voter\"").count() == 3).then_some(())
    })
    .await;
}
