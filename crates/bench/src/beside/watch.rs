//! Watchers of overlapping prefixes, each of which must receive every event exactly once.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::args::Workload;
use super::body::Body;
use crate::cluster::client::RunningSystem;
use crate::cluster::conure;
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::keys::Keys;

/// For each prefix length, the number of watchers that one write reaches.
const WATCHERS_PER_PREFIX_LENGTH: usize = 3;

/// The timeout for the remaining events after the last write.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// `EVENT` starts the line that gives the type of a server-sent event, and `PUT` is that line for a put. Only the first
/// `PUT.len()` bytes of a line are compared.
const EVENT: &[u8] = b"event: ";
const PUT: &[u8] = b"event: put";

/// The running watchers.
pub struct Watchers {
    tasks: JoinSet<ClientError>,
    ranges: Vec<WatchedRange>,
    /// The write count of each key when the watchers started.
    initial_writes: Vec<u32>,
}

/// One watcher, which covers the keys `first..end`.
struct WatchedRange {
    prefix: String,
    first: usize,
    end: usize,
    events: Rc<Cell<u64>>,
}

impl Watchers {
    /// Connects the watchers, spread evenly over all nodes, and waits for the first message of each.
    pub async fn start(
        count: usize,
        running: &RunningSystem,
        keys: &Keys,
    ) -> Result<Watchers, ClusterError> {
        let (tasks, initial_writes) = (JoinSet::new(), keys.generations());
        let mut watchers = Watchers { tasks, ranges: Vec::with_capacity(count), initial_writes };
        let addresses = running.addresses();
        // Without `from_revision` a watch starts at its node's revision, and a follower may lag behind acknowledged
        // writes.
        let status = conure::get_json(&addresses[0], "/status").await;
        let status = status.map_err(|error| watch_error(error.to_string()))?;
        let from = status["revision"].as_u64().unwrap_or(0) + 1;
        for (number, (prefix, first, end)) in prefixes(keys.len()).take(count).enumerate() {
            let address = &addresses[number % addresses.len()];
            let target = format!("/watch?prefix={prefix}&from_revision={from}");
            let failed = |source| ClusterError::Watch { prefix: prefix.clone(), source };
            let mut body =
                Body::open(address, &target, "text/event-stream").await.map_err(failed)?;
            body.next().await.map_err(failed)?;
            let events = Rc::new(Cell::new(0));
            watchers.tasks.spawn_local(count_events(body, events.clone()));
            watchers.ranges.push(WatchedRange { prefix, first, end, events });
        }
        Ok(watchers)
    }

    /// Waits until every watcher has received the events of all writes. Returns the total number of events.
    pub async fn finish(mut self, keys: &Keys) -> Result<u64, ClusterError> {
        let sums = cumulative_writes(&self.initial_writes, &keys.generations());
        let missing = |range: &WatchedRange| {
            let WatchedRange { prefix, first, end, events } = range;
            let (writes, events) = (sums[*end] - sums[*first], events.get());
            writes.checked_sub(events).ok_or_else(|| {
                watch_error(format!(
                    "a watcher of {prefix} received {events} events for {writes} writes"
                ))
            })
        };
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        loop {
            if let Some(result) = self.tasks.try_join_next() {
                let source = result.unwrap_or_else(|join_error| {
                    std::panic::resume_unwind(join_error.into_panic())
                });
                return Err(ClusterError::Watch { prefix: "(unknown prefix)".into(), source });
            }
            let outstanding = self.ranges.iter().map(missing).sum::<Result<u64, _>>()?;
            if outstanding == 0 {
                return Ok(self.ranges.iter().map(|range| range.events.get()).sum());
            }
            if Instant::now() > deadline {
                return Err(watch_error(format!(
                    "timed out after {DRAIN_TIMEOUT:?} waiting for {outstanding} events"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn watch_error(reason: String) -> ClusterError {
    ClusterError::Background { workload: Workload::Watch.name(), reason }
}

/// Generates prefixes, shortest first, each with the range of key numbers that it covers. The prefixes of each length
/// are repeated `WATCHERS_PER_PREFIX_LENGTH` times. The longest ones, which cover a single key each, repeat
/// indefinitely.
fn prefixes(keys: usize) -> impl Iterator<Item = (String, usize, usize)> {
    let longest = Keys::DIGITS;
    (0..=longest).flat_map(move |length| {
        let block = 10_usize.pow((longest - length) as u32);
        let blocks = keys.div_ceil(block);
        let repeats = if length == longest { usize::MAX } else { WATCHERS_PER_PREFIX_LENGTH };
        // Skip lengths at which all keys still have the same prefix.
        let repeats = if blocks == 1 && length > 0 && length < longest { 0 } else { repeats };
        (0..repeats).flat_map(move |_| {
            (0..blocks).map(move |number| {
                let name = Keys::name(number * block);
                let prefix = name[..name.len() - (longest - length)].to_owned();
                (prefix, number * block, ((number + 1) * block).min(keys))
            })
        })
    })
}

/// Returns the running totals, by key number, of the writes between two sets of per-key write counts.
fn cumulative_writes(before: &[u32], after: &[u32]) -> Vec<u64> {
    let writes = before.iter().zip(after).map(|(before, after)| u64::from(after - before));
    let sums = writes.scan(0, |sum, writes| {
        *sum += writes;
        Some(*sum)
    });
    std::iter::once(0).chain(sums).collect()
}

/// Counts events until the stream fails or ends, which is always an error.
async fn count_events(mut body: Body, events: Rc<Cell<u64>>) -> ClientError {
    // The first bytes of the current line.
    let mut line: Vec<u8> = Vec::with_capacity(PUT.len());
    loop {
        let chunk = match body.next().await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return body.content_error("the event stream ended unexpectedly"),
            Err(error) => return error,
        };
        for (number, part) in chunk.split(|&byte| byte == b'\n').enumerate() {
            if number > 0 {
                if line.starts_with(PUT) {
                    events.set(events.get() + 1);
                } else if line.starts_with(EVENT) {
                    return body.content_error(&String::from_utf8_lossy(&line));
                }
                line.clear();
            }
            let remaining = PUT.len() - line.len();
            line.extend_from_slice(&part[..part.len().min(remaining)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_matches_a_few_prefixes_of_each_length() {
        let keys = 2_345;
        let prefixes: Vec<_> = prefixes(keys).take(3 + 9 + 72 + 705 + 10).collect();
        assert_eq!(prefixes[0], ("bench-".to_owned(), 0, keys));
        assert_eq!(prefixes[3], ("bench-0000000".to_owned(), 0, 1_000));
        assert_eq!(prefixes[5], ("bench-0000002".to_owned(), 2_000, keys));
        for number in [0, 999, 1_000, 2_344] {
            let name = Keys::name(number);
            let reached = |(prefix, first, end): &&(String, usize, usize)| {
                let is_in = name.starts_with(prefix.as_str());
                assert_eq!(is_in, (*first..*end).contains(&number), "{prefix} {name}");
                is_in
            };
            let reached = prefixes.iter().filter(reached).count();
            assert!((12..=13).contains(&reached), "{name}: {reached}");
        }
        assert_eq!(cumulative_writes(&[1, 1, 1], &[1, 3, 2]), [0, 0, 2, 3]);
    }
}
