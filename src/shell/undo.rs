//! `undo --prefix`: brings the keys with a prefix back to an earlier state.
//!
//! The earlier and the current keys are merged in key order, so memory does not depend on their number. Each write is
//! conditional, so a concurrent write wins. The command is not atomic, and can be repeated.

pub(crate) mod key;

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use super::exit::Failure;
use super::lexer::quote;
use super::print;
use super::progress::Progress;
use super::run::Session;
use crate::client::{
    Client, ClientError, EventKind, Item, Keys, Moment, PastEvent, PastKeys, Scan, Watch,
};
use crate::types::{Condition, Revision};

/// The revision of a store that has never been written to.
const EMPTY_STORE: Revision = 1;

/// The time for which the history of a young store is searched for a delete.
const SEARCH_TIME: Duration = Duration::from_secs(1);

const MAX_CONCURRENT_WRITES: usize = 64;
const BATCH_KEYS: usize = 1_000;
const BATCH_BYTES: usize = 8 << 20;
/// The time for which one request is repeated. It outlasts elections, restarts and rate limits.
const RETRY_TIME: Duration = Duration::from_mins(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoOptions {
    pub prefix: Vec<u8>,
    pub moment: Moment,
    pub is_exact: bool,
    pub is_dry_run: bool,
    pub is_confirmed: bool,
}

#[derive(Clone)]
enum Write {
    Put(Item, Condition),
    Delete(Item),
}

#[derive(Clone, Copy)]
enum Effect {
    Restored,
    Deleted,
    Skipped,
}

struct Undo<'a> {
    client: &'a Client,
    options: &'a UndoOptions,
    retries: &'a Retries,
    /// The last earlier key that was handled. A download that broke is repeated, and skipped up to it.
    last_key: Option<bytes::Bytes>,
    /// The request for the next page of current keys. It has no cursor: the writes may trim a cursor's revision.
    next_page: Option<Scan>,
    page: VecDeque<Item>,
    /// The revision at which the command began. Later writes are kept.
    began: Option<Revision>,
    batch: Vec<Write>,
    batch_bytes: usize,
    /// The number of keys by [`Effect`].
    counts: [u64; 3],
}

/// Waits out the errors that outlast the client's own retries. Repeating a conditional write is safe.
#[derive(Default)]
struct Retries {
    /// A server that has never responded is more likely a wrong address than an outage.
    has_responded: Cell<bool>,
    has_warned: Cell<bool>,
}

