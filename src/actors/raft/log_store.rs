//! openraft's log storage, implemented on `storage::log` and the log actor.
//!
//! Changes take effect in memory immediately through the shared [`Log`] handle, so entries are readable when `append`
//! returns. The log actor provides durability: the reply to a [`Persist`] message covers everything staged before it.
//! `save_vote` waits for that reply, whereas `append` passes openraft's callback along and returns.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use actix::Addr;
use futures_util::stream::{self, BoxStream, StreamExt};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, alias::LogIdOf};
use tokio::sync::watch;

use super::batching::propose::BatchSequence;
use super::blocking::read_from_disk;
use super::format;
use super::freshness::ApplyLag;
use super::history::Openings;
use super::read_ahead::ReadAheadSender;
use super::types::{Entry, TypeConfig, Vote, is_tick, log_id, raft_log_id};
use crate::actors::fatal_cause::FatalCause;
use crate::actors::log::{LogActor, persist};
use crate::actors::messages::internal::{Persist, PersistTicks, SaveCommitted};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::log::{Log, LogEntry};
use crate::sync::Mutex;
use crate::types::LogId;

/// The maximum bytes of entries read for one replication request or one apply step. A larger entry is read alone.
const MAX_READ_BYTES: u64 = 4 * 1024 * 1024;

/// The log as openraft sees it. Clones share the log.
///
/// It departs from openraft's storage contract in two points (docs/design/consensus.md, "Raft library"):
///
/// * The entries to apply are placeholders, because openraft would hold any amount of them in memory. The state machine
///   must read the real ones with `LogStore::stream`.
/// * The stored vote is reported as undecided, because openraft would delay the first election by a whole leader lease.
///   `Context::remaining_restart_promise` protects the old leader's reads instead.
#[derive(Clone)]
pub struct LogStore {
    log: Log,
    actor: Addr<LogActor>,
    batch_sequence: Arc<BatchSequence>,
    end: watch::Sender<u64>,
    observers: LogObservers,
    openings: Option<Openings>,
    /// Whether it keeps openraft's contract to the letter, which only the tests of that contract ask for.
    pub(super) is_conformant: bool,
    /// The indexes of the membership entries that were appended, until they are applied.
    membership_indexes: Arc<Mutex<BTreeSet<u64>>>,
}

/// The parts of a node that observe the appends, the commits and the errors of its log.
#[derive(Clone)]
pub(super) struct LogObservers {
    pub read_ahead: ReadAheadSender,
    pub apply_lag: Arc<ApplyLag>,
    /// The applied index plus one.
    pub applied: watch::Receiver<u64>,
    pub fatal_cause: FatalCause,
}

/// Decodes the vote that a log stores.
pub fn decode_vote(bytes: &[u8]) -> io::Result<Vote> {
    format::decode(&bytes.to_vec().into())
}

