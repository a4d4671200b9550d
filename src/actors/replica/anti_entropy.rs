//! Anti-entropy and full resync.
//!
//! An anti-entropy scan goes through all keys of a member and fetches the versions that streaming did not deliver. A
//! node that has missed purged tombstones uses the same scan for a full resync, which compares every key.
//!
//! If the member becomes unavailable, the scan resumes from the same key at any other member. The version vector
//! advances only when the scan is complete. A scan proceeds in key order, not in revision order, so midway this node
//! may have neither a given write nor the later write that replaced it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::chunk_size::ChunkSizer;
use super::outgoing::Destination;
use super::peers::Peer;
use super::wire::{SyncReplyBody, SyncRequestBody};
use super::{Core, IDLE_TICK};
use crate::eventual::step::{Coverage, ReplicatedRecord, Step};
use crate::eventual::{GcHorizon, Origin, SyncState, Vector};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::replica::Replica;
use crate::types::Key;

/// The time to wait for streaming to deliver missing writes before a scan fetches them.
const STREAM_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The time after which a full resync is abandoned if every other member is unreachable or in a full resync itself.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// If a scan fetched fewer versions than this, the next one is delayed by 20 times its duration.
const MIN_PRODUCTIVE_VERSIONS: usize = 1_000;

/// The maximum number of keys from each of the two nodes that one log entry compares.
const MAX_KEYS_PER_STEP: usize = 2_000;

/// A scan in progress.
#[derive(Default)]
struct Scan {
    after: Option<Key>,
    /// The pointwise minimum of the version vectors in all responses so far.
    min_vector: Option<Vector>,
    /// The GC horizon in the first response.
    horizon: GcHorizon,
    /// Set if the peer omitted a value that it assumed this node had, but this node lacks it. The retry of that chunk
    /// requests all values.
    needs_all_values: bool,
    /// Set if values were skipped because the disk was full. The scan then does not advance the version vector.
    has_skipped_values: bool,
    count: usize,
}

/// A member's version vector that includes writes which this node is missing, and the time since which this node has
/// been waiting for them.
type MissingWrites = Option<(Vector, Instant)>;

impl Core {
    pub(crate) async fn run_anti_entropy(self: Rc<Self>) {
        let (mut scan, mut missing): (Option<Scan>, MissingWrites) = (None, None);
        let mut peer_found_at = Instant::now();
        let mut next_scan_at = Instant::now();
        let (mut was_resyncing, mut was_full) = (false, false);
        let (mut next, mut peers_changed) =
            (Instant::now(), self.wakeups.peers_changed.subscribe());
        loop {
            self.next_tick(next, &mut peers_changed).await;
            next = Instant::now();
            let Ok((_, replica)) = self.state() else { continue };
            // `before` is the version vector from before a full resync, and is set only during one.
            let is_resyncing = replica.before.is_some();
            if is_resyncing != was_resyncing {
                (scan, was_resyncing) = (None, is_resyncing);
            }
            if std::mem::replace(&mut was_full, self.is_disk_full()) && !was_full {
                next_scan_at = Instant::now();
            }
            let to = match is_resyncing {
                true => self.random_peer(&replica, |_| true),
                false => self.peer_to_scan(&replica, &mut missing),
            };
            let Some(to) = to else {
                if is_resyncing && peer_found_at.elapsed() >= RESYNC_TIMEOUT {
                    log::warn!(
                        "abandoning the full resync: no member is available to compare with; continuing with the local data"
                    );
                    self.try_commit_step(Step::GiveUp).await;
                }
                if !is_resyncing && missing.is_none() && !self.is_fetching() {
                    next += IDLE_TICK;
                }
                continue;
            };
            peer_found_at = Instant::now();
            if self.outdated.are_held() {
                continue;
            }
            // The backoff can be longer than the time for which a merge waits for progress.
            let is_awaited = !was_full && self.is_merging() && self.reaches_merged_keys(&replica);
            if Instant::now() < next_scan_at && !is_resyncing && !is_awaited {
                continue;
            }
            let started = Instant::now();
            let current_scan = scan.get_or_insert_default();
            self.env.metrics.replica_walks.inc();
            match self.continue_scan(&to, current_scan, is_resyncing).await {
                Ok(()) if current_scan.has_skipped_values => {
                    let delay = (20 * started.elapsed()).max(STREAM_GRACE_PERIOD);
                    next_scan_at = Instant::now() + delay.min(self.options.walk_pause);
                    (scan, was_full) = (None, true);
                }
                Ok(()) => {
                    self.note_caught_up();
                    self.advance_state().await;
                    let (count, elapsed) = (current_scan.count, started.elapsed());
                    log::info!(
                        "anti-entropy scan of {} finished: fetched {count} versions",
                        to.address
                    );
                    let delay =
                        if count < MIN_PRODUCTIVE_VERSIONS { 20 * elapsed } else { Duration::ZERO };
                    next_scan_at = Instant::now() + delay.min(self.options.walk_pause);
                    (scan, missing) = (None, None);
                }
                Err(reason) => {
                    log::debug!("anti-entropy scan of {} interrupted: {reason}", to.address);
                    sleep(STREAM_GRACE_PERIOD / 10).await;
                }
            }
        }
    }