impl Retries {
    async fn run<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut failed_at = None;
        loop {
            match attempt().await {
                Err(error) => self.wait(error, &mut failed_at).await?,
                result => return result.inspect(|_| self.has_responded.set(true)),
            }
        }
    }

    /// Pauses before the next attempt, or returns the error if there is to be none.
    async fn wait(
        &self,
        error: ClientError,
        failed_at: &mut Option<Instant>,
    ) -> Result<(), ClientError> {
        let is_retryable = match &error {
            ClientError::Unreachable { .. }
            | ClientError::Lost { .. }
            | ClientError::Silent { .. } => self.has_responded.get(),
            error => error.problem().is_some_and(|problem| problem.retryable),
        };
        if !is_retryable || failed_at.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIME {
            return Err(error);
        }
        if !self.has_warned.replace(true) {
            print::note(&format!("retrying for up to {RETRY_TIME:?}: {error}"));
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}

impl Session {
    pub(super) async fn undo(&self, options: &UndoOptions) -> Result<(), Failure> {
        let (started, mut options) = (Instant::now(), options.clone());
        if options.is_exact
            && options.prefix.is_empty()
            && !options.is_confirmed
            && !options.is_dry_run
        {
            self.confirm("This resets every key in the store, and deletes all newer ones.")?;
            options.is_confirmed = true;
        }
        let options = &options;
        let (prefix, keys_only) = (options.prefix.clone().into(), !options.is_exact);
        let next_page = Some(Scan { prefix, keys_only, ..Scan::default() });
        let (page, began, batch, batch_bytes, counts) = Default::default();
        let mut undo = Undo {
            client: &self.client,
            options,
            retries: &Retries::default(),
            last_key: None,
            next_page,
            page,
            began,
            batch,
            batch_bytes,
            counts,
        };
        let result = undo.run(started).await;
        let [restored, deleted, skipped] = undo.counts;
        if result.is_err() && restored + deleted > 0 && !options.is_dry_run {
            print::note("the undo is incomplete; repeat it to continue");
        }
        let revision = result?;
        if undo.counts == [0; 3] {
            print::note_wildcard(&options.prefix);
        }
        if precedes_first_write(Some(&options.moment), revision) && !options.is_exact {
            self.note_young_store(&options.prefix).await;
        }
        let (keys, deleted_note) =
            (print::count(restored, "key"), (deleted > 0).then(|| format!(", {deleted} deleted")));
        let effects = format!("restored{}, {skipped} skipped\n", deleted_note.unwrap_or_default());
        self.print_result(
            || match options.is_dry_run {
                true => format!("dry run at revision {revision}: {keys} would be {effects}"),
                false => format!("OK {keys} {effects}"),
            },
            || json!({ "restored": restored, "deleted": deleted, "skipped": skipped, "revision": revision }),
        )
    }

    /// Names the revision before the last delete, which is probably what the user is looking for.
    async fn note_young_store(&self, prefix: &[u8]) {
        let keys = Keys::Prefix(prefix.to_vec().into());
        let mut watcher =
            self.client.watch(Watch { from: Some(EMPTY_STORE + 1), ..Watch::new(keys) });
        let (deadline, mut before_deletes, mut before) = (Instant::now() + SEARCH_TIME, None, None);
        while let Ok(Some(Ok(event))) = timeout_at(deadline, watcher.next()).await {
            // Consecutive deletes, as of a batch or on a KVS node, count as one.
            before_deletes = (event.kind == EventKind::Delete)
                .then(|| before_deletes.unwrap_or(event.item.mod_revision - 1));
            before = before_deletes.or(before);
        }
        let advice = before.map(|revision| {
            format!(
                "; to reverse the last delete: undo --prefix {} --revision {revision}",
                quote(prefix)
            )
        });
        print::note(&format!(
            "note: nothing had been written at that time{}",
            advice.unwrap_or_default()
        ));
    }
}

impl Undo<'_> {
    async fn run(&mut self, started: Instant) -> Result<Revision, Failure> {
        self.fill_page().await?;
        let (progress, mut failed_at) = (Progress::new("reading the backup", Some(0)), None);
        let mut past = self.open(started).await?;
        loop {
            match past.next().await {
                Ok(PastEvent::Progress { bytes, total_bytes }) => {
                    progress.set_with_total(bytes, total_bytes)
                }
                Ok(PastEvent::Item(earlier)) if Some(&earlier.key) > self.last_key.as_ref() => {
                    (self.last_key, failed_at) = (Some(earlier.key.clone()), None);
                    self.restore(earlier).await?;
                }
                Ok(PastEvent::End { revision }) => {
                    if self.options.is_exact {
                        self.check_deletion_of_all(revision)?;
                        self.advance_to(None).await?;
                    }
                    self.flush().await?;
                    return Ok(revision);
                }
                Ok(_) => {}
                Err(error) => {
                    self.retries.wait(error, &mut failed_at).await?;
                    past = self.open(started).await?;
                }
            }
        }
    }

    /// Refuses to delete the whole prefix because of a time. That may be mistyped, or a KVS node may be younger than its store.
    fn check_deletion_of_all(&self, revision: Revision) -> Result<(), Failure> {
        let options = self.options;
        if !precedes_first_write(Some(&options.moment), revision)
            || options.is_confirmed
            || options.is_dry_run
        {
            return Ok(());
        }
        Err(Failure::Extra(
            "the node had no keys at that time, so --exact would delete all keys with this prefix; give a later time, or add --yes".into(),
        ))
    }

    async fn open(&self, started: Instant) -> Result<PastKeys, ClientError> {
        let UndoOptions { prefix, moment, .. } = self.options;
        self.retries
            .run(async || {
                self.client.past_keys(prefix, &moment.seen_after(started.elapsed())).await
            })
            .await
    }

    async fn fill_page(&mut self) -> Result<(), ClientError> {
        while let Some(scan) = self.next_page.take_if(|_| self.page.is_empty()) {
            let page = self.retries.run(async || self.client.scan(&scan).await).await?;
            self.began.get_or_insert(page.revision);
            self.next_page = page.next.map(|cursor| match page.items.last() {
                Some(last) => Scan {
                    start: Some([&last.key[..], &[0]].concat().into()),
                    cursor: None,
                    ..scan
                },
                None => Scan { cursor: Some(cursor), ..scan },
            });
            self.page = page.items.into();
        }
        Ok(())
    }

    /// Passes the current keys before `key`, which did not exist then, and returns the current record of `key`.
    async fn advance_to(&mut self, key: Option<&[u8]>) -> Result<Option<Item>, ClientError> {
        loop {
            self.fill_page().await?;
            match self.page.pop_front_if(|item| key.is_none_or(|key| item.key <= key)) {
                Some(newer) if Some(&newer.key[..]) != key => match self.may_replace(&newer) {
                    true => self.push(Write::Delete(newer)).await?,
                    false => {
                        self.counts[Effect::Skipped as usize] += u64::from(self.options.is_exact)
                    }
                },
                current => return Ok(current),
            }
        }
    }

    /// A key with a lease, such as a lock, belongs to a running client.
    fn may_replace(&self, current: &Item) -> bool {
        self.options.is_exact && current.lease.is_none() && Some(current.mod_revision) <= self.began
    }

    async fn restore(&mut self, earlier: Item) -> Result<(), ClientError> {
        let differs = |current: &Item| {
            (&current.value, current.expires_at_ms) != (&earlier.value, earlier.expires_at_ms)
        };
        let condition = match self.advance_to(Some(&earlier.key)).await? {
            None => Condition::Absent,
            Some(current) if self.may_replace(&current) && differs(&current) => {
                Condition::ModRevision(current.mod_revision)
            }
            Some(_) => {
                self.counts[Effect::Skipped as usize] += 1;
                return Ok(());
            }
        };
        self.push(Write::Put(earlier, condition)).await
    }

    async fn push(&mut self, write: Write) -> Result<(), ClientError> {
        let (Write::Put(item, _) | Write::Delete(item)) = &write;
        self.batch_bytes += item.value.as_ref().map_or(0, |value| value.len());
        self.batch.push(write);
        if self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES {
            self.flush().await
        } else {
            Ok(())
        }
    }

    async fn flush(&mut self) -> Result<(), ClientError> {
        self.batch_bytes = 0;
        let Undo { client, options, retries, .. } = *self;
        let writes = stream::iter(self.batch.drain(..)).map(|write| {
            retries.run(async move || write.clone().send(client, options.is_dry_run).await)
        });
        let mut effects = writes.buffer_unordered(MAX_CONCURRENT_WRITES);
        while let Some(effect) = effects.try_next().await? {
            self.counts[effect as usize] += 1;
        }
        Ok(())
    }
}

