//! Simulation of postponed checkpoints, and of checkpoints that are synced in chunks.
//!
//! A real node postpones a checkpoint while a load dirties many pages, and syncs a large checkpoint in
//! parts. [`Knobs`] scale both thresholds down to the size of a simulated load, so that both mechanisms run under
//! all faults and checks. In addition, a postponed checkpoint must be taken once the load has stopped, or nothing would
//! bound the log.

use std::time::Duration;

use conure_harness::incompressible;
use tokio::time::{Instant, sleep};

use super::client;
use super::features::{Feature, Features};
use super::operator::Operator;
use super::timeline::Timeline;
use super::world::World;
use conure_node::actors::raft::context::{RaftTiming, USUAL_CHECKPOINT_BYTES};
use conure_storage::knobs::{self, Knobs};
use conure_storage::storage::disk::VolumeLimits;
use conuredb::env::Random;

/// The number of puts in the final burst. Each writes a tenth of the log bytes after which a checkpoint is normally
/// due.
const BURST_PUTS: usize = 14;

/// The time within which a postponed checkpoint must be taken. A node checks twice a second whether one is due.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3);

/// Chooses the checkpoint knobs of a run. Checkpoints that may be postponed are normally due every 4 to 16 KiB of log.
/// Chunks have 8 to 32 KiB.
pub fn choose_knobs(features: Features, random: &dyn Random) -> Knobs {
    let (shift, chunk_bytes) = (12 + random.below(3) as u32, 8_192 << random.below(3));
    let checkpoint_shift = if features.has(Feature::PostponedCheckpoints) { shift } else { 0 };
    let checkpoint_chunk_bytes = features.has(Feature::ChunkedCheckpoints).then_some(chunk_bytes);
    Knobs { checkpoint_shift, checkpoint_chunk_bytes, ..Knobs::default() }
}

/// Puts all nodes on volumes with cold caches and a limit on requests, and lets their small stores allocate by region. In half of
/// the runs, the stores count as larger than memory.
pub fn use_cloud_volumes(world: &World, random: &dyn Random) {
    let mut limits = VolumeLimits::default();
    limits.requests_per_second = 200 << random.below(5);
    limits.cache_bytes *= random.below(2);
    knobs::change(|knobs| knobs.extra_slack_pages = 64 << random.below(3));
    world.use_volumes(limits);
}

/// Switches a node to the automatic checkpoint threshold if this run postpones checkpoints.
pub fn adjust_timing(timing: RaftTiming) -> RaftTiming {
    if !is_postponing_enabled() {
        return timing;
    }
    RaftTiming { checkpoint_bytes: 0, checkpoint_entries: 200_000, ..timing }
}

/// Writes a burst of scattered keys to a healthy cluster, and requires a checkpoint from every node afterwards.
pub async fn check_postponed(operator: &Operator, timeline: &Timeline) {
    let (world, names) = (&operator.world, operator.names());
    let last_applied = |name| world.state(name)?.applied().map(|id| id.index);
    let before = names.iter().filter_map(|name| last_applied(name)).max();
    let Some(before) = before.filter(|_| is_postponing_enabled()) else { return };
    let value =
        incompressible(0, (USUAL_CHECKPOINT_BYTES >> knobs::get().checkpoint_shift) as usize / 10);
    for _ in 0..BURST_PUTS {
        let changes = timeline.changes();
        let sample = changes.get(world.random.below(changes.len().max(1) as u64) as usize);
        let key = sample.map_or("burst".to_owned(), |change| format!("{}/burst", change.key));
        if client::put(world, &names[0], &key, &value, None).await.is_err() {
            return;
        }
    }
    let mut deadline = Instant::now() + CHECKPOINT_TIMEOUT;
    // Skip corrupted nodes: these writes may be the first to touch their corrupted data.
    for name in names.iter().filter(|name| !operator.is_corrupted(name)) {
        while world.resource_usage(name).is_some_and(|load| load.checkpoint_index <= before) {
            if Instant::now() >= deadline {
                let problem = format!("{name} did not take a postponed checkpoint after the load");
                return operator.findings.violation(world, problem);
            }
            let purged = || world.log_state(name).and_then(|state| state.purged);
            let purged_before = purged();
            sleep(Duration::from_millis(100)).await;
            // The threshold for a load is scaled down so far that the record of a purge can reach it.
            if purged() != purged_before {
                deadline = Instant::now() + CHECKPOINT_TIMEOUT;
            }
        }
    }
}

fn is_postponing_enabled() -> bool {
    knobs::get().checkpoint_shift > 0
}
