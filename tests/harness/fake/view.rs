//! A read view of the fake node's state.

use std::ops::Bound;

use super::*;

#[derive(Clone)]
pub struct FakeView {
    pub revision: Revision,
    pub oldest: Revision,
    pub map: Arc<Map>,
    pub history: Vec<Arc<Map>>,
    pub leases: BTreeMap<LeaseId, Lease>,
    pub scanned: Arc<AtomicU64>,
}

impl FakeView {
    fn keys_of(&self, id: LeaseId) -> Vec<Key> {
        let attached = self.map.iter().filter(|(_, record)| record.lease() == Some(id));
        attached.map(|(key, _)| Key::new(key.clone()).unwrap()).collect()
    }

    fn with_key_count(&self, lease: &Lease) -> Lease {
        Lease { keys: self.keys_of(lease.id).len() as u64, ..*lease }
    }
}

impl View for FakeView {
    fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns an uncached view for a large scan. The fake has no cache, so this is a plain copy.
    fn uncached(&self) -> Arc<dyn View> {
        Arc::new(self.clone())
    }

    /// Returns the state just before `change`. The fake keeps only whole revisions, so this is the state at the
    /// previous revision.
    fn before(&self, change: ChangeId) -> Result<Arc<dyn View>, NotKept> {
        let revision = change.revision - 1;
        if revision < self.oldest {
            return Err(NotKept::Trimmed { oldest: self.oldest });
        }
        let mut state = self.clone();
        if revision != self.revision {
            let state_map = self.history.get(revision as usize);
            state.map = state_map.ok_or(NotKept::Future { revision: self.revision })?.clone();
            state.history.truncate(revision as usize);
            state.revision = revision;
        }
        Ok(Arc::new(state))
    }

    fn oldest_revision(&self) -> Revision {
        self.oldest
    }

    fn history(&self, key: &Key) -> Result<Box<dyn History>, RequestError> {
        let states: Vec<&Arc<Map>> = self.history.iter().chain([&self.map]).collect();
        let mut versions = Vec::new();
        for (revision, pair) in states.windows(2).enumerate() {
            let [before, after] = [pair[0], pair[1]].map(|map| map.get(key.as_bytes()));
            let revision = revision as u64 + 1;
            if revision <= self.oldest || before == after {
                continue;
            }
            let kind = if after.is_some() { ChangeKind::Put } else { ChangeKind::Delete };
            versions.push(Version {
                revision,
                kind,
                record: after.cloned(),
                authorship: Default::default(),
            });
        }
        Ok(Box::new(Versions { remaining: versions, is_trimmed: self.oldest > 0 }))
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, RequestError> {
        Ok(self.leases.get(&id).map(|lease| self.with_key_count(lease)))
    }

    fn leases(&self, after: Option<LeaseId>) -> Leases {
        let leases: Vec<Lease> =
            self.leases.values().map(|lease| self.with_key_count(lease)).collect();
        Box::new(leases.into_iter().filter(move |lease| Some(lease.id) > after).map(Ok))
    }

    fn lease_keys(&self, id: LeaseId, after: Option<&Key>) -> LeaseKeys {
        let after = after.cloned();
        let keys = self.keys_of(id).into_iter();
        Box::new(keys.filter(move |key| Some(key) > after.as_ref()).map(Ok))
    }

    fn get(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        Ok(self.map.get(key.as_bytes()).cloned())
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Scan<'_> {
        let end = range.end.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let found = self.map.range((Bound::Included(range.start.clone()), end));
        let found = found.map(move |(key, record)| {
            self.scanned.fetch_add(1, Ordering::Relaxed);
            let mut record = record.clone();
            if keys_only {
                record.value = Bytes::new();
            }
            Ok((Key::new(key.clone()).unwrap(), record))
        });
        if reverse { Box::new(found.rev()) } else { Box::new(found) }
    }
}

struct Versions {
    remaining: Vec<Version>,
    is_trimmed: bool,
}

impl Iterator for Versions {
    type Item = Result<Version, RequestError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.remaining.pop().map(Ok)
    }
}

impl History for Versions {
    fn is_cut(&self) -> bool {
        self.is_trimmed
    }
}
