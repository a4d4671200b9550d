//! The watch request, and the events that it produces.
//!
//! Events are shared: a change that matches a thousand watchers is one [`Event`], and watchers of the same range get
//! the same [`Batch`]. The first watcher to send one encodes it for all of them ([`Event::wire`], [`Batch::wire`]).
//! This layer does not know the encoding.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use futures_util::Stream;

use super::{ChangeKind, RequestError};
use crate::actors::watch::Share;
pub use crate::storage::kv::Change;
use crate::types::{Authorship, Key, KeyRange, Record, Revision};

/// Subscribes to the changes of a range in this node's applied state. All events are committed, but may arrive later
/// than on other nodes.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<Watching, RequestError>")]
pub struct Watch {
    pub range: KeyRange,
    /// The first revision to deliver, which may be in the future. `None` means the next revision.
    pub from: Option<Revision>,
    /// Whether events include the previous record.
    pub previous: bool,
    /// The idle time after which an empty batch reports the watch's progress. `None` disables these reports.
    pub progress_every: Option<Duration>,
}

/// The response to [`Watch`].
pub struct Watching {
    /// Revision of the node's state.
    pub revision: Revision,
    /// The first revision that the feed delivers.
    pub next: Revision,
    pub feed: Feed,
}

/// An ordered stream of batches, which ends after an error. Dropping it cancels the watch.
pub type Feed = Pin<Box<dyn WatchStream>>;

/// The stream of event batches of one watch.
pub trait WatchStream: Stream<Item = Result<Arc<Batch>, RequestError>> + Send {
    /// Returns [`WatchStream::position`], and wakes the task when the node applies further writes.
    fn through(&self, cx: &mut Context<'_>) -> Revision;

    /// Returns the revision up to which all events were delivered, even if no batch reported it or the feed has ended.
    fn position(&self) -> Revision {
        self.through(&mut Context::from_waker(Waker::noop()))
    }

    /// Returns the oldest revision that could be read when the watch began.
    fn oldest_revision(&self) -> Revision {
        0
    }

    /// Names the connection that the watch shares with others, which makes its events cheaper to send.
    fn set_connection(&self, _id: u64) {}
}

/// A change, as delivered to watchers.
pub struct Event {
    pub revision: Revision,
    pub kind: ChangeKind,
    pub key: Key,
    /// The new record, or `None` for a delete.
    pub record: Option<Record>,
    /// The previous record, if a watcher requested it.
    pub previous: Option<Record>,
    pub authorship: Authorship,
    /// The event's share of the memory budget for watchers.
    share: Option<Share>,
    plain: OnceLock<Bytes>,
    with_previous: OnceLock<Bytes>,
}

impl Event {
    pub fn new(change: Change) -> Event {
        let Change { revision, kind, key, record, previous, authorship } = change;
        let (plain, with_previous) = (OnceLock::new(), OnceLock::new());
        Event {
            revision,
            kind,
            key,
            record,
            previous,
            authorship,
            share: None,
            plain,
            with_previous,
        }
    }

    /// Attaches `share`, which is released when the event is dropped.
    pub(in crate::actors) fn with_share(self, share: Share) -> Event {
        Event { share: Some(share), ..self }
    }

    /// Returns the event's size in memory, excluding the encodings cached by `wire`.
    pub fn len_bytes(&self) -> usize {
        let value_len =
            |record: &Option<Record>| record.as_ref().map_or(0, |record| record.value.len());
        size_of::<Event>()
            + self.key.as_bytes().len()
            + value_len(&self.record)
            + value_len(&self.previous)
    }

    /// Returns the encoded event, with or without the previous record. `encode` runs once for each form.
    pub fn wire(&self, with_previous: bool, encode: impl FnOnce(&Event) -> Bytes) -> Bytes {
        let cache = if with_previous { &self.with_previous } else { &self.plain };
        cache.get_or_init(|| encode(self)).clone()
    }
}

/// An ordered batch of events, shared by all watchers with the same request.
pub struct Batch {
    pub events: Vec<Arc<Event>>,
    /// The revision up to which this batch and the earlier ones contain all events. A watch can resume after it. The
    /// last events of the batch may belong to the next revision, which is then incomplete.
    pub through: Revision,
    /// Whether the watchers requested previous records.
    pub with_previous: bool,
    /// Whether the batch was read for a single watcher.
    pub is_own: bool,
    len_bytes: usize,
    /// The share of the memory budget for events that have none of their own.
    share: Option<Share>,
    wire: [OnceLock<(Vec<Bytes>, Option<Share>)>; 2],
}

impl Batch {
    pub fn new(
        events: Vec<Arc<Event>>,
        through: Revision,
        with_previous: bool,
        is_own: bool,
    ) -> Batch {
        let len_bytes = events.iter().map(|event| event.len_bytes()).sum();
        Batch {
            events,
            through,
            with_previous,
            is_own,
            len_bytes,
            share: None,
            wire: Default::default(),
        }
    }

    /// Attaches `share`, which is released when the batch is dropped.
    pub(in crate::actors) fn with_share(self, share: Share) -> Batch {
        Batch { share: Some(share), ..self }
    }

    /// Returns a batch without the first `count` events.
    pub fn without_first(&self, count: usize, through: Revision) -> Batch {
        let rest =
            Batch::new(self.events[count..].to_vec(), through, self.with_previous, self.is_own);
        Batch { share: self.share.as_ref().map(|share| share.another(rest.len_bytes)), ..rest }
    }

    /// Returns whether the batch counts in the memory budget for watchers.
    pub fn is_counted(&self) -> bool {
        !self.is_own || self.share.is_some()
    }

    /// Returns the sum of [`Event::len_bytes`] over its events.
    pub fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Returns the encoded batch. `encode` runs only once for plain positions, and once for the others.
    pub fn wire(&self, is_plain: bool, encode: impl FnOnce(&Batch) -> Vec<Bytes>) -> &[Bytes] {
        let encode_counted = || {
            let parts = encode(self);
            let share = self.share.as_ref().or_else(|| self.events.first()?.share.as_ref());
            let share = share.map(|share| share.another(parts.iter().map(Bytes::len).sum()));
            (parts, share)
        };
        &self.wire[usize::from(is_plain)].get_or_init(encode_counted).0
    }
}
