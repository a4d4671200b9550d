//! Sliding expiry: a token of etcd's `simple` kind stays valid while it is used.
//!
//! Its expiry is the time of its last use plus its idle time, rounded up to a multiple of an eighth of the idle time.
//! With an idle time of 80 s, every use from 0:01 to 0:10 gives the expiry 1:30. So a token needs at most one extension in
//! each such step, and all busy tokens need theirs at the same moment, which lets one log entry carry them all.
//!
//! Extensions are replicated, so they hold at every member and after restarts. No request waits for them. If a node
//! stops before it has proposed one, that use does not count.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::super::{Frontend, trace};
use super::caller::Credential;
use super::{AuthenticatedCaller, Principal};
use crate::actors::messages::{Gateway, RequestError, Write};
use crate::metrics::{Limit, Metrics};
use crate::types::{
    AccessChange, AuthorizedOperation, Caller, MAX_EXTENDED_TOKENS, Operation, Outcome,
    TokenExtension, TokenHash,
};

const STEPS_PER_IDLE_TIME: u64 = 8;

/// The time for which extensions are collected, but at most a quarter of what any of their tokens has left.
const MAX_DELAY: Duration = Duration::from_secs(5);

/// The interval at which the deadline of the collection is checked, and a failed proposal is retried.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The extensions in one log entry, about 600 KB.
const MAX_BATCH: usize = 8_192;

/// Returns the expiry of a sliding token that is issued or used at `now_ms`.
pub(super) fn expiry_after_use(now_ms: u64, idle_ms: u64) -> u64 {
    (now_ms + idle_ms).next_multiple_of((idle_ms / STEPS_PER_IDLE_TIME).max(1))
}

/// Counts a message on a stream as a use of the stream's token.
pub(crate) fn record_stream_use(state: &Frontend) {
    record_use(&trace::caller(), state);
}

/// Schedules the extension of the caller's token, if it is a sliding one that needs it.
pub(super) fn record_use(caller: &AuthenticatedCaller, state: &Frontend) {
    let Credential::Token(token) = &caller.by else { return };
    let Some((extension, time_left)) = token.due_extension(&state.security) else { return };
    let mut pending = state.token_extensions.lock();
    if pending.extensions.len() >= MAX_EXTENDED_TOKENS {
        return state.metrics.limit_reached(Limit::Accounts);
    }
    pending.extensions.insert(extension.key, extension);
    let due = Instant::now() + MAX_DELAY.min(time_left / 4);
    pending.due = Some(pending.due.map_or(due, |earlier| earlier.min(due)));
    // The task also ends if the runtime of the worker that started it does.
    if pending.task.as_ref().is_none_or(JoinHandle::is_finished) {
        let queue = Arc::downgrade(&state.token_extensions);
        let gateway = state.cluster.as_ref().unwrap_or(&state.gateway).clone();
        pending.task = Some(tokio::spawn(propose_all(queue, gateway, state.metrics.clone())));
    }
}

/// The extensions that this node has not proposed yet.
#[derive(Default)]
pub(crate) struct ExtensionQueue(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    extensions: BTreeMap<TokenHash, TokenExtension>,
    due: Option<Instant>,
    task: Option<JoinHandle<()>>,
}

impl ExtensionQueue {
    /// Takes the extensions that are due. Returns `None` if the queue is empty, and the task must then end.
    fn take_due(&self) -> Option<Vec<TokenExtension>> {
        let mut pending = self.lock();
        let Some(due) = pending.due else {
            pending.task = None;
            return None;
        };
        let count = if due <= Instant::now() { MAX_BATCH } else { 0 };
        let batch = (0..count).map_while(|_| Some(pending.extensions.pop_first()?.1)).collect();
        if pending.extensions.is_empty() {
            pending.due = None;
        }
        Some(batch)
    }

    /// Queues extensions again, unless they have run out or later ones have replaced them.
    fn retry(&self, batch: Vec<TokenExtension>, now_ms: u64) {
        let mut pending = self.lock();
        pending.due = Some(Instant::now());
        for extension in batch.into_iter().filter(|it| it.expires_at_ms > now_ms) {
            pending.extensions.entry(extension.key).or_insert(extension);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Proposes extensions until the queue is empty.
async fn propose_all(queue: Weak<ExtensionQueue>, gateway: Gateway, metrics: Arc<Metrics>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(queue) = queue.upgrade() else { return };
        let Some(batch) = queue.take_due() else { return };
        if batch.is_empty() {
            continue;
        }
        let access = gateway.security.access();
        if access.extended_token_count() >= MAX_EXTENDED_TOKENS {
            metrics.limit_reached(Limit::Accounts);
        }
        match gateway.write.send(proposal(batch.clone(), access.epoch)).await {
            // The write is refused while a member runs an earlier release. A later use tries again.
            Ok(Ok(Outcome::None) | Err(RequestError::Refused { .. })) => {}
            _ => queue.retry(batch, (gateway.security.log_ms)()),
        }
    }
}

fn proposal(extensions: Vec<TokenExtension>, epoch: u64) -> Write {
    let caller = Caller { user: Principal::Node.name().into(), is_admin: false };
    let operation = Operation::Access(Box::new(AccessChange::ExtendTokens(extensions)));
    let operation = Operation::Judged(Arc::new(AuthorizedOperation { epoch, caller, operation }));
    Write { operation, request_id: None, timeout: PROPOSAL_TIMEOUT, forward: true, trace: None }
}
