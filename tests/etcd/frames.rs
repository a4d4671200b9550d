//! An HTTP/2 client that works frame by frame, and tests with input that client libraries cannot be made to send.

use std::collections::HashMap;

use bytes::{Buf, Bytes};
use conure_harness::DEFAULT_TIMEOUT;
use conuredb::etcd::proto::*;
use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::etcd::client::{get, put};
use crate::etcd::node::{grpc_client, start_node};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 0x1;
const ACK: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

const MAX_FRAME_BYTES: usize = 16 * 1024;
const DEFAULT_WINDOW: usize = 65_535;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// A connection that obeys the server's flow control, and sends window updates only on demand.
pub struct Connection {
    socket: BufReader<TcpStream>,
    next_stream: u32,
    initial_window: Option<usize>,
    /// The send window of each stream. Stream 0 is the connection.
    windows: HashMap<u32, usize>,
    received: HashMap<u32, Vec<u8>>,
    /// The type of the frame that ended each stream.
    ended: HashMap<u32, u8>,
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes an HPACK string without Huffman coding.
fn literal(text: &str) -> Vec<u8> {
    let len = match text.len() {
        len @ ..127 => vec![len as u8],
        len => vec![127, u8::try_from(len - 127).ok().filter(|extra| *extra < 128).unwrap()],
    };
    [&len, text.as_bytes()].concat()
}

/// Encodes a request's header block. `authority` is the `:authority` field, already encoded in HPACK.
fn header_block(path: &str, authority: &[u8]) -> Vec<u8> {
    let field = |name, value| [vec![0], literal(name), literal(value)].concat();
    // `:method: POST` and `:scheme: http` are in the static table.
    let first = [&[0x83, 0x86][..], &field(":path", path), authority].concat();
    [first, field("content-type", "application/grpc"), field("grpc-encoding", "gzip")].concat()
}

/// Prepends the gRPC message prefix (compression flag and length) to an encoded message.
pub fn grpc_frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

impl Connection {
    pub async fn connect(address: &str) -> Connection {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let mut connection = Connection {
            socket: BufReader::new(socket),
            next_stream: 1,
            initial_window: None,
            windows: HashMap::from([(0, DEFAULT_WINDOW)]),
            received: HashMap::new(),
            ended: HashMap::new(),
        };
        connection.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
        connection.write(&frame(SETTINGS, 0, 0, &[])).await;
        connection.grant_window(0).await;
        while connection.initial_window.is_none() {
            connection.read_frame().await;
        }
        connection
    }

    pub async fn open(&mut self, path: &str) -> u32 {
        let block = header_block(path, &[&[0x01][..], &literal("localhost")].concat());
        self.open_with(|stream| frame(HEADERS, END_HEADERS, stream, &block)).await
    }

    /// Sends `body` in frames of the largest size, unless the server ends the stream first.
    pub async fn send(&mut self, stream: u32, mut body: &[u8], is_last: bool) {
        while !body.is_empty() && !self.ended.contains_key(&stream) {
            let (part, rest) =
                body.split_at(body.len().min(MAX_FRAME_BYTES).min(self.window(stream)));
            if part.is_empty() {
                self.read_frame().await;
                continue;
            }
            let flags = if is_last && rest.is_empty() { END_STREAM } else { 0 };
            self.write(&frame(DATA, flags, stream, part)).await;
            self.consume_window(stream, part.len());
            body = rest;
        }
    }

    /// Makes a unary call. Returns the response message, or `None` for an error status.
    pub async fn call(&mut self, path: &str, body: &[u8]) -> Option<Bytes> {
        let stream = self.open(path).await;
        self.finish(stream, body).await
    }

    async fn finish(&mut self, stream: u32, body: &[u8]) -> Option<Bytes> {
        self.send(stream, body, true).await;
        while !self.ended.contains_key(&stream) {
            self.read_frame().await;
        }
        assert_eq!(self.ended[&stream], HEADERS, "a call must end with its status");
        self.received.remove(&stream).map(|body| Bytes::from(body).slice(5..))
    }

