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
//! A pin prevents the reuse of an old state's pages, so pins are few and short-lived. A sweeper task drops a pin
//! [`IDLE_TIMEOUT`] after its last use, and runs only while there are pins.
//!
//! Many clients read one page and never use its cursor, which a node cannot know in advance. So that they do not push out
//! the pins of real scans, a full table first merges a pin into the next one, if the history of that still has its revision.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix_web::rt;
use tokio::time::{Instant, sleep_until};

use crate::metrics::{Limit, Metrics};
use crate::sync::Mutex;
use crate::types::Revision;
use conure_node::actors::messages::ReadView;

/// The time for which an unused state stays pinned.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// The pinned states of one server, shared by its workers.
pub(crate) struct Pins {
    table: Arc<Mutex<Table>>,
}

/// Whether the client is known to use the cursors of a scan.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Demand {
    /// The cursor is that of a first page, which may be all that the client wants.
    Unknown,
    /// The client has come back for a further page.
    Shown,
}

struct Table {
    pins: BTreeMap<Revision, Pin>,
    max_pins: usize,
    has_sweeper: bool,
    last_eviction: Option<Instant>,
    metrics: Arc<Metrics>,
}

struct Pin {
    read: ReadView,
    /// The lowest revision that was merged into this pin, or else its own.
    first_revision: Revision,
    demand: Demand,
    last_use: Instant,
}

impl Pins {
    pub(crate) fn new(max_pins: usize, metrics: Arc<Metrics>) -> Pins {
        let pins = BTreeMap::new();
        let table = Table { pins, max_pins, has_sweeper: false, last_eviction: None, metrics };
        Pins { table: Arc::new(Mutex::new(table)) }
    }

    /// Pins a state until it has been unused for [`IDLE_TIMEOUT`]. Other callers will share it, so `read` must not be
    /// restricted to one caller's permissions.
    pub(crate) fn pin(&self, read: ReadView, demand: Demand) {
        let mut table = self.table.lock();
        let (revision, last_use) = (read.view.revision(), Instant::now());
        match table.pins.get_mut(&revision).filter(|pin| pin.read.life == read.life) {
            // Its state stays, because `read` may have a shorter history.
            Some(pin) => (pin.demand, pin.last_use) = (pin.demand.max(demand), last_use),
            None => {
                // The state ages while it is pinned, so its staleness bound would be wrong for later pages.
                let read = ReadView { stale_for: None, ..read };
                table
                    .pins
                    .insert(revision, Pin { read, first_revision: revision, demand, last_use });
            }
        }
        if table.pins.len() > table.max_pins && table.merge_one().is_none() {
            table.evict_one_except(revision);
        }
        table.update_metric();
        if !table.has_sweeper {
            table.has_sweeper = true;
            rt::spawn(sweep(Arc::downgrade(&self.table)));
        }
    }

    /// Returns the state at `revision` in the store generation `generation`, if it is still pinned.
    pub(crate) fn find(&self, generation: u64, revision: Revision) -> Option<ReadView> {
        let mut table = self.table.lock();
        let has_revision =
            |pin: &Pin| pin.read.life == generation && pin.first_revision <= revision;
        let (&pinned, pin) = table.pins.range_mut(revision..).find(|(_, pin)| has_revision(pin))?;
        pin.last_use = Instant::now();
        if pinned != revision {
            return Some(ReadView { view: pin.read.view.at(revision).ok()?, ..pin.read.clone() });
        }
        // This page may be the last. If it is not, its cursor renews the demand.
        pin.demand = Demand::Unknown;
        Some(pin.read.clone())
    }

    /// Records that a scan has lost its revision. Only this shows that an eviction has done harm.
    pub(crate) fn note_failed_scan(&self) {
        let table = self.table.lock();
        if table.last_eviction.is_some_and(|time| time.elapsed() < IDLE_TIMEOUT) {
            table.metrics.limit_reached(Limit::PinnedScans);
        }
    }
}

