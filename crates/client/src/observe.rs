//! Queries to one specific node, without retries or failover, for tools that monitor every member of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Client;
use super::call::{Call, Failure, Reply};
use super::error::ClientError;
use super::servers::base_url;
use crate::api::cluster::{Members, Stats, Status};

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

    #[doc(hidden)]
    pub fn of<'a>(&'a self, metric: &'a str) -> impl Iterator<Item = (Vec<&'a str>, f64)> {
        self.series(metric)
    }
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
        let status = async { self.get_once(server, "/status", timeout).await?.json() };
        let stats = async { self.get_once(server, "/raft/stats", timeout).await?.json() };
        let metrics = async {
            let reply = self.get_once(server, "/metrics", timeout).await?;
            Ok(Samples::read(&String::from_utf8_lossy(&reply.body)))
        };
        let (status, stats, metrics) = tokio::try_join!(status, stats, metrics)?;
        Ok(Observation { status, stats, metrics, at: Instant::now() })
    }

    #[doc(hidden)]
    pub async fn look_at(
        &self,
        server: &str,
        timeout: Duration,
    ) -> Result<Observation, ClientError> {
        self.observe_node(server, timeout).await
    }

    /// Returns the status of `server`. Makes one attempt, which fails after `timeout`.
    ///
    /// # Errors
    ///
    /// `BadServer` if `server` is not a valid address. Also fails with the [common errors](ClientError#common-errors).
    pub async fn status_of(&self, server: &str, timeout: Duration) -> Result<Status, ClientError> {
        self.get_once(server, "/status", timeout).await?.json()
    }

    /// Checks that `server` is ready to serve requests. Makes one attempt, which fails after `timeout`.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable or not ready. The error gives the reason.
    pub async fn ready_of(&self, server: &str, timeout: Duration) -> Result<(), ClientError> {
        self.get_once(server, "/readyz", timeout).await.map(drop)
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
        path: &'static str,
        timeout: Duration,
    ) -> Result<Reply, ClientError> {
        let (server, call) = (base_url(server)?, Call::get(path));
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
