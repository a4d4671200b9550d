//! Tests of the pacing, on a clock that only the tests advance.

use std::thread;

use super::*;

const MS: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Clock(Mutex<Duration>);

impl Clock {
    fn advance(&self, by: Duration) {
        *self.0.lock() += by;
    }
}

impl Host for Clock {
    fn now(&self) -> Duration {
        *self.0.lock()
    }

    fn cache_bytes(&self) -> u64 {
        0
    }
}

fn device() -> (Device, Arc<Clock>) {
    let clock = Arc::<Clock>::default();
    (Device::new(clock.clone()), clock)
}

/// Runs full slices of single pages, and returns the number of pages in the last.
fn settle(device: &Device, clock: &Clock, latency: Duration, per_request: Duration) -> u64 {
    let slice = |_| {
        let count = device.slice_cost() / cost(4_096);
        let work = || clock.advance(latency + per_request * count as u32);
        device.run_slice(Cause::Checkpoint, Requests { count, bytes: count * 4_096 }, work);
        count
    };
    (0..5_000).map(slice).fold(0, |_, count| count)
}

#[test]
fn slices_follow_the_speed_of_the_device() {
    let (device, clock) = device();
    for (micros, pages) in [(333, 12), (2_000, 2), (10, 32), (950, 4)] {
        let found = settle(&device, &clock, Duration::ZERO, Duration::from_micros(micros));
        assert_eq!((found, device.is_fast()), (pages, micros == 10), "{micros} µs per request");
    }
}

#[test]
fn high_latency_alone_does_not_shrink_slices() {
    let (device, clock) = device();
    device.flush_log(|| clock.advance(10 * MS));
    assert_eq!(settle(&device, &clock, 10 * MS, MS / 100), 32);
}

/// Requests a slice on another thread, and returns the time for which it waited while the clock advanced by `limit`.
fn wait_of_slice(device: &Device, clock: &Clock, limit: Duration) -> Duration {
    let (asked_at, ticket) = (clock.now(), device.lock().next_ticket);
    thread::scope(|scope| {
        let slice =
            scope.spawn(|| device.run_slice(Cause::Scan, Requests::default(), || clock.now()));
        while device.lock().next_ticket == ticket {
            thread::yield_now();
        }
        // A slice that does not wait gets the chance to run.
        drop(device.changed.wait_timeout(device.lock(), 20 * MS));
        clock.advance(limit);
        slice.join().unwrap().0 - asked_at
    })
}

#[test]
fn slice_yields_to_a_flush_but_is_not_starved() {
    let (device, clock) = device();
    device.run_slice(Cause::Scan, Requests::default(), || clock.advance(3 * MS));
    assert_eq!(device.flush_log(|| wait_of_slice(&device, &clock, 3 * MS)), 3 * MS);
}

#[test]
fn slice_waits_for_another_but_not_forever() {
    let (device, clock) = device();
    device.flush_log(|| ());
    let hanging = || wait_of_slice(&device, &clock, MAX_WAIT);
    let large = Requests::default().plus(MAX_SLICE_COST);
    assert_eq!(device.run_slice(Cause::Scan, large, hanging).0, MAX_WAIT);
}

#[test]
fn small_slices_overlap_beside_an_active_log() {
    let ((device, _), page) = (device(), Requests::default().plus(4_096));
    device.flush_log(|| ());
    let (sender, started) = std::sync::mpsc::channel();
    thread::scope(|scope| {
        let second = || device.run_slice(Cause::Scan, page, || sender.send(()));
        let first = || {
            scope.spawn(second);
            started.recv_timeout(Duration::from_secs(30))
        };
        assert_eq!(device.run_slice(Cause::Scan, page, first).0, Ok(()));
    });
}
