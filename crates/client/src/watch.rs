//! Resumable watches that deliver each change exactly once and in order, across reconnects and failovers.
//!
//! The server sends a resume position after each complete revision, and periodically while idle. After a disconnect,
//! the client resumes from that position on the same or another server. If the connection broke in the middle of a
//! revision, the events already delivered are sent again and skipped. This relies on every server sending the events of
//! a revision in the same order.
//!
//! A watch fails if its position is no longer retained or its store was replaced (`revision_trimmed`: read the keys again
//! and start a new watch), or if no server is available for [`super::ClientOptions::timeout`].

mod cursor;
pub(super) mod initial;

use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::runtime::Handle;
use tokio::sync::watch::Sender;

use self::cursor::Cursor;
use super::Client;
use super::error::ClientError;
use crate::api::item::Item;
use crate::types::Revision;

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
    /// The new record for a put. For a deletion or expiry, only the key and the revision, time and user of the change are set.
    pub item: Item,
    /// The previous record, if it was requested and existed. Its key is left empty.
    pub previous: Option<Item>,
}

/// The event stream of a watch, returned by [`Client::watch`].
pub struct Watcher {
    cursor: Cursor,
    is_finished: Sender<bool>,
}

/// Ends a watch from another task or thread. Returned by [`Watcher::closer`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WatchCloser(Sender<bool>);

impl WatchCloser {
    /// Makes [`Watcher::next`] return `None`, also if it is waiting.
    pub fn close(&self) {
        self.0.send_replace(true);
    }
}

impl Client {
    /// Creates a watcher. [`Watcher::next`] returns each change once and in order, reconnecting as needed.
    ///
    /// Without [`Watch::from`] the watch is opened in the background, and this client's writes wait for that. It also
    /// receives the writes that other clients make after [`Watcher::begin`] has returned.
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
        let mut cursor = Cursor::new(self.clone(), watch);
        if cursor.position.is_none() && Handle::try_current().is_ok() {
            cursor.start_connecting();
        }
        Watcher { cursor, is_finished: Sender::new(false) }
    }
}

impl Watcher {
    /// Waits for the next event. Returns `None` only after an error or a [close](WatchCloser::close). Cancel safe.
    ///
    /// # Errors
    ///
    /// Refused with `revision_trimmed` if the position is no longer retained: read the keys again and start a new
    /// watch. Also fails if no server is available within the client's timeout.
    pub async fn next(&mut self) -> Option<Result<Event, ClientError>> {
        let event = unless_finished(&self.is_finished, self.cursor.next_event()).await;
        if !matches!(event, Some(Ok(_))) {
            self.finish();
        }
        event
    }

    /// Establishes the start position if there is none yet. Every matching write made after this returns is delivered.
    ///
    /// # Errors
    ///
    /// The same as for [`Watcher::next`]. The watch is finished after an error.
    pub async fn begin(&mut self) -> Result<(), ClientError> {
        let begun = unless_finished(&self.is_finished, self.cursor.begin()).await;
        begun.unwrap_or(Ok(())).inspect_err(|_| self.finish())
    }

    /// Converts this into a `Stream`, which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event, ClientError>> {
        stream::unfold(self, async |mut watcher| Some((watcher.next().await?, watcher)))
    }

    /// Returns the first revision that has not been fully delivered, from which a new watch can resume. `None` until
    /// the start position is known.
    pub fn position(&self) -> Option<Revision> {
        self.cursor.position
    }

    /// Returns a handle that ends this watch.
    pub fn closer(&self) -> WatchCloser {
        WatchCloser(self.is_finished.clone())
    }

    fn finish(&mut self) {
        self.closer().close();
        self.cursor.disconnect();
    }
}

/// Awaits `work`, unless the watch is closed first.
async fn unless_finished<T>(
    is_finished: &Sender<bool>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut is_finished = is_finished.subscribe();
    tokio::select! {
        biased;
        _ = is_finished.wait_for(|it| *it) => None,
        result = work => Some(result),
    }
}
