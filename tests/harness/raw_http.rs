//! A raw HTTP client that sends exactly the bytes it is given, and validates responses against the OpenAPI document.

use std::collections::VecDeque;
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::harness::document;

/// Encodes a request.
pub fn request(method: &str, target: &str, headers: &[&str], body: Option<&[u8]>) -> Vec<u8> {
    let mut bytes = format!("{method} {target} HTTP/1.1\r\nHost: test\r\n").into_bytes();
    for header in headers {
        bytes.extend_from_slice(format!("{header}\r\n").as_bytes());
    }
    if let Some(body) = body {
        bytes.extend_from_slice(format!("Content-Length: {}\r\n", body.len()).as_bytes());
    }
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(body.unwrap_or_default());
    bytes
}

/// The requests on a connection that are still awaiting a response.
#[derive(Default)]
struct RequestTracker {
    /// Sent bytes that have not been parsed yet.
    bytes: Vec<u8>,
    /// The number of body bytes still to be sent.
    body_bytes: usize,
    requests: VecDeque<(String, String)>,
    /// Whether request tracking has stopped, after invalid HTTP or a chunked body.
    is_disabled: bool,
}

impl RequestTracker {
    fn record(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        while !self.is_disabled {
            let body_bytes = self.body_bytes.min(self.bytes.len());
            self.bytes.drain(..body_bytes);
            self.body_bytes -= body_bytes;
            let end = self.bytes.windows(4).position(|window| window == b"\r\n\r\n");
            let Some(end) = end.filter(|_| self.body_bytes == 0) else { return };
            let header_bytes: Vec<u8> = self.bytes.drain(..end + 4).collect();
            self.parse_headers(&String::from_utf8_lossy(&header_bytes));
        }
    }

    fn parse_headers(&mut self, text: &str) {
        let mut lines = text.lines();
        let mut words = lines.next().unwrap_or_default().split(' ').map(str::to_owned);
        let (Some(method), Some(target), Some(_)) = (words.next(), words.next(), words.next())
        else {
            self.is_disabled = true;
            return;
        };
        self.requests.push_back((method, target));
        for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
            match (name.to_ascii_lowercase().as_str(), value.parse()) {
                ("content-length", Ok(len_bytes)) => self.body_bytes = len_bytes,
                ("content-length" | "transfer-encoding", _) => self.is_disabled = true,
                _ => {}
            }
        }
    }
}

/// One connection.
pub struct Client {
    pub stream: BufReader<TcpStream>,
    /// Bytes of an event stream that were received but not yet consumed.
    pending: Vec<u8>,
    tracker: RequestTracker,
    /// The path of the request whose response is being streamed.
    stream_path: String,
}

impl Client {
    /// Opens a connection whose responses are validated against the OpenAPI document.
    pub async fn connect(address: SocketAddr) -> Client {
        Client {
            stream: BufReader::new(TcpStream::connect(address).await.unwrap()),
            pending: Vec::new(),
            tracker: RequestTracker::default(),
            stream_path: String::new(),
        }
    }

    /// Opens a connection whose responses are not validated.
    pub async fn unchecked(address: SocketAddr) -> Client {
        let mut client = Client::connect(address).await;
        client.tracker.is_disabled = true;
        client
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.tracker.record(bytes);
        self.stream.write_all(bytes).await.unwrap();
    }

    pub async fn reply(&mut self) -> Reply {
        self.reply_to("GET").await
    }

