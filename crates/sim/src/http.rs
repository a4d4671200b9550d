//! A client for the HTTP API of simulated nodes.
//!
//! A request enters actix-web's application just above the protocol layer, whose timers use the system clock. It thus
//! passes through routing, authentication, admission and the handlers, but is not parsed from bytes.

pub mod expected;
pub mod writes;

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use actix_web::App;
use actix_web::body::MessageBody;
pub use actix_web::http::Method;
use actix_web::http::header::HeaderMap;
use actix_web::test::{TestRequest, call_service, init_service};
use bytes::Bytes;
use conuredb::types::Revision;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::client::REQUEST_TIMEOUT;
use crate::grpc::Caller;
use crate::world::World;

/// A node may wait once for its access rules and once for the request itself, each time with a second of grace.
const DEADLINE: Duration =
    Duration::from_millis(2 * (REQUEST_TIMEOUT.as_millis() as u64 + 1_000) + 500);

#[derive(Clone)]
pub struct Request {
    method: Method,
    pub target: String,
    headers: Vec<(&'static str, String)>,
    body: Option<Bytes>,
}

/// The reason why there is no complete response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoResponse {
    NotSent,
    /// The request may have arrived.
    Lost,
}

/// A complete response.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    /// The value of `X-Conure-Revision`.
    pub revision: Option<Revision>,
    /// The JSON document, or an array of the lines of NDJSON.
    pub json: Value,
}

/// A response whose body is still arriving.
pub struct Response {
    pub status: u16,
    headers: HeaderMap,
    /// `None` follows the last chunk of a complete body.
    chunks: mpsc::Receiver<Option<Bytes>>,
    buffer: Vec<u8>,
    _connection: Connection,
}

/// Drops the handler when the client disconnects, as the protocol layer does.
struct Connection(JoinHandle<()>);

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Request {
    pub fn new(method: Method, target: impl Into<String>) -> Request {
        let headers = vec![("accept", "application/json".to_owned())];
        Request { method, target: target.into(), headers, body: None }
    }

    pub fn get(target: impl Into<String>) -> Request {
        Request::new(Method::GET, target)
    }

    pub fn header(mut self, name: &'static str, value: impl ToString) -> Request {
        self.headers.push((name, value.to_string()));
        self
    }

    pub fn body(self, body: impl Into<Bytes>) -> Request {
        Request { body: Some(body.into()), ..self }
    }

    /// Sends the request and reads the whole response, which the node must end by its deadline.
    pub async fn send(
        &self,
        world: &World,
        node: &str,
        caller: &Caller,
    ) -> Result<Reply, NoResponse> {
        let exchange = async { self.open(world, node, caller).await?.read().await };
        let name = format!("{} {}", self.method, self.target);
        world.within_deadline(node, &name, DEADLINE, exchange).await.ok_or(NoResponse::Lost)?
    }

    /// Sends the request, and waits for the headers of the response.
    pub async fn open(
        &self,
        world: &World,
        node: &str,
        caller: &Caller,
    ) -> Result<Response, NoResponse> {
        let mut request = TestRequest::with_uri(&self.target)
            .method(self.method.clone())
            .peer_addr(SocketAddr::from((Ipv4Addr::new(192, 0, 2, caller.host), 1)))
            .insert_header(("authorization", &*caller.authorization));
        request = self.headers.iter().cloned().fold(request, TestRequest::insert_header);
        if let Some(body) = &self.body {
            request =
                request.insert_header(("content-length", body.len())).set_payload(body.clone());
        }
        let ((head_sender, head), (chunk_sender, chunks)) = (oneshot::channel(), mpsc::channel(4));
        let task = world.spawn_http(node, async move |state| {
            let service =
                init_service(App::new().configure(conuredb::http::configure(state))).await;
            let response = call_service(&service, request.to_request()).await;
            let _ = head_sender.send((response.status().as_u16(), response.headers().clone()));
            let mut body = pin!(response.into_body());
            while let Ok(chunk) = poll_fn(|cx| body.as_mut().poll_next(cx)).await.transpose() {
                let is_last = chunk.is_none();
                if chunk_sender.send(chunk).await.is_err() || is_last {
                    break;
                }
            }
        });
        let _connection = Connection(task.ok_or(NoResponse::NotSent)?);
        let (status, headers) = head.await.map_err(|_| NoResponse::Lost)?;
        Ok(Response { status, headers, chunks, buffer: Vec::new(), _connection })
    }
}

impl Response {
    /// Reads the rest of the body.
    pub async fn read(mut self) -> Result<Reply, NoResponse> {
        while let Some(chunk) = self.chunks.recv().await.ok_or(NoResponse::Lost)? {
            self.buffer.extend_from_slice(&chunk);
        }
        let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap_or_default();
        let header = |name: &str| self.headers.get(name)?.to_str().ok();
        let json = if header("content-type") == Some("application/x-ndjson") {
            self.buffer.split_inclusive(|byte| *byte == b'\n').map(parse).collect()
        } else {
            parse(&self.buffer)
        };
        let revision = header("x-conure-revision").and_then(|text| text.parse().ok());
        Ok(Reply { status: self.status, revision, json })
    }

    /// Returns the next block of server-sent events, or `None` when the stream has ended. Cancel safe.
    pub async fn next_event(&mut self) -> Option<Event> {
        loop {
            if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\n\n") {
                let event = Event::parse(&String::from_utf8_lossy(&self.buffer[..end]));
                self.buffer.drain(..end + 2);
                return Some(event);
            }
            self.buffer.extend_from_slice(&self.chunks.recv().await??);
        }
    }
}

impl Reply {
    /// Returns the code of a problem document, or an empty string.
    pub fn code(&self) -> &str {
        self.json["code"].as_str().unwrap_or_default()
    }
}

/// A server-sent event. A heartbeat has an empty name.
pub struct Event {
    pub name: String,
    pub data: Value,
    pub id: Option<Position>,
}

/// The ID of an event: a revision, which may follow a prefix that identifies the history.
#[derive(Debug, Clone)]
pub struct Position {
    pub text: String,
    pub revision: Revision,
}

impl Position {
    fn parse(text: &str) -> Position {
        let revision = text.split_once('.').map_or(text, |(_, revision)| revision).parse();
        Position { text: text.into(), revision: revision.expect("an ID must end with a revision") }
    }
}

impl Event {
    fn parse(block: &str) -> Event {
        let field =
            |name| block.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        Event {
            name: field("event: ").to_owned(),
            data: serde_json::from_str(field("data: ")).unwrap_or_default(),
            id: Some(field("id: ")).filter(|id| !id.is_empty()).map(Position::parse),
        }
    }
}
