//! Queries to one specific node, without retries or failover, for tools that monitor every member of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;

use super::Client;
use super::call::{Call, Failure, Reply};
use super::error::ClientError;
use super::servers::base_url;
use crate::api::cluster::{Members, Stats, Status};
use crate::api::health::ClusterHealth;
use crate::api::top::{Grouping, Top};

/// The longest time for which a server waits for another member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's status, Raft statistics and metrics at one point in time.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The response of `GET /status`.
    pub status: Status,
    /// The response of `GET /raft/stats`.
    pub stats: Stats,
    /// The response of `GET /metrics`.
    pub metrics: Samples,
    /// The time at which the observation completed, for computing rates between two observations.
    pub at: Instant,
}

/// A node's metrics: the value of each series, keyed by its name and labels as they appear in `/metrics`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Samples {
    series: BTreeMap<String, f64>,
}

impl Samples {
    /// Parses the text of `/metrics`, skipping lines that are not samples.
    pub fn read(text: &str) -> Samples {
        let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
            // Labels may contain spaces, but the value does not. Exemplars follow " # ".
            let line = line.split(" # ").next()?;
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        });
        Samples { series: samples.collect() }
    }

    /// Returns all series of `metric` as pairs of labels, each formatted as `name="value"`, and the sample value.
    pub fn series<'a>(&'a self, metric: &'a str) -> impl Iterator<Item = (Vec<&'a str>, f64)> {
        self.series.iter().filter_map(move |(series, value)| {
            let labels = match series.strip_prefix(metric)? {
                "" => "",
                rest => rest.strip_prefix('{')?.strip_suffix('}')?,
            };
            Some((labels.split(',').collect(), *value))
        })
    }
}

/// The part of `GET /health` that says why a node is not ready.
#[doc(hidden)]
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Obstacles {
    /// The node's name, or else its URL.
    pub node_id: String,
    /// The reasons. It is empty if the node is ready.
    pub not_ready: Vec<String>,
}

impl Client {
    /// Fetches the status, Raft statistics and metrics of `server` concurrently. Makes one attempt, which fails after
    /// `timeout`.
    ///
    /// # Errors
    ///
    /// `BadServer` if `server` is not a valid address. Fails with the [common errors](ClientError#common-errors) if any
    /// of the three requests fails.
    pub async fn observe_node(
        &self,
        server: &str,
        timeout: Duration,
    ) -> Result<Observation, ClientError> {
        self.observe_with_query(server, "", timeout).await
    }

