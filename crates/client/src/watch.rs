//! Resumable watches that deliver each change exactly once and in order, across reconnects and failovers.
//!
//! The server sends a resume position after each complete revision, and periodically while idle. After a disconnect,
//! the client resumes from that position on the same or another server. If the connection broke in the middle of a
//! revision, the events already delivered are sent again and skipped. This relies on every server sending the events of
//! a revision in the same order.
//!
//! A watch fails if its position is no longer retained (`revision_trimmed`: read the keys again and start a new watch),
//! or if no server is available for [`super::ClientOptions::timeout`].

use std::error::Error;

use bytes::Bytes;
use futures_util::{Stream, stream};
use reqwest::header::HeaderName;

use super::call::Call;
use super::error::{Applied, ClientError, Problem};
use super::events::{Block, EventReader};
use super::kv::Target;
use super::lines::MAX_ESCAPED_BYTES;
use super::{Client, STREAM_IDLE_TIMEOUT};
use crate::api::item::{Entry, Item};
use crate::types::Revision;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The keys and options of a watch.
///
/// # Examples
///
/// ```
/// use conure_client::{Keys, Watch};
///
/// // Changes to the keys under `config/` from revision 42 on, with their previous records.
/// let watch = Watch { from: Some(42), previous: true, ..Watch::new(Keys::Prefix("config/".into())) };
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// The keys to watch.
    pub keys: Keys,
    /// The first revision to deliver. If `None`, the watch starts after the server's current revision.
    pub from: Option<Revision>,
    /// Whether events include the previous record.
    pub previous: bool,
}

/// Keys to watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// A single key.
    One(Bytes),
    /// All keys with this prefix. An empty prefix matches every key.
    Prefix(Bytes),
    /// The keys from an inclusive start to an optional exclusive end.
    Range(Bytes, Option<Bytes>),
}

impl Watch {
    /// Creates a watch of future changes to `keys`.
    pub fn new(keys: Keys) -> Watch {
        Watch { keys, from: None, previous: false }
    }

    #[doc(hidden)]
    pub fn of(keys: Keys) -> Watch {
        Self::new(keys)
    }
}

/// The kind of change in an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key was written.
    Put,
    /// The key was deleted.
    Delete,
    /// The key's TTL or lease expired.
    Expire,
}

impl EventKind {
    fn from_name(name: &str) -> Option<EventKind> {
        Some(match name {
            "put" => EventKind::Put,
            "delete" => EventKind::Delete,
            "expire" => EventKind::Expire,
            _ => return None,
        })
    }

    /// Returns the name of this kind in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            EventKind::Put => "put",
            EventKind::Delete => "delete",
            EventKind::Expire => "expire",
        }
    }
}

/// A change to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The kind of change.
    pub kind: EventKind,
    /// The new record for a put. For a deletion or expiry, only the key and the revision of the change are set.
    pub item: Item,
    /// The previous record, if it was requested and existed. Its key is left empty.
    pub previous: Option<Item>,
}

/// The event stream of a watch, returned by [`Client::watch`].
pub struct Watcher {
    client: Client,
    watch: Watch,
    connection: Option<Connection>,
    /// The last event id, exactly as the server sent it. From a node of an eventually consistent (KVS) store, it also
    /// identifies the node that the revision belongs to.
    last_id: String,
    /// The number of events delivered since the position `watch.from`. All belong to one revision.
    delivered: usize,
    /// The number of `delivered` events that the current connection will still send again. They are skipped.
    duplicates: usize,
    /// The number of consecutive connections that delivered no new event.
    empty_connections: u32,
    /// An event that has been received but not yet returned to the caller.
    pending: Option<Event>,
    is_finished: bool,
}

struct Connection {
    server: String,
    response: reqwest::Response,
    events: EventReader,
}

impl Client {
    /// Creates a watcher. [`Watcher::next`] returns each change once and in order, reconnecting as needed.
    ///
    /// No request is sent until the first `next()`, and without [`Watch::from`] the watch starts after the server's
    /// revision at that time. To be sure of receiving writes made before the first `next()`, call [`Watcher::begin`]
    /// before making them.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::{Keys, Scan, Watch};
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // Read a range, then watch from the next revision so that no change is missed.
    /// let page = client.scan(&Scan { prefix: "config/".into(), ..Scan::default() }).await?;
    /// let keys = Keys::Prefix("config/".into());
    /// let mut watcher = client.watch(Watch { from: Some(page.revision + 1), ..Watch::new(keys) });
    /// while let Some(event) = watcher.next().await {
    ///     let event = event?;
    ///     println!("{} {:?}", event.kind.name(), event.item.key);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, watch: Watch) -> Watcher {
        Watcher {
            client: self.clone(),
            watch,
            connection: None,
            last_id: String::new(),
            delivered: 0,
            duplicates: 0,
            empty_connections: 0,
            pending: None,
            is_finished: false,
        }
    }
}

