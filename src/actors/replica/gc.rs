//! Tombstone garbage collection: purges the tombstones that every member has, along with the versions that they
//! replaced.
//!
//! A node records a *cut*: the join (pointwise maximum) of all members' version vectors at one point in time. It waits
//! until every member's version vector *covers* the cut, that is, until every member has all of those writes. It then
//! advances its GC horizon to the cut, without coordination. The other members learn of the new horizon from its
//! messages and adopt it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::Core;
use crate::eventual::step::{MAX_REISSUED, Step};
use crate::eventual::{GcHorizon, HybridTimestamp, Vector, cut};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::replica::Replica;

/// The interval between garbage collection rounds.
const GC_INTERVAL: Duration = Duration::from_secs(10);

impl Core {
    pub(crate) async fn run_gc(self: Rc<Self>) {
        let (mut pending_cut, mut failed) = (None, BTreeSet::new());
        loop {
            sleep(GC_INTERVAL).await;
            self.check_unreachable_members(&mut failed).await;
            if let Err(reason) = self.collect_garbage(&mut pending_cut).await {
                log::debug!("skipped tombstone garbage collection: {reason}");
            }
        }
    }

    /// Runs one round of garbage collection. `pending_cut` holds the cut from an earlier round until every member
    /// covers it.
    async fn collect_garbage(&self, pending_cut: &mut Option<Vector>) -> Result<(), String> {
        let (state, replica) = self.state()?;
        // Propose no new GC horizon (`settled`) during a full resync, when `before` is set.
        if replica.before.is_none()
            && let Some(horizon) = self.next_horizon(&replica, pending_cut)
        {
            let joined = replica.standing.settled.join(&horizon);
            if !purgeable_keys(&state, &joined, 1)?.is_empty() {
                self.commit_step(Step::Settle(horizon)).await?;
            }
        }
        // Purge the tombstones within the horizon, in steps with the same key limit as a reissue.
        loop {
            let (state, replica) = self.state()?;
            let keys = purgeable_keys(&state, &replica.standing.settled, MAX_REISSUED)?;
            if keys.is_empty() {
                return Ok(());
            }
            self.commit_step(Step::Clear { keys }).await?;
        }
    }

    /// Returns the new GC horizon if every member has reported a version vector that covers the cut.
    fn next_horizon(
        &self,
        replica: &Replica,
        pending_cut: &mut Option<Vector>,
    ) -> Option<GcHorizon> {
        let peers = self.peers.borrow();
        let others = self.other_destinations(replica);
        let reported = others.iter().map(|to| peers.get(to.name.as_deref()?));
        let reported: Vec<_> = match planted(PlantedBug::SettledWithoutAll) {
            true => reported.flatten().filter(|peer| peer.is_responsive).collect(),
            false => reported.collect::<Option<_>>()?,
        };
        if reported.iter().any(|peer| peer.is_resyncing) {
            return None;
        }
        let own = &replica.standing.vector;
        let vectors = || reported.iter().map(|peer| &peer.sync_state.vector).chain([own]);
        let cut = cut(pending_cut.as_ref(), vectors());
        if !vectors().all(|vector| vector.covers_all(&cut)) {
            *pending_cut = Some(cut);
            return None;
        }
        *pending_cut = None;
        let slowest_ms = reported.iter().map(|peer| peer.clock_ms).fold(self.now_ms(), u64::min);
        Some(GcHorizon { vector: cut, time: HybridTimestamp::at_ms(slowest_ms) })
    }
}

fn purgeable_keys(
    state: &KvSnapshot,
    horizon: &GcHorizon,
    limit: usize,
) -> Result<Vec<crate::types::Key>, String> {
    state.purgeable_keys(horizon, limit).map_err(|error| error.to_string())
}
