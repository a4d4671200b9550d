//! Clients of the etcd API, which run concurrently with the others.
//!
//! | module | workload |
//! |---|---|
//! | `kv`, `model` | nested transactions and ranges, also at earlier revisions; the model that predicts their responses |
//! | `streams` | watch streams with several watches, fragments and progress requests |
//! | `locks` | a contended lock, and its fencing tokens |
//! | `writes` | single writes and lease calls |

mod kv;
mod locks;
mod model;
pub mod streams;
pub mod writes;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join3};
use prost::Message;
use tokio::time::sleep;

use super::{Workload, admin, credentials};
use crate::client::issue_admin_token;
use crate::exemptions::RATE_LIMIT;
use crate::features::Feature;
use crate::group::Observer;
use crate::grpc::{self, Caller, Status, code};
use crate::timeline::Timeline;
use conuredb::types::KeyRange;

/// The maximum number of watches that these clients hold on one node. It is doubled because a paused node may not have
/// released the watches of a closed stream yet.
pub const MAX_WATCHES: usize =
    2 * (streams::MAX_WATCHES + credentials::WATCHES + locks::CLIENTS.len());

pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The observations that are checked against the timeline at the end of a run.
#[derive(Default)]
pub(super) struct Observations {
    txns: Vec<kv::Txn>,
    watches: Vec<streams::Watch>,
    /// Whether the watch stream has violated a guarantee. It then stops, instead of reporting the same violation on
    /// every connection.
    has_stream_failed: bool,
}

impl Workload {
    /// Runs the etcd clients until [`Workload::stop`].
    pub(super) async fn run_etcd_clients(&self) {
        if self.has(Feature::Etcd) {
            let kv = join(self.run_kv_client(), self.run_kv_client());
            join3(kv, self.run_watch_stream(), self.run_lock_clients()).await;
        }
    }

    /// Checks all that the etcd clients observed against the timeline.
    pub(super) fn check_etcd(&self, timeline: &Timeline) {
        self.check_txns(timeline);
        self.check_watches(timeline);
    }

    /// Sends a unary call whose message follows its headers after `delay`.
    pub(super) async fn call<A: Message + Default>(
        &self,
        node: &str,
        caller: &Caller,
        path: &str,
        request: &impl Message,
        delay: Duration,
    ) -> Result<A, Status> {
        let start_count = self.world.start_count(node);
        let result = grpc::unary(&self.world, node, caller, path, request, delay).await;
        if result.is_ok() {
            self.findings.uses(Feature::Etcd);
        }
        if let Err(status) = &result {
            self.check_error(node, start_count, caller, path, status);
        }
        result
    }

    /// Reports an error that no fault of this run explains.
    fn check_error(
        &self,
        node: &str,
        start_count: u64,
        caller: &Caller,
        path: &str,
        status: &Status,
    ) {
        self.world.trace(format_args!("{path} at {node}: {status}"));
        let message_contains = |text| status.message.contains(text);
        let is_expected = match status.code {
            code::UNAVAILABLE => true,
            code::RESOURCE_EXHAUSTED if message_contains("space exceeded") => self.may_lack_space(),
            code::RESOURCE_EXHAUSTED => {
                let has_rate_limit = caller.authorization.starts_with("Basic ")
                    || caller.authorization != admin().authorization
                        && self.state.borrow().rate_limited_hosts.contains(&caller.host);
                message_contains("too many requests")
                    && (self.findings.exempts(RATE_LIMIT, has_rate_limit)
                        || self.may_be_overloaded())
            }
            code::UNKNOWN => {
                message_contains("the write was applied")
                    && message_contains("too many requests")
                    && self.may_be_overloaded()
            }
            code::NOT_FOUND => message_contains("lease not found"),
            code::DATA_LOSS => return self.findings.record_storage_error(node, start_count),
            code::UNAUTHENTICATED | code::PERMISSION_DENIED => self.has(Feature::Users),
            code::OUT_OF_RANGE => self.options.trims_history || message_contains("future revision"),
            code::INVALID_ARGUMENT if message_contains("too large") => self.options.trims_history,
            code::INVALID_ARGUMENT => message_contains("authentication failed"),
            _ => false,
        };
        if !is_expected {
            self.violation(format!("{path} at {node} failed unexpectedly with {status}"));
        }
    }

    /// Prepares a client for its next call after an error. Issues the admin token once authentication has been enabled.
    async fn recover(&self, status: &Status) {
        if status.code == code::UNAUTHENTICATED {
            issue_admin_token(&self.world, &self.random_node()).await;
        }
        sleep(self.duration_below(100)).await;
    }
}

/// Returns the `key` and `range_end` of a request for all keys with a prefix.
pub(super) fn prefix_bounds(prefix: &str) -> (Bytes, Bytes) {
    let KeyRange { start, end } = KeyRange::prefix(prefix.to_owned());
    let zero = Bytes::from_static(b"\0");
    (if start.is_empty() { zero.clone() } else { start }, end.unwrap_or(zero))
}
