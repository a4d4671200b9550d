//! Probes: occasional requests that need no disk, which show whether the load delays unrelated clients.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::args::Spread;
use super::client::{Client, RunningSystem};
use super::error::{ClientError, ClusterError};
use super::grpc;
use super::http::HttpClient;
use crate::stats::median;

/// A key that sorts before those of the load.
const KEY: &str = "a-probe";

const INTERVAL: Duration = Duration::from_millis(10);

/// The connections of the probes, and their latencies in microseconds.
pub struct Probes {
    client: Client,
    http: HttpClient,
    gets: Vec<f64>,
    health_checks: Vec<f64>,
}

fn failed(running: &RunningSystem) -> impl Fn(ClientError) -> ClusterError {
    |source| ClusterError::Request {
        system: running.system,
        operation: "probing",
        key: None,
        source,
    }
}

impl Probes {
    /// Connects to the leader and writes the key, so that it is cached.
    pub async fn connect(running: &RunningSystem) -> Result<Probes, ClusterError> {
        let mut client = running.clients(1, Spread::Leader).await?.remove(0);
        client.put(KEY, Bytes::from_static(b"cached")).await.map_err(failed(running))?;
        let address = running.addresses()[0].trim_start_matches(grpc::SCHEME);
        let http = HttpClient::connect(address).await.map_err(failed(running))?;
        Ok(Probes { client, http, gets: Vec::new(), health_checks: Vec::new() })
    }

    /// Alternates between a linearizable get and `/livez`. Returns only if one fails.
    pub async fn run(&mut self, running: &RunningSystem) -> ClusterError {
        loop {
            if let Err(error) = self.probe().await {
                return failed(running)(error);
            }
        }
    }

    async fn probe(&mut self) -> Result<(), ClientError> {
        sleep(INTERVAL).await;
        let started = Instant::now();
        self.client.get(KEY, false).await?;
        self.gets.push(started.elapsed().as_micros() as f64);
        sleep(INTERVAL).await;
        let started = Instant::now();
        let response = self.http.fetch("/livez").await?;
        self.health_checks.push(started.elapsed().as_micros() as f64);
        if response.status == 200 { Ok(()) } else { Err(self.http.unexpected_response(response)) }
    }

    /// Returns the median latencies of the gets and of the health checks.
    pub fn medians(&self) -> (Option<f64>, Option<f64>) {
        (median(&self.gets), median(&self.health_checks))
    }
}
