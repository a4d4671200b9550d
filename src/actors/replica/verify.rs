//! Periodic checks for problems that normal replication cannot repair.
//!
//! Orphaned versions, whose writer is permanently gone, are reissued. Range checksums are compared with another member
//! to find and repair divergence caused by a bug or disk corruption.
//!
//! Both checks read the whole store. They do so at a limited rate, from a new state for each chunk, and a large store is checked
//! less often. A check that a write, an outage or a restart interrupts continues in the next round.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::chunk_size::small_chunk_bytes;
use super::outgoing::{Destination, SendOptions};
use super::wire::{SyncReply, SyncReplyBody, SyncRequestBody};
use super::{Core, VERSIONS_PER_YIELD};
use crate::actors::raft::blocking::read_from_disk;
use crate::eventual::step::{Coverage, MAX_REISSUED, ReplicatedRecord, Step};
use crate::eventual::{Dot, Stamp, Vector};
use crate::metrics::TaskKind;
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::replica::{KEYS_PER_CHECKSUM, Limits, RangeChecksum, Replica, ScanChunk};
use crate::storage::verify::position::{KeyCursor, ReplicaChecks};
use crate::types::Key;

/// The delay before a differing range is checked again, since a write may have been in flight.
const RECHECK_DELAY: Duration = Duration::from_secs(5);

/// The maximum number of checksums in one request. Each covers up to 4,096 keys. The limit bounds how long other tasks
/// on this thread wait, on both nodes.
const MAX_CHECKSUMS: usize = 32;

/// The rate at which the checks read the store, which is the default of the scrub.
const BYTES_PER_SECOND: f64 = (4 << 20) as f64;

/// The fewest keys in a chunk of the search, which does not read large values.
const MIN_CHUNK_KEYS: usize = 1_000;

/// The size of a record in a store that has no totals yet.
const GUESSED_RECORD_BYTES: u64 = 1_000;

/// After a round that has left nothing to do, the pause is at least this many times as long as its reading took, up to `MAX_REST`.
const REST_FACTOR: u32 = 9;
const MAX_REST: Duration = Duration::from_hours(24);

/// The progress is saved this many times during a check, but within these intervals.
const SAVES_PER_CHECK: u32 = 20;
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SAVE_INTERVAL: Duration = Duration::from_mins(1);

/// The progress of the checks, and its copy on the disk.
struct Progress {
    current: ReplicaChecks,
    saved: ReplicaChecks,
    saved_at: Instant,
}

impl Core {
    pub(crate) async fn run_verification(self: Rc<Self>) {
        let saved = ReplicaChecks::load(&*self.env.disk).unwrap_or_default();
        let mut progress = Progress { current: saved.clone(), saved, saved_at: Instant::now() };
        let (mut orphans, mut next_search) = (BTreeSet::new(), Instant::now());
        let mut is_comparison_due = progress.current.is_comparing;
        loop {
            sleep(self.options.proof_pause).await;
            progress.saved_at = Instant::now();
            if !progress.current.is_comparing && Instant::now() >= next_search {
                match self.reissue_orphans(&mut orphans, &mut progress).await {
                    Ok(()) if orphans.is_empty() => next_search = Instant::now() + self.rest(),
                    Ok(()) => {}
                    Err(reason) => {
                        log::debug!("skipped the search for orphaned versions: {reason}")
                    }
                }
                is_comparison_due = true;
            }
            if is_comparison_due {
                progress.current.is_comparing = true;
                match self.compare_with_random_peer(&mut progress).await {
                    Ok(()) => is_comparison_due = false,
                    Err(reason) => log::debug!("skipped the checksum comparison: {reason}"),
                }
                progress.current.is_comparing = false;
            }
            self.save(&mut progress).await;
        }
    }

    /// Returns the time from the end of a search that has found nothing to the next: that of the comparison, and the pause.
    fn rest(&self) -> Duration {
        let reading = self.reading_time(1.0);
        reading + (2 * REST_FACTOR * reading).min(MAX_REST)
    }

