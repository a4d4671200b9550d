//! The clients that only the HTTP API has. Each response is compared with the reference model as it arrives.
//!
//! | module | workload |
//! |---|---|
//! | `reads` | keys, pages, counts, folders, streams and histories, at every consistency level |
//! | `watches` | server-sent events, with and without the current keys |
//! | `undo` | the requests of `conuresh undo` |

mod reads;
mod undo;
mod watches;

use futures_util::future::join3;
use serde_json::Value;

use super::{Workload, matrix};
use crate::client::issue_admin_token;
use crate::features::{Choose, Feature};
use crate::group::Observer;
use crate::grpc::Caller;
use crate::http::{NoResponse, Reply, Request};

/// The maximum number of watches of these clients on one node, which may not have released the previous ones yet.
pub const MAX_WATCHES: usize = 6;

impl Workload {
    pub(super) async fn run_http_clients(&self) {
        if self.has(Feature::Http) {
            join3(self.run_http_reads(), self.run_http_watch(), self.run_undos()).await;
        }
    }

    pub(super) async fn request(
        &self,
        node: &str,
        caller: &Caller,
        request: &Request,
    ) -> Result<Reply, NoResponse> {
        let reply = request.send(&self.world, node, caller).await?;
        self.findings.uses(Feature::Http);
        Ok(reply)
    }

    /// Reports a problem document that no feature or fault of this run explains, and prepares for the next request.
    pub(super) async fn handle_problem(&self, node: &str, request: &Request, problem: &Value) {
        let (code, target) = (problem["code"].as_str().unwrap_or_default(), &request.target);
        self.world.trace(format_args!("{target} at {node}: {code} {}", problem["detail"]));
        match code {
            "no_leader" | "not_ready" | "timeout" => {}
            "storage_full" if self.may_lack_space() => {}
            "too_stale" | "revision_in_future" if target.contains("stale") => {}
            "revision_trimmed" if self.options.trims_history => {}
            // The value of a touch was gone before it could be read back.
            "key_not_found" if self.options.trims_history && problem["applied"] == "unknown" => {}
            "overloaded" if self.may_be_overloaded() => {}
            "unauthorized" if self.has(Feature::Users) => {
                issue_admin_token(&self.world, &self.random_node()).await
            }
            "storage_failed" => {
                self.findings.record_storage_error(node, self.world.start_count(node))
            }
            _ => self.violation(format!("{target} at {node} failed unexpectedly with {problem}")),
        }
    }

    /// Chooses a prefix with few keys, which change often.
    fn random_busy_prefix(&self) -> &'static str {
        self.world.random.pick(&["g0/", "g", "lease/", matrix::PREFIX])
    }
}
