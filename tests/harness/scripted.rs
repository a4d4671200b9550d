//! A scripted HTTP server that records the requests it receives.
//!
//! It can misbehave on purpose: drop connections, hang, or send an endless response. A script is a closure from a
//! request to a [`Response`]; [`store`] is a script that behaves like a small node.

#![allow(dead_code, reason = "each test binary uses only part of this module")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Debug, Default)]
pub struct Request {
    pub method: String,
    pub target: String,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Returns the percent-decoded value of a query parameter.
    pub fn parameter(&self, name: &str) -> Option<Vec<u8>> {
        let (_, query) = self.target.split_once('?')?;
        let value = query.split('&').find_map(|pair| pair.strip_prefix(&format!("{name}=")))?;
        Some(percent_encoding::percent_decode_str(value).collect())
    }
}

#[derive(Clone, Debug)]
pub enum Response {
    Reply {
        status: u16,
        headers: Vec<(&'static str, String)>,
        body: Vec<u8>,
    },
    /// Sends the response, but disconnects after the given number of body bytes.
    Truncated(Box<Response>, usize),
    /// Closes the connection without a response.
    Disconnect,
    /// Keeps the connection open and never responds.
    Hang,
    /// Sends the start of a body without a declared length, and nothing more.
    Stall(&'static str),
    /// Sends an endless body without a declared length.
    Endless,
}

impl Response {
    pub fn ok(body: impl Into<Vec<u8>>) -> Response {
        Response::Reply { status: 200, headers: Vec::new(), body: body.into() }
    }

    pub fn json(body: serde_json::Value) -> Response {
        Response::ok(body.to_string())
    }

    /// Returns a response with a problem document.
    pub fn problem(status: u16, code: &str, applied: &str) -> Response {
        let body = json!({ "status": status, "code": code, "detail": format!("scripted {code}"), "applied": applied });
        Response::Reply { status, headers: Vec::new(), body: body.to_string().into() }
    }

    pub fn truncate_at(self, len_bytes: usize) -> Response {
        Response::Truncated(Box::new(self), len_bytes)
    }

    pub fn with_header(mut self, name: &'static str, value: impl ToString) -> Response {
        if let Response::Reply { headers, .. } = &mut self {
            headers.push((name, value.to_string()));
        }
        self
    }
}

/// A running server, which stops when dropped.
pub struct Server {
    pub url: String,
    requests: Arc<Mutex<Vec<Request>>>,
    task: tokio::task::JoinHandle<()>,
}

impl Server {
    #[allow(clippy::disallowed_methods, reason = "tests use real sockets")]
    pub async fn start(script: impl FnMut(&Request) -> Response + Send + 'static) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let recorded = Arc::new(Mutex::new(Vec::new()));
        let script = Arc::new(Mutex::new(script));
        let requests = recorded.clone();
        let task = tokio::spawn(async move {
            // Aborting the task closes all connections, as killing a node does.
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let (script, requests) = (script.clone(), requests.clone());
                connections.spawn(async move {
                    let respond = |request: &Request| {
                        requests.lock().unwrap().push(request.clone());
                        script.lock().unwrap()(request)
                    };
                    let _ = serve(stream, respond).await;
                });
            }
        });
        Server { url, requests: recorded, task }
    }

    /// Returns the recorded requests, except those for the member list and liveness probes, which clients may send at
    /// any time.
    pub fn requests(&self) -> Vec<Request> {
        let recorded = self.requests.lock().unwrap();
        recorded
            .iter()
            .filter(|request| !["/raft/config", "/livez"].contains(&&*request.target))
            .cloned()
            .collect()
    }

    /// Closes the port and every connection.
    pub async fn stop(mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the URL of a port that has no listener.
pub async fn dead_url() -> String {
    format!("http://127.0.0.1:{}", conure_harness::free_port().unwrap())
}

async fn serve(
    mut stream: TcpStream,
    mut respond: impl FnMut(&Request) -> Response,
) -> std::io::Result<()> {
    let mut buffer = Vec::new();
    loop {
        let header_end = loop {
            if let Some(at) = buffer.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break at;
            }
            if stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        };
        let header = String::from_utf8_lossy(&buffer[..header_end]).into_owned();
        let mut lines = header.split("\r\n");
        let mut first = lines.next().unwrap_or_default().split(' ').map(str::to_owned);
        let mut request = Request {
            method: first.next().unwrap_or_default(),
            target: first.next().unwrap_or_default(),
            ..Request::default()
        };
        let headers = lines.filter_map(|line| line.split_once(": "));
        request.headers =
            headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let length = request.header("content-length").map_or(0, |length| length.parse().unwrap());
        let end = header_end + 4 + length;
        while buffer.len() < end {
            if stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
        request.body = buffer[header_end + 4..end].to_vec();
        buffer.drain(..end);

        let (response, truncate_at) = match respond(&request) {
            Response::Truncated(response, len_bytes) => (*response, Some(len_bytes)),
            response => (response, None),
        };
        match response {
            Response::Reply { status, headers, body } => {
                let mut reply =
                    format!("HTTP/1.1 {status} Scripted\r\nContent-Length: {}\r\n", body.len());
                for (name, value) in headers {
                    reply.push_str(&format!("{name}: {value}\r\n"));
                }
                let sent = &body[..truncate_at.unwrap_or(body.len())];
                stream.write_all(&[reply.as_bytes(), b"\r\n", sent].concat()).await?;
                if truncate_at.is_some() {
                    return Ok(());
                }
            }
            Response::Truncated(..) => unreachable!("a response cannot be truncated twice"),
            Response::Disconnect => return Ok(()),
            Response::Hang => std::future::pending().await,
            Response::Stall(start) => {
                stream
                    .write_all(format!("HTTP/1.1 200 Scripted\r\n\r\n{start}").as_bytes())
                    .await?;
                std::future::pending().await
            }
            Response::Endless => {
                stream.write_all(b"HTTP/1.1 200 Scripted\r\n\r\n").await?;
                loop {
                    stream.write_all(&[0; 64 * 1024]).await?;
                }
            }
        }
    }
}

/// Returns a script that imitates a single node: a map of keys with revisions, and scans in pages of `page_items`.
pub fn store(page_items: usize) -> impl FnMut(&Request) -> Response + Send + 'static {
    let mut keys: BTreeMap<Vec<u8>, (Vec<u8>, u64)> = BTreeMap::new();
    let mut revision = 1u64;
    move |request| {
        let key = request.parameter("key");
        let path = request.target.split('?').next().unwrap_or_default();
        match (request.method.as_str(), path, key) {
            (_, "/kv", Some(key)) => handle_key(&mut keys, &mut revision, request, key),
            ("GET", "/kv", None) => handle_scan(&keys, revision, request, page_items),
            ("DELETE", "/kv", None) => {
                let prefix = request.parameter("prefix").unwrap();
                let before = keys.len();
                keys.retain(|key, _| !key.starts_with(&prefix));
                revision += 1;
                Response::json(json!({ "deleted": before - keys.len(), "revision": revision }))
            }
            ("GET", "/status", _) => Response::json(json!({
                "node_id": "node1", "role": "leader", "is_leader": true, "leader": "127.0.0.1:7001",
                "leader_id": "node1", "leader_http": null, "term": 3, "commit_index": 9,
                "applied_index": 9, "revision": revision, "cluster_id": "c0", "version": "0.1.0",
                "db_bytes": 8192, "db_bytes_live": 4096, "compacting": false, "compactions": 2,
                "oldest_revision": 0, "protocol_level": 7, "of_a_later_version": true
            })),
            ("GET", "/raft/config", _) => Response::json(json!({
                "leader": "127.0.0.1:7001",
                "servers": [{ "id": "node1", "address": "127.0.0.1:7001", "suffrage": "voter", "http_address": "" }]
            })),
            ("POST", "/join" | "/transfer", _) => Response::ok("OK\n"),
            ("POST", "/remove", _) => Response::problem(404, "unknown_node", "no"),
            _ => Response::problem(404, "not_found", "no"),
        }
    }
}

type Keys = BTreeMap<Vec<u8>, (Vec<u8>, u64)>;

fn handle_key(keys: &mut Keys, revision: &mut u64, request: &Request, key: Vec<u8>) -> Response {
    let current = keys.get(&key).map(|(_, revision)| *revision);
    let matches = match (request.header("if-match"), request.header("if-none-match")) {
        (Some(tag), _) => current.is_some_and(|revision| tag == format!("\"{revision}\"")),
        (None, Some(_)) => request.method == "GET" || current.is_none(),
        (None, None) => true,
    };
    if !matches {
        return Response::problem(412, "condition_failed", "no");
    }
    match request.method.as_str() {
        "PUT" => {
            *revision += 1;
            keys.insert(key, (request.body.clone(), *revision));
            Response::json(
                json!({ "revision": *revision, "create_revision": *revision, "version": 1 }),
            )
            .with_header("X-Conure-Revision", *revision)
        }
        "DELETE" => {
            let deleted = u64::from(keys.remove(&key).is_some());
            *revision += deleted;
            Response::ok("OK\n")
                .with_header("X-Conure-Deleted", deleted)
                .with_header("X-Conure-Revision", *revision)
        }
        _ => match keys.get(&key) {
            None => Response::problem(404, "key_not_found", "no"),
            Some((value, revision)) if request.header("accept") == Some("application/json") => {
                Response::json(record(&key, Some(value), *revision))
            }
            Some((value, revision)) => {
                Response::ok(value.clone()).with_header("ETag", format!("\"{revision}\""))
            }
        },
    }
}

fn handle_scan(keys: &Keys, revision: u64, request: &Request, page_items: usize) -> Response {
    let prefix = request.parameter("prefix").unwrap_or_default();
    let text = |name| request.parameter(name).map(|bytes| String::from_utf8(bytes).unwrap());
    let limit = text("limit").map_or(100, |limit| limit.parse().unwrap()).min(page_items);
    let skip: usize = text("cursor").map_or(0, |cursor| cursor.parse().unwrap());
    let keys_only = text("keys_only").is_some();
    let mut listed: Vec<_> = keys
        .iter()
        .filter(|(key, _)| key.starts_with(&prefix))
        .filter(|(key, _)| request.parameter("start").is_none_or(|start| **key >= start))
        .filter(|(key, _)| request.parameter("end").is_none_or(|end| **key < end))
        .collect();
    if text("reverse").is_some() {
        listed.reverse();
    }
    let items: Vec<_> = listed
        .iter()
        .skip(skip)
        .take(limit)
        .map(|(key, (value, revision))| record(key, (!keys_only).then_some(value), *revision))
        .collect();
    let next = skip + items.len();
    let next = (next < listed.len()).then(|| next.to_string());
    Response::json(json!({ "items": items, "next": next, "revision": revision }))
}

fn record(key: &[u8], value: Option<&Vec<u8>>, revision: u64) -> serde_json::Value {
    use base64::Engine;
    let mut record = json!({ "create_revision": revision, "mod_revision": revision, "version": 1 });
    let mut put = |name: &str, bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => record[name] = json!(text),
        Err(_) => {
            let base64 = base64::engine::general_purpose::STANDARD.encode(bytes);
            record[format!("{name}_base64")] = json!(base64);
        }
    };
    put("key", key);
    if let Some(value) = value {
        put("value", value);
    }
    record
}