    /// Returns the time that the checks take to read a fraction of the store.
    fn reading_time(&self, fraction: f64) -> Duration {
        let Ok((state, _)) = self.state() else { return Duration::ZERO };
        let guess = state.records_and_tombstones() * GUESSED_RECORD_BYTES;
        let store_bytes =
            state.data_size().ok().flatten().map_or(guess, |size| size.stored_bytes) as f64;
        Duration::from_secs_f64(fraction.min(1.0) * store_bytes / BYTES_PER_SECOND)
    }

    /// Returns the number of keys that the checks read in a second, and thus in one chunk.
    fn keys_per_second(&self) -> usize {
        let keys = self.env.reader.snapshot().records_and_tombstones().max(1);
        (keys as f64 / self.reading_time(1.0).as_secs_f64()) as usize
    }

    /// Waits as long as the rate demands after `keys` of the `total` keys, and saves the progress if that is due.
    async fn pace(&self, progress: &mut Progress, keys: usize, total: u64) {
        let interval = self.reading_time(1.0) / SAVES_PER_CHECK;
        if progress.saved_at.elapsed() >= interval.clamp(MIN_SAVE_INTERVAL, MAX_SAVE_INTERVAL) {
            self.save(progress).await;
        }
        sleep(self.reading_time(keys as f64 / total.max(1) as f64)).await;
    }

    async fn save(&self, progress: &mut Progress) {
        if progress.current == progress.saved {
            return;
        }
        let disk = self.env.disk.clone();
        let (checks, may_block) =
            (progress.current.clone(), self.env.reader.snapshot().may_block());
        match read_from_disk(may_block, move || checks.save(&*disk)).await {
            Ok(()) => progress.saved = progress.current.clone(),
            Err(error) => {
                log::debug!("failed to save the position of the periodic checks: {error}")
            }
        }
        progress.saved_at = Instant::now();
    }

    /// Reissues orphaned versions: stored versions that are covered by no member's version vector, not even this
    /// node's, in two consecutive rounds. No other node will deliver them, so this node replicates them under dots of
    /// its own.
    async fn reissue_orphans(
        &self,
        previous_orphans: &mut BTreeSet<(Key, Dot)>,
        progress: &mut Progress,
    ) -> Result<(), String> {
        let (done, now) = (progress.current.search.keys, Instant::now().into_std());
        let task = self.env.metrics.begin_task(TaskKind::OrphanSearch, done, now);
        let chunk_keys = self.keys_per_second().clamp(MIN_CHUNK_KEYS, VERSIONS_PER_YIELD);
        let limits = Limits { looked_at: chunk_keys, ..self.chunk_limits() };
        let mut found = BTreeSet::new();
        loop {
            let cursor = &mut progress.current.search;
            let (state, replica) = self.state()?;
            let vector = self.joined_vector(&replica)?;
            let chunk = state.uncached().uncovered_versions_without_values(
                &replica,
                &cursor.after,
                &vector,
                limits,
            );
            let ScanChunk { records, to } = chunk.map_err(|error| error.to_string())?;
            found.extend(records.into_iter().map(|it| (it.key, it.stamp.dot())));
            if to.is_none() || found.len() >= MAX_REISSUED {
                *cursor = KeyCursor::default();
                break;
            }
            let total = state.records_and_tombstones();
            drop(state);
            (cursor.after, cursor.keys) = (to, cursor.keys + chunk_keys as u64);
            task.set(cursor.keys, total);
            self.pace(progress, chunk_keys, total).await;
        }
        let versions = found.intersection(previous_orphans).take(MAX_REISSUED).cloned();
        let versions: Vec<(Key, Dot)> = versions.collect();
        *previous_orphans = found;
        if !versions.is_empty() {
            log::info!("reissuing {} orphaned versions whose writer is gone", versions.len());
            self.commit_step(Step::TellAnew { versions }).await?;
        }
        Ok(())
    }

