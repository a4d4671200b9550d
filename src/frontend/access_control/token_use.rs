//! The approximate last use of stored tokens.
//!
//! A node reports a token at most once in [`RESOLUTION_MS`], and collects the reports for one log entry. No request waits for that,
//! and a report that fails is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::super::Frontend;
use super::tokens::PresentedToken;
use crate::sync::Mutex;
use crate::types::{Operation, TokenHash, since};
use conure_node::actors::messages::{Gateway, GetStatus, Write};

const RESOLUTION_MS: u64 = 10 * 60 * 1_000;

/// The time for which reports are collected.
const DELAY: Duration = Duration::from_secs(2);

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The tokens in one log entry, which takes a few milliseconds to apply.
const MAX_BATCH: usize = 1_024;

/// The uses that this node has seen. Only tokens that were stored when they were used are listed, which bounds their number.
#[derive(Default)]
pub(crate) struct TokenUses(Mutex<Uses>);

#[derive(Default)]
struct Uses {
    /// For each token that was reported recently, the time from which it is reported again.
    next_report_ms: BTreeMap<TokenHash, u64>,
    unsent: BTreeSet<TokenHash>,
    task: Option<JoinHandle<()>>,
}

/// Reports the use of a token, if that is due.
pub(super) fn record(token: &PresentedToken, state: &Frontend) {
    let now_ms = (state.security.log_ms)();
    if now_ms < token.next_use_ms.load(Ordering::Relaxed) || state.has_users_file() {
        return;
    }
    let mut uses = state.token_uses.0.lock();
    let next_ms = uses.next_report_ms.entry(token.hash).or_default();
    let is_due = now_ms >= *next_ms;
    if is_due {
        *next_ms = now_ms + RESOLUTION_MS;
    }
    token.next_use_ms.store(*next_ms, Ordering::Relaxed);
    if !is_due {
        return;
    }
    uses.unsent.insert(token.hash);
    // The task also ends if the runtime of the worker that started it does.
    if uses.task.as_ref().is_none_or(JoinHandle::is_finished) {
        let gateway = state.cluster().unwrap_or(&state.gateway).clone();
        uses.task = Some(tokio::spawn(propose_all(state.token_uses.clone(), gateway)));
    }
}

async fn propose_all(uses: Arc<TokenUses>, gateway: Gateway) {
    sleep(DELAY).await;
    let status = gateway.status.send(GetStatus).await;
    let is_supported = status.is_ok_and(|status| status.level >= since::TOKEN_DETAILS);
    while let Some(hashes) = uses.next_batch((gateway.security.log_ms)()) {
        if is_supported {
            let write =
                Write::internal(Operation::RecordTokenUse { hashes }, PROPOSAL_TIMEOUT, true);
            drop(gateway.write.send(write).await);
        }
    }
}

impl TokenUses {
    /// Takes the next tokens to report. Returns `None` if there are none, and the task must then end.
    fn next_batch(&self, now_ms: u64) -> Option<Vec<TokenHash>> {
        let mut uses = self.0.lock();
        if uses.unsent.is_empty() {
            uses.next_report_ms.retain(|_, next_ms| now_ms < *next_ms);
            uses.task = None;
            return None;
        }
        Some(std::iter::from_fn(|| uses.unsent.pop_first()).take(MAX_BATCH).collect())
    }
}
