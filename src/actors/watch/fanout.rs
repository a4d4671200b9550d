//! The fan-out from the change index to the mailboxes. Each change is read once, matched once, and shared by its watchers.
//!
//! Watchers of the same range are the *members* of a *group*, and an interval tree finds the groups that watch a key
//! ([`super::index`]). A round reads each change that some group watches, and only the key of any other change. It
//! delivers the events of a few hundred changes as one batch, so the cost of a watcher is per batch rather than per
//! event, and a watcher without events costs nothing.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::WatcherId;
use super::budget::EventBudget;
use super::index::RangeIndex;
use super::mailbox::{Mailbox, Span};
use super::pacing::RoundCost;
use crate::actors::messages::{Batch, Event, RequestError};
use crate::actors::storage::ClockOffset;
use crate::storage::kv::{Change, ChangeId, ChangeStep, HistoryError, KvSnapshot};
use crate::types::{KeyRange, Revision};

/// Events, and bytes of events, after which a round delivers what it has collected. A round that reaches either is *large*.
const FLUSH_EVENTS: usize = 512;
const FLUSH_BYTES: usize = 256 * 1024;

/// Memory of a slot in a mailbox, allowing for the queue's spare capacity.
const SLOT_BYTES: usize = 48;

/// An attached watcher.
pub(crate) struct Member {
    wants_previous: bool,
    mailbox: Arc<Mailbox>,
    /// The revision up to which the member needs no batches, because it reads those events itself from a `Span` in its
    /// mailbox.
    span_end: Revision,
}

/// The watchers of one range.
struct Group {
    range: KeyRange,
    members: BTreeMap<WatcherId, Member>,
    /// The events of this round that were not delivered yet. `pending_from` is the position in the change index from
    /// which a span would read the same events.
    pending: Vec<Arc<Event>>,
    pending_from: ChangeId,
    /// The revision of the last delivered event while that revision is *open*: more of its events may follow.
    open_revision: Option<Revision>,
}

/// The id of a group in the index.
type GroupId = u64;

/// All groups.
pub(crate) struct Fanout {
    index: RangeIndex<GroupId>,
    groups: BTreeMap<GroupId, Group>,
    last_group: GroupId,
    /// The number of members that want previous records.
    members_wanting_previous: usize,
    memory: EventBudget,
    /// Members that may have a span in their mailbox.
    members_with_spans: BTreeMap<WatcherId, GroupId>,
}

/// The result of a round.
#[derive(Debug, Default)]
pub(crate) struct DeliveryStats {
    pub cost: RoundCost,
    /// Watchers that were disconnected for being slow.
    pub disconnected: u64,
}

/// A round in progress.
struct Round<'a> {
    state: &'a KvSnapshot,
    /// Groups that have pending events or an open revision.
    touched: Vec<GroupId>,
    /// Events, and their bytes, since the last flush.
    events: usize,
    len_bytes: usize,
    is_large: bool,
    total_bytes: usize,
    /// Members whose mailbox overflowed.
    slow: Vec<(GroupId, WatcherId)>,
    stats: DeliveryStats,
}

impl Fanout {
    pub(crate) fn new(memory: EventBudget) -> Fanout {
        Fanout {
            index: RangeIndex::default(),
            groups: BTreeMap::new(),
            last_group: 0,
            members_wanting_previous: 0,
            memory,
            members_with_spans: BTreeMap::new(),
        }
    }