    /// Returns the join of the version vectors of all members.
    fn joined_vector(&self, replica: &Replica) -> Result<Vector, String> {
        let mut joined = replica.standing.vector.clone();
        for destination in self.other_destinations(replica) {
            let peers = self.peers.borrow();
            let peer = destination.name.as_ref().and_then(|name| peers.get(name));
            joined =
                joined.join(&peer.ok_or("a member has sent no message yet")?.sync_state.vector);
        }
        Ok(joined)
    }

    /// Compares range checksums with a random member in the same sync state, from its cursor on, and repairs differences.
    async fn compare_with_random_peer(&self, progress: &mut Progress) -> Result<(), String> {
        let (_, replica) = self.state()?;
        let Some(peer) = self.random_peer(&replica, |peer_state| *peer_state == replica.standing)
        else {
            return Err("no member is in the same sync state".into());
        };
        let task = self.env.metrics.begin_task(
            TaskKind::ReplicaComparison,
            progress.current.comparison.keys,
            Instant::now().into_std(),
        );
        loop {
            let cursor = &mut progress.current.comparison;
            let (state, replica) = self.state()?;
            let count = (self.keys_per_second() / KEYS_PER_CHECKSUM).clamp(1, MAX_CHECKSUMS);
            let checksums = state.uncached().range_checksums(&replica, &cursor.after, count);
            let checksums = checksums.map_err(|error| error.to_string())?;
            let total = state.records_and_tombstones();
            drop(state);
            let differing = self.differing_ranges(&peer, &cursor.after, &checksums).await?;
            for number in differing {
                let from =
                    number.checked_sub(1).map_or(&cursor.after, |before| &checksums[before].to);
                sleep(RECHECK_DELAY).await;
                self.recheck_range(&peer, from, &checksums[number].to).await?;
            }
            cursor.after = checksums.last().and_then(|checksum| checksum.to.clone());
            if cursor.after.is_none() {
                cursor.keys = 0;
                return Ok(());
            }
            let keys = checksums.len() * KEYS_PER_CHECKSUM;
            cursor.keys += keys as u64;
            task.set(cursor.keys, total);
            self.pace(progress, keys, total).await;
        }
    }

    async fn differing_ranges(
        &self,
        peer: &Destination,
        after: &Option<Key>,
        checksums: &[RangeChecksum],
    ) -> Result<Vec<usize>, String> {
        let body = SyncRequestBody::Compare { after: after.clone(), sums: checksums.to_vec() };
        match self.send_request(peer, body).await?.told {
            SyncReplyBody::Differ(differing) => Ok(differing
                .into_iter()
                .map(|it| it as usize)
                .filter(|it| *it < checksums.len())
                .collect()),
            _ => Err("the peer cannot compare checksums now".into()),
        }
    }

    /// Checks a range again, and repairs it chunk by chunk if it still differs.
    async fn recheck_range(
        &self,
        peer: &Destination,
        after: &Option<Key>,
        end: &Option<Key>,
    ) -> Result<(), String> {
        let (state, replica) = self.state()?;
        let checksum =
            state.range_checksum(&replica, after, end).map_err(|error| error.to_string())?;
        if self
            .differing_ranges(peer, after, &[RangeChecksum { to: end.clone(), sum: checksum }])
            .await?
            .is_empty()
        {
            return Ok(());
        }
        let mut after = after.clone();
        loop {
            after = self.repair_chunk(peer, after, end).await?;
            if after == *end {
                return Ok(());
            }
        }
    }