    /// Like [`Client::observe_node`], for the member `name`, which need not be reachable from here: the current server
    /// relays the requests.
    ///
    /// # Errors
    ///
    /// Refused with `unknown_node` or `node_unreachable`. Also fails with
    /// the [common errors](ClientError#common-errors).
    pub async fn observe_member(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Observation, ClientError> {
        let query = format!("?node={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        self.observe_with_query(&self.current_server(), &query, timeout).await
    }

    async fn observe_with_query(
        &self,
        server: &str,
        query: &str,
        timeout: Duration,
    ) -> Result<Observation, ClientError> {
        let get = |path: &str| self.get_once(server, format!("{path}{query}"), timeout);
        let status = async { get("/status").await?.json() };
        let stats = async {
            match get("/raft/stats").await {
                // A KVS node has no Raft statistics.
                Err(error) if error.is_code("not_found") => Ok(Stats::default()),
                reply => reply?.json(),
            }
        };
        let metrics = async {
            let reply = get("/metrics").await?;
            Ok(Samples::read(&String::from_utf8_lossy(&reply.body)))
        };
        let (status, stats, metrics) = tokio::try_join!(status, stats, metrics)?;
        Ok(Observation { status, stats, metrics, at: Instant::now() })
    }

    /// Returns the status of `server`. Makes one attempt, which fails after `timeout`.
    ///
    /// # Errors
    ///
    /// `BadServer` if `server` is not a valid address. Also fails with the [common errors](ClientError#common-errors).
    pub async fn status_of(&self, server: &str, timeout: Duration) -> Result<Status, ClientError> {
        self.get_once(server, "/status", timeout).await?.json()
    }

    /// Returns the reasons why `server` is not ready. It prefers `/health`, because a request for `/readyz` counts as the probe of
    /// a load balancer, but that needs the `monitor` permission.
    #[doc(hidden)]
    pub async fn obstacles_of(
        &self,
        server: &str,
        timeout: Duration,
    ) -> Result<Obstacles, ClientError> {
        match self.get_once(server, "/health", timeout).await {
            Err(ClientError::Refused { .. }) => {}
            reply => return reply?.json(),
        }
        let not_ready =
            match self.clone().without_credentials().get_once(server, "/readyz", timeout).await {
                Err(ClientError::Refused { problem, .. }) if problem.code == "not_ready" => {
                    vec![problem.detail]
                }
                reply => reply.map(|_| Vec::new())?,
            };
        Ok(Obstacles { node_id: server.to_owned(), not_ready })
    }

    /// Returns the verdict of one server on its cluster, without retries.
    ///
    /// # Errors
    ///
    /// Fails if `server` does not respond within `timeout`, or refuses the request.
    pub async fn cluster_health_of(
        &self,
        server: &str,
        timeout: Duration,
    ) -> Result<ClusterHealth, ClientError> {
        self.get_once(server, "/cluster/health", timeout).await?.json()
    }

    /// Like [`Client::cluster_health_of`] for the current server, with all checks of whether members could start again.
    #[doc(hidden)]
    pub async fn health_before_restart(
        &self,
        timeout: Duration,
    ) -> Result<ClusterHealth, ClientError> {
        self.get_once(&self.current_server(), "/cluster/health?restart=true", timeout).await?.json()
    }

    /// Samples the requests of all members for `duration`, and returns who or what causes the most load.
    ///
    /// # Errors
    ///
    /// Needs the `admin` permission. Also fails with the
    /// [common errors](ClientError#common-errors).
    pub async fn top(&self, by: Grouping, duration: Duration) -> Result<Top, ClientError> {
        let target = format!("/cluster/top?by={}&duration={}ms", by.name(), duration.as_millis());
        let duration = duration.min(Top::MAX_DURATION) + MEMBER_TIMEOUT;
        let attempt_timeout = Some(self.shared.options.attempt_timeout + duration);
        let call = Call { attempt_timeout, ..Call::get(target) };
        self.until(self.deadline() + duration).call(&call).await?.json()
    }

    /// Checks that `server` is ready to serve requests. Makes one attempt, which fails after `timeout`.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable or not ready. The error gives the reason.
    pub async fn ready_of(&self, server: &str, timeout: Duration) -> Result<(), ClientError> {
        self.get_once(server, "/readyz", timeout).await.map(drop)
    }

    /// Returns the status of the current server, and its Raft address if it belongs to no cluster.
    #[doc(hidden)]
    pub async fn seed_status(&self) -> Result<(Status, Option<String>), ClientError> {
        #[derive(serde::Deserialize)]
        struct SeedStatus {
            #[serde(flatten)]
            status: Status,
            raft_address: Option<String>,
        }
        let SeedStatus { status, raft_address } = self.call(&Call::get("/status")).await?.json()?;
        Ok((status, raft_address))
    }

    /// Returns the new Raft address of the current server, if it has moved and has no leader to tell.
    #[doc(hidden)]
    pub async fn moved_to(&self) -> Option<String> {
        let call = Call::get("/readyz");
        let failure = self.attempt(self.current_server(), &call, self.deadline()).await.err()?;
        failure.extensions.moved_to
    }

    /// Returns the reasons why the member `name` is not ready. The current server relays the request.
    #[doc(hidden)]
    pub async fn not_ready_reasons(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Vec<String>, ClientError> {
        #[derive(serde::Deserialize)]
        struct Readiness {
            #[serde(default)]
            not_ready: Vec<String>,
        }
        let target = format!("/health?node={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        Ok(self
            .get_once(&self.current_server(), target, timeout)
            .await?
            .json::<Readiness>()?
            .not_ready)
    }

    /// Returns the cluster membership according to `server`. Makes one attempt, which fails after `timeout`.
    ///
    /// # Errors
    ///
    /// `BadServer` if `server` is not a valid address. Also fails with the [common errors](ClientError#common-errors).
    pub async fn members_of(
        &self,
        server: &str,
        timeout: Duration,
    ) -> Result<Members, ClientError> {
        self.get_once(server, "/raft/config", timeout).await?.json()
    }

    async fn get_once(
        &self,
        server: &str,
        target: impl Into<String>,
        timeout: Duration,
    ) -> Result<Reply, ClientError> {
        let (server, call) = (base_url(server)?, Call::get(target));
        let result = self.attempt(server.clone(), &call, Instant::now() + timeout).await;
        result.map_err(|Failure { error, .. }| match error {
            ClientError::Unreachable { source, applied, .. } => {
                ClientError::Unreachable { tried: vec![server], source, applied }
            }
            other => other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_found_by_metric_and_labels() {
        let samples = Samples::read(
            "# TYPE a counter\na_total{route=\"kv\",method=\"GET\"} 3\na_total{route=\"txn\"} 4.5\nab 7\na 1\n# EOF\n",
        );
        let series = |metric| samples.series(metric).collect::<Vec<_>>();
        assert_eq!(
            series("a_total"),
            [(vec!["route=\"kv\"", "method=\"GET\""], 3.0), (vec!["route=\"txn\""], 4.5)]
        );
        assert_eq!(series("a"), [(vec![""], 1.0)]);
        assert_eq!(series("b"), []);
    }
}
