//! The operator's own requests, which show whether a cluster serves.

use std::cell::Cell;

use conure_node::actors::messages::Consistency;
use conuredb::api::health::ClusterHealth;
use conuredb::etcd::proto::{RangeRequest, RangeResponse};
use conuredb::types::Revision;
use futures_util::FutureExt;
use futures_util::future::select_ok;
use tokio::time::{Duration, Instant, sleep};

use crate::client;
use crate::features::Feature;
use crate::grpc::{self};
use crate::http::{Method, Reply, Request};
use crate::operator::Operator;
use crate::slow_links::adjust_deadline;

/// The prefix of the keys that the operator writes.
pub const PREFIX: &str = "probe/";

/// The time within which a cluster that can make progress must do so.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(15);

/// A client with all permissions, which checks that the revisions it sees never fall.
pub struct Probe<'a> {
    operator: &'a Operator,
    newest: Cell<Revision>,
}

impl<'a> Probe<'a> {
    /// `newest` is the highest revision that was issued so far.
    pub fn new(operator: &'a Operator, newest: Revision) -> Probe<'a> {
        Probe { operator, newest: Cell::new(newest) }
    }

    pub fn newest(&self) -> Revision {
        self.newest.get()
    }

    /// Puts a key, whose name may be followed by a query. The error has the node's explanation.
    pub async fn put(&self, node: &str, name: &str) -> Result<Revision, String> {
        let (request, before) =
            (Request::new(Method::PUT, format!("/kv/{PREFIX}{name}")).body("1"), self.newest());
        let revision = self.send(node, request).await?.revision.unwrap_or(0);
        self.observe(node, revision, before + 1);
        Ok(revision)
    }

    /// Sends a put to all `nodes` at once, and returns the first success.
    pub async fn put_anywhere(&self, nodes: &[String], name: &str) -> Result<Revision, String> {
        Ok(select_ok(nodes.iter().map(|node| self.put(node, name).boxed_local())).await?.0)
    }

    /// Reads the current revision of a node in each way that the run has.
    pub async fn read(&self, node: &str) {
        let (Operator { world, findings, features, .. }, before) = (self.operator, self.newest());
        if world.has_lease_reads(node)
            && let Ok(read) = client::view(world, node, Consistency::Lease).await
        {
            findings.uses(Feature::LeaseReads);
            self.observe(node, read.view.revision(), before);
        }
        let range = RangeRequest { key: PREFIX.into(), ..Default::default() };
        if features.has(Feature::Etcd)
            && let Ok(RangeResponse { header: Some(header), .. }) = grpc::unary(
                world,
                node,
                &client::admin(),
                "/etcdserverpb.KV/Range",
                &range,
                Duration::ZERO,
            )
            .await
        {
            findings.uses(Feature::Etcd);
            self.observe(node, header.revision as Revision, before);
        }
    }

    /// Requests a node's status. If that fails for lack of a token, the next request has one.
    pub async fn status(&self, node: &str) -> Result<Reply, String> {
        self.send(node, Request::get("/status")).await
    }

    /// Asks a node for its verdict, as `conuresh spare` does.
    pub async fn health(&self, node: &str) -> Result<ClusterHealth, String> {
        let reply = self.send(node, Request::get("/cluster/health?restart=true")).await?;
        let health: ClusterHealth =
            serde_json::from_value(reply.json).map_err(|error| error.to_string())?;
        let problems = Vec::from_iter(health.problems.iter().map(|problem| &problem.detail));
        self.operator
            .world
            .trace(format_args!("the verdict of {node}: {} {problems:?}", health.summary));
        Ok(health)
    }

    /// Repeats `attempt` until it succeeds. Fails if `goal` is not reached in time.
    pub async fn until<T>(
        &self,
        goal: &str,
        attempt: impl AsyncFn() -> Result<T, String>,
    ) -> Result<T, String> {
        let (limit, started_at) =
            (adjust_deadline(&self.operator.world, PROGRESS_TIMEOUT), Instant::now());
        loop {
            match attempt().await {
                Err(_) if started_at.elapsed() < limit => sleep(Duration::from_millis(200)).await,
                result => {
                    return result.map_err(|error| format!("waited {limit:?} for {goal}: {error}"));
                }
            }
        }
    }

    pub async fn send(&self, node: &str, request: Request) -> Result<Reply, String> {
        let Operator { world, findings, .. } = self.operator;
        let reply = request
            .send(world, node, &client::admin())
            .await
            .map_err(|_| format!("{node} does not respond"))?;
        findings.uses(Feature::Http);
        if world.gateway(node).is_some_and(|gateway| !gateway.security.access().users.is_empty()) {
            findings.uses(Feature::Users);
        }
        if reply.status == 200 {
            return Ok(reply);
        }
        if reply.code() == "unauthorized" {
            client::issue_admin_token(world, node).await;
        }
        let error =
            format!("{} at {node}: {} {}", request.target, reply.code(), reply.json["detail"]);
        world.trace(&error);
        Err(error)
    }

    fn observe(&self, node: &str, revision: Revision, lowest: Revision) {
        if revision < lowest {
            let message = format!(
                "the revision fell: {node} returned {revision} instead of at least {lowest}"
            );
            self.operator.findings.violation(&self.operator.world, message);
        }
        self.newest.update(|newest| newest.max(revision));
    }
}