    /// Compares one chunk of stamps with a node in the same sync state, and repairs the keys that differ. Returns the
    /// last key processed.
    async fn repair_chunk(
        &self,
        peer: &Destination,
        after: Option<Key>,
        end: &Option<Key>,
    ) -> Result<Option<Key>, String> {
        let (state, replica) = self.state()?;
        let vector = &replica.standing.vector;
        let max_bytes = small_chunk_bytes(self.options.piece_bytes);
        let body = SyncRequestBody::Walk {
            after: after.clone(),
            before: Some(vector.clone()),
            most_bytes: max_bytes,
        };
        let (mut theirs, end) = match self.send_request(peer, body).await? {
            SyncReply { head: header, told: SyncReplyBody::Piece { records, to: chunk_end } }
                if header.standing == replica.standing =>
            {
                (
                    records,
                    chunk_end.filter(|chunk_end| is_up_to(chunk_end, end)).or_else(|| end.clone()),
                )
            }
            _ => return Ok(end.clone()),
        };
        let ours =
            state.all_versions_between(&replica, (&after, &end), vector, self.chunk_limits());
        let ScanChunk { records: ours, to: chunk_end } = ours.map_err(|error| error.to_string())?;
        let end = chunk_end.or(end);
        theirs.retain(|record| is_up_to(&record.key, &end));
        let differing = divergent_keys(after, [&ours, &theirs], vector);
        if let Some((_, first)) = differing.first() {
            self.env.metrics.replica_differences.inc_by(differing.len() as u64);
            log::error!(
                "replica divergence: this node and {} unexpectedly differ in {} keys, including \"{first}\". \
                 The cause is a bug or disk corruption; both nodes keep the greater version of each key",
                peer.address,
                differing.len()
            );
        }
        for (before, key) in differing {
            self.exchange_versions(peer, before, Some(key)).await?;
        }
        Ok(end)
    }

    /// Exchanges the versions in `(after, to]` with another node. Both keep the greater version of each key.
    async fn exchange_versions(
        &self,
        peer: &Destination,
        after: Option<Key>,
        to: Option<Key>,
    ) -> Result<(), String> {
        let (state, replica) = self.state()?;
        let records = self.versions_between(&state, &replica, &after, &to)?;
        let body = SyncRequestBody::Mend { after, to, records };
        let SyncReply { head: header, told: reply } =
            self.send_with_state(&replica, peer, body, &SendOptions::default()).await?;
        let SyncReplyBody::Piece { records, .. } = reply else {
            return Err("the peer cannot repair the range now".into());
        };
        self.commit_step(self.merge_step(header.standing, records, Coverage::Same)).await.map(drop)
    }

    /// Returns at most one chunk of the versions in `(after, to]`.
    pub(crate) fn versions_between(
        &self,
        state: &KvSnapshot,
        replica: &Replica,
        after: &Option<Key>,
        to: &Option<Key>,
    ) -> Result<Vec<ReplicatedRecord>, String> {
        let found = state.all_versions_between(
            replica,
            (after, to),
            &Vector::default(),
            self.chunk_limits(),
        );
        found.map(|found| found.records).map_err(|error| error.to_string())
    }
}

fn is_up_to(key: &Key, end: &Option<Key>) -> bool {
    end.as_ref().is_none_or(|end| key <= end)
}

/// Returns the keys whose versions differ between two nodes although their common version vector covers them. Each is
/// paired with the preceding key.
///
/// A version that the vector does not cover is not a sign of corruption: an anti-entropy scan merges versions before it
/// advances the vector, and may be interrupted.
fn divergent_keys(
    mut before: Option<Key>,
    sides: [&[ReplicatedRecord]; 2],
    vector: &Vector,
) -> Vec<(Option<Key>, Key)> {
    let mut pairs: BTreeMap<&Key, [Option<&Stamp>; 2]> = BTreeMap::new();
    for (side, records) in sides.into_iter().enumerate() {
        for ReplicatedRecord { key, stamp, .. } in records {
            pairs.entry(key).or_default()[side] = Some(stamp);
        }
    }
    let differs = |(key, pair): (&Key, [Option<&Stamp>; 2])| {
        let before = before.replace(key.clone());
        let [ours, theirs] = pair.map(|stamp| stamp.map(|stamp| (stamp.time, stamp.name)));
        let are_covered = pair.iter().flatten().all(|stamp| vector.covers(stamp.dot()));
        (ours != theirs && are_covered).then(|| (before, key.clone()))
    };
    pairs.into_iter().filter_map(differs).collect()
}
