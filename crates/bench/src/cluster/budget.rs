//! The limits of a cloud volume on requests and bytes per second.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Adjacent transfers count as one request up to this size.
const MAX_REQUEST_BYTES: u64 = 256 << 10;

/// The allowance that an idle volume saves up.
const BURST: Duration = Duration::from_millis(50);

/// The limits of one volume, and its use.
pub struct Budget {
    request_time: Duration,
    bytes_per_second: f64,
    state: Mutex<State>,
}

struct State {
    is_enforced: bool,
    requests: u64,
    /// The bytes of the last request, which the next transfer may continue.
    last_request: Option<Range<u64>>,
    /// The times up to which the allowances of requests and of bytes are spent.
    spent_until: [Instant; 2],
}

impl Budget {
    /// Creates a budget that is not enforced yet.
    pub fn new(requests_per_second: u32, mib_per_second: u32) -> Budget {
        let spent_until = [Instant::now(); 2];
        Budget {
            request_time: Duration::from_secs(1) / requests_per_second,
            bytes_per_second: f64::from(mib_per_second) * f64::from(1 << 20),
            state: Mutex::new(State {
                is_enforced: false,
                requests: 0,
                last_request: None,
                spent_until,
            }),
        }
    }

    pub fn enforce(&self, is_enforced: bool) {
        self.lock().is_enforced = is_enforced;
    }

    /// Returns the number of requests that were charged.
    pub fn requests(&self) -> u64 {
        self.lock().requests
    }

    /// Charges a transfer at the time `now`, and returns how long it has to wait.
    pub fn charge(&self, offset: u64, len: u64, now: Instant) -> Duration {
        let mut state = self.lock();
        if !state.is_enforced {
            return Duration::ZERO;
        }
        let start = state
            .last_request
            .take()
            .filter(|last| last.end == offset)
            .map_or(offset, |last| last.start);
        let requests = |end: u64| (end - start).div_ceil(MAX_REQUEST_BYTES);
        let added = requests(offset + len) - requests(offset);
        state.requests += added;
        state.last_request = Some(start..offset + len);
        let costs = [
            self.request_time * added as u32,
            Duration::from_secs_f64(len as f64 / self.bytes_per_second),
        ];
        for (until, cost) in state.spent_until.iter_mut().zip(costs) {
            *until = (*until).max(now - BURST) + cost;
        }
        state.spent_until[0].max(state.spent_until[1]).saturating_duration_since(now)
    }

    /// Records a flush, after which a transfer begins a new request.
    pub fn flush(&self) {
        self.lock().last_request = None;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("mutex poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scattered_pages_are_limited_by_requests_and_adjacent_ones_by_bytes() {
        for (stride, requests, seconds) in [(8_192, 2_560, 25.6), (4_096, 40, 1.0)] {
            let budget = Budget::new(100, 10);
            let now = Instant::now() + BURST;
            budget.enforce(true);
            let waits = (0..2_560).map(|page| budget.charge(page * stride, 4_096, now));
            let total = waits.max().unwrap() + BURST;
            assert!((total.as_secs_f64() - seconds).abs() < 0.001, "{total:?}");
            assert_eq!(budget.requests(), requests);
        }
    }
}
