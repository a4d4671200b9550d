//! Clients of the etcd API, which run concurrently with the others in half of the runs.
//!
//! | module | workload |
//! |---|---|
//! | `kv`, `model` | nested transactions and ranges, also at earlier revisions; the model that predicts their responses |
//! | `streams` | watch streams with several watches, fragments and progress requests |
//! | `credentials` | tokens, passwords, roles and users that are revoked while requests are in flight |

mod credentials;
mod kv;
mod model;
mod streams;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join3};
use prost::Message;
use tokio::time::sleep;

use super::Workload;
use crate::client::{self, ADMIN_USER};
use crate::group::Observer;
use crate::grpc::{self, Caller, Status, code};
use crate::timeline::Timeline;
use conuredb::types::{AccessChange, KeyRange, Operation, Outcome, hash_of};

/// The maximum number of watches that these clients hold on one node. It is doubled because a paused node may not have
/// released the watches of a closed stream yet.
pub const MAX_WATCHES: usize = 2 * (streams::MAX_WATCHES + credentials::WATCHES);

const ADMIN_TOKEN: &str = "admin-token";

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The observations that are checked against the timeline at the end of a run.
#[derive(Default)]
pub(super) struct Observations {
    txns: Vec<kv::Txn>,
    watches: Vec<streams::Watch>,
    /// Whether the watch stream has violated a guarantee. It then stops, instead of reporting the same violation on
    /// every connection.
    has_stream_failed: bool,
    revocations: Vec<credentials::Revocation>,
}

impl Workload {
    /// Runs the etcd clients until [`Workload::stop`].
    pub(super) async fn run_etcd_clients(&self) {
        if self.options.has_etcd {
            let kv = join(self.run_kv_client(), self.run_kv_client());
            join3(kv, self.run_watch_stream(), self.run_revocations()).await;
        }
    }

    /// Checks all that the etcd clients observed against the timeline.
    pub(super) fn check_etcd(&self, timeline: &Timeline) {
        self.check_txns(timeline);
        self.check_watches(timeline);
        self.check_revocations(timeline);
    }

    fn is_stopped(&self) -> bool {
        self.state.borrow().is_stopped
    }

    fn duration_below(&self, bound_ms: usize) -> Duration {
        Duration::from_millis(self.below(bound_ms) as u64)
    }

    /// Sends a unary call whose message follows its headers after `delay`.
    async fn call<A: Message + Default>(
        &self,
        node: &str,
        caller: &Caller,
        path: &str,
        request: &impl Message,
        delay: Duration,
    ) -> Result<A, Status> {
        let start_count = self.world.start_count(node);
        let result = grpc::unary(&self.world, node, caller, path, request, delay).await;
        if let Err(status) = &result {
            self.check_error(node, start_count, path, status);
        }
        result
    }

    /// Reports an error that no fault of this run explains.
    fn check_error(&self, node: &str, start_count: u64, path: &str, status: &Status) {
        self.world.trace(format_args!("{path} at {node}: {status}"));
        let message_contains = |text| status.message.contains(text);
        let is_expected = match status.code {
            code::UNAVAILABLE | code::RESOURCE_EXHAUSTED => true,
            code::DATA_LOSS => return self.findings.record_storage_error(node, start_count),
            code::UNAUTHENTICATED | code::PERMISSION_DENIED => self.options.has_users,
            code::OUT_OF_RANGE => self.options.trims_history || message_contains("future revision"),
            code::INVALID_ARGUMENT if message_contains("too large") => self.options.trims_history,
            code::INVALID_ARGUMENT => message_contains("authentication failed"),
            code::FAILED_PRECONDITION => message_contains("upgrade all members first"),
            _ => false,
        };
        if !is_expected {
            self.violation(format!("{path} at {node} failed unexpectedly with {status}"));
        }
    }

    /// Prepares a client for its next call after an error. Issues the admin token once authentication has been enabled.
    async fn recover(&self, status: &Status) {
        if status.code == code::UNAUTHENTICATED {
            self.add_token(ADMIN_USER, ADMIN_TOKEN).await;
        }
        sleep(self.duration_below(100)).await;
    }

    /// Issues a token that does not expire. Returns whether that was acknowledged.
    async fn add_token(&self, user: &str, token: &str) -> bool {
        let (hash, user) = (hash_of(token), user.to_owned());
        self.change_access(AccessChange::AddToken { hash, user, ttl_ms: 0 }).await
    }

    /// Sends a change of users, roles or tokens once. Returns whether it was acknowledged.
    async fn change_access(&self, change: AccessChange) -> bool {
        let operation = Operation::Access(Box::new(change));
        client::write(&self.world, &self.random_node(), operation, None).await == Ok(Outcome::None)
    }
}

/// Returns the caller with all permissions. Nodes ignore its token until there are users.
fn admin() -> Caller {
    Caller { authorization: format!("Bearer {ADMIN_TOKEN}"), host: 0 }
}

/// Returns the `key` and `range_end` of a request for all keys with a prefix.
fn prefix_bounds(prefix: &str) -> (Bytes, Bytes) {
    let KeyRange { start, end } = KeyRange::prefix(prefix.to_owned());
    let zero = Bytes::from_static(b"\0");
    (if start.is_empty() { zero.clone() } else { start }, end.unwrap_or(zero))
}
