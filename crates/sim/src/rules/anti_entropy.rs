//! Anti-entropy scans, and the full resync of a node that has missed tombstones.

use conure_storage::eventual::step::{Coverage, Step};
use conure_storage::eventual::{
    GcHorizon, HybridTimestamp, ResyncAction, SyncState, Vector, resync_action,
};

use super::disk::{KEYS, Record, Writes};
use super::store::{self, receive_step, to_replicated_all, to_replicated_omitting};
use super::{Body, BrokenRule, Header, Scan, World};

/// A received chunk of a scan.
pub(super) struct ScanChunk {
    pub scan_id: u32,
    pub from: usize,
    pub to: usize,
    pub records: Vec<(usize, Record)>,
    pub omit_values: Vector,
    pub known: [Writes; KEYS],
}

impl World {
    /// Starts or continues node `n`'s scan of member `to`, if that member has versions which `n` is missing.
    pub(super) fn scan(&mut self, n: usize, to: usize) {
        let node = &self.nodes[n];
        let Some(peer) = &node.last_headers[to] else { return };
        let is_resyncing = node.disk.resync_vector.is_some();
        let has_all = node.disk.sync_state.vector.covers_all(&peer.sync_state.vector);
        if peer.is_resyncing || !is_resyncing && node.scan.is_none() && has_all {
            return;
        }
        if self.nodes[n].scan.is_none() || self.below(8) == 0 {
            self.scan_count += 1;
            let (vector, gc_horizon) = (None, GcHorizon::default());
            let id = self.scan_count;
            self.nodes[n].scan =
                Some(Scan { id, next: 0, vector, gc_horizon, needs_all_values: false });
        }
        let node = &self.nodes[n];
        if let Some(Scan { id, next, needs_all_values, .. }) = node.scan {
            let resync_vector = node.disk.resync_vector.clone();
            let resync_vector = resync_vector
                .map(|before| if needs_all_values { Vector::default() } else { before });
            self.send(n, to, Body::ScanRequest { scan_id: id, from: next, resync_vector });
        }
    }

    pub(super) fn receive_chunk(&mut self, n: usize, header: &Header, chunk: ScanChunk) {
        let ScanChunk { to, records, omit_values, known, .. } = chunk;
        let Some(mut scan) = self.nodes[n].scan.clone() else { return };
        if scan.id != chunk.scan_id || scan.next != chunk.from || header.is_resyncing {
            return;
        }
        let resync_vector = self.nodes[n].disk.resync_vector.clone();
        if let Some(resync_vector) = &resync_vector {
            // `settled` is the GC horizon.
            let gc_horizon = &header.sync_state.settled;
            if scan.vector.is_none() {
                scan.gc_horizon = gc_horizon.clone();
            }
            // A response from a member with an older GC horizon would resurrect purged data.
            if !gc_horizon.vector.covers_all(&scan.gc_horizon.vector)
                || gc_horizon.time < scan.gc_horizon.time
            {
                return;
            }
            for (key, known) in known.into_iter().enumerate().take(to).skip(chunk.from) {
                let theirs = records
                    .iter()
                    .find(|(record_key, _)| *record_key == key)
                    .map(|(_, record)| *record);
                let peer_vector = &header.sync_state.vector;
                let needs_value = theirs.is_some_and(|it| {
                    self.needs_value(n, key, it, peer_vector, resync_vector, &omit_values)
                });
                if !needs_value {
                    self.resync_key(n, key, theirs, peer_vector, resync_vector, known);
                }
                let min_vector = scan
                    .vector
                    .as_ref()
                    .map_or_else(|| peer_vector.clone(), |it| it.meet(peer_vector));
                let end = SyncState { vector: min_vector, settled: scan.gc_horizon.clone() };
                // `Compare` applies one chunk of a full resync; `there` is the peer's version vector.
                let step = Step::Compare {
                    there: peer_vector.clone(),
                    after: store::key_before(key),
                    to: store::chunk_end(key + 1),
                    records: to_replicated_omitting(
                        &theirs.map(|record| (key, record)).into_iter().collect::<Vec<_>>(),
                        &omit_values,
                    ),
                    end: (key + 1 == KEYS).then_some(end),
                };
                self.with_store(n, |store| store.apply_step(step));
                if needs_value {
                    self.nodes[n].scan = Some(Scan { needs_all_values: true, ..scan });
                    return self.count("omitted value needed");
                }
            }
        } else {
            if !self.is_broken(BrokenRule::SettledNotCarried) && !self.reconcile_horizons(n, header)
            {
                return;
            }
            let peer_vector = &header.sync_state.vector;
            let min_vector =
                scan.vector.as_ref().map_or_else(|| peer_vector.clone(), |it| it.meet(peer_vector));
            let coverage = if to == KEYS { Coverage::Walk(min_vector) } else { Coverage::Same };
            let step = receive_step(&header.sync_state, to_replicated_all(&records), coverage);
            self.with_store(n, |store| store.apply_step(step));
            for (key, record) in records {
                self.nodes[n].disk.merge(self.options, key, record);
            }
        }
        let peer_vector = &header.sync_state.vector;
        let min_vector = scan
            .vector
            .map_or_else(|| peer_vector.clone(), |min_vector| min_vector.meet(peer_vector));
        let (is_done, is_early) = (to == KEYS, self.is_broken(BrokenRule::VectorEarly));
        let disk = &mut self.nodes[n].disk;
        if is_done || is_early {
            disk.sync_state.vector = std::mem::take(&mut disk.sync_state.vector).join(&min_vector);
        }
        if !is_done {
            let vector = Some(min_vector);
            self.nodes[n].scan = Some(Scan { next: to, vector, needs_all_values: false, ..scan });
            return;
        }
        if resync_vector.is_some() {
            disk.advance_horizon(scan.gc_horizon);
            disk.resync_vector = None;
        }
        self.nodes[n].scan = None;
        self.count(if resync_vector.is_some() { "resync finished" } else { "scan finished" });
    }

