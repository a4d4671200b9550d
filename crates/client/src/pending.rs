//! The calls that have no result yet, so that an interactive program can say what it waits for.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::Client;
use super::error::ClientError;

/// The pending calls of the clients that [report](Client::reporting_to) to it. Clones share them.
#[derive(Clone, Default)]
pub struct PendingCalls(Arc<Mutex<State>>);

/// A call that has no result yet.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PendingCall {
    /// The start of its first attempt.
    pub started: Instant,
    /// The server of its current attempt.
    pub server: String,
    /// The reason that a server gave for its latest refusal.
    pub refusal: Option<String>,
    /// Whether no server has accepted a connection so far.
    pub is_unreachable: bool,
}

#[derive(Default)]
struct State {
    /// The calls in the order of their start.
    calls: BTreeMap<u64, PendingCall>,
    last_id: u64,
}

/// The entry of one call, which is removed on drop.
pub(super) struct Entry<'a> {
    calls: &'a PendingCalls,
    id: u64,
    has_connected: bool,
}

impl Client {
    /// Returns a client that lists its pending calls in `calls`.
    #[doc(hidden)]
    #[must_use]
    pub fn reporting_to(self, calls: &PendingCalls) -> Client {
        Client { pending: Some(calls.clone()), ..self }
    }
}

impl PendingCalls {
    /// Returns the call that has waited longest.
    pub fn oldest(&self) -> Option<PendingCall> {
        self.lock().calls.values().next().cloned()
    }

    pub(super) fn add(&self, server: &str) -> Entry<'_> {
        let mut state = self.lock();
        state.last_id += 1;
        let (id, started, server) = (state.last_id, Instant::now(), server.to_owned());
        state
            .calls
            .insert(id, PendingCall { started, server, refusal: None, is_unreachable: false });
        Entry { calls: self, id, has_connected: false }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry<'_> {
    pub fn note_attempt(&self, server: &str) {
        self.update(|call| server.clone_into(&mut call.server));
    }

    pub fn note_failure(&mut self, error: &ClientError) {
        self.has_connected |= !matches!(error, ClientError::Unreachable { .. });
        self.update(|call| {
            call.is_unreachable = !self.has_connected;
            if let Some(problem) = error.problem() {
                let reason =
                    if problem.detail.is_empty() { &problem.title } else { &problem.detail };
                call.refusal = Some(reason.clone());
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut PendingCall)) {
        self.calls.lock().calls.get_mut(&self.id).map(change);
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.calls.lock().calls.remove(&self.id);
    }
}
