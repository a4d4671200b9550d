//! The requests in flight on this node, and the samples that it is taking of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use slab::Slab;
use tokio::time::Instant;

use super::names;
use super::totals::Totals;
use crate::api::top::{Grouping, TopEntry};
use crate::frontend::request_key::RequestKey;
use crate::frontend::trace::RequestContext;
use crate::metrics::UserCounters;
use crate::sync::Mutex;
use conure_node::actors::messages::RequestError;

/// The number of samples at a time. With the limits on their names, they hold less than 8 MiB together.
const MAX_SAMPLES: usize = 8;

/// The requests in flight are in this many tables, so that workers seldom wait for each other.
const SHARDS: usize = 64;

/// A request in flight.
#[derive(Clone)]
pub(crate) struct OpenRequest {
    pub context: Arc<RequestContext>,
    /// Its arrival, or `None` if its time does not count.
    pub busy_since: Option<Instant>,
    /// Whether the key in its context is a key of the store.
    pub names_key: bool,
}

#[derive(Default)]
pub(crate) struct Sampler {
    is_active: AtomicBool,
    samples: Mutex<[Option<Counts>; MAX_SAMPLES]>,
    /// A sample needs these, because the most expensive requests may all outlast it.
    open: Shards,
}

struct Shards([Mutex<Slab<OpenRequest>>; SHARDS]);

struct Counts {
    by: Grouping,
    started: Instant,
    totals: Totals,
}

/// The entry of a request in flight. Dropping it ends the request.
pub(crate) struct Registration<'a> {
    sampler: &'a Sampler,
    slot: Slot,
}

/// The load of a stream after its response has begun. The request itself has been counted by then.
pub(crate) struct StreamLoad {
    sampler: Arc<Sampler>,
    /// The request, without its time.
    request: OpenRequest,
    /// Set if the time of the stream counts.
    slot: Option<Slot>,
    /// The metrics of its user, which count it at all times.
    user: Option<Arc<UserCounters>>,
}

/// The place of a request in the tables.
#[derive(Clone, Copy)]
struct Slot {
    shard: usize,
    index: usize,
}

/// A sample in progress. It ends when it is dropped.
pub(super) struct Sample<'a> {
    sampler: &'a Sampler,
    slot: usize,
}

impl Default for Shards {
    fn default() -> Shards {
        Shards(std::array::from_fn(|_| Mutex::default()))
    }
}

impl Sampler {
    pub(crate) fn register(&self, request: OpenRequest) -> Registration<'_> {
        Registration { sampler: self, slot: self.insert(request) }
    }

    /// Begins to count a stream. Its time counts only if the request has a `busy_since`.
    pub(crate) fn register_stream(
        self: &Arc<Self>,
        mut request: OpenRequest,
        user: Option<Arc<UserCounters>>,
    ) -> StreamLoad {
        let slot = request.busy_since.map(|_| self.insert(request.clone()));
        request.busy_since = None;
        StreamLoad { sampler: self.clone(), request, slot, user }
    }

    fn insert(&self, request: OpenRequest) -> Slot {
        let shard = request.context.client.map_or(0, |it| usize::from(it.port() / 2)) % SHARDS;
        Slot { shard, index: self.open.0[shard].lock().insert(request) }
    }

    fn remove(&self, Slot { shard, index }: Slot) -> OpenRequest {
        self.open.0[shard].lock().remove(index)
    }

    /// Adds to all samples in progress. `key` takes the place of the one that the request names.
    fn count(&self, request: &OpenRequest, requests: u64, bytes: u64, key: Option<&Bytes>) {
        if !self.is_active.load(Ordering::Relaxed) {
            return;
        }
        let (mut load, now) = (TopEntry::default(), Instant::now());
        (load.requests, load.bytes) = (requests, bytes);
        let key = key.cloned().map(RequestKey::Raw);
        for counts in self.samples.lock().iter_mut().flatten() {
            counts.add(request, key.as_ref(), load.clone(), now);
        }
    }

    pub(super) fn start(&self, by: Grouping) -> Result<Sample<'_>, RequestError> {
        let mut samples = self.samples.lock();
        let Some(slot) = samples.iter().position(Option::is_none) else {
            let detail = format!(
                "it is already taking {MAX_SAMPLES} samples; retry when one of them has ended"
            );
            return Err(RequestError::Refused { detail });
        };
        samples[slot] = Some(Counts { by, started: Instant::now(), totals: Totals::default() });
        self.is_active.store(true, Ordering::Relaxed);
        Ok(Sample { sampler: self, slot })
    }

    fn stop(&self, slot: usize) -> Option<Counts> {
        let mut samples = self.samples.lock();
        let counts = samples[slot].take();
        self.is_active.store(samples.iter().any(Option::is_some), Ordering::Relaxed);
        counts
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let request = self.sampler.remove(self.slot);
        self.sampler.count(&request, 1, request.context.bytes(), None);
    }
}