impl Write {
    async fn send(self, client: &Client, is_dry_run: bool) -> Result<Effect, ClientError> {
        let result = match self {
            Write::Delete(_) if is_dry_run => Ok(Effect::Deleted),
            Write::Delete(item) => client
                .delete(&item.key, Condition::ModRevision(item.mod_revision))
                .await
                .map(|_| Effect::Deleted),
            Write::Put(item, condition) => {
                let ttl = key::time_left(&item);
                let value = item.value.unwrap_or_default();
                let written = match ttl {
                    _ if item.lease.is_some() || ttl == Some(Duration::ZERO) => {
                        return Ok(Effect::Skipped);
                    }
                    _ if is_dry_run => return Ok(Effect::Restored),
                    Some(ttl) => client.put_with_ttl(&item.key, value, ttl, condition).await,
                    None => client.put(&item.key, value, condition).await,
                };
                written.map(|_| Effect::Restored)
            }
        };
        result.or_else(|error| {
            if error.is_code("condition_failed") { Ok(Effect::Skipped) } else { Err(error) }
        })
    }
}

/// Returns whether a moment is a time whose `revision` has turned out to precede all writes.
fn precedes_first_write(moment: Option<&Moment>, revision: Revision) -> bool {
    matches!(moment, Some(Moment::At(_))) && revision <= EMPTY_STORE
}
