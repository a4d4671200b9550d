//! The changes of a node's [`NodeState`].
//!
//! A state that restricts the node is stored before the IDs, members or data that caused it, so a restart never makes an
//! incomplete copy pass for the store.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::outgoing::Destination;
use super::sync::{InitialSync, Progress, SeedsReached};
use super::wire::MessageHeader;
use super::{Core, IDLE_TICK, not_ready};
use crate::actors::messages::RequestError;
use crate::actors::messages::diagnostics::Depth;
use crate::actors::messages::replica::JoinFailure;
use crate::eventual::NodeState::{
    self, Alone, Fetching, Founding, Left, Member, Merging, Outdated, Seeking, Standalone, Syncing,
    Unlinked, Unrestored,
};
use crate::eventual::step::Step;
use crate::eventual::{Members, Origin, StoreIds, Vector};
use crate::storage::kv::replica::Replica;

/// The time for which a new node waits for its seeds before it accepts writes.
const SEED_TIMEOUT: Duration = Duration::from_secs(30);

/// The time without progress after which a node that had a store stops waiting for the keys of a merged one.
const MERGE_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The same if it reaches no node that has those keys.
const MERGE_UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The age up to which a directory is taken for the replacement of a lost one if an older store lists its node.
const REPLACEMENT_AGE_MS: u64 = 3_600_000;

/// The state of this node, and the facts that decide its changes.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// Whether the node has started: its new origin is in the log, and it has either enabled writes or begun the
    /// initial sync.
    pub has_started: watch::Sender<bool>,
    pub initial_sync: RefCell<InitialSync>,
    /// The state of this node, apart from whether it has left. It is ahead of the stored one while the log refuses steps.
    node_state: Cell<NodeState>,
    /// Held from the decision on a change of state until it is published.
    transition: Mutex<()>,
    /// Whether this node had no data when it started.
    started_empty: Cell<bool>,
    /// Whether the operator has said, since the start, that no other store is meant for this node.
    is_declared_standalone: Cell<bool>,
    /// The last progress of a merge, while this node has not caught up since. `None` if it did not have a store before.
    merge_progress_at: Cell<Option<Instant>>,
}

impl Lifecycle {
    pub(crate) fn has_started(&self) -> bool {
        *self.has_started.borrow()
    }

    pub(super) fn is_declared_standalone(&self) -> bool {
        self.is_declared_standalone.get()
    }

    pub(crate) fn set_started_empty(&self, is_empty: bool) {
        self.started_empty.set(is_empty);
    }
}

impl Core {
    /// Enters the first state of this run, which completes the start.
    pub(crate) async fn resume_state(&self, stored: Option<NodeState>) {
        let (has_members, has_left) = self.state().map_or((false, false), |(_, replica)| {
            (self.other_names(&replica).next().is_some(), replica.is_apart)
        });
        let has_seeds = self.options.seeds.iter().any(|seed| *seed != self.options.address);
        let state = match stored {
            None if has_left => Member,
            None if !self.lifecycle.started_empty.get() => {
                if has_members {
                    Member
                } else {
                    Alone
                }
            }
            None | Some(Alone) if has_seeds && self.lifecycle.started_empty.get() && !has_left => {
                Syncing
            }
            None | Some(Syncing) if !has_seeds => {
                if has_members {
                    Fetching
                } else {
                    Alone
                }
            }
            Some(Merging) => {
                self.lifecycle.merge_progress_at.set(Some(Instant::now()));
                Fetching
            }
            stored => stored.unwrap_or(Syncing),
        };
        if has_seeds {
            self.lifecycle.initial_sync.borrow_mut().seeds = SeedsReached::None;
        }
        if state == Syncing {
            log::info!(
                "starting the initial sync: this node is new, and accepts writes once it has fetched the data of its peers"
            );
        }
        self.enter(state).await;
        self.lifecycle.has_started.send_replace(true);
    }

    /// Stores and publishes a state.
    async fn enter(&self, state: NodeState) {
        if state != Syncing {
            self.ensure_store_id().await;
        }
        if !matches!(state, Fetching | Alone) {
            self.lifecycle.merge_progress_at.take();
        }
        self.store_state(state).await;
        if self.lifecycle.node_state.replace(state) != state && self.lifecycle.has_started() {
            log::info!("the state of this node is now {}", format!("{state:?}").to_lowercase());
        }
        if let Ok((_, replica)) = self.state() {
            self.publish_state(&replica);
            self.publish_wait(&replica);
        }
    }

