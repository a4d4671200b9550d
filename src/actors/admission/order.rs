//! The order of the writes of one connection.
//!
//! A client that has given up on a write may send the next one, which must not be overwritten by the first. A write is *abandoned*
//! if its caller has gone, or has got an error, while it may still take a place in the log. The next write of that connection waits
//! until each abandoned one is *settled*: it has its place, or will never get one. Concurrent writes have no order.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::Notify;

use super::ConnectionId;
use crate::planted_bugs::{PlantedBug, planted};
use crate::sync::Mutex;

/// The writes that are abandoned and not settled. Each is or was in flight, which bounds their number.
#[derive(Default)]
pub struct AbandonedWrites {
    /// With their numbers, which rise in the order of abandonment.
    writes: Mutex<BTreeSet<(ConnectionId, u64)>>,
    /// Whether there are any, so that the usual write takes no lock.
    is_in_use: AtomicBool,
    last_number: AtomicU64,
    settled: Notify,
}

/// The client of a request. The default stands for this process, which never abandons one.
///
/// A write is settled when all clones of its origin have been dropped or have [settled](Origin::settle) it.
#[derive(Clone, Default)]
pub struct Origin {
    pub connection: ConnectionId,
    write: Option<Arc<Unsettled>>,
    is_withdrawn: bool,
}

/// The guard of a caller. Dropping it abandons the write, unless that is settled.
pub struct Caller(Weak<Unsettled>);

struct Unsettled {
    table: Arc<AbandonedWrites>,
    connection: ConnectionId,
    /// Its number in the table, or 0 until it is abandoned.
    number: AtomicU64,
    abandoned: Notify,
}

impl AbandonedWrites {
    /// Begins a write of `connection`.
    pub fn begin(self: &Arc<Self>, connection: ConnectionId) -> (Origin, Caller) {
        let (number, abandoned) = (AtomicU64::new(0), Notify::new());
        let write = Arc::new(Unsettled { table: self.clone(), connection, number, abandoned });
        let caller = Caller(Arc::downgrade(&write));
        (Origin { connection, write: Some(write), is_withdrawn: false }, caller)
    }

    /// Returns a future that waits until the writes which `connection` has abandoned so far are settled, or `None` if they are.
    pub fn until_settled(&self, connection: ConnectionId) -> Option<impl Future<Output = ()>> {
        if !self.is_in_use.load(Ordering::Acquire) || planted(PlantedBug::AbandonedWriteOvertaken) {
            return None;
        }
        let earlier = (connection, 0)..=(connection, self.last_number.load(Ordering::Acquire));
        let is_pending = move || self.writes.lock().range(earlier.clone()).next().is_some();
        is_pending().then_some(async move {
            loop {
                let settled = self.settled.notified();
                if !is_pending() {
                    return;
                }
                settled.await;
            }
        })
    }
}

impl Origin {
    /// Returns an origin whose caller never goes.
    pub fn permanent(connection: ConnectionId) -> Origin {
        Origin { connection, ..Origin::default() }
    }

    pub fn is_gone(&self) -> bool {
        self.is_withdrawn || self.write.as_ref().is_some_and(|write| write.is_abandoned())
    }

    /// Waits until the caller has gone. Never completes for a write that is settled.
    pub(crate) async fn until_gone(&self) {
        let Some(write) = &self.write else { return pending().await };
        let abandoned = write.abandoned.notified();
        if !write.is_abandoned() {
            abandoned.await;
        }
    }

    /// Returns whether a later write of the connection would wait for this one.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.write.is_some()
    }

    /// Records that the write of a caller who has gone is settled. It must not be sent again.
    pub fn settle(&mut self) {
        (self.write, self.is_withdrawn) = (None, true);
    }
}

impl Unsettled {
    fn is_abandoned(&self) -> bool {
        self.number.load(Ordering::Acquire) != 0
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        let Some(write) = self.0.upgrade() else { return };
        let mut writes = write.table.writes.lock();
        let number = write.table.last_number.fetch_add(1, Ordering::AcqRel) + 1;
        writes.insert((write.connection, number));
        write.table.is_in_use.store(true, Ordering::Release);
        drop(writes);
        write.number.store(number, Ordering::Release);
        write.abandoned.notify_waiters();
    }
}

impl Drop for Unsettled {
    fn drop(&mut self) {
        if self.is_abandoned() {
            let mut writes = self.table.writes.lock();
            writes.remove(&(self.connection, *self.number.get_mut()));
            self.table.is_in_use.store(!writes.is_empty(), Ordering::Release);
            drop(writes);
            self.table.settled.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn write_waits_only_for_those_that_its_connection_has_already_abandoned() {
        let (table, connection) = (Arc::<AbandonedWrites>::default(), ConnectionId(1));
        let (mut first, first_caller) = table.begin(connection);
        let (second, second_caller) = table.begin(connection);
        assert!(table.until_settled(connection).is_none(), "concurrent writes have no order");
        drop(first_caller);
        assert!(first.until_gone().now_or_never().is_some() && !second.is_gone());
        assert!(table.until_settled(ConnectionId(2)).is_none());
        let mut settled = pin!(table.until_settled(connection).expect("one is abandoned"));
        drop(second_caller);
        assert!((&mut settled).now_or_never().is_none());
        first.settle();
        assert!(first.is_gone() && settled.now_or_never().is_some());
        drop(second);
        assert!(table.until_settled(connection).is_none());
    }
}