impl Table {
    /// Merges the least needed pin that the next one can stand in for. Returns `None` if there is none.
    fn merge_one(&mut self) -> Option<()> {
        let pairs = self.pins.iter().zip(self.pins.iter().skip(1));
        let covered = pairs.filter(|((_, pin), (_, next))| {
            pin.read.life == next.read.life
                && next.read.view.oldest_revision() <= pin.first_revision
        });
        let ((&revision, _), (&next_revision, _)) =
            covered.min_by_key(|((_, pin), _)| pin.need())?;
        let (pin, next) = (self.pins.remove(&revision)?, self.pins.get_mut(&next_revision)?);
        next.first_revision = next.first_revision.min(pin.first_revision);
        next.demand = next.demand.max(pin.demand);
        next.last_use = next.last_use.max(pin.last_use);
        Some(())
    }

    fn evict_one_except(&mut self, kept: Revision) {
        let others = self.pins.iter().filter(|(revision, _)| **revision != kept);
        let least_needed = others.min_by_key(|(_, pin)| pin.need());
        let revision = least_needed.map_or(kept, |(&revision, _)| revision);
        self.pins.remove(&revision);
        self.last_eviction = Some(Instant::now());
    }

    fn update_metric(&self) {
        self.metrics.http_pinned_scans.set(self.pins.len() as u64);
    }
}

impl Pin {
    /// Returns a rank by which the pin that a client is least likely to miss comes first.
    fn need(&self) -> (Demand, Instant) {
        (self.demand, self.last_use)
    }
}

/// Drops pins as they become idle. Exits when none is left or the server is gone.
async fn sweep(table: Weak<Mutex<Table>>) {
    while let Some(strong_table) = table.upgrade() {
        let next = {
            let mut table = strong_table.lock();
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

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::types::{Key, KeyRange, Lease, LeaseId, Record};
    use conure_node::actors::messages::{
        ChangeId, History, LeaseKeys, Leases, NotKept, RequestError, Scan, View,
    };

    /// A view without keys.
    pub(crate) struct EmptyView(pub Revision);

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

        fn uncached(&self) -> Arc<dyn View> {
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
            pins.pin(read(idle.clone()), Demand::Unknown);
            pins.pin(read(used.clone()), Demand::Unknown);
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
            assert!(pins.find(0, 2).is_some());
            tokio::time::sleep(IDLE_TIMEOUT / 2 + Duration::from_millis(2)).await;
            // The sweeper has released the unused state.
            assert_eq!((Arc::strong_count(&idle), Arc::strong_count(&used)), (1, 2));
            assert!(pins.find(0, 1).is_none());
            tokio::time::sleep(2 * IDLE_TIMEOUT).await;
            assert_eq!((Arc::strong_count(&used), metrics.http_pinned_scans.get()), (1, 0));
            pins.pin(read(used.clone()), Demand::Unknown);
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
                pins.pin(read(Arc::new(EmptyView(revision))), Demand::Unknown);
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            assert!(pins.find(0, 1).is_some());
            tokio::time::advance(Duration::from_secs(1)).await;
            pins.pin(read(Arc::new(EmptyView(3))), Demand::Unknown);
            let pinned = [1, 2, 3].map(|revision| pins.find(0, revision).is_some());
            assert_eq!(pinned, [true, false, true]);
        });
    }

    #[test]
    fn scan_in_progress_outlasts_first_pages_until_its_last_page() {
        rt::System::new().block_on(async {
            let pins = Pins::new(2, Arc::new(Metrics::new("test")));
            let first_page =
                |revision| pins.pin(read(Arc::new(EmptyView(revision))), Demand::Unknown);
            pins.pin(read(Arc::new(EmptyView(1))), Demand::Shown);
            (2..9).for_each(first_page);
            assert!(pins.find(0, 1).is_some());
            (9..11).for_each(first_page);
            assert!(pins.find(0, 1).is_none());
        });
    }
}
