//! The requests of a link, while they wait for the connection and for their responses.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{ConnectionState, LinkError};
use crate::metrics::{InFlight, PeerTraffic};
use crate::sync::Mutex;

/// The interval between checks for the outstanding responses on a connection that was replaced.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Call {
    pub payload: Bytes,
    pub reply: Reply,
}

/// The reply channel of a request.
pub(super) struct Reply {
    pub sender: oneshot::Sender<Result<Bytes, LinkError>>,
    /// The flag that arbitrates between the link sending the request and the caller withdrawing it. The first to set it
    /// wins.
    pub claimed: Option<Arc<AtomicBool>>,
    /// A gauge guard that counts the request while it is queued or pending.
    pub _in_flight: InFlight,
}

impl Reply {
    pub(crate) fn send(self, response: Result<Bytes, LinkError>) {
        let _ = self.sender.send(response); // the caller may have given up
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Claims the request for sending, after which it cannot be withdrawn. Returns `false` if it was abandoned or
    /// withdrawn.
    pub(crate) fn claim(&self) -> bool {
        !self.is_closed()
            && self.claimed.as_ref().is_none_or(|claimed| !claimed.swap(true, Ordering::AcqRel))
    }
}

/// The requests on a connection that are waiting for a response.
pub(super) struct PendingRequests {
    /// By request number. A `BTreeMap`, so that a simulation wakes the waiters in a fixed order.
    pending: Mutex<BTreeMap<u64, Reply>>,
    pub state: Arc<ConnectionState>,
    pub traffic: Arc<PeerTraffic>,
}

impl PendingRequests {
    pub(crate) fn new(traffic: Arc<PeerTraffic>, state: Arc<ConnectionState>) -> PendingRequests {
        PendingRequests { pending: Mutex::default(), state, traffic }
    }

    pub(crate) fn pending(&self) -> MutexGuard<'_, BTreeMap<u64, Reply>> {
        self.pending.lock()
    }

    /// Fails all pending requests with `Lost`.
    pub(crate) fn fail_all(&self, address: &str, reason: &str) {
        for reply in std::mem::take(&mut *self.pending()).into_values() {
            let (address, reason) = (address.to_owned(), reason.to_owned());
            reply.send(Err(LinkError::Lost { address, reason }));
        }
    }

    /// Waits until every pending request has completed or been abandoned.
    pub(crate) async fn wait_until_drained(&self) {
        while self.pending().values().any(|reply| !reply.is_closed()) {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}
