//! Watches of every kind of Kubernetes object, open for the whole run. Each must deliver every update together with the
//! previous version of the object.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use conuredb::etcd::proto::{Event, WatchCreateRequest};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::objects::Objects;
use crate::cluster::args::System;
use crate::cluster::error::ClusterError;
use crate::cluster::grpc::{Connection, Watcher};

/// The timeout for the remaining events at the end of a round.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub struct Watches {
    tasks: JoinSet<ClusterError>,
    /// The number of watches per kind.
    per_kind: u64,
    received: Rc<Cell<u64>>,
}

impl Watches {
    /// Starts `per_kind` sets of watches. Each set watches all kinds over one connection, as an API server does.
    pub async fn start(
        per_kind: u32,
        system: System,
        address: &str,
        objects: &Rc<Objects>,
    ) -> Result<Watches, ClusterError> {
        let (mut tasks, received) = (JoinSet::new(), Rc::new(Cell::new(0)));
        for _ in 0..per_kind {
            let failed = |source| ClusterError::Watch { prefix: "/registry/".into(), source };
            let connection = Connection::open(address).await.map_err(failed)?;
            for kind in 0..objects.kinds() {
                let (key, range_end) = Objects::bounds(kind);
                let create = WatchCreateRequest {
                    key,
                    range_end,
                    prev_kv: true,
                    progress_notify: true,
                    ..Default::default()
                };
                let watcher = connection.watch(create).await.map_err(failed)?;
                tasks.spawn_local(verify_events(
                    watcher,
                    system,
                    kind,
                    objects.clone(),
                    received.clone(),
                ));
            }
        }
        Ok(Watches { tasks, per_kind: per_kind.into(), received })
    }

    /// Waits until every watch has delivered every update.
    pub async fn wait_for_events(&mut self, objects: &Objects) -> Result<(), ClusterError> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        loop {
            if let Some(result) = self.tasks.try_join_next() {
                return Err(result.unwrap_or_else(|join_error| {
                    std::panic::resume_unwind(join_error.into_panic())
                }));
            }
            let (received, expected) = (self.received.get(), objects.updates.get() * self.per_kind);
            if received == expected {
                return Ok(());
            }
            if Instant::now() > deadline || received > expected {
                let reason = format!("received {received} events, expected {expected}");
                return Err(ClusterError::Background { workload: "watches", reason });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Verifies and counts events until the watch fails or ends, which is always an error.
async fn verify_events(
    mut watcher: Watcher,
    system: System,
    kind: usize,
    objects: Rc<Objects>,
    received: Rc<Cell<u64>>,
) -> ClusterError {
    loop {
        let response = match watcher.next().await {
            Ok(response) => response,
            Err(source) => {
                return ClusterError::Watch { prefix: format!("kind {kind}"), source };
            }
        };
        if response.canceled {
            let reason = format!("kind {kind}: {}", response.cancel_reason);
            return ClusterError::Background { workload: "watches", reason };
        }
        for event in &response.events {
            if let Err(reason) = check(event, kind, &objects) {
                let key = event.kv.as_ref().map_or(&[][..], |record| &record.key);
                let key = String::from_utf8_lossy(key).into_owned();
                return ClusterError::WrongData { system, key, reason };
            }
            received.set(received.get() + 1);
        }
    }
}

fn check(event: &Event, kind: usize, objects: &Objects) -> Result<(), String> {
    let (Some(record), Some(previous)) = (&event.kv, &event.prev_kv) else {
        return Err("the event is missing its current or previous value".into());
    };
    let number = objects.check(record)?;
    if objects.check(previous)? != number || previous.version + 1 != record.version {
        return Err(format!("version {} follows version {}", record.version, previous.version));
    }
    match objects.numbers_of_kind(kind).contains(&number) {
        true => Ok(()),
        false => Err(format!("the event was delivered to the watch of kind {kind}")),
    }
}