    /// Stores a state if the log accepts it now.
    async fn store_state(&self, state: NodeState) {
        let stored = self.env.reader.snapshot().node_state().ok().flatten();
        let is_merging = state == Fetching && self.lifecycle.merge_progress_at.get().is_some();
        let state = if is_merging { Merging } else { state };
        if stored != Some(state) {
            self.try_commit_step(Step::SetState(state)).await;
        }
    }

    pub(crate) fn publish_state(&self, replica: &Replica) {
        self.env.local.set_state(match self.lifecycle.node_state.get() {
            state @ (Syncing | Standalone) if !self.outdated.are_held() => state,
            _ if replica.is_apart => Left,
            _ if self.outdated.are_held() => Outdated,
            state => self.first_start_state(state, replica).unwrap_or(state),
        });
    }

    /// Returns whether this node has started empty, and no Raft cluster says where it belongs.
    pub(super) fn may_be_wiped(&self) -> bool {
        self.lifecycle.started_empty.get() && self.raft_cluster_id.get().is_none()
    }

    /// Returns whether this node is fetching its first copy of the store.
    pub(crate) fn is_fetching(&self) -> bool {
        matches!(self.env.local.state(), Syncing | Fetching)
    }

    /// Returns whether this node had a store, and is fetching the keys of one that was merged with it.
    pub(crate) fn is_merging(&self) -> bool {
        self.is_fetching() && self.lifecycle.merge_progress_at.get().is_some()
    }

    /// Notes that a scan has received a chunk from a node with this version vector, and has more to fetch.
    pub(crate) fn note_fetch_progress(&self, source: &Vector) {
        if self.state().is_ok_and(|(_, replica)| replica.standing.vector.lacks_origin_of(source)) {
            self.lifecycle.merge_progress_at.update(|last| last.map(|_| Instant::now()));
        }
    }

    /// Returns whether the fetch after a merge has stopped. Scans between the earlier members, whose origins are known, do not count.
    fn has_merge_stalled(&self, replica: &Replica) -> bool {
        let Some(progress_at) = self.lifecycle.merge_progress_at.get() else { return false };
        let has_source = self.reaches_merged_keys(replica);
        progress_at.elapsed()
            >= if has_source { MERGE_STALL_TIMEOUT } else { MERGE_UNREACHABLE_TIMEOUT }
    }

    /// Returns whether a reachable member has writes of an origin of which this node has none.
    pub(crate) fn reaches_merged_keys(&self, replica: &Replica) -> bool {
        self.peers.borrow().ready().any(|(name, peer)| {
            self.is_reachable(replica, name)
                && replica.standing.vector.lacks_origin_of(&peer.sync_state.vector)
        })
    }

    /// Returns whether streamed writes must be ignored, because the first scan fetches them at the configured pace.
    pub(crate) fn awaits_first_scan(&self) -> bool {
        self.is_fetching() && self.state().is_ok_and(|(_, replica)| has_only_own_writes(&replica))
    }

    /// Changes the state as the message of an admitted node requires. `theirs` are the IDs of that node's store.
    pub(crate) async fn note_contact(
        &self,
        header: &MessageHeader,
        ours: &StoreIds,
        theirs: &StoreIds,
    ) -> Result<(), String> {
        if self.env.local.state() == Member && ours == theirs {
            return Ok(());
        }
        let _transition = self.lifecycle.transition.lock().await;
        let (_, replica) = self.state()?;
        let is_newcomer = theirs.current().is_none();
        let merged = ours.union(theirs);
        let is_merge = merged != *ours;
        // Nodes that have all lost their disks may have formed a store of their own before they meet the real one.
        let is_absorbed = merged.current() != ours.current()
            || is_merge && replica.standing == Default::default();
        let has_more = self.may_have_more(header, &replica);
        let unconfirmed = if has_more { Fetching } else { Alone };
        let state = if replica.is_apart { Left } else { self.lifecycle.node_state.get() };
        let next = match state {
            Left | Standalone if !is_newcomer => unconfirmed,
            Left | Standalone | Alone
                if is_newcomer && self.other_names(&replica).next().is_none() =>
            {
                Member
            }
            Member if is_absorbed => {
                self.lifecycle.initial_sync.borrow_mut().restart(self.other_names(&replica));
                unconfirmed
            }
            Unlinked if is_merge => Fetching,
            Alone if has_more => Fetching,
            Seeking if has_more && !replica.standing.vector.covers_all(&header.standing.vector) => {
                Fetching
            }
            state => state,
        };
        let had_store = matches!(state, Member | Standalone)
            || self.env.local.state() == Alone && replica.standing != Default::default();
        if had_store && next != state {
            self.lifecycle.merge_progress_at.set(Some(Instant::now()));
        }
        if has_more && next != Member {
            self.lifecycle.initial_sync.borrow_mut().expect(header);
        }
        if next != self.lifecycle.node_state.get() {
            self.enter(next).await;
        }
        Ok(())
    }

