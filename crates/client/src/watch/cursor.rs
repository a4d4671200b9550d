//! The position of a watch, and the connections that advance it.

use std::collections::VecDeque;
use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{ACCEPT, HeaderName};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::super::call::Call;
use super::super::error::{Applied, ClientError, Problem};
use super::super::events::{Block, EventReader};
use super::super::kv::Target;
use super::super::lines::MAX_ESCAPED_BYTES;
use super::super::{Client, STREAM_IDLE_TIMEOUT};
use super::initial::Update;
use super::{Event, EventKind, Keys, Watch};
use crate::api::item::{Entry, Item};
use crate::types::Revision;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const CLUSTER_ID: HeaderName = HeaderName::from_static("x-conure-cluster-id");

/// The position while the initial keys arrive.
const LOADING: &str = "0";

/// After a node has reported an outage, a load balancer may refuse the watch, or pass it to nodes that hang.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(2);

pub struct Cursor {
    client: Client,
    watch: Watch,
    connection: Option<Connection>,
    /// The last event id, exactly as the server sent it. It also identifies the history, or the KVS node, that the revision belongs to.
    last_id: String,
    /// The number of events delivered since `position`. All belong to one revision.
    delivered: usize,
    /// The number of `delivered` events that the current connection will still send again. They are skipped.
    duplicates: usize,
    /// The number of consecutive connections that delivered no new event.
    empty_connections: u32,
    /// Whether the last block reported an outage.
    is_in_outage: bool,
    /// The attempts to connect. They outlive a canceled wait, or a series of short waits would never see them fail.
    connecting: JoinSet<Result<(Connection, Instant), ClientError>>,
    /// An event that has been received but not yet returned to the caller.
    pending: Option<Event>,
    /// The first revision that has not been fully delivered.
    pub position: Option<Revision>,
    /// The cluster that the position belongs to. Any other refuses it.
    cluster_id: String,
    /// Set from the first response after a disconnect until a block arrives. A proxy may hold back the stream.
    deadline: Option<Instant>,
    /// For a watch with the initial keys, the updates other than events that have not been returned yet.
    pub markers: Option<VecDeque<Update>>,
}

struct Connection {
    server: String,
    cluster_id: Option<String>,
    chunks: mpsc::Receiver<Bytes>,
    events: EventReader,
}

impl Connection {
    /// Reads the response in a task, so that a silent server is noticed however briefly the caller waits.
    fn new(
        client: Client,
        server: String,
        mut response: reqwest::Response,
        limit_bytes: usize,
    ) -> Connection {
        let cluster_id =
            response.headers().get(CLUSTER_ID).and_then(|id| Some(id.to_str().ok()?.to_owned()));
        let ((sender, chunks), source) = (mpsc::channel(1), server.clone());
        tokio::spawn(async move {
            let forward = async {
                while let Ok(Some(chunk)) =
                    client.next_chunk(&source, &mut response, STREAM_IDLE_TIMEOUT).await
                {
                    drop(sender.send(chunk).await);
                }
            };
            tokio::select! {
                () = forward => {}
                () = sender.closed() => {}
            }
        });
        Connection { server, cluster_id, chunks, events: EventReader::new(limit_bytes) }
    }
}

impl Cursor {
    pub fn new(client: Client, watch: Watch) -> Cursor {
        Cursor {
            client,
            position: watch.from,
            watch,
            connection: None,
            last_id: String::new(),
            cluster_id: String::new(),
            deadline: None,
            delivered: 0,
            duplicates: 0,
            empty_connections: 0,
            is_in_outage: false,
            connecting: JoinSet::new(),
            pending: None,
            markers: None,
        }
    }

    /// Establishes the start position if there is none yet.
    pub async fn begin(&mut self) -> Result<(), ClientError> {
        while self.position.is_none() && self.pending.is_none() {
            self.pending = self.step().await?;
        }
        Ok(())
    }

