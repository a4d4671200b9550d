//! The connections that are accepted beyond the limit, so that a probe is always answered.
//!
//! Only its request tells a probe from another client, so every connection must be read soon. The lobby has a few places for that. A
//! probe is answered there, and any other request waits for the permit of its connection. If clients have been waiting for a while
//! without a break, most are refused instead. The places then stay in motion, and so does the kernel's backlog behind them.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

use crate::sync::Mutex;

/// The time for which all places may be taken by clients that wait. A kubelet waits 5 s for a liveness probe in the charts.
const MAX_STANDSTILL: Duration = Duration::from_secs(1);

/// The time that a refused connection has for a request, which may still be a probe: while others wait for its place, and otherwise.
const MIN_REQUEST_TIME: Duration = Duration::from_millis(50);
const MAX_REQUEST_TIME: Duration = Duration::from_secs(2);

/// One in this many places is a seat, whose holder may wait for longer.
const PLACES_PER_SEAT: usize = 4;

pub(super) struct Lobby {
    places: Arc<Semaphore>,
    /// The connections that wait for a place.
    outside: AtomicUsize,
    seats: Semaphore,
    max_wait: Duration,
    /// The number of connections that wait, and since when there has always been one.
    waiting: Mutex<(usize, Instant)>,
}

impl Lobby {
    pub(super) fn new(places: usize, max_wait: Duration) -> Lobby {
        Lobby {
            places: Arc::new(Semaphore::new(places)),
            outside: AtomicUsize::new(0),
            seats: Semaphore::new(places / PLACES_PER_SEAT),
            max_wait,
            waiting: Mutex::new((0, Instant::now())),
        }
    }

    pub(super) async fn take_place(&self) -> OwnedSemaphorePermit {
        self.outside.fetch_add(1, Ordering::Relaxed);
        let _outside = DropGuard::new(&self.outside, |it| _ = it.fetch_sub(1, Ordering::Relaxed));
        self.places.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Resolves when a refused connection must leave. A request in progress may finish, unless its client keeps it going.
    pub(super) async fn until_place_is_lost(&self, is_busy: impl Fn() -> bool) {
        let refused_at = Instant::now();
        while refused_at.elapsed() < self.max_wait.max(MAX_REQUEST_TIME) {
            sleep(MIN_REQUEST_TIME).await;
            let is_wanted = self.outside.load(Ordering::Relaxed) > 0;
            if !is_busy() && (is_wanted || refused_at.elapsed() >= MAX_REQUEST_TIME) {
                return;
            }
        }
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.waiting.lock().0 > 0
    }

    /// Waits for `permit`, or returns `None` if the connection must be refused.
    pub(super) async fn wait_for<T>(&self, permit: impl Future<Output = T>) -> Option<T> {
        let crowded_since = {
            let (count, since) = &mut *self.waiting.lock();
            if *count == 0 {
                *since = Instant::now();
            }
            *count += 1;
            *since
        };
        let _waiting = DropGuard::new(self, |lobby| lobby.waiting.lock().0 -= 1);
        let refusal = async {
            sleep_until(crowded_since + MAX_STANDSTILL).await;
            if let Ok(_seat) = self.seats.try_acquire() {
                sleep(self.max_wait).await;
            }
        };
        tokio::select! {
            biased;
            permit = permit => Some(permit),
            () = refusal => None,
        }
    }
}