    async fn open_with(&mut self, headers: impl FnOnce(u32) -> Vec<u8>) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        self.windows.insert(stream, self.initial_window.unwrap());
        self.write(&headers(stream)).await;
        stream
    }

    /// Grants the server 1 GiB of flow-control window on `stream`.
    async fn grant_window(&mut self, stream: u32) {
        self.write(&frame(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes())).await;
    }

    fn window(&self, stream: u32) -> usize {
        self.windows[&0].min(self.windows[&stream])
    }

    fn consume_window(&mut self, stream: u32, len_bytes: usize) {
        for stream in [0, stream] {
            *self.windows.get_mut(&stream).unwrap() -= len_bytes;
        }
    }

    async fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).await.unwrap();
    }

    async fn read_frame(&mut self) {
        let mut header = [0; 9];
        let read = timeout(DEFAULT_TIMEOUT, self.socket.read_exact(&mut header)).await;
        read.unwrap().unwrap();
        let mut header = &header[..];
        let mut payload = vec![0; header.get_uint(3) as usize];
        let (kind, flags, stream) = (header.get_u8(), header.get_u8(), header.get_u32());
        self.socket.read_exact(&mut payload).await.unwrap();
        match kind {
            SETTINGS if flags & ACK == 0 => {
                let window = payload.chunks(6).find(|setting| setting[..2] == [0, 4]);
                let window = window.map(|setting| (&setting[2..]).get_u32() as usize);
                self.initial_window = window.or(Some(DEFAULT_WINDOW));
                self.write(&frame(SETTINGS, ACK, 0, &[])).await;
            }
            WINDOW_UPDATE => {
                *self.windows.entry(stream).or_default() += (&payload[..]).get_u32() as usize;
            }
            GOAWAY => panic!("GOAWAY {}", String::from_utf8_lossy(&payload[8..])),
            DATA => self.received.entry(stream).or_default().extend(payload),
            _ => {}
        }
        if kind == RST_STREAM || matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            self.ended.entry(stream).or_insert(kind);
        }
    }
}

#[tokio::test]
async fn any_authority_is_accepted_in_any_hpack_encoding() {
    // The field name `:authority` and the value `#initially=[http://127.0.0.1:2379]`, which a Go client sends. Both
    // are in HPACK's Huffman code, preceded by their lengths.
    const NAME: &[u8] = b"\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
    const GO_CLIENT: &[u8] =
        b"\x9b\xff\xa3\x54\x64\x98\x74\x51\xea\x0f\xfd\xce\x94\xd7\x71\x86\x02\
        \x27\x57\x02\xe0\x5c\x37\x04\xcb\xaf\xff\xf3";
    let node = start_node("node1", &[]).await;
    grpc_client(&node).await.put(put("k", "v")).await;
    let mut connection = Connection::connect(&node.etcd_addr().unwrap()).await;
    let request = grpc_frame(&get("k").encode_to_vec());

    let field = |start: &[u8], value: &str| [start, &literal(value)].concat();
    let fields = [
        // The first field is inserted into HPACK's dynamic table. The next three refer to the table: one for the whole
        // field, and two for the name only.
        [&[0x41][..], GO_CLIENT].concat(),
        vec![0x80 | 62],
        field(&[0x40 | 62], "10.0.0.1:2379,10.0.0.2:2379"),
        field(&[0x0f, 63 - 15], "a:1%2Cb:2"),
        // Two fields with a literal name, then a "never indexed" field and a "without indexing" field.
        [&[0x40][..], NAME, GO_CLIENT].concat(),
        field(&field(&[0x00], ":authority"), "/run/etcd.sock"),
        field(&[0x11], "http://bücher.example:2379"),
        field(&[0x01], &"[::1]:2379;".repeat(20)),
        // Fields with an empty value.
        field(&[0x41], ""),
        vec![0x81],
    ];
    for (number, authority) in fields.iter().enumerate() {
        let block = header_block(RANGE, authority);
        let headers = |stream| {
            if number % 2 == 1 {
                return frame(HEADERS, END_HEADERS, stream, &block);
            }
            // The block is split in the middle of the authority.
            let (first, rest) = block.split_at(11 + RANGE.len() + authority.len() / 2);
            let first = [&[2, 0, 0, 0, 0, 15][..], first, &[0, 0]].concat();
            let continuation = frame(CONTINUATION, END_HEADERS, stream, rest);
            [frame(HEADERS, PADDED | PRIORITY, stream, &first), continuation].concat()
        };
        let stream = connection.open_with(headers).await;
        let response = connection.finish(stream, &request).await.unwrap();
        assert_eq!(RangeResponse::decode(response).unwrap().count, 1, "field {number}");
    }
}

