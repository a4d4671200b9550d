//! Sliding expiry: a token of etcd's `simple` kind stays valid while it is used.
//!
//! Its expiry is the time of its last use plus its idle time, rounded up to a multiple of an eighth of the idle time.
//! With an idle time of 80 s, every use from 0:01 to 0:10 gives the expiry 1:30. So a token needs at most one extension in
//! each such step, and all busy tokens need theirs at the same moment, which lets one log entry carry them all.
//!
//! Extensions are replicated, so they hold at every member and after restarts. No request waits for them. Until one is
//! committed, the node that saw the use honours it alone, so a token in use survives the loss of the quorum. If that node
//! stops first, the use does not count.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::super::{Frontend, trace};
use super::caller::Credential;
use super::tokens::PresentedToken;
use super::{AuthenticatedCaller, Permissions, Principal, token_use};
use crate::metrics::{Limit, Metrics};
use crate::sync::Mutex;
use crate::types::{
    AccessChange, AuthorizedOperation, Caller, MAX_EXTENDED_TOKENS, Operation, Outcome,
    TokenExtension, TokenHash,
};
use conure_node::actors::messages::{Gateway, Write};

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

/// Records the use of the caller's token, and schedules its extension if it is a sliding one that needs it.
pub(super) fn record_use(caller: &AuthenticatedCaller, state: &Frontend) {
    let Credential::Token(token) = &caller.by else { return };
    token_use::record(token, state);
    let Some((extension, time_left)) = token.due_extension(state) else { return };
    let mut pending = state.token_extensions.0.lock();
    if pending.extensions.len() >= MAX_EXTENDED_TOKENS {
        return state.metrics.limit_reached(Limit::Accounts);
    }
    pending.extensions.insert(extension.key, extension);
    let due = Instant::now() + MAX_DELAY.min(time_left / 4);
    pending.due = Some(pending.due.map_or(due, |earlier| earlier.min(due)));
    pending.later_due = Some(pending.later_due.map_or(due, |earlier| earlier.min(due)));
    // The task also ends if the runtime of the worker that started it does.
    if pending.task.as_ref().is_none_or(JoinHandle::is_finished) {
        let queue = Arc::downgrade(&state.token_extensions);
        let gateway = state.cluster().unwrap_or(&state.gateway).clone();
        pending.task = Some(tokio::spawn(propose_all(queue, gateway, state.metrics.clone())));
    }
}

/// Returns the permissions of a token that has expired, but for an extension that this node has not replicated yet.
pub(super) fn permissions_while_pending(token: &str, state: &Frontend) -> Option<Permissions> {
    let access = state.security.access();
    let token = PresentedToken::find(token, &access)?;
    token.pending_expiry_ms(state).filter(|until_ms| (state.security.log_ms)() < *until_ms)?;
    let caller = AuthenticatedCaller {
        who: Principal::User(token.entry.user.clone()),
        by: Credential::Token(Arc::new(token)),
    };
    Some(Permissions::new(access, Arc::new(caller)))
}

/// The extensions that this node has not replicated yet.
#[derive(Default)]
pub(crate) struct ExtensionQueue(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    extensions: BTreeMap<TokenHash, TokenExtension>,
    /// The time at which to propose them.
    due: Option<Instant>,
    /// The same for those that were added since the last proposal began.
    later_due: Option<Instant>,
    task: Option<JoinHandle<()>>,
}

impl ExtensionQueue {
    pub(super) fn expiry_of(&self, key: &TokenHash) -> Option<u64> {
        self.0.lock().extensions.get(key).map(|it| it.expires_at_ms)
    }

    /// Returns the extensions that are due. Returns `None` if the queue is empty, and the task must then end.
    fn due(&self, now_ms: u64) -> Option<Vec<TokenExtension>> {
        let mut pending = self.0.lock();
        if pending.extensions.is_empty() {
            *pending = Pending::default();
            return None;
        }
        if pending.due.is_some_and(|due| Instant::now() < due) {
            return Some(Vec::new());
        }
        pending.later_due = None;
        pending.extensions.retain(|_, it| now_ms < it.expires_at_ms);
        Some(pending.extensions.values().take(MAX_BATCH).cloned().collect())
    }

    /// Removes committed extensions, unless later ones have replaced them.
    fn remove(&self, batch: &[TokenExtension]) {
        let mut pending = self.0.lock();
        for extension in batch {
            if pending.extensions.get(&extension.key) == Some(extension) {
                pending.extensions.remove(&extension.key);
            }
        }
        if batch.len() < MAX_BATCH {
            pending.due = pending.later_due;
        }
    }
}

/// Proposes extensions until the queue is empty.
async fn propose_all(queue: Weak<ExtensionQueue>, gateway: Gateway, metrics: Arc<Metrics>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(queue) = queue.upgrade() else { return };
        let Some(batch) = queue.due((gateway.security.log_ms)()) else { return };
        if batch.is_empty() {
            continue;
        }
        let access = gateway.security.access();
        if access.extended_token_count() >= MAX_EXTENDED_TOKENS {
            metrics.limit_reached(Limit::Accounts);
        }
        // A failure is retried.
        if let Ok(Ok(Outcome::None)) =
            gateway.write.send(proposal(batch.clone(), access.epoch)).await
        {
            queue.remove(&batch);
        }
    }
}

fn proposal(extensions: Vec<TokenExtension>, epoch: u64) -> Write {
    let caller = Caller { user: Principal::Node.name().into(), is_admin: false };
    let operation = Operation::Access(Box::new(AccessChange::ExtendTokens(extensions)));
    let operation = Operation::Judged(Arc::new(AuthorizedOperation { epoch, caller, operation }));
    Write::internal(operation, PROPOSAL_TIMEOUT, true)
}
