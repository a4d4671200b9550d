//! Pinned states, kept between the pages of a scan.
//!
//! A scan sees one revision throughout. History is retained by the number of changes, so on a busy store it may be
//! trimmed before a scan finishes. The node that served the first page therefore pins the state, whose history
//! cannot be trimmed meanwhile.
//!
//! Pins are keyed by revision, not by scan. All nodes have the same state at a given revision, so scans share pins, and
//! a cursor is valid wherever its revision is available. A pin contains all keys, and each request sees only those that
//! its caller may read. A pin belongs to one generation of the store. The generation (`ReadView::life`) changes
//! whenever this node wipes its store, after which the same revision may denote a different state.
//!
//! A pin prevents the reuse of an old state's pages, so pins are few and short-lived. The least recently used one is
//! evicted to make room, and a sweeper task drops a pin [`IDLE_TIMEOUT`] after its last use. The sweeper runs only
//! while there are pins.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use actix_web::rt;
use tokio::time::{Instant, sleep_until};

use crate::actors::messages::ReadView;
use crate::metrics::{Limit, Metrics};
use crate::types::Revision;

/// The time for which an unused state stays pinned.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The pinned states of one server, shared by its workers.
pub struct Pins {
    table: Arc<Mutex<Table>>,
}

struct Table {
    pins: HashMap<Revision, Pin>,
    max_pins: usize,
    has_sweeper: bool,
    metrics: Arc<Metrics>,
}

struct Pin {
    read: ReadView,
    last_use: Instant,
}

impl Pins {
    pub fn new(max_pins: usize, metrics: Arc<Metrics>) -> Pins {
        let table = Table { pins: HashMap::new(), max_pins, has_sweeper: false, metrics };
        Pins { table: Arc::new(Mutex::new(table)) }
    }

    /// Pins a state until it has been unused for [`IDLE_TIMEOUT`]. Other callers will share it, so `read` must not be
    /// restricted to one caller's permissions.
    pub fn pin(&self, read: ReadView) {
        let mut table = lock(&self.table);
        // The state ages while it is pinned, so its staleness bound would be wrong for later pages.
        let read = ReadView { stale_for: None, ..read };
        table.pins.insert(read.view.revision(), Pin { read, last_use: Instant::now() });
        while table.pins.len() > table.max_pins {
            let Some(oldest) = table.least_recently_used() else { break };
            table.pins.remove(&oldest);
            table.metrics.limit_reached(Limit::PinnedScans);
        }
        table.update_metric();
        if !table.has_sweeper {
            table.has_sweeper = true;
            rt::spawn(sweep(Arc::downgrade(&self.table)));
        }
    }

    /// Returns the state at `revision` in the store generation `generation`, if it is still pinned.
    pub fn find(&self, generation: u64, revision: Revision) -> Option<ReadView> {
        let mut table = lock(&self.table);
        let pin = table.pins.get_mut(&revision).filter(|pin| pin.read.life == generation)?;
        pin.last_use = Instant::now();
        Some(pin.read.clone())
    }
}

impl Table {
    fn least_recently_used(&self) -> Option<Revision> {
        let oldest = self.pins.iter().min_by_key(|(revision, pin)| (pin.last_use, **revision));
        oldest.map(|(&revision, _)| revision)
    }

    fn update_metric(&self) {
        self.metrics.http_pinned_scans.set(self.pins.len() as u64);
    }
}

/// Drops pins as they become idle. Exits when none is left or the server is gone.
async fn sweep(table: Weak<Mutex<Table>>) {
    while let Some(strong_table) = table.upgrade() {
        let next = {
            let mut table = lock(&strong_table);
            let now = Instant::now();
            table.pins.retain(|_, pin| now < pin.last_use + IDLE_TIMEOUT);
            table.update_metric();
            let next = table.pins.values().map(|pin| pin.last_use + IDLE_TIMEOUT).min();
            table.has_sweeper = next.is_some();
            next
        };
        drop(strong_table);
        match next {
            Some(next) => sleep_until(next).await,
            None => return,
        }
    }
}

/// Ignores poisoning: the table is consistent after every statement.
fn lock(table: &Mutex<Table>) -> MutexGuard<'_, Table> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::actors::messages::{
        ChangeId, History, LeaseKeys, Leases, NotKept, RequestError, Scan, View,
    };
    use crate::types::{Key, KeyRange, Lease, LeaseId, Record};

    /// A view without keys.
    pub struct EmptyView(pub Revision);

    impl View for EmptyView {
        fn revision(&self) -> Revision {
            self.0
        }

        fn get(&self, _: &Key) -> Result<Option<Record>, RequestError> {
            Ok(None)
        }

        fn scan(&self, _: &KeyRange, _: bool, _: bool) -> Scan<'_> {
            Box::new(std::iter::empty())
        }

        fn in_passing(&self) -> Arc<dyn View> {
            Arc::new(EmptyView(self.0))
        }

        fn before(&self, _: ChangeId) -> Result<Arc<dyn View>, NotKept> {
            Err(NotKept::Trimmed { oldest: self.0 })
        }

        fn oldest_revision(&self) -> Revision {
            self.0
        }

        fn history(&self, _: &Key) -> Result<Box<dyn History>, RequestError> {
            Err(RequestError::NotReady { reason: "an empty state has no history".into() })
        }

        fn lease(&self, _: LeaseId) -> Result<Option<Lease>, RequestError> {
            Ok(None)
        }

        fn leases(&self, _: Option<LeaseId>) -> Leases {
            Box::new(std::iter::empty())
        }

        fn lease_keys(&self, _: LeaseId, _: Option<&Key>) -> LeaseKeys {
            Box::new(std::iter::empty())
        }
    }

    fn read(view: Arc<EmptyView>) -> ReadView {
        ReadView { view, life: 0, stale_for: None, now_ms: 0 }
    }

    #[test]
    fn only_idle_pins_are_dropped() {
        rt::System::new().block_on(async {
            tokio::time::pause();
            let metrics = Arc::new(Metrics::new("test"));
            let pins = Pins::new(8, metrics.clone());
            let (idle, used) = (Arc::new(EmptyView(1)), Arc::new(EmptyView(2)));
            pins.pin(read(idle.clone()));
            pins.pin(read(used.clone()));
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
            assert!(pins.find(0, 2).is_some());
            tokio::time::sleep(IDLE_TIMEOUT / 2 + Duration::from_millis(2)).await;
            // The sweeper has released the unused state.
            assert_eq!((Arc::strong_count(&idle), Arc::strong_count(&used)), (1, 2));
            assert!(pins.find(0, 1).is_none());
            tokio::time::sleep(2 * IDLE_TIMEOUT).await;
            assert_eq!((Arc::strong_count(&used), metrics.http_pinned_scans.get()), (1, 0));
            pins.pin(read(used.clone()));
            tokio::time::sleep(2 * IDLE_TIMEOUT).await;
            assert_eq!(Arc::strong_count(&used), 1, "the sweeper must restart");
        });
    }

    #[test]
    fn least_recently_used_pin_is_evicted() {
        rt::System::new().block_on(async {
            tokio::time::pause();
            let pins = Pins::new(2, Arc::new(Metrics::new("test")));
            for revision in [1, 2] {
                pins.pin(read(Arc::new(EmptyView(revision))));
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            assert!(pins.find(0, 1).is_some());
            tokio::time::advance(Duration::from_secs(1)).await;
            pins.pin(read(Arc::new(EmptyView(3))));
            let pinned = [1, 2, 3].map(|revision| pins.find(0, revision).is_some());
            assert_eq!(pinned, [true, false, true]);
        });
    }
}