impl Watcher {
    /// Waits for the next event. Returns `None` only after an error. Cancel safe.
    ///
    /// # Errors
    ///
    /// Refused with `revision_trimmed` if the position is no longer retained: read the keys again and start a new
    /// watch. Also fails if no server is available within the client's timeout.
    pub async fn next(&mut self) -> Option<Result<Event, ClientError>> {
        if self.is_finished {
            return None;
        }
        let event = self.next_event().await;
        self.is_finished = event.is_err();
        Some(event)
    }

    /// Establishes the start position if there is none yet. Every matching write made after this returns is delivered.
    ///
    /// # Errors
    ///
    /// The same as for [`Watcher::next`]. The watch is finished after an error.
    pub async fn begin(&mut self) -> Result<(), ClientError> {
        while self.watch.from.is_none() && self.pending.is_none() && !self.is_finished {
            let step = self.step().await;
            self.is_finished = step.is_err();
            self.pending = step?;
        }
        Ok(())
    }

    /// Converts this into a `Stream`, which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event, ClientError>> {
        stream::unfold(self, async |mut watcher| Some((watcher.next().await?, watcher)))
    }

    /// Returns the first revision that has not been fully delivered, from which a new watch can resume. `None` until
    /// the start position is known.
    pub fn position(&self) -> Option<Revision> {
        self.watch.from
    }

    /// Waits for the next event. Cancel safe: received data stays buffered.
    async fn next_event(&mut self) -> Result<Event, ClientError> {
        loop {
            if let Some(event) = self.pending.take() {
                return Ok(event);
            }
            self.pending = self.step().await?;
        }
    }

    /// Takes one step: connects, processes one buffered block, or waits for more data. Returns the block's event, if
    /// any.
    async fn step(&mut self) -> Result<Option<Event>, ClientError> {
        let Some(connection) = &mut self.connection else {
            self.connection = Some(self.connect().await?);
            return Ok(None);
        };
        let server = connection.server.clone();
        let invalid =
            |what| ClientError::BadReply { server: server.clone(), what, applied: Applied::No };
        match connection.events.next_block() {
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
            Ok(None) => match self
                .client
                .next_chunk(&server, &mut connection.response, STREAM_IDLE_TIMEOUT)
                .await
            {
                Ok(Some(chunk)) => connection.events.push(&chunk),
                _ => self.connection = None,
            },
            Err(_) => return Err(invalid("an event exceeds the size limit".to_owned())),
        }
        Ok(None)
    }

    /// Updates the position from `block` and returns its event, unless that has already been delivered.
    fn process_block(&mut self, block: &Block) -> Result<Option<Event>, String> {
        let event = match &block.event[..] {
            "" => None,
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
            let revision = block.id.rsplit('.').next().unwrap_or_default();
            let revision = revision.parse::<Revision>();
            let revision = revision.map_err(|_| format!("invalid event id {:?}", block.id))?;
            self.watch.from = Some(revision + 1);
            self.last_id.clone_from(&block.id);
            if self.duplicates == 0 {
                self.delivered = 0;
            }
        }
        Ok(event.filter(|_| !is_duplicate))
    }

    async fn connect(&mut self) -> Result<Connection, ClientError> {
        let call = Call::get(self.target());
        let call = match &*self.last_id {
            "" => call,
            last => call.header(LAST_EVENT_ID, last),
        };
        let options = &self.client.shared.options;
        if self.empty_connections > 0 {
            tokio::time::sleep(self.client.shared.backoff.delay(self.empty_connections - 1)).await;
        }
        self.empty_connections += 1;
        let (client, call) = (&self.client, &call);
        let open = |server: String, _| async move {
            let response = client.open_response(&server, call).await?;
            // An event has up to two values.
            let events =
                EventReader::new(options.max_reply_bytes.saturating_mul(2 * MAX_ESCAPED_BYTES));
            Ok(Connection { server, response, events })
        };
        let connection = client.call_with_retries(call, open).await?;
        self.duplicates = self.delivered;
        Ok(connection)
    }

    fn target(&self) -> Target {
        let target = Target::at("/watch");
        let mut target = match &self.watch.keys {
            Keys::One(key) => target.param("key", key),
            Keys::Prefix(prefix) => target.param("prefix", prefix),
            Keys::Range(start, None) => target.param("start", start),
            Keys::Range(start, Some(end)) => target.param("start", start).param("end", end),
        };
        if let Some(from) = self.watch.from {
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
    Ok((!problem.retryable).then(|| ClientError::Refused { problem: Box::new(problem), applied }))
}