fn io_error(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

fn encode_entries(entries: impl IntoIterator<Item = Entry>) -> io::Result<Vec<LogEntry>> {
    entries.into_iter().map(|entry| format::encode_entry(&entry)).collect()
}

impl LogStore {
    /// Creates a log store that notifies `batch_sequence` when appends are durable, and publishes the last index plus one to
    /// `end`.
    pub(super) fn new(
        log: Log,
        actor: Addr<LogActor>,
        batch_sequence: Arc<BatchSequence>,
        end: watch::Sender<u64>,
        observers: LogObservers,
    ) -> LogStore {
        let (is_conformant, membership_indexes) = (false, Arc::default());
        LogStore {
            log,
            actor,
            batch_sequence,
            end,
            observers,
            openings: None,
            is_conformant,
            membership_indexes,
        }
    }

    pub(super) fn with_openings(self, openings: Option<Openings>) -> LogStore {
        LogStore { openings, ..self }
    }

    /// Returns the index of the next entry.
    pub fn next_index(&self) -> u64 {
        self.log.state().next_index().unwrap_or(0)
    }

    /// Appends entries before Raft is started on the log, and waits until they are durable.
    pub(crate) async fn begin_with(
        &self,
        entries: impl IntoIterator<Item = Entry>,
    ) -> io::Result<()> {
        self.stage(encode_entries(entries)?)?;
        persist(&self.actor).await
    }

    /// Returns whether the log has the entry `id`, or begins directly after it.
    pub(super) fn contains(&self, id: LogId) -> bool {
        self.log.term_at(id.index) == Some(id.term)
    }

    /// Reads entries in bounded steps.
    pub(super) fn stream(
        &self,
        Range { start, end }: Range<u64>,
    ) -> BoxStream<'_, io::Result<Entry>> {
        stream::unfold(start, move |next| async move {
            if next >= end {
                return None;
            }
            self.preload(next, end).await;
            let step = self.read(next, end, MAX_READ_BYTES);
            let next = match &step {
                Ok(entries) if !entries.is_empty() => next + entries.len() as u64,
                _ => end,
            };
            let items: Vec<Result<Entry, io::Error>> = match step {
                Ok(entries) => entries.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            Some((stream::iter(items), next))
        })
        .flatten()
        .boxed()
    }

    /// Returns blank entries with the ids of `range`. A new membership entry stays, because openraft completes the change from it.
    fn placeholders(&self, range: Range<u64>) -> impl Iterator<Item = io::Result<Entry>> + Send {
        let memberships =
            BTreeSet::from_iter(self.membership_indexes.lock().extract_if(..range.end, |_| true));
        range.map(move |index| {
            let entry = if memberships.contains(&index) {
                self.read(index, index + 1, MAX_READ_BYTES)?.pop()
            } else {
                let id = self.log.term_at(index).map(|term| raft_log_id(LogId { term, index }));
                id.map(|log_id| Entry { log_id, payload: EntryPayload::Blank })
            };
            entry.ok_or_else(|| {
                io::Error::other(format!("the log lacks the committed entry {index}"))
            })
        })
    }

    fn stage(&self, entries: Vec<LogEntry>) -> io::Result<()> {
        let end = entries.last().map(|entry| entry.id.index + 1);
        self.log.append(entries).map_err(io_error)?;
        end.map(|end| self.end.send_replace(end));
        Ok(())
    }

    /// Waits until the first entries of a range are in memory. The log may change meanwhile, so a read begins only afterwards.
    async fn preload(&self, start: u64, end: u64) {
        if let Some(entries) = self.log.cold_entries(start..end, MAX_READ_BYTES) {
            read_from_disk(entries.may_block(), || entries.preload()).await;
        }
    }

    fn read(&self, start: u64, end: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let entries = self
            .log
            .read(start..end, max_bytes)
            .inspect_err(|error| self.observers.fatal_cause.note(error))
            .map_err(io_error)?;
        entries.iter().map(format::decode_entry).collect()
    }

    /// Converts `range` to a half-open index range, clamped to the entries in the log.
    fn bounds(&self, range: impl RangeBounds<u64>) -> (u64, u64) {
        let state = self.log.state();
        let start = match range.start_bound() {
            Bound::Included(&start) => start,
            Bound::Excluded(&start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&end) => end + 1,
            Bound::Excluded(&end) => end,
            Bound::Unbounded => u64::MAX,
        };
        let first = state.purged.map_or(0, |id| id.index + 1);
        let next = state.last.map_or(0, |id| id.index + 1);
        (start.max(first), end.min(next))
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = self.bounds(range);
        if start >= end {
            return Ok(Vec::new());
        }
        self.read(start, end, u64::MAX)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.log.state().vote.map(|vote| format::decode::<Vote>(&vote)).transpose()?;
        Ok(vote.map(|vote| Vote { committed: vote.committed && self.is_conformant, ..vote }))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.preload(start, end).await;
        self.read(start, end, MAX_READ_BYTES)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl futures_util::Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = self.bounds(range);
        if self.is_conformant {
            self.stream(start..end)
        } else {
            stream::iter(self.placeholders(start..end)).boxed()
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.log.state();
        let purged = state.purged.map(raft_log_id);
        Ok(LogState {
            last_purged_log_id: purged,
            last_log_id: state.last.map(raft_log_id).or(purged),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        if planted(PlantedBug::VoteNotPersisted) {
            return Ok(());
        }
        let bytes = format::encode(vote).map_err(io_error)?;
        self.log.save_vote(bytes).map_err(io_error)?;
        persist(&self.actor).await
    }

    /// There is no `read_committed`, because `replay` applies the log before openraft starts.
    async fn save_committed(&mut self, id: Option<LogIdOf<TypeConfig>>) -> Result<(), io::Error> {
        if let Some(id) = id {
            let applied_end = *self.observers.applied.borrow();
            self.observers.apply_lag.note_commit(id.index + 1, applied_end);
        }
        if id.is_some_and(|id| self.log.set_committed(log_id(&id))) {
            self.actor.do_send(SaveCommitted);
        }
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut has_only_ticks = true;
        let announce = |entry: &Entry| {
            has_only_ticks &= is_tick(entry);
            self.observers.read_ahead.announce(entry);
            if matches!(entry.payload, EntryPayload::Membership(_)) {
                self.membership_indexes.lock().insert(entry.log_id.index);
            }
        };
        let identify = |mut entry: Entry| {
            self.openings.iter().for_each(|openings| openings.identify(&mut entry, &self.log));
            entry
        };
        let encoded = encode_entries(entries.into_iter().map(identify).inspect(announce))?;
        // This wait blocks all of Raft on this node, so a leader applies backpressure much earlier (`propose.rs`).
        if !self.log.has_room_for(&encoded) {
            persist(&self.actor).await?;
        }
        self.stage(encoded)?;
        if planted(PlantedBug::AckBeforeFlush) {
            callback.io_completed(Ok(()));
            self.actor.do_send(Persist { done: Box::new(|_| {}) });
            return Ok(());
        }
        let (batch_sequence, batch_number) =
            (self.batch_sequence.clone(), self.batch_sequence.staged());
        let done = move |result: Result<(), io::Error>| {
            batch_sequence.flushed(batch_number);
            callback.io_completed(result);
        };
        let request = Persist { done: Box::new(done) };
        if has_only_ticks {
            self.actor.do_send(PersistTicks(request));
        } else {
            self.actor.do_send(request);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<TypeConfig>>) -> Result<(), io::Error> {
        // The truncation must be durable before anything else happens. Otherwise a crash could bring back entries that
        // contradict a snapshot installed afterwards.
        self.log.truncate_after(last.map(|id| id.index)).map_err(io_error)?;
        self.end.send_replace(last.map_or(0, |id| id.index + 1));
        persist(&self.actor).await
    }

    async fn purge(&mut self, upto: LogIdOf<TypeConfig>) -> Result<(), io::Error> {
        self.log.purge(log_id(&upto)).map_err(io_error)?;
        // No need to wait: a purge that is lost in a crash is repeated.
        self.actor.do_send(Persist { done: Box::new(|_| {}) });
        Ok(())
    }
}
