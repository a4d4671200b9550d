//! The input of a connection between nodes, from a peer or an unauthenticated sender.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use conure_node::actors::peer::frame::{self, Frame, Kind};
use conure_node::actors::peer::handshake::{self, PeerInfo, Purpose, Secret};
use conure_node::actors::peer::net::Opened;
use conure_node::actors::peer::versions::Versions;
use conure_node::actors::raft::rpc::{Request, Response};
use conure_storage::codec;
use conuredb::types::{ClusterId, NEWEST_LEVEL, OLDEST_LIVE_LEVEL};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

/// The buffer of the simulated socket, large enough that no handshake response blocks.
const PIPE_BYTES: usize = 64 * 1024;

fn peer_info() -> PeerInfo {
    PeerInfo {
        cluster_id: ClusterId(9),
        node_id: 2,
        name: "n2".into(),
        raft_addr: "n2:7001".into(),
        http_addr: "http://n2:8081".into(),
    }
}

/// Reads the bytes as frames, as the payload of frames, and as the other side of a handshake.
pub fn decode(input: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("failed to build the runtime");
    runtime.block_on(async {
        let mut reader = input;
        while let Ok(frame) = frame::read(&mut reader, frame::MAX_PAYLOAD_BYTES).await {
            decode_messages(&frame.payload);
        }
        decode_messages(input);
        round_trip_frame(input).await;
        handshakes(input).await;
    });
}

/// Decodes a payload as a peer request and as a peer response.
fn decode_messages(payload: &[u8]) {
    if let Ok(request) = codec::decode::<Request>(payload) {
        codec::encode(&request).expect("a decoded request can be encoded");
    }
    if let Ok(response) = codec::decode::<Response>(payload) {
        codec::encode(&response).expect("a decoded response can be encoded");
    }
}

async fn round_trip_frame(input: &[u8]) {
    let kinds = [Kind::Handshake, Kind::Request, Kind::Response];
    let kind = kinds[input.len() % kinds.len()];
    let sent = Frame { kind, number: input.len() as u64, payload: Bytes::copy_from_slice(input) };
    let mut bytes = BytesMut::new();
    frame::put(&mut bytes, &sent).expect("the payload fits in a frame");
    let read = frame::read(&mut &bytes[..], frame::MAX_PAYLOAD_BYTES).await;
    assert_eq!(read.expect("an encoded frame can be decoded"), sent);
}

/// Sends the input to both sides of a handshake, raw and as the payload of a handshake frame. Authentication must fail.
async fn handshakes(input: &[u8]) {
    let mut framed = BytesMut::new();
    let payload = Bytes::copy_from_slice(input);
    let frame = Frame { kind: Kind::Handshake, number: 0, payload };
    frame::put(&mut framed, &frame).expect("the payload fits in a frame");
    for received in [input, &framed[..]] {
        let (ours, mut theirs) = tokio::io::duplex(PIPE_BYTES.max(received.len()));
        theirs.write_all(received).await.expect("the pipe has capacity");
        theirs.shutdown().await.expect("the pipe is open");
        let secret = Secret::new("a secret that the input does not know");
        let versions =
            Versions::new(NEWEST_LEVEL, watch::Sender::new(OLDEST_LIVE_LEVEL).subscribe());
        let accepted = handshake::answer(
            &mut Opened::plain(Box::new(ours)),
            peer_info(),
            &secret,
            &versions,
            1,
        )
        .await;
        assert!(accepted.is_err(), "an unauthenticated caller was accepted");

        let (mut ours, mut theirs) = tokio::io::duplex(PIPE_BYTES.max(received.len()));
        theirs.write_all(received).await.expect("the pipe has capacity");
        theirs.shutdown().await.expect("the pipe is open");
        let purpose = Purpose::Member { expect: 2 };
        let connected = handshake::call(&mut ours, NEWEST_LEVEL, peer_info(), purpose, &secret, 1);
        let connected = tokio::time::timeout(Duration::from_mins(1), connected).await;
        assert!(
            connected.is_ok_and(|connected| connected.is_err()),
            "an unauthenticated server was accepted as a peer"
        );
    }
}
