//! The store of the fake node, and how it applies writes.

use conuredb::types::ModifyRefusal;

use super::*;

pub struct Store {
    pub revision: Revision,
    pub map: Arc<Map>,
    /// The state at every revision before the current one, indexed by revision.
    pub history: Vec<Arc<Map>>,
    pub sessions: HashMap<String, (u64, Outcome)>,
    pub leases: BTreeMap<LeaseId, Lease>,
}

impl Default for Store {
    /// An empty store is at revision 1.
    fn default() -> Store {
        Store {
            revision: 1,
            map: Arc::default(),
            history: vec![Arc::default()],
            sessions: HashMap::new(),
            leases: BTreeMap::new(),
        }
    }
}

impl Store {
    pub fn apply(&mut self, write: Write) -> Outcome {
        if let Some(id) = &write.request_id
            && let Some((sequence, outcome)) = self.sessions.get(&id.client)
        {
            if id.sequence == *sequence {
                return outcome.clone();
            }
            if id.sequence < *sequence {
                return Outcome::Superseded { last_sequence: *sequence };
            }
        }
        let outcome = self.execute(write.operation);
        if let Some(id) = write.request_id {
            self.sessions.insert(id.client, (id.sequence, outcome.clone()));
        }
        outcome
    }

    fn execute(&mut self, operation: Operation) -> Outcome {
        let revision = self.revision;
        let next = revision + 1;
        let before = self.map.clone();
        let current = |map: &Map, key: &Key| map.get(key.as_bytes()).map(|r| r.mod_revision);
        let outcome = match operation {
            // `Judged` wraps an operation that is already authorized. Apply the inner operation.
            authorized @ Operation::Judged(_) => {
                return self.execute(authorized.without_authorization());
            }
            Operation::Access(_) => return Outcome::None,
            // These only respond. Their effects are tested on real nodes.
            Operation::Modify { key, condition, modification } => {
                return match self.map.get(key.as_bytes()) {
                    None => {
                        Outcome::NotModified { cause: ModifyRefusal::NoKey, index: 0, revision }
                    }
                    Some(record) if !condition.holds(Some(record.mod_revision)) => {
                        Outcome::ConditionFailed { current: Some(record.mod_revision), revision }
                    }
                    Some(_) if modification.target().is_some() => {
                        Outcome::Put { revision, create_revision: revision, version: 1 }
                    }
                    Some(record) => Outcome::Modified(Box::new(record.clone().into())),
                };
            }
            Operation::ExtendedTxn(extended) => self.apply_txn(&extended.txn, next),
            Operation::PutKeepingExpiry { .. } | Operation::TxnKeepingExpiry { .. } => {
                unreachable!("ttl=keep is tested on real nodes")
            }
            Operation::SetQuota { .. } => Outcome::None,
            Operation::Expire
            | Operation::Retain(_)
            | Operation::BoundHistory(_)
            | Operation::Raise { .. }
            | Operation::ClockAhead { .. }
            | Operation::ClockBound { .. }
            | Operation::DecideRecovery { .. }
            | Operation::RecordFork { .. }
            | Operation::SetMemberQuota { .. }
            | Operation::RecordTokenUse { .. }
            | Operation::ClockStep { .. }
            | Operation::Tick
            | Operation::ExpireWithGrace { .. }
            | Operation::RewindLeaseClock { .. }
            | Operation::RetireName { .. }
            | Operation::SetMemberAttribute { .. }
            | Operation::DeleteRangeUpTo { .. }
            | Operation::LeaseKeepAliveBatch { .. }
            | Operation::Replica(_)
            | Operation::Nested(_)
            | Operation::LeaseGrantAs { .. }
            | Operation::Compact { .. }
            | Operation::EtcdUrl { .. }
            | Operation::SetAlarm { .. } => unreachable!("these tests never send this operation"),
            Operation::Put { lifetime: Lifetime::Lease(id), .. }
            | Operation::LeaseKeepAlive { id }
            | Operation::LeaseRevoke { id }
                if !self.leases.contains_key(&id) =>
            {
                Outcome::NoLease(id)
            }
            Operation::LeaseGrant { ttl_ms } => {
                let id = LeaseId::new(0xa0 + self.leases.len() as u64).unwrap();
                let lease = Lease { id, ttl_ms, expires_at_ms: NOW_MS + ttl_ms, keys: 0 };
                self.leases.insert(id, lease);
                Outcome::Lease(lease)
            }
            Operation::LeaseKeepAlive { id } => Outcome::Lease(self.leases[&id]),
            Operation::LeaseRevoke { id } => {
                self.leases.remove(&id);
                let before = self.map.len();
                Arc::make_mut(&mut self.map).retain(|_, record| record.lease() != Some(id));
                let count = (before - self.map.len()) as u64;
                Outcome::Deleted { count, revision: revision + count.min(1) }
            }
            Operation::Txn(txn) => self.apply_txn(&txn, next),
            Operation::Put { key, condition, .. } | Operation::Delete { key, condition }
                if !condition.holds(current(&self.map, &key)) =>
            {
                Outcome::ConditionFailed { current: current(&self.map, &key), revision }
            }
            Operation::Put { key, value, lifetime, .. } => {
                let map = Arc::make_mut(&mut self.map);
                let old = map.get(key.as_bytes());
                let create_revision = old.map_or(next, |old| old.create_revision);
                let version = old.map_or(1, |old| old.version + 1);
                let (mod_revision, end) = (next, expiry_for(lifetime));
                let record = Record {
                    create_revision,
                    mod_revision,
                    version,
                    end,
                    value,
                    ..Record::default()
                };
                map.insert(key.into_bytes(), record);
                Outcome::Put { revision: next, create_revision, version }
            }
            Operation::Delete { key, .. } => {
                let count = Arc::make_mut(&mut self.map).remove(key.as_bytes()).map_or(0, |_| 1);
                Outcome::Deleted { count, revision: revision + count }
            }
            Operation::DeleteRange { range } => {
                let before = self.map.len();
                Arc::make_mut(&mut self.map).retain(|key, _| !range.contains(key));
                let count = (before - self.map.len()) as u64;
                Outcome::Deleted { count, revision: revision + count.min(1) }
            }
        };
        if let Outcome::Put { revision, .. }
        | Outcome::Deleted { revision, .. }
        | Outcome::Txn { revision, .. } = &outcome
        {
            self.history.resize(*revision as usize, before);
            self.revision = *revision;
        }
        outcome
    }
}