#[tokio::test]
async fn small_frames_for_a_stalled_stream_cause_backpressure() {
    let node = start_node("node1", &[]).await;
    let mut connection = Connection::connect(&node.etcd_addr().unwrap()).await;
    // The stream gets no window for its responses, so the server stops reading its requests.
    let stalled = connection.open("/etcdserverpb.Lease/LeaseKeepAlive").await;
    let (message, mut sent) = (grpc_frame(&[]), 0);
    let request = grpc_frame(&get("k").encode_to_vec());
    while connection.windows[&stalled] >= message.len() {
        let count = (connection.window(stalled) / message.len()).min(50_000);
        connection.write(&frame(DATA, 0, stalled, &message).repeat(count)).await;
        connection.consume_window(stalled, count * message.len());
        sent += count;
        assert!(sent < 1_000_000, "the server never stops granting window");
        assert!(
            connection.call(RANGE, &request).await.is_some(),
            "other calls must still be served"
        );
    }

    let before = connection.received.get(&stalled).map_or(0, Vec::len);
    connection.grant_window(stalled).await;
    while connection.received.get(&stalled).map_or(0, Vec::len) < before + 100_000 {
        connection.read_frame().await;
    }
    assert!(!connection.ended.contains_key(&stalled));
}

#[tokio::test]
async fn a_compressed_request_is_served_within_the_limit() {
    let node = start_node("node1", &["--set=limits.max_value_bytes=1MiB"]).await;
    let mut connection = Connection::connect(&node.etcd_addr().unwrap()).await;
    let mut put_compressed = async |request: Vec<u8>| {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        std::io::Write::write_all(&mut gzip, &request).unwrap();
        let mut body = grpc_frame(&gzip.finish().unwrap());
        body[0] = 1;
        connection.call("/etcdserverpb.KV/Put", &body).await
    };
    let request = PutRequest { value: vec![7; 600_000].into(), ..put("k", "") }.encode_to_vec();
    assert!(put_compressed(request.clone()).await.is_some());
    assert!(put_compressed(request.repeat(3)).await.is_none());
    let stored = grpc_client(&node).await.get("k").await.unwrap();
    assert_eq!((stored.value.len(), stored.version), (600_000, 1));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn connection_outlasts_refused_calls_cancelled_calls_and_empty_frames() {
    let node = start_node("node1", &[]).await;
    let mut connection = Connection::connect(&node.etcd_addr().unwrap()).await;
    let request = grpc_frame(&get("k").encode_to_vec());

    // The requests arrive after their refusals.
    let mut refused = Vec::new();
    for _ in 0..3_000 {
        refused.push(connection.open("/etcdserverpb.KV/Unknown").await);
    }
    while !refused.iter().all(|stream| connection.ended.contains_key(stream)) {
        connection.read_frame().await;
    }
    for stream in refused {
        connection.write(&frame(DATA, 0, stream, b"x")).await;
        connection.consume_window(stream, 1);
    }
    assert!(connection.call(RANGE, &request).await.is_some());

    // Three fields of the static table make a request: `POST`, `http` and `/`.
    let cancelled = (connection.next_stream..).step_by(2).take(5_000).flat_map(|stream| {
        let headers = frame(HEADERS, END_HEADERS, stream, &[0x83, 0x86, 0x84]);
        [headers, frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())].concat()
    });
    connection.write(&Vec::from_iter(cancelled)).await;
    connection.next_stream += 2 * 5_000;
    assert!(connection.call(RANGE, &request).await.is_some());

    let stream = connection.open(RANGE).await;
    connection.write(&frame(DATA, 0, stream, &[]).repeat(1_000)).await;
    assert!(connection.finish(stream, &request).await.is_some());
}
