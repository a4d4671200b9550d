//! A cache of remaining key counts for paginated lists.
//!
//! A client lists a large range in pages, all at one revision, each starting right after the previous one. Every
//! response must report `count`, the number of keys in the whole requested range. The first request counts the range,
//! and caches the number of keys that follow its page. The next request asks for exactly those keys, so it finds its
//! `count` in the cache and scans only its own page. Otherwise each page would read all changes since the first or, in a
//! tree without totals, the rest of the range.
//!
//! The state at a revision is immutable, so a cached count never becomes stale. The cache does not check permissions: a
//! caller must have started an authorized read of the range before it uses a count.

use std::collections::VecDeque;

use sha2::{Digest, Sha256};

use crate::sync::Mutex;
use crate::types::{KeyRange, Revision};

/// The capacity of the cache. A paginated listing needs only the entry of its latest page.
const MAX_ENTRIES: usize = 256;

/// The identity of the store's state at one revision.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StateId {
    /// The number of times that this node's store was wiped (`ReadView::life`). Revisions of different generations are
    /// unrelated.
    pub generation: u64,
    pub revision: Revision,
}

/// The cache, with FIFO eviction.
#[derive(Default)]
pub(crate) struct PageCounts(Mutex<VecDeque<Entry>>);

/// The key count of the range that remains after a page.
struct Entry {
    /// A hash of the state and the range. The range itself is not stored, because its bounds may be long.
    digest: [u8; 32],
    keys: u64,
}

impl PageCounts {
    /// Returns the cached number of keys in `range`, if it is the remainder of an earlier page.
    pub(crate) fn count(&self, state: StateId, range: &KeyRange) -> Option<u64> {
        let digest = cache_key(state, range);
        self.0.lock().iter().rev().find(|entry| entry.digest == digest).map(|entry| entry.keys)
    }

    /// Caches the number of keys in the range that remains after a page.
    pub(crate) fn insert(&self, state: StateId, range: &KeyRange, keys: u64) {
        if keys == 0 {
            return;
        }
        let digest = cache_key(state, range);
        let mut entries = self.0.lock();
        if entries.iter().any(|entry| entry.digest == digest) {
            return;
        }
        if entries.len() >= MAX_ENTRIES {
            entries.pop_front();
        }
        entries.push_back(Entry { digest, keys });
    }
}

fn cache_key(state: StateId, KeyRange { start, end }: &KeyRange) -> [u8; 32] {
    let mut digest = Sha256::new();
    for number in [state.generation, state.revision, start.len() as u64, end.is_some().into()] {
        digest.update(number.to_le_bytes());
    }
    digest.update(start);
    digest.update(end.as_deref().unwrap_or_default());
    digest.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_keyed_by_state_and_range_and_evicted_fifo() {
        let page_counts = PageCounts::default();
        let state = StateId { generation: 0, revision: 7 };
        let range = |start: &'static str, end: Option<&'static str>| KeyRange {
            start: start.into(),
            end: end.map(Into::into),
        };
        let first = range("a", Some("b"));
        page_counts.insert(state, &first, 5);
        assert_eq!(page_counts.count(state, &first), Some(5));
        for other in [StateId { generation: 1, ..state }, StateId { revision: 8, ..state }] {
            assert_eq!(page_counts.count(other, &first), None);
        }
        for other in [range("a", None), range("ab", Some("")), range("", Some("ab"))] {
            assert_eq!(page_counts.count(state, &other), None, "{other:?}");
        }
        for revision in 0..MAX_ENTRIES as u64 {
            assert_eq!(page_counts.count(state, &first), Some(5), "{revision}");
            page_counts.insert(StateId { generation: 1, revision }, &first, 1);
        }
        assert_eq!(page_counts.count(state, &first), None);
        assert_eq!(page_counts.0.lock().len(), MAX_ENTRIES);
    }
}
