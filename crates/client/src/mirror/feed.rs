//! The task that keeps a mirror current.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch::Sender;
use tokio::time::{Instant, sleep};

use super::super::{Client, Event, EventKind, Item, Keys, Update, Watch};
use super::{MirrorError, Snapshot, State};
use crate::types::Revision;

/// The memory that a key takes besides its own bytes and its value.
const ITEM_OVERHEAD_BYTES: usize = 256;

/// The pauses after a failure that may pass by itself, and after one that needs an operator.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const LASTING_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs until all handles of the mirror are dropped.
pub(super) async fn run(client: Client, prefix: Bytes, max_bytes: usize, state: Sender<State>) {
    let feed = Feed {
        state: &state,
        max_bytes,
        len_bytes: 0,
        pending: Vec::new(),
        pending_bytes: 0,
        is_loading: true,
    };
    tokio::select! {
        () = feed.follow(&client, Watch::new(Keys::Prefix(prefix))) => {}
        () = state.closed() => {}
    }
}

struct Feed<'a> {
    state: &'a Sender<State>,
    max_bytes: usize,
    len_bytes: usize,
    /// The events of an incomplete revision or load, and the size of their puts.
    pending: Vec<Event>,
    pending_bytes: usize,
    is_loading: bool,
}

impl Feed<'_> {
    async fn follow(mut self, client: &Client, watch: Watch) {
        let (mut watcher, first_deadline) =
            (client.watch_with_initial_keys(watch.clone()), client.deadline());
        loop {
            let update = match watcher.next().await {
                Ok(Update::Disconnected)
                    if self.state.borrow().generation == 0 && Instant::now() > first_deadline =>
                {
                    Err(client.timed_out())
                }
                update => update,
            };
            let accepted = update
                .map_err(|error| MirrorError::Client(error.into()))
                .and_then(|update| self.accept(update));
            let Err(error) = accepted else { continue };
            if let MirrorError::TooLarge(_) = error {
                // A resumed watch would fail at the same revision again.
                (watcher, self.pending) =
                    (client.watch_with_initial_keys(watch.clone()), Vec::new());
            }
            let pause = if error.is_lasting() { LASTING_RETRY_PAUSE } else { RETRY_PAUSE };
            self.state.send_modify(|state| (state.confirmed_at, state.error) = (None, Some(error)));
            sleep(pause).await;
        }
    }

    fn accept(&mut self, update: Update) -> Result<(), MirrorError> {
        match update {
            Update::Loading => {
                (self.pending, self.pending_bytes, self.is_loading) = (Vec::new(), 0, true)
            }
            Update::Event(event) => {
                self.pending_bytes +=
                    if event.kind == EventKind::Put { size(&event.item) } else { 0 };
                self.check(self.pending_bytes)?;
                self.pending.push(*event);
            }
            Update::Position(revision) => self.commit(revision, false)?,
            Update::Synced(revision) => self.commit(revision, true)?,
            Update::Disconnected => self.state.send_modify(|state| state.confirmed_at = None),
        }
        Ok(())
    }

    /// Publishes the pending events as one step.
    fn commit(&mut self, revision: Revision, is_synced: bool) -> Result<(), MirrorError> {
        let len_bytes = self.kept_bytes() + std::mem::take(&mut self.pending_bytes);
        self.check(len_bytes)?;
        self.len_bytes = len_bytes;
        let (events, is_load) =
            (std::mem::take(&mut self.pending), std::mem::take(&mut self.is_loading));
        self.state.send_modify(|state| {
            let replaced = is_load.then(|| std::mem::take(&mut state.snapshot));
            let has_events = !events.is_empty();
            apply(&mut state.snapshot, events, revision);
            let has_changed = replaced.map_or(has_events, |old| {
                state.generation == 0 || !state.snapshot.changed_since(&old).is_empty()
            });
            state.generation += u64::from(has_changed);
            if is_synced || state.confirmed_at.is_some() {
                (state.confirmed_at, state.error) = (Some(Instant::now()), None);
            }
        });
        Ok(())
    }

    /// Returns the size of the items that the pending events leave as they are.
    fn kept_bytes(&self) -> usize {
        if self.is_loading {
            return 0;
        }
        let state = self.state.borrow();
        let replaced = self.pending.iter().filter_map(|event| state.snapshot.get(&event.item.key));
        self.len_bytes.saturating_sub(replaced.map(size).sum())
    }

    fn check(&self, len_bytes: usize) -> Result<(), MirrorError> {
        if len_bytes <= self.max_bytes {
            Ok(())
        } else {
            Err(MirrorError::TooLarge(self.max_bytes))
        }
    }
}

fn apply(snapshot: &mut Snapshot, events: Vec<Event>, revision: Revision) {
    for Event { kind, item, .. } in events {
        let items = Arc::make_mut(&mut snapshot.items);
        match kind {
            EventKind::Put => items.insert(item.key.clone(), item),
            EventKind::Delete | EventKind::Expire => items.remove(&item.key),
        };
    }
    snapshot.revision = revision;
}

fn size(item: &Item) -> usize {
    item.key.len() + item.value.as_ref().map_or(0, Bytes::len) + ITEM_OVERHEAD_BYTES
}
