//! The clients of a round: many that update objects, and one that lists them concurrently.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use conuredb::etcd::proto::RangeRequest;
use hdrhistogram::Histogram;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::objects::{CachedVersion, Objects, conflicting_record};
use crate::cluster::args::System;
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::grpc::Connection;
use crate::cluster::window::Window;
use crate::data::Rng;

/// The page size that a Kubernetes API server requests.
const PAGE_OBJECTS: i64 = 500;

/// The state that the clients of a round share.
pub struct Shared {
    pub system: System,
    pub objects: Rc<Objects>,
    pub window: Window,
    /// The number of updates per listed page; 0 disables listing.
    pub page_every: u64,
    /// One permit for each page that may be listed. Closed at the end of the round.
    pub page_permits: Semaphore,
    pub page_latencies: RefCell<Histogram<u64>>,
}

impl Shared {
    fn request_error(
        &self,
        operation: &'static str,
        key: String,
    ) -> impl FnOnce(ClientError) -> ClusterError {
        let system = self.system;
        move |source| ClusterError::Request { system, operation, key: Some(key), source }
    }

    fn wrong_data(&self, key: &[u8], reason: impl ToString) -> ClusterError {
        let key = String::from_utf8_lossy(key).into_owned();
        ClusterError::WrongData { system: self.system, key, reason: reason.to_string() }
    }
}

/// Updates random objects, one at a time, until the round ends.
pub async fn update(
    shared: Rc<Shared>,
    connection: Connection,
    mut rng: Rng,
) -> Result<(), ClusterError> {
    while let Some(started) = shared.window.begin() {
        update_one(&shared, &connection, rng.below(shared.objects.len())).await?;
        shared.window.end(started);
        let updates = &shared.objects.updates;
        updates.set(updates.get() + 1);
        if shared.page_every > 0 && updates.get().is_multiple_of(shared.page_every) {
            shared.page_permits.add_permits(1);
        }
    }
    shared.page_permits.close();
    Ok(())
}

/// Updates an object by compare-and-swap on its cached revision, retrying with the returned record on a conflict.
async fn update_one(
    shared: &Shared,
    connection: &Connection,
    number: usize,
) -> Result<(), ClusterError> {
    let objects = &shared.objects;
    let mut cached = objects.cached(number);
    loop {
        let key = objects.key(number);
        let response = connection.txn(&objects.update(number, cached)).await;
        let response = response.map_err(shared.request_error("updating", key.clone()))?;
        let mod_revision = response.header.map_or(0, |header| header.revision);
        if response.succeeded {
            objects
                .update_cache(number, CachedVersion { mod_revision, version: cached.version + 1 });
            return Ok(());
        }
        let record = conflicting_record(response.responses);
        let record =
            record.ok_or_else(|| shared.wrong_data(key.as_bytes(), "the key is missing"))?;
        objects.check(&record).map_err(|reason| shared.wrong_data(&record.key, reason))?;
        cached = CachedVersion { mod_revision: record.mod_revision, version: record.version };
        objects.update_cache(number, cached);
    }
}

/// Lists each kind of object in turn, reading all its pages at one revision. One page is read per `page_every` updates.
pub async fn list(shared: Rc<Shared>, connection: Connection) -> Result<(), ClusterError> {
    for kind in (0..shared.objects.kinds()).cycle() {
        if !list_kind(&shared, &connection, kind).await? {
            break;
        }
    }
    Ok(())
}

/// Lists and verifies one kind. Returns false if the round ended first.
async fn list_kind(
    shared: &Shared,
    connection: &Connection,
    kind: usize,
) -> Result<bool, ClusterError> {
    let mut expected = shared.objects.numbers_of_kind(kind);
    let (mut key, range_end) = Objects::bounds(kind);
    let mut revision = 0;
    loop {
        let Ok(permit) = shared.page_permits.acquire().await else { return Ok(false) };
        permit.forget();
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: PAGE_OBJECTS,
            revision,
            ..Default::default()
        };
        let started = Instant::now();
        let page = connection.range(&request).await;
        let name = || String::from_utf8_lossy(&key).into_owned();
        let page = page.map_err(shared.request_error("listing from", name()))?;
        if shared.window.contains(started) {
            let elapsed_us = started.elapsed().as_micros() as u64;
            shared.page_latencies.borrow_mut().saturating_record(elapsed_us.max(1));
        }
        for record in &page.kvs {
            let number = shared.objects.check(record);
            let number = number.map_err(|reason| shared.wrong_data(&record.key, reason))?;
            if expected.next() != Some(number) {
                return Err(shared.wrong_data(
                    &record.key,
                    "the object is out of order in the list of its kind",
                ));
            }
        }
        if revision == 0 {
            revision = page.header.map_or(0, |header| header.revision);
        }
        match page.kvs.last() {
            Some(last) if page.more => key = Bytes::from([&last.key[..], &[0]].concat()),
            _ if expected.is_empty() => return Ok(true),
            _ => {
                return Err(
                    shared.wrong_data(&key, format!("{} objects are missing", expected.len()))
                );
            }
        }
    }
}