    /// Returns a random member whose sync state satisfies `is_eligible`, among those that are reachable and not in a
    /// full resync.
    pub(crate) fn random_peer(
        &self,
        replica: &Replica,
        is_eligible: impl Fn(&SyncState) -> bool,
    ) -> Option<Destination> {
        let peers = self.peers.borrow();
        let eligible = peers.ready().filter(|(_, peer)| is_eligible(&peer.sync_state));
        let eligible: Vec<&String> = eligible.map(|(name, _)| name).collect();
        let chosen = self.env.random.below(eligible.len() as u64) as usize;
        let name = *eligible.get(chosen)?;
        Some(Destination::member(name, &replica.members.get(name)?.address))
    }

    /// Returns the member to scan, if writes have been missing for `STREAM_GRACE_PERIOD` or are needed urgently.
    fn peer_to_scan(&self, replica: &Replica, missing: &mut MissingWrites) -> Option<Destination> {
        let vector = &replica.standing.vector;
        if missing.as_ref().is_some_and(|(wanted, _)| vector.covers_all(wanted)) {
            *missing = None;
            self.note_caught_up();
        }
        let ahead =
            self.peers.borrow().ahead_of(vector).next().map(|(_, it)| it.sync_state.vector.clone());
        if ahead.is_none() {
            self.note_caught_up();
        }
        let (wanted, since) = match missing {
            Some(missing) => missing,
            None => missing.insert((ahead?, Instant::now())),
        };
        let is_urgent = self.is_fetching()
            || wanted.beyond(vector).any(|origin| self.has_origin_stopped(replica, origin));
        if since.elapsed() < STREAM_GRACE_PERIOD && !is_urgent {
            return None;
        }
        let horizon = &replica.standing.settled;
        // After a merge, clients wait for the keys of the other store, and not for those of the earlier members.
        let has_merged_keys = |peer_state: &SyncState| {
            vector.lacks_origin_of(&peer_state.vector) && peer_state.settled == *horizon
        };
        let source = self.is_merging().then(|| self.random_peer(replica, has_merged_keys));
        let found = source.flatten().or_else(|| {
            self.random_peer(replica, |peer_state| {
                peer_state.vector.covers_all(wanted) && peer_state.settled == *horizon
            })
        });
        found.or_else(|| {
            self.random_peer(replica, |peer_state| !vector.covers_all(&peer_state.vector))
        })
    }

    /// Returns whether `origin` appears to have stopped, so that its writes will not be streamed: every other member is
    /// reachable and last reported a different origin. An origin that has just started may be mistaken for a stopped
    /// one, which only costs a scan.
    fn has_origin_stopped(&self, replica: &Replica, origin: Origin) -> bool {
        let peers = self.peers.borrow();
        let has_other_origin = |peer: &Peer| peer.is_responsive && peer.origin != origin;
        self.other_names(replica).all(|name| peers.get(name).is_some_and(has_other_origin))
    }