    /// Returns whether a message shows data or third members that are new to this node. The data in later messages of a
    /// member is ordinary replication lag.
    fn may_have_more(&self, header: &MessageHeader, replica: &Replica) -> bool {
        let is_first = self.peers.borrow().get(&header.from).is_none();
        let has_data =
            header.is_returning || !replica.standing.vector.covers_all(&header.standing.vector);
        let mut listed = header.members.iter().flat_map(Members::present);
        is_first && has_data
            || listed.any(|(name, _)| *name != header.from && replica.members.get(name).is_none())
    }

    /// Notes that a member of another store has addressed this node by its name.
    pub(crate) async fn note_foreign_listing(&self, is_older_store: bool) {
        let _transition = self.lifecycle.transition.lock().await;
        let is_replacement = is_older_store
            && self.now_ms().saturating_sub(self.joined_ms.get()) < REPLACEMENT_AGE_MS
            && self.raft_cluster_id.get().is_none();
        let is_unlinked = match self.env.local.state() {
            Alone | Founding | Unrestored => is_replacement || self.may_be_wiped(),
            Member => is_replacement,
            _ => false,
        };
        if is_unlinked && !self.lifecycle.is_declared_standalone.get() {
            self.lifecycle.initial_sync.borrow_mut().restart([].iter());
            self.enter(Unlinked).await;
        }
    }

    /// Prepares the state for [`Step::Leave`], which then changes it to `Left`.
    pub(crate) async fn note_leave(&self) {
        let _transition = self.lifecycle.transition.lock().await;
        self.lifecycle.initial_sync.borrow_mut().restart([].iter());
        self.lifecycle.merge_progress_at.take();
        self.outdated.release();
        match self.lifecycle.node_state.get() {
            Syncing => self.enter(Fetching).await,
            Standalone => self.enter(Member).await,
            _ => {}
        }
    }

    /// Makes this node answer for its own data, although it has left a store or has never reached one.
    pub(crate) async fn declare_standalone(&self) -> Result<(), RequestError> {
        let _transition = self.lifecycle.transition.lock().await;
        if !self.lifecycle.has_started() {
            return Err(not_ready("this node is starting".into()));
        }
        let (name, (_, replica)) = (&self.options.name, self.state().map_err(not_ready)?);
        let has_members = self.other_names(&replica).next().is_some();
        let state = self.lifecycle.node_state.get();
        let awaits_only_seeds =
            matches!(state, Syncing | Fetching) && self.env.local.wait.load().is_only_for_seeds();
        let is_unrestored = self.env.local.state() == Unrestored;
        if has_members
            && !matches!(state, Unlinked | Seeking)
            && !awaits_only_seeds
            && !is_unrestored
        {
            let detail = format!(
                "{name} shares its store with other members; run `conuresh remove {name}` first"
            );
            return Err(RequestError::Refused { detail });
        }
        let state = if has_members { Member } else { Standalone };
        self.commit_step(Step::SetState(state)).await.map_err(not_ready)?;
        self.lifecycle.is_declared_standalone.set(true);
        self.enter(state).await;
        Ok(())
    }

    /// Publishes the nodes that this one should share a store with, but does not.
    pub(crate) async fn publish_join_failures(
        &self,
        failures: Vec<JoinFailure>,
        has_reached_any: bool,
    ) {
        self.lifecycle.initial_sync.borrow_mut().seeds =
            match failures.iter().all(|it| it.was_removed) {
                true => SeedsReached::All,
                false if has_reached_any => SeedsReached::Some,
                false => SeedsReached::None,
            };
        self.env.local.join_failures.store(failures.into());
        self.advance_state().await;
    }