impl StreamLoad {
    /// Returns whether the stream has a user or a sample is in progress. Otherwise nothing needs to be measured.
    pub(crate) fn is_counted(&self) -> bool {
        self.user.is_some() || self.sampler.is_active.load(Ordering::Relaxed)
    }

    /// Counts a further request on the stream.
    pub(crate) fn add_request(&self, len_bytes: usize) {
        if let Some(user) = &self.user {
            user.requests.inc();
            user.bytes.inc_by(len_bytes as u64);
        }
        self.sampler.count(&self.request, 1, len_bytes as u64, None);
    }

    /// Counts a part of the response. `key` is set if the part concerns another key than the request.
    pub(crate) fn add_response(&self, len_bytes: usize, key: Option<&Bytes>) {
        if let Some(user) = &self.user {
            user.bytes.inc_by(len_bytes as u64);
        }
        self.sampler.count(&self.request, 0, len_bytes as u64, key);
    }
}

impl Drop for StreamLoad {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.sampler.count(&self.sampler.remove(slot), 0, 0, None);
        }
    }
}

impl Sample<'_> {
    /// Ends the sample, and adds the time of the requests that are still in flight.
    pub(crate) fn finish(self) -> Totals {
        // Another sample may take the slot at once, so it must not be freed again.
        let sample = std::mem::ManuallyDrop::new(self);
        let Some(mut counts) = sample.sampler.stop(sample.slot) else { return Totals::default() };
        let now = Instant::now();
        for shard in &sample.sampler.open.0 {
            let requests = Vec::from_iter(shard.lock().iter().map(|(_, request)| request.clone()));
            for request in requests.iter().filter(|request| request.busy_since.is_some()) {
                counts.add(request, None, TopEntry::default(), now);
            }
        }
        counts.totals
    }
}

impl Drop for Sample<'_> {
    fn drop(&mut self) {
        self.sampler.stop(self.slot);
    }
}

impl Counts {
    /// Adds `load`, and the time that the request has spent within this sample until `now`.
    fn add(
        &mut self,
        request: &OpenRequest,
        key: Option<&RequestKey>,
        mut load: TopEntry,
        now: Instant,
    ) {
        let since = request.busy_since.map_or(now, |since| since.max(self.started));
        load.time_us = now.saturating_duration_since(since).as_micros() as u64;
        let key = key.or(request.context.key.get().filter(|_| request.names_key));
        for name in names::of_request(&request.context, key, self.by) {
            self.totals.add(&name, &load);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;
    use crate::frontend::trace::RequestIds;

    fn request(client: &str, is_busy: bool) -> OpenRequest {
        let context = RequestContext::new(client.parse().ok(), None, &RequestIds::new(1));
        context.add_bytes(10);
        OpenRequest { context, busy_since: is_busy.then(Instant::now), names_key: true }
    }

    #[tokio::test(start_paused = true)]
    async fn sample_has_the_time_of_open_requests_and_the_numbers_of_ended_ones() {
        let (sampler, second) = (Sampler::default(), Duration::from_secs(1));
        let _slow = sampler.register(request("192.0.2.1:1", true));
        let ending = sampler.register(request("[::ffff:192.0.2.2]:1", true));
        let _waiting = sampler.register(request("192.0.2.3:1", false));
        drop(sampler.register(request("192.0.2.4:1", true)));
        sleep(second).await;
        let sample = sampler.start(Grouping::Client).unwrap();
        sleep(second).await;
        drop(ending);
        sleep(second).await;
        let entries = sample.finish().leaders(4);
        let entries = entries.iter().map(|it| (&*it.name, it.requests, it.bytes, it.time_us));
        let expected = [("192.0.2.1", 0, 0, 2_000_000), ("192.0.2.2", 1, 10, 1_000_000)];
        assert_eq!(Vec::from_iter(entries), expected);
    }

    #[test]
    fn finished_and_abandoned_samples_free_their_slots() {
        let sampler = Sampler::default();
        let start = || sampler.start(Grouping::User);
        let mut samples = Vec::from_iter((0..MAX_SAMPLES).map(|_| start().unwrap()));
        assert!(start().is_err());
        samples.remove(0).finish();
        assert!(start().is_ok() && sampler.is_active.load(Ordering::Relaxed));
        drop(samples);
        assert!(!sampler.is_active.load(Ordering::Relaxed));
    }
}
