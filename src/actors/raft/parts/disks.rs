//! The probes of the disks of the log and of the store.

use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use crate::actors::messages::internal::ProbeDisk;
use crate::actors::raft::report::PROBE_TIMEOUT;
use crate::actors::storage::{ProbeStoreDisk, StoreStatus};
use crate::storage::disk::Disk;

/// A node's disks.
pub struct Disks {
    /// The average duration of the log's recent fsyncs, published after each.
    pub log_fsyncs: watch::Sender<Duration>,
    pub store: Arc<StoreStatus>,
    log_probes: Recipient<ProbeDisk>,
    store_probes: Recipient<ProbeStoreDisk>,
    log_turn: Arc<Mutex<()>>,
    store_turn: Arc<Mutex<()>>,
}

impl Disks {
    pub fn new(
        log_probes: Recipient<ProbeDisk>,
        log_fsyncs: watch::Sender<Duration>,
        store_probes: Recipient<ProbeStoreDisk>,
        store: Arc<StoreStatus>,
    ) -> Disks {
        let (log_turn, store_turn) = Default::default();
        Disks { log_fsyncs, store, log_probes, store_probes, log_turn, store_turn }
    }

    /// Waits for an fsync of the log's disk. Any counts, since the one that this requests may queue behind several.
    pub(crate) async fn probe_log(&self) -> Result<Duration, String> {
        let mut fsyncs = self.log_fsyncs.subscribe();
        let requested = async {
            let _turn = self.log_turn.clone().lock_owned().await;
            self.log_probes.send(ProbeDisk { _turn, sent_at: Instant::now() }).await.ok()
        };
        let probe = async {
            tokio::select! {
                biased;
                result = requested => result,
                Ok(()) = fsyncs.changed() => Some(Ok(*fsyncs.borrow())),
            }
        };
        match timeout(PROBE_TIMEOUT, probe).await {
            Ok(Some(result)) => result.map_err(|error| error.to_string()),
            Ok(None) => Err("it is shutting down".into()),
            Err(_) => Err(format!("its disk has not completed an fsync within {PROBE_TIMEOUT:?}")),
        }
    }

    /// Returns why the disk of the store does not work. A checkpoint in progress stands in for the probe.
    pub(crate) async fn probe_store(&self, disk: &Arc<dyn Disk>) -> Option<String> {
        let probe = async {
            let _turn = self.store_turn.clone().lock_owned().await;
            // The limit is shorter than the wait, so that a probe that hangs is overdue by the end of that.
            let message = ProbeStoreDisk {
                disk: disk.clone(),
                status: self.store.clone(),
                limit: PROBE_TIMEOUT * 9 / 10,
                _turn,
            };
            if self.store.is_disk_busy() {
                return None;
            }
            self.store_probes.send(message).await.ok()?.err()
        };
        let error =
            timeout(PROBE_TIMEOUT, probe).await.ok().flatten().map(|error| error.to_string());
        error.or_else(|| {
            let is_overdue = self.store.is_disk_overdue();
            is_overdue.then(|| "an fsync or a checkpoint does not complete".into())
        })
    }
}