    pub(crate) fn budget(&self) -> &EventBudget {
        &self.memory
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns whether any member may be reading from a span.
    pub(crate) fn has_spans(&self) -> bool {
        !self.members_with_spans.is_empty()
    }

    pub(crate) fn join(
        &mut self,
        range: &KeyRange,
        id: WatcherId,
        wants_previous: bool,
        mailbox: Arc<Mailbox>,
    ) {
        let group_id = self.index.get(range).copied().unwrap_or_else(|| {
            self.last_group += 1;
            self.index.insert(range.clone(), self.last_group);
            self.last_group
        });
        self.members_wanting_previous += usize::from(wants_previous);
        let group = self.groups.entry(group_id).or_insert_with(|| Group::new(range.clone()));
        group.members.insert(id, Member { wants_previous, mailbox, span_end: 0 });
    }

    /// Removes a watcher, if it is a member.
    pub(crate) fn leave(&mut self, range: &KeyRange, id: WatcherId) {
        if let Some(&group_id) = self.index.get(range) {
            self.remove(group_id, id);
        }
    }

    /// Ends the feeds of all members.
    pub(crate) fn end_all(&mut self, reason: &RequestError) {
        let members = self.groups.values().flat_map(|group| group.members.values());
        members.for_each(|member| member.mailbox.end(reason.clone()));
        let (memory, last_group) = (self.memory.clone(), self.last_group);
        *self = Fanout { last_group, ..Fanout::new(memory) };
    }

    /// Disconnects the members that have kept a span for too long, and returns their number.
    pub(crate) fn disconnect_stalled(&mut self) -> u64 {
        let mut disconnected = 0;
        for (id, group_id) in std::mem::take(&mut self.members_with_spans) {
            let member = self.groups.get(&group_id).and_then(|group| group.members.get(&id));
            match member.and_then(|member| member.mailbox.is_stalled()) {
                Some(true) => disconnected += self.disconnect(group_id, id),
                Some(false) => drop(self.members_with_spans.insert(id, group_id)),
                None => {}
            }
        }
        disconnected
    }

    /// Delivers all changes of `state` from revision `from` on.
    pub(crate) fn deliver(
        &mut self,
        state: &KvSnapshot,
        from: Revision,
    ) -> Result<DeliveryStats, HistoryError> {
        self.index.refresh();
        let clock_offset = ClockOffset::of(state)?;
        let from = ChangeId { revision: from, ordinal: 0 };
        let mut changes = state.changes_from(from, self.members_wanting_previous > 0)?;
        let mut round = Round::new(state);
        loop {
            // No watched change lies between this position and the next change that the iterator returns.
            let at = changes.at();
            match changes.next_wanted(|key| self.index.contains_key(key))? {
                ChangeStep::Change(change) => self.collect(change, at, clock_offset, &mut round),
                ChangeStep::Nothing => {}
                ChangeStep::End => break,
            }
            if round.events >= FLUSH_EVENTS || round.len_bytes >= FLUSH_BYTES {
                round.is_large = true;
                let through = changes.through(|key| self.index.contains_key(key));
                self.flush(through?, &mut round);
            }
        }
        self.flush(state.revision(), &mut round);
        Ok(round.stats)
    }

    fn collect(
        &mut self,
        change: Change,
        at: ChangeId,
        clock_offset: ClockOffset,
        round: &mut Round<'_>,
    ) {
        let revision = change.revision;
        let event = Event::new(clock_offset.change(change));
        let len_bytes = event.len_bytes();
        let event = Arc::new(event.with_share(self.memory.share(len_bytes)));
        round.events += 1;
        round.len_bytes += len_bytes;
        round.total_bytes += len_bytes;
        let groups = &mut self.groups;
        self.index.visit(event.key.as_bytes(), |id| {
            let Some(group) = groups.get_mut(id) else { return };
            if group.pending.is_empty() {
                group.pending_from = at.max(ChangeId { revision, ordinal: 0 });
                if group.open_revision.is_none() {
                    round.touched.push(*id);
                }
            }
            group.pending.push(event.clone());
        });
    }

    /// Delivers the pending events: all revisions up to `through`, and possibly a part of the next.
    fn flush(&mut self, through: Revision, round: &mut Round<'_>) {
        (round.events, round.len_bytes) = (0, 0);
        let mut touched = std::mem::take(&mut round.touched);
        touched.retain(|id| self.flush_group(*id, through, round));
        round.touched = touched;
        for (group_id, id) in std::mem::take(&mut round.slow) {
            round.stats.disconnected += self.disconnect(group_id, id);
        }
        self.enforce_budget(round);
        // Groups whose members were all disconnected have left the index.
        self.index.refresh();
    }

    /// Delivers the pending events of a group, and returns whether its last revision is still open.
    fn flush_group(&mut self, group_id: GroupId, through: Revision, round: &mut Round<'_>) -> bool {
        let Some(group) = self.groups.get_mut(&group_id) else { return false };
        let events = std::mem::take(&mut group.pending);
        let last = events.last().map(|event| event.revision).or(group.open_revision);
        group.open_revision = last.filter(|last| *last > through);
        // An empty batch is delivered only to report that an open revision is complete.
        if events.is_empty() && group.open_revision.is_some() {
            return true;
        }
        let batch = |previous| {
            let events = events.clone();
            LazyCell::new(move || Arc::new(Batch::new(events, through, previous, false)))
        };
        let (plain, with_previous) = (batch(false), batch(true));
        let batch_bytes = size_of::<Batch>() + size_of_val(&events[..]);
        let slot_bytes = SLOT_BYTES + batch_bytes / group.members.len().max(1);
        let (used_bytes, max_bytes) =
            (self.memory.pool.used_bytes(), self.memory.max_queued_bytes());
        // Switch to spans early, so that a single large write cannot push the total over its limit.
        let is_nearly_full = round.total_bytes > max_bytes / 4 && used_bytes > max_bytes / 2;
        let (state, from) = (round.state, group.pending_from);
        let span = || Span { state: state.clone(), from };
        let max_spans = self.memory.max_spans(self.members_with_spans.len());
        for (id, member) in &mut group.members {
            if member.span_end >= state.revision() {
                continue;
            }
            let batch: &Arc<Batch> = if member.wants_previous { &with_previous } else { &plain };
            let must_not_queue =
                used_bytes > max_bytes && batch.len_bytes() > self.memory.small_bytes;
            let needs_span = must_not_queue
                || round.is_large
                    && !events.is_empty()
                    && (is_nearly_full || !member.mailbox.has_spare_capacity(batch));
            round.stats.cost.add_delivery(member.mailbox.connection());
            if needs_span && member.mailbox.push_span(span(), max_spans).is_ok() {
                member.span_end = state.revision();
                self.members_with_spans.insert(*id, group_id);
            } else if must_not_queue
                || member.mailbox.push(batch, self.memory.share(slot_bytes)).is_err()
            {
                round.slow.push((group_id, *id));
            }
        }
        group.open_revision.is_some()
    }

    /// Disconnects the members with the longest queues until the total is within its limit.
    fn enforce_budget(&mut self, round: &mut Round<'_>) {
        let (max_bytes, small_bytes) = (self.memory.max_queued_bytes(), self.memory.small_bytes);
        if self.memory.pool.used_bytes() <= max_bytes {
            return;
        }
        let members = self.groups.iter().flat_map(|(group_id, group)| {
            group.members.iter().map(|(id, it)| (Reverse(it.mailbox.len_bytes()), *group_id, *id))
        });
        let mut members: Vec<_> =
            members.filter(|(Reverse(bytes), ..)| *bytes > small_bytes).collect();
        members.sort_unstable();
        for (_, group_id, id) in members {
            // Slightly below the limit, so that the next batch does not cause another scan.
            if self.memory.pool.used_bytes() <= max_bytes - max_bytes / 64 {
                break;
            }
            round.stats.disconnected += self.disconnect(group_id, id);
        }
    }

    /// Disconnects a slow member. Returns 1 if it was a member, and 0 otherwise.
    fn disconnect(&mut self, group_id: GroupId, id: WatcherId) -> u64 {
        let Some(member) = self.remove(group_id, id) else { return 0 };
        member.mailbox.end(RequestError::SlowWatcher);
        1
    }

    fn remove(&mut self, group_id: GroupId, id: WatcherId) -> Option<Member> {
        let group = self.groups.get_mut(&group_id)?;
        let member = group.members.remove(&id)?;
        self.members_wanting_previous -= usize::from(member.wants_previous);
        self.members_with_spans.remove(&id);
        if group.members.is_empty() {
            self.index.remove(&group.range);
            self.groups.remove(&group_id);
        }
        Some(member)
    }
}

impl Group {
    fn new(range: KeyRange) -> Group {
        let (members, pending) = (BTreeMap::new(), Vec::new());
        Group {
            range,
            members,
            pending,
            pending_from: ChangeId::after_revision(0),
            open_revision: None,
        }
    }
}

impl<'a> Round<'a> {
    fn new(state: &'a KvSnapshot) -> Round<'a> {
        Round {
            state,
            touched: Vec::new(),
            events: 0,
            len_bytes: 0,
            is_large: false,
            total_bytes: 0,
            slow: Vec::new(),
            stats: DeliveryStats::default(),
        }
    }
}
