//! Message handling and background actions of a model node.

use conure_storage::eventual::step::{Coverage, Step};
use conure_storage::eventual::{
    Agreement, Dot, GcHorizon, HybridTimestamp, Origin, Stamp, agree, cut,
};

use super::anti_entropy::ScanChunk;
use super::disk::{KEYS, Member, Record};
use super::store::{self, Store, receive_step, to_replicated_all};
use super::{Body, BrokenRule, Header, MAX_NODES, Message, World, Write};

impl World {
    /// Allocates the next dot of a node.
    pub(super) fn next_dot(&mut self, n: usize) -> Dot {
        let last = self.nodes[n].disk.changes.last().map(|(.., record)| record.stamp.dot().origin);
        let reused = last.filter(|_| self.is_broken(BrokenRule::OriginKept));
        let origin = self.nodes[n].origin.or(reused).unwrap_or_else(|| {
            let disk = &mut self.nodes[n].disk;
            disk.changes.clear();
            disk.trimmed = 0;
            self.origin_count += 1;
            // Origins are not ordered by age, so that either of two writes with equal timestamps may win.
            let origin = Origin::new(self.origin_count * 167 % 256, self.origin_count);
            self.with_store(n, |store| store.apply_step(Step::Begin { origin }));
            origin
        });
        let node = &mut self.nodes[n];
        node.origin = Some(origin);
        // The real store also spends revisions on data received from other nodes, so continue from its revision if
        // there is one.
        let revision = node.store.as_ref().map_or(node.disk.revision, |store| store.revision());
        node.disk.revision = revision + 1;
        node.disk.sync_state.vector.advance(origin, node.disk.revision);
        Dot { origin, revision: node.disk.revision, ordinal: 0 }
    }

    /// Stores a record that has a new dot of this node, and lists it among the node's changes.
    fn store_own_change(&mut self, n: usize, key: usize, record: Record) {
        let capacity = self.index_capacity;
        let disk = &mut self.nodes[n].disk;
        disk.records[key] = Some(record);
        disk.known[key] |= 1 << record.write;
        disk.changes.push((record.stamp.dot().revision, key, record));
        if disk.changes.len() > capacity {
            disk.trimmed = disk.changes.remove(0).0;
        }
        self.all_versions.push((key, record));
    }

    pub(super) fn reissue(&mut self, n: usize, key: usize, record: Record, time: HybridTimestamp) {
        let stamp = record.stamp.reissue(self.next_dot(n));
        self.store_own_change(n, key, Record { stamp: Stamp { time, ..stamp }, ..record });
    }

    /// Applies a client's put or delete.
    pub(super) fn write(&mut self, n: usize, key: usize, is_deleted: bool, ttl_ms: Option<u64>) {
        let previous = self.nodes[n].disk.records[key];
        let clock = self.clock(n);
        let drops_tombstone =
            is_deleted && previous.is_none() && self.is_broken(BrokenRule::NothingBuried);
        self.write_over(n, key, previous, clock, (is_deleted, ttl_ms));
        let record = self.nodes[n].disk.records[key].expect("the record was just written");
        self.with_store(n, |store| store.write(clock, key, &record, ttl_ms));
        if drops_tombstone {
            self.nodes[n].disk.records[key] = None;
        }
    }

    pub(super) fn write_over(
        &mut self,
        n: usize,
        key: usize,
        previous: Option<Record>,
        clock: HybridTimestamp,
        (is_deleted, ttl_ms): (bool, Option<u64>),
    ) {
        // A write made after a tombstone was purged may win over it, even if the writer never received it.
        let is_purged = |write: &Write| {
            write.key == key
                && self.nodes.iter().any(|it| write.record.is_purged(&it.disk.sync_state.settled))
        };
        let purged = self.writes.iter().enumerate().filter(|(_, write)| is_purged(write));
        let purged_tombstones = purged.fold(0, |all, (number, _)| all | 1 << number);
        let known_writes = self.nodes[n].disk.known[key];
        let stamp = Stamp::for_write(previous.map(|it| it.stamp).as_ref(), clock, self.next_dot(n));
        let expiry = ttl_ms.map(|ms| HybridTimestamp::at_ms(clock.ms() + ms));
        let record = Record { stamp, is_deleted, expiry, write: self.writes.len() };
        self.store_own_change(n, key, record);
        self.trace(|| format!("  node {n} writes key {key}: {record:?}"));
        self.writes.push(Write {
            key,
            record,
            known_writes,
            purged_tombstones,
            may_be_lost: false,
            is_resurrected: false,
        });
    }