    pub(crate) async fn run_lifecycle(self: Rc<Self>) {
        let (mut peers_changed, mut ask_at) =
            (self.wakeups.peers_changed.subscribe(), Instant::now());
        loop {
            if self.advance_state().await && Instant::now() >= ask_at {
                self.ask_who_has_store().await;
                ask_at = Instant::now() + IDLE_TICK;
                self.advance_state().await;
            }
            let delay = if self.is_fetching() { Duration::ZERO } else { IDLE_TICK };
            self.next_tick(Instant::now() + delay, &mut peers_changed).await;
        }
    }

    /// Ends the initial sync as far as possible. Returns whether only the confirmation of a member is missing.
    pub(crate) async fn advance_state(&self) -> bool {
        if !self.lifecycle.has_started() {
            return false;
        }
        let _transition = self.lifecycle.transition.lock().await;
        let Ok((_, replica)) = self.state() else { return false };
        let state = self.lifecycle.node_state.get();
        // Alongside a Raft cluster, that cluster decides where the node belongs.
        let awaits_operator = state == Unlinked && self.raft_cluster_id.get().is_none();
        if replica.is_apart || matches!(state, Member | Standalone) || awaits_operator {
            self.store_state(state).await;
            self.publish_wait(&replica);
            return false;
        }
        let members = Vec::from_iter(self.other_names(&replica));
        let progress = self.lifecycle.initial_sync.borrow_mut().progress(
            &replica,
            &members,
            &self.peers.borrow(),
        );
        let seeds = self.lifecycle.initial_sync.borrow().seeds;
        let waits_for_seeds = state == Syncing && self.started.elapsed() < SEED_TIMEOUT;
        let has_peer = self.peers.borrow().ready().next().is_some();
        let is_new = state != Alone || self.lifecycle.started_empty.get();
        let next = match (progress, seeds) {
            (Progress::Confirmed, _) => Member,
            _ if state == Fetching && self.has_merge_stalled(&replica) => {
                log::warn!(
                    "fetching the keys of the merged store makes no progress; serving without them \
                     until one of its nodes responds"
                );
                Member
            }
            (Progress::Behind, _) if has_peer => state,
            (Progress::Behind | Progress::MemberSilent, _) => {
                if state == Syncing && !waits_for_seeds { Fetching } else { state }
            }
            (Progress::Complete, _) if seeds == SeedsReached::All || !is_new => {
                if members.is_empty() { Alone } else { Member }
            }
            (Progress::Complete, SeedsReached::Some) if !members.is_empty() => Seeking,
            (Progress::Complete, _) if waits_for_seeds => Syncing,
            (Progress::Complete, SeedsReached::Some) => Seeking,
            (Progress::Complete, _) => Fetching,
        };
        if state == Syncing && next == Member {
            log::info!("initial sync finished; accepting writes");
        } else if state == Syncing && !waits_for_seeds && next != Syncing {
            log::warn!(
                "no seed or member with the store's data responded within {SEED_TIMEOUT:?}; accepting writes, and \
                 fetching the data once one responds"
            );
        }
        self.enter(next).await;
        next != Member && progress != Progress::Behind
    }

    /// Asks the reachable members whether they have the store.
    async fn ask_who_has_store(&self) {
        let Ok((_, replica)) = self.state() else { return };
        let is_ready = |member: &Destination| {
            self.peers.borrow().ready().any(|(name, _)| Some(name) == member.name.as_ref())
        };
        let members = self.other_destinations(&replica).into_iter().filter(is_ready);
        let queries = members.map(async |member| {
            if let Ok((header, report)) = self.ask_for_report(&member, Depth::Periodic).await
                && !report.may_lack_keys
                && !header.is_returning
            {
                self.lifecycle.initial_sync.borrow_mut().confirm(&header);
            }
        });
        join_all(queries).await;
    }
}

/// Returns whether all writes of the node come from its own directory, whose creation time is part of their origins.
fn has_only_own_writes(replica: &Replica) -> bool {
    let is_own = |origin: Origin| origin.joined_ms() == replica.origin.joined_ms();
    replica.before.is_none() && replica.standing.vector.beyond(&Vector::default()).all(is_own)
}