impl Store {
    /// Applies a transaction of single-key puts, gets and deletes. The real store is tested elsewhere.
    fn apply_txn(&mut self, txn: &Txn, next: Revision) -> Outcome {
        let before = self.map.clone();
        let map = Arc::make_mut(&mut self.map);
        let succeeded = txn
            .compare()
            .iter()
            .all(|comparison| comparison.holds(map.get(comparison.key.as_bytes())));
        let missing_lease = |operation: &TxnOp| match operation {
            TxnOp::Put { lifetime: Lifetime::Lease(id), .. } if !self.leases.contains_key(id) => {
                Some(*id)
            }
            _ => None,
        };
        if let Some(id) = txn.branch(succeeded).iter().find_map(missing_lease) {
            return Outcome::NoLease(id);
        }
        let results = txn.branch(succeeded).iter().map(|operation| match operation {
            TxnOp::Put { key, value, lifetime } => {
                let old = map.get(key.as_bytes());
                let create_revision = old.map_or(next, |old| old.create_revision);
                let version = old.map_or(1, |old| old.version + 1);
                let (mod_revision, value) = (next, value.clone());
                let record = Record {
                    create_revision,
                    mod_revision,
                    version,
                    end: expiry_for(*lifetime),
                    value,
                    ..Record::default()
                };
                map.insert(key.clone().into_bytes(), record);
                TxnResult::Put { create_revision, version }
            }
            TxnOp::Get { key } => {
                let record = map.get(key.as_bytes()).cloned();
                let items = record.map(|record| (key.clone(), record)).into_iter().collect();
                TxnResult::Found { items, has_more: false }
            }
            TxnOp::Range { range, limit, .. } => {
                let in_range = map.iter().filter(|(key, _)| range.contains(key));
                let pair = |(key, record): (&Bytes, &Record)| {
                    (Key::new(key.clone()).unwrap(), record.clone())
                };
                let items: Vec<_> = in_range.clone().take(*limit).map(pair).collect();
                let has_more = in_range.count() > *limit;
                TxnResult::Found { items, has_more }
            }
            TxnOp::Delete { range } => {
                let count = map.len();
                map.retain(|key, _| !range.contains(key));
                TxnResult::Deleted { count: (count - map.len()) as u64 }
            }
        });
        let results: Vec<TxnResult> = results.collect();
        let revision = if before == self.map { self.revision } else { next };
        Outcome::Txn { succeeded, revision, results }
    }
}

fn expiry_for(lifetime: Lifetime) -> Expiry {
    match lifetime {
        Lifetime::Unbounded => Expiry::Never,
        Lifetime::Ttl { ms } => Expiry::At { ms: NOW_MS + ms },
        Lifetime::Lease(id) => Expiry::WithLease(id),
    }
}