    /// Returns whether data from the sender may be accepted, which requires equal GC horizons. If they differ, advances
    /// this node's horizon, waits or starts a full resync.
    pub(super) fn reconcile_horizons(&mut self, n: usize, header: &Header) -> bool {
        let disk = &mut self.nodes[n].disk;
        if header.is_resyncing || disk.resync_vector.is_some() {
            return false;
        }
        let agreement = agree(&disk.sync_state, &header.sync_state);
        let step = receive_step(&header.sync_state, Vec::new(), Coverage::Same);
        self.with_store(n, |store| store.apply_step(step));
        let disk = &mut self.nodes[n].disk;
        match agreement {
            Agreement::Same => true,
            // Each node's version vector covers the other's GC horizon, so advance to the join of both horizons.
            Agreement::Forget(joined) => {
                let is_theirs = joined == header.sync_state.settled;
                disk.advance_horizon(joined);
                self.with_store(n, Store::purge);
                is_theirs
            }
            Agreement::Wait => false,
            // This node has missed tombstones that the sender has purged, so it starts a full resync.
            Agreement::Return => {
                disk.resync_vector = Some(std::mem::take(&mut disk.sync_state.vector));
                disk.known_before = disk.known;
                (self.nodes[n].origin, self.nodes[n].scan) = (None, None);
                self.has_resynced = true;
                self.count("resync started");
                self.trace(|| format!("  node {n} starts a full resync"));
                false
            }
        }
    }

    pub(super) fn deliver(&mut self, message: Message) {
        let Message { from, to: n, header, body } = message;
        if !self.nodes[n].is_up {
            return;
        }
        self.trace(|| format!("  {from} -> {n}: {body:?}"));
        if self.nodes[n].is_outside_store {
            return;
        }
        let members = &mut self.nodes[n].disk.members;
        for (mine, new) in members.iter_mut().zip(header.members) {
            if new > *mine {
                *mine = new;
            }
        }
        if !members[n].is_present {
            members[n] = Member { count: members[n].count + 1, is_present: true };
        }
        if !members[from].is_present {
            return;
        }
        let skips_horizon_check = self.is_broken(BrokenRule::SettledNotCarried);
        match body {
            Body::Heartbeat => {
                self.nodes[n].last_headers[from] = Some(header.clone());
                self.reconcile_horizons(n, &header);
            }
            Body::Stream { origin, after, through, records } => {
                if !skips_horizon_check && !self.reconcile_horizons(n, &header)
                    || self.nodes[n].disk.resync_vector.is_some()
                {
                    return;
                }
                let at = self.nodes[n].disk.sync_state.vector.of(origin);
                if through <= at || after > at && !self.is_broken(BrokenRule::GapIgnored) {
                    return;
                }
                let coverage = Coverage::Stream { origin, after, through };
                let step = receive_step(&header.sync_state, to_replicated_all(&records), coverage);
                self.with_store(n, |store| store.apply_step(step));
                for (key, record) in records {
                    self.nodes[n].disk.merge(self.options, key, record);
                }
                self.nodes[n].disk.sync_state.vector.advance(origin, through);
                self.count("streamed");
            }
            Body::ScanRequest { scan_id, from: start, resync_vector } => {
                let is_resyncing = self.nodes[n].disk.resync_vector.is_some();
                if is_resyncing || resync_vector.is_none() && !self.reconcile_horizons(n, &header) {
                    return;
                }
                let disk = &self.nodes[n].disk;
                let to = (start + 1 + scan_id as usize % 2).min(KEYS);
                let peer_vector = &header.sync_state.vector;
                let records = (start..to)
                    .filter_map(|key| disk.records[key].map(|record| (key, record)))
                    .filter(|(_, record)| {
                        resync_vector.is_some() || !peer_vector.covers(record.stamp.dot())
                    })
                    .collect::<Vec<_>>();
                let known = disk.known;
                let keys = (start, to);
                self.with_store(n, |store| {
                    store.check_scan(keys, peer_vector, resync_vector.as_ref(), &records)
                });
                let omit_values = resync_vector.unwrap_or_default();
                self.send(
                    n,
                    from,
                    Body::ScanResponse { scan_id, from: start, to, records, omit_values, known },
                );
            }
            Body::ScanResponse { scan_id, from: start, to, records, omit_values, known } => {
                let chunk = ScanChunk { scan_id, from: start, to, records, omit_values, known };
                self.receive_chunk(n, &header, chunk);
            }
        }
    }