    pub async fn reply_to(&mut self, method: &str) -> Reply {
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            self.stream.read_line(&mut line).await.unwrap();
            match line.trim_end() {
                "" => break,
                text => lines.push(text.to_owned()),
            }
        }
        assert!(!lines.is_empty(), "the connection was closed without a reply");
        let status = lines[0].split(' ').nth(1).unwrap().parse().unwrap();
        let fields = lines[1..].iter().map(|line| line.split_once(": ").unwrap());
        let headers: Vec<(String, String)> =
            fields.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned())).collect();
        let mut reply = Reply { status, headers, body: Vec::new() };
        let announced = reply.header("content-length").map_or(0, |len| len.parse().unwrap());
        if method != "HEAD" {
            reply.body = vec![0; announced];
            self.stream.read_exact(&mut reply.body).await.unwrap();
        }
        if reply.status != 100
            && let Some((method, target)) = self.tracker.requests.pop_front()
        {
            document::check(&method, &target, &reply);
            self.stream_path = target.split('?').next().unwrap_or_default().to_owned();
        }
        reply
    }

    /// Returns the lines of the next block of an event stream, up to the empty line, or `None` at the end of the
    /// stream.
    pub async fn next_block(&mut self) -> Option<Vec<String>> {
        while !self.pending.windows(2).any(|pair| pair == b"\n\n") {
            let mut size = String::new();
            self.stream.read_line(&mut size).await.unwrap();
            let len = usize::from_str_radix(size.trim_end(), 16).expect("the size of a chunk");
            let mut chunk = vec![0; len + 2];
            self.stream.read_exact(&mut chunk).await.unwrap();
            if len == 0 {
                return None;
            }
            self.pending.extend_from_slice(&chunk[..len]);
        }
        let end = self.pending.windows(2).position(|pair| pair == b"\n\n").unwrap();
        let block: Vec<u8> = self.pending.drain(..end + 2).collect();
        let block = String::from_utf8(block).unwrap();
        let lines: Vec<String> = block.trim_end().lines().map(str::to_owned).collect();
        for data in lines.iter().filter_map(|line| line.strip_prefix("data: ")) {
            let data = serde_json::from_str(data).expect("JSON");
            document::check_item(&self.stream_path, "text/event-stream", &data);
        }
        Some(lines)
    }

    /// Reads a chunked response, which must be complete.
    pub async fn chunked_reply(&mut self) -> Reply {
        let reply = self.full_reply("GET").await;
        assert_eq!(reply.header("transfer-encoding"), Some("chunked"), "{reply:?}");
        reply
    }

    /// Reads a response and its whole body, chunked or not.
    pub async fn full_reply(&mut self, method: &str) -> Reply {
        let reply = self.reply_to(method).await;
        match reply.header("transfer-encoding") {
            Some(_) if method != "HEAD" => self.read_chunks(reply).await,
            _ => reply,
        }
    }

    /// Reads the chunks of a reply.
    async fn read_chunks(&mut self, mut reply: Reply) -> Reply {
        loop {
            let mut size = String::new();
            self.stream.read_line(&mut size).await.unwrap();
            let size = usize::from_str_radix(size.trim_end(), 16).unwrap();
            let mut chunk = vec![0; size + 2];
            self.stream.read_exact(&mut chunk).await.unwrap();
            chunk.truncate(size);
            reply.body.extend(chunk);
            if size == 0 {
                break;
            }
        }
        let media_type = reply.header("content-type").unwrap_or_default();
        if media_type == "application/x-ndjson" {
            for line in reply.text().lines() {
                let line = serde_json::from_str(line).expect("JSON");
                document::check_item(&self.stream_path, media_type, &line);
            }
        }
        reply
    }

    /// Returns whether the server has closed the connection without sending more data.
    pub async fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        // A reset also counts as a close.
        self.stream.read_to_end(&mut rest).await.is_err() || rest.is_empty()
    }
}

/// A response as received.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Reply {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut found = self.headers.iter().filter(|(header_name, _)| header_name == name);
        let (_, value) = found.next()?;
        assert!(found.next().is_none(), "duplicate header {name}");
        Some(value)
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// Asserts that this is a problem document with `status`, `code` and all required fields, and returns it.
    #[track_caller]
    pub fn assert_problem(&self, status: u16, code: &str) -> serde_json::Value {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        assert!(self.header("x-conure-served-by").is_some(), "{self:?}");
        let problem = self.json();
        assert_eq!(problem["code"], code, "{problem}");
        assert_eq!(problem["status"], status);
        assert!(problem["type"].is_string() && problem["title"].is_string());
        assert!(!problem["detail"].as_str().unwrap().is_empty());
        assert!(problem["retryable"].is_boolean());
        assert!(problem["applied"] == "no" || problem["applied"] == "unknown");
        let retry_after = matches!(status, 429 | 503 | 507).then_some("1");
        assert_eq!(self.header("retry-after"), retry_after);
        problem
    }
}