    /// Waits for the next event. Cancel safe: received data stays buffered.
    pub async fn next_event(&mut self) -> Result<Event, ClientError> {
        loop {
            if let Some(event) = self.pending.take() {
                return Ok(event);
            }
            self.pending = self.step().await?;
        }
    }

    /// Takes one step: connects, processes one buffered block, or waits for more data. Returns the block's event, if
    /// any.
    pub async fn step(&mut self) -> Result<Option<Event>, ClientError> {
        let Some(connection) = &mut self.connection else {
            self.connection = Some(self.connect().await?);
            return Ok(None);
        };
        let server = connection.server.clone();
        let invalid =
            |what| ClientError::BadReply { server: server.clone(), what, applied: Applied::No };
        let block = connection.events.next_block();
        if let Ok(Some(block)) = &block {
            self.is_in_outage = block.event == "error" && block.data.contains(r#""outage":true"#);
            self.deadline = None;
        }
        match block {
            Ok(Some(block)) if block.event == "error" => {
                if let Some(error) = parse_error_event(&server, &block).map_err(invalid)? {
                    return Err(error);
                }
                // The error is retryable. Move to another server, which may have capacity or not be shutting down.
                let servers = &self.client.shared.servers;
                servers.set_current(&servers.after(&server));
                self.connection = None;
            }
            Ok(Some(block)) => {
                let event = self.process_block(&block).map_err(invalid)?;
                self.empty_connections = if event.is_some() { 0 } else { self.empty_connections };
                return Ok(event);
            }
            Ok(None) => match before(self.deadline, connection.chunks.recv()).await {
                Some(chunk) => connection.events.push(&chunk),
                _ if self.deadline.is_some_and(|at| at <= Instant::now()) => {
                    return Err(self.client.timed_out());
                }
                _ => self.connection = None,
            },
            Err(_) => return Err(invalid("an event exceeds the size limit".to_owned())),
        }
        Ok(None)
    }

    /// Updates the position from `block` and returns its event, unless that has already been delivered.
    fn process_block(&mut self, block: &Block) -> Result<Option<Event>, String> {
        let event = match &block.event[..] {
            "" | "reset" | "synced" => None,
            name => {
                let kind = EventKind::from_name(name);
                let kind = kind.ok_or_else(|| format!("unknown event type {name:?}"))?;
                let records = parse_records(&block.data);
                let (item, previous) =
                    records.map_err(|error| format!("invalid event: {error}"))?;
                Some(Event { kind, item, previous })
            }
        };
        let is_duplicate = event.is_some() && self.duplicates > 0;
        if is_duplicate {
            self.duplicates -= 1;
        } else if event.is_some() {
            self.delivered += 1;
        }
        if !block.id.is_empty() {
            if self.markers.is_some() && block.id == LOADING {
                self.duplicates = 0;
            }
            let revision = block.id.rsplit('.').next().unwrap_or_default();
            let revision = revision.parse::<Revision>();
            let revision = revision.map_err(|_| format!("invalid event id {:?}", block.id))?;
            self.position = Some(revision + 1);
            self.last_id.clone_from(&block.id);
            if self.duplicates == 0 {
                self.delivered = 0;
                if let Some(markers) = &mut self.markers {
                    markers.push_back(match &*block.event {
                        "synced" => Update::Synced(revision),
                        _ if block.id == LOADING => Update::Loading,
                        _ => Update::Position(revision),
                    });
                }
            }
        }
        Ok(event.filter(|_| !is_duplicate))
    }

    async fn connect(&mut self) -> Result<Connection, ClientError> {
        loop {
            match self.connecting.join_next().await {
                Some(Ok(connected)) => {
                    let (connection, deadline) = connected?;
                    self.deadline.get_or_insert(deadline);
                    if let Some(id) = &connection.cluster_id {
                        // The position must not outlive its cluster, even if this connection delivers nothing.
                        if self.markers.is_some() && self.cluster_id != *id {
                            LOADING.clone_into(&mut self.last_id);
                        }
                        self.cluster_id.clone_from(id);
                    }
                    self.duplicates = self.delivered;
                    return Ok(connection);
                }
                Some(Err(error)) if error.is_panic() => {
                    std::panic::resume_unwind(error.into_panic())
                }
                _ => self.start_connecting(),
            }
        }
    }

    /// Connects in the background. Until a watch has a start position, the client's writes wait for it.
    pub fn start_connecting(&mut self) {
        let mut call = Call::get(self.target()).header(ACCEPT, "text/event-stream");
        let resumed =
            [(LAST_EVENT_ID, self.last_id.clone()), (CLUSTER_ID, self.cluster_id.clone())];
        call.headers.extend(resumed.into_iter().filter(|(_, value)| !value.is_empty()));
        let (mut client, failures) = (self.client.clone(), self.empty_connections);
        if self.is_in_outage && self.markers.is_none() {
            client = client.until(client.deadline().max(Instant::now() + OUTAGE_TIMEOUT));
        }
        let delayed_writes =
            (self.position.is_none() && self.markers.is_none()).then(|| client.delay_writes());
        self.empty_connections += 1;
        self.connecting.spawn(async move {
            let (client, call, _delayed_writes) = (&client, &call, delayed_writes);
            if failures > 0 {
                tokio::time::sleep(client.shared.backoff.delay(failures - 1)).await;
            }
            // An event has up to two values.
            let limit_bytes =
                client.shared.options.max_reply_bytes.saturating_mul(2 * MAX_ESCAPED_BYTES);
            let open = |server: String, deadline| async move {
                let response = client.open_response(&server, call, deadline).await?;
                Ok((Connection::new(client.clone(), server, response, limit_bytes), deadline))
            };
            client.call_with_retries(call, open).await
        });
    }

    pub fn leave_server(&mut self) {
        let servers = &self.client.shared.servers;
        servers.set_current(&servers.after(&servers.current()));
        self.disconnect();
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub fn disconnect(&mut self) {
        self.deadline = None;
        self.connection = None;
        self.connecting.abort_all();
    }

    fn target(&self) -> Target {
        let target = Target::at("/watch");
        let mut target = match &self.watch.keys {
            Keys::One(key) => target.param("key", key),
            Keys::Prefix(prefix) => target.param("prefix", prefix),
            Keys::Range(start, None) => target.param("start", start),
            Keys::Range(start, Some(end)) => target.param("start", start).param("end", end),
        };
        if self.markers.is_some() {
            target = target.param("initial", b"true");
        } else if let Some(from) = self.position {
            target = target.param("from_revision", from.to_string().as_bytes());
        }
        match self.watch.previous {
            true => target.param("prev", b"true"),
            false => target,
        }
    }
}

/// Parses an event's record and its previous record.
fn parse_records(data: &str) -> Result<(Item, Option<Item>), Box<dyn Error>> {
    let mut entry: Entry<'_> = serde_json::from_str(data)?;
    let previous = entry.previous.take().flatten();
    Ok((entry.try_into()?, previous.map(|entry| Item::try_from(*entry)).transpose()?))
}

/// Parses the error event that closes a stream. Returns `None` if the error is retryable.
fn parse_error_event(server: &str, block: &Block) -> Result<Option<ClientError>, String> {
    let problem: Result<Problem, _> = serde_json::from_str(&block.data);
    let mut problem = problem.map_err(|error| format!("invalid error event: {error}"))?;
    problem.server = server.to_owned();
    let applied = Applied::No;
    // After a change of the access rules, the next request succeeds or reports a lasting cause.
    let can_resume = problem.retryable || matches!(problem.status, 401 | 403);
    Ok((!can_resume).then(|| ClientError::Refused { problem: Box::new(problem), applied }))
}

async fn before<T>(deadline: Option<Instant>, wait: impl Future<Output = Option<T>>) -> Option<T> {
    match deadline {
        Some(deadline) => tokio::time::timeout_at(deadline, wait).await.ok()?,
        None => wait.await,
    }
}