    pub(super) fn members(&self, n: usize) -> Vec<usize> {
        let members = &self.nodes[n].disk.members;
        (0..MAX_NODES).filter(|m| *m != n && members[*m].is_present).collect()
    }

    /// Streams to member `to` the writes of node `n`'s current origin that the member is missing, if the index of
    /// local writes still has them.
    pub(super) fn stream(&mut self, n: usize, to: usize) {
        let node = &self.nodes[n];
        let (Some(origin), Some(peer)) = (node.origin, &node.last_headers[to]) else { return };
        let disk = &node.disk;
        let (after, through) =
            (peer.sync_state.vector.of(origin), disk.sync_state.vector.of(origin));
        let is_trimmed = after < disk.trimmed && !self.is_broken(BrokenRule::GapIgnored);
        if disk.resync_vector.is_some() || after >= through || is_trimmed {
            return;
        }
        let sends_old_versions = self.is_broken(BrokenRule::OldVersionsStreamed);
        let changes = disk.changes.iter().filter(|(revision, ..)| *revision > after);
        let records = changes.filter_map(|(_, key, original)| {
            let record = if sends_old_versions { Some(*original) } else { disk.records[*key] };
            record.map(|record| (*key, record))
        });
        let records: Vec<_> = records.collect();
        self.with_store(n, |store| store.check_stream(after, &records));
        self.send(n, to, Body::Stream { origin, after, through, records });
    }

    /// Advances the GC horizon to a candidate version vector (a cut) once every member covers that vector.
    pub(super) fn advance_horizon(&mut self, n: usize) {
        let members = self.members(n);
        let node = &self.nodes[n];
        if node.disk.resync_vector.is_some() {
            return;
        }
        let headers = members.iter().filter_map(|m| node.last_headers[*m].as_ref());
        let headers: Vec<&Header> = headers.filter(|peer| !peer.is_resyncing).collect();
        let required = match self.is_broken(BrokenRule::MajoritySettles) {
            true => members.len().div_ceil(2),
            false => members.len(),
        };
        if headers.len() < required {
            return;
        }
        let vectors = || {
            let theirs = headers.iter().map(|peer| &peer.sync_state.vector);
            theirs.chain([&node.disk.sync_state.vector])
        };
        let mut cut = cut(node.horizon_candidate.as_ref(), vectors());
        if self.is_broken(BrokenRule::NoCut) {
            cut = vectors().fold(cut, |all, vector| all.meet(vector));
        }
        if !vectors().all(|vector| vector.covers_all(&cut)) {
            self.nodes[n].horizon_candidate = Some(cut);
            return;
        }
        let time = headers.iter().map(|peer| peer.clock).fold(self.clock(n), HybridTimestamp::min);
        let horizon = node.disk.sync_state.settled.join(&GcHorizon { vector: cut, time });
        self.nodes[n].horizon_candidate = None;
        let disk = &mut self.nodes[n].disk;
        if disk.records.iter().flatten().any(|record| record.is_purged(&horizon)) {
            disk.advance_horizon(horizon.clone());
            self.with_store(n, |store| store.apply_step(Step::Settle(horizon)));
            self.with_store(n, Store::purge);
            self.count("horizon advanced");
        }
    }

    /// Reissues versions that no member's version vector covers: their writer is gone, so no other node will deliver
    /// them.
    pub(super) fn reissue_orphans(&mut self, n: usize) {
        let (members, node) = (self.members(n), &self.nodes[n]);
        if node.disk.resync_vector.is_some() || self.is_broken(BrokenRule::NoOrphans) {
            return;
        }
        let mut covered = node.disk.sync_state.vector.clone();
        for m in members {
            let Some(peer) = &node.last_headers[m] else { return };
            covered = covered.join(&peer.sync_state.vector);
        }
        for key in 0..KEYS {
            let record = self.nodes[n].disk.records[key];
            let orphan = record.filter(|record| !covered.covers(record.stamp.dot()));
            let before = std::mem::replace(&mut self.nodes[n].orphans[key], orphan);
            if let Some(record) = orphan.filter(|_| before == orphan) {
                self.reissue(n, key, record, record.stamp.time);
                let versions = vec![(store::key(key), record.stamp.dot())];
                self.with_store(n, |store| store.apply_step(Step::TellAnew { versions }));
                self.count("orphans");
            }
        }
    }
}