    /// Continues a scan until it is complete.
    async fn continue_scan(
        &self,
        to: &Destination,
        scan: &mut Scan,
        is_resyncing: bool,
    ) -> Result<(), String> {
        let mut sizer = ChunkSizer::default();
        loop {
            let (_, replica) = self.state()?;
            if replica.before.is_some() != is_resyncing {
                return Err("this node has started or finished a full resync".into());
            }
            let covered_before_resync = replica.before.clone().map(|covered_before_resync| {
                if scan.needs_all_values { Vector::default() } else { covered_before_resync }
            });
            let (requested_at, max_bytes) = (Instant::now(), sizer.bytes(self.options.piece_bytes));
            let body = SyncRequestBody::Walk {
                after: scan.after.clone(),
                before: covered_before_resync,
                most_bytes: max_bytes,
            };
            let reply = self.send_request(to, body).await?;
            let SyncReplyBody::Piece { mut records, to: end } = reply.told else {
                return Err("the peer cannot serve a scan now".into());
            };
            if end.is_some() && !scan.has_skipped_values {
                self.note_fetch_progress(&reply.head.standing.vector);
            }
            let peer_state = reply.head.standing;
            let min_vector = scan
                .min_vector
                .as_ref()
                .map_or_else(|| peer_state.vector.clone(), |it| it.meet(&peer_state.vector));
            let bytes: usize = records.iter().map(ReplicatedRecord::payload_bytes).sum();
            let count = records.len();
            if is_resyncing {
                self.apply_resync_chunk(peer_state, scan, &min_vector, records, &end).await?;
            } else {
                // Such a scan will be repeated, and should not log the same tombstones each time.
                if scan.has_skipped_values && self.is_disk_full() {
                    self.keep_only_deletes(&mut records);
                } else {
                    scan.has_skipped_values |= self.skip_values_if_full(&mut records);
                }
                let is_complete = end.is_none() && !scan.has_skipped_values;
                let coverage = match is_complete || planted(PlantedBug::WalkEndsEarly) {
                    true => Coverage::Walk(min_vector.clone()),
                    false => Coverage::Same,
                };
                let is_needed = !records.is_empty() || !scan.has_skipped_values;
                let step = self.merge_step(peer_state, records, coverage);
                // The merge takes effect (`is_done`) only if both nodes have the same GC horizon.
                if is_needed && !self.commit_step(step).await?.is_done {
                    return Err("the GC horizons of the two nodes differ".into());
                }
            }
            scan.count += count;
            (scan.after, scan.min_vector, scan.needs_all_values) = (end, Some(min_vector), false);
            if scan.after.is_none() {
                return Ok(());
            }
            sizer.record_latency(requested_at.elapsed());
            if bytes > max_bytes / 2 {
                let (serving, syncing) = self.options.piece_pause;
                let delay = if self.env.local.is_syncing() { syncing } else { serving };
                sleep(delay.mul_f64(max_bytes as f64 / self.options.piece_bytes as f64)).await;
            }
        }
    }

    /// Applies one chunk of a full resync, split into steps of bounded size.
    async fn apply_resync_chunk(
        &self,
        peer_state: SyncState,
        scan: &mut Scan,
        min_vector: &Vector,
        records: Vec<ReplicatedRecord>,
        end: &Option<Key>,
    ) -> Result<(), String> {
        if scan.min_vector.is_none() {
            scan.horizon = peer_state.settled.clone();
        }
        let (first_horizon, current_horizon) = (&scan.horizon, &peer_state.settled);
        if !current_horizon.vector.covers_all(&first_horizon.vector)
            || current_horizon.time < first_horizon.time
        {
            return Err("the peer's GC horizon is older than that of the previous peer".into());
        }
        let (mut records, mut after) = (VecDeque::from(records), scan.after.clone());
        loop {
            let (state, _) = self.state()?;
            // End the step at the key where either node reaches `MAX_KEYS_PER_STEP` keys.
            let own =
                state.split(&after, end, MAX_KEYS_PER_STEP).map_err(|error| error.to_string())?;
            let theirs = records.get(MAX_KEYS_PER_STEP - 1).map(|record| record.key.clone());
            let to = own.into_iter().chain(theirs).min().or_else(|| end.clone());
            let is_in_step =
                |record: &ReplicatedRecord| to.as_ref().is_none_or(|to| record.key <= *to);
            let count = records.iter().take_while(|record| is_in_step(record)).count();
            let step_records: Vec<ReplicatedRecord> = records.drain(..count).collect();
            self.check_outdated_writes((&after, &to), &peer_state, &step_records)?;
            let is_last = to == *end;
            let sync_state =
                SyncState { vector: min_vector.clone(), settled: scan.horizon.clone() };
            let step = Step::Compare {
                there: peer_state.vector.clone(),
                after,
                to: to.clone(),
                records: step_records,
                end: (is_last && end.is_none()).then_some(sync_state),
            };
            if !self.commit_step(step).await?.is_done {
                scan.needs_all_values = true;
                return Err("the peer omitted a value that this node does not have".into());
            }
            if is_last {
                return Ok(());
            }
            after = to;
        }
    }
}