    /// Returns whether a resyncing node needs a value that the peer omitted because the node's version vector from
    /// before the resync covers it.
    fn needs_value(
        &self,
        n: usize,
        key: usize,
        theirs: Record,
        peer_vector: &Vector,
        resync_vector: &Vector,
        omit_values: &Vector,
    ) -> bool {
        let mine = self.nodes[n].disk.records[key];
        let stamp = mine.map(|it| it.stamp);
        let action =
            resync_action(stamp.as_ref(), Some((&theirs.stamp, false)), peer_vector, resync_vector);
        let is_omitted = !theirs.is_deleted && omit_values.covers(theirs.stamp.dot());
        is_omitted
            && action == ResyncAction::Take
            && mine.is_none_or(|mine| mine.write != theirs.write)
    }

    /// Resyncs one key: adopts the member's version, or reissues a change that only this node has.
    fn resync_key(
        &mut self,
        n: usize,
        key: usize,
        theirs: Option<Record>,
        peer_vector: &Vector,
        resync_vector: &Vector,
        known: Writes,
    ) {
        let (mine, locally_known) =
            (self.nodes[n].disk.records[key], self.nodes[n].disk.known[key]);
        let their_stamp = theirs.as_ref().map(|it| (&it.stamp, it.is_deleted));
        if let (Some(mine), None, true) = (mine, theirs, self.is_broken(BrokenRule::ReturnTakesAll))
        {
            return self.reissue(n, key, mine, mine.stamp.time);
        }
        let action = resync_action(
            mine.map(|it| it.stamp).as_ref(),
            their_stamp,
            peer_vector,
            resync_vector,
        );
        self.trace(|| format!("    node {n} compares key {key}: {action:?} of {mine:?}"));
        match (action, mine, theirs) {
            (ResyncAction::DeleteAnew { .. }, _, Some(_))
                if !self.is_broken(BrokenRule::ReturnForgetsDeletes) =>
            {
                self.nodes[n].disk.known[key] = known | locally_known;
                self.write_over(n, key, theirs, HybridTimestamp::default(), (true, None));
            }
            (ResyncAction::TellAnew { time }, Some(mine), _) => {
                let write = &mut self.writes[mine.write];
                write.is_resurrected = true;
                self.nodes[n].disk.known[key] = known | 1 << mine.write | write.known_writes;
                let uses_current_time = self.is_broken(BrokenRule::ReturnNow);
                let time = if uses_current_time { time.max(self.clock(n)) } else { time };
                self.reissue(n, key, mine, time);
                self.count("reissued");
            }
            _ => {
                // Detect a resurrection: this node had received the peer's version in an unfinished scan and had
                // replaced it with a local change. That change has since been purged, so the peer's version now comes
                // back.
                let is_other = |it: &Record| mine.is_none_or(|mine| mine.write != it.write);
                let resurrected = theirs.filter(|it| {
                    is_other(it)
                        && !resync_vector.covers(it.stamp.dot())
                        && locally_known >> it.write & 1 == 1
                });
                let disk = &mut self.nodes[n].disk;
                (disk.records[key], disk.known[key]) = (theirs, known);
                if let Some(resurrected) = resurrected {
                    self.writes[resurrected.write].is_resurrected = true;
                    self.count("replaced during a partial scan");
                }
            }
        }
    }

    /// Abandons the full resync if no member is left that could serve it.
    pub(super) fn abandon_resync_if_alone(&mut self, n: usize) {
        let (members, node) = (self.members(n), &self.nodes[n]);
        let can_serve =
            |m: &usize| node.last_headers[*m].as_ref().is_none_or(|it| !it.is_resyncing);
        if !members.iter().any(can_serve) {
            self.abandon_resync(n);
        }
    }

    /// Abandons the full resync and continues with the local data, as a node also does when no member has responded for
    /// a while.
    pub(super) fn abandon_resync(&mut self, n: usize) {
        if self.is_broken(BrokenRule::NoGiveUp) {
            return;
        }
        let node = &mut self.nodes[n];
        let Some(resync_vector) = node.disk.resync_vector.take() else { return };

        let vector = &mut node.disk.sync_state.vector;
        *vector = std::mem::take(vector).join(&resync_vector);
        for (known, before) in node.disk.known.iter_mut().zip(node.disk.known_before) {
            *known |= before;
        }
        node.scan = None;
        self.with_store(n, |store| store.apply_step(Step::GiveUp));
        self.trace(|| format!("  node {n} abandons its full resync"));
        self.count("resync abandoned");
    }
}
