//! Two nodes, which keep their addresses across restarts, and their files.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::cluster::args::System;
use crate::cluster::conure;
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::http::HttpClient;
use crate::cluster::process::{POLL_INTERVAL, Process, free_ports};

pub const FIRST: usize = 0;
pub const SECOND: usize = 1;

/// The time after which a step has failed. It suffices for a terabyte.
const STEP_TIMEOUT: Duration = Duration::from_hours(6);

/// A cache that is small beside the stores, no scrub between the counts, and a verification that is not paced.
const SETTINGS: [&str; 3] = [
    "storage.cache_bytes=256MiB",
    "storage.scrub_bytes_per_second=0",
    "backup.verify_bytes_per_second=1GiB",
];

pub struct Site {
    pub dir: PathBuf,
    nodes: [Option<Process>; 2],
    /// The Raft, HTTP and etcd ports of each node.
    ports: Vec<u16>,
    /// The largest resident set of the processes that have ended.
    peak_bytes: u64,
}

impl Site {
    pub fn new(dir: &Path) -> Result<Site, ClusterError> {
        let site =
            Site { dir: dir.to_owned(), nodes: [None, None], ports: free_ports(6)?, peak_bytes: 0 };
        fs::create_dir(site.location())
            .map_err(ClusterError::io("create the backup's directory"))?;
        Ok(site)
    }

    pub fn location(&self) -> PathBuf {
        self.dir.join("backup")
    }

    pub fn raft_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports[3 * node])
    }

    pub fn http_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports[3 * node + 1])
    }

    pub fn etcd_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports[3 * node + 2])
    }

    /// Returns the flags that name a node and its files.
    pub fn identity_flags(&self, node: usize) -> [String; 2] {
        [format!("--node-id={}", name(node)), self.data_flag(node)]
    }

    pub fn data_flag(&self, node: usize) -> String {
        format!("--data-dir={}", self.dir.join(name(node)).display())
    }

    pub fn start(&mut self, node: usize, has_backup: bool) -> Result<(), ClusterError> {
        let mut flags = Vec::from(self.identity_flags(node));
        flags.push(format!("--raft-addr={}", self.raft_address(node)));
        flags.push(format!("--http-addr={}", self.http_address(node)));
        flags.push(format!("--etcd-addr={}", self.etcd_address(node)));
        flags.extend(SETTINGS.map(|setting| format!("--set={setting}")));
        flags.extend((node == SECOND).then(|| "--join".into()));
        flags.extend(has_backup.then(|| format!("--backup-to={}", self.location().display())));
        self.nodes[node] =
            Some(Process::start(&conure::program()?, name(node), &self.dir, &flags)?);
        Ok(())
    }

    pub fn kill(&mut self, node: usize) -> Result<(), ClusterError> {
        self.peak_bytes = self.peak_bytes();
        self.nodes[node].take().map_or(Ok(()), |process| process.signal(Signal::KILL))
    }

    pub fn remove_files(&self, node: usize) -> Result<(), ClusterError> {
        fs::remove_dir_all(self.dir.join(name(node))).map_err(ClusterError::io("wipe a node"))
    }

    /// Runs a subcommand of `conure-db` to its end.
    pub async fn run_tool(&mut self, arguments: &[String]) -> Result<(), ClusterError> {
        let mut tool = Process::start(&conure::program()?, "tool".into(), &self.dir, arguments)?;
        while !tool.has_succeeded()? {
            self.peak_bytes = self.peak_bytes.max(tool.peak_bytes()?);
            sleep(POLL_INTERVAL / 5).await;
        }
        Ok(())
    }

    /// Polls `probe` until it returns a value. Fails if a node exits.
    pub async fn wait_for<T>(
        &mut self,
        what: &str,
        mut probe: impl AsyncFnMut(&Site) -> Option<T>,
    ) -> Result<T, ClusterError> {
        let started = Instant::now();
        while started.elapsed() < STEP_TIMEOUT {
            if let Some(value) = probe(self).await {
                return Ok(value);
            }
            self.nodes.iter_mut().flatten().try_for_each(Process::ensure_running)?;
            sleep(POLL_INTERVAL).await;
        }
        let log_tail = self.nodes.iter().flatten().map(Process::log_tail).collect();
        let reason = format!("waiting for {what}");
        Err(ClusterError::NotReady {
            system: System::Conure,
            waited: STEP_TIMEOUT,
            reason,
            log_tail,
        })
    }

    pub async fn post(&self, node: usize, target: &str, body: &Value) -> Result<(), ClientError> {
        let mut client = HttpClient::connect(&self.http_address(node)).await?;
        client.send("POST", target, body.to_string().as_bytes()).await.map(drop)
    }

    pub async fn status(&self, node: usize) -> Option<Value> {
        conure::get_json(&self.http_address(node), "/status").await.ok()
    }

    pub async fn leader(&self) -> Option<usize> {
        for node in [FIRST, SECOND] {
            if self.status(node).await.is_some_and(|status| status["is_leader"] == true) {
                return Some(node);
            }
        }
        None
    }

    /// Returns a node's metric without labels, or 0 if it does not answer.
    pub async fn metric(&self, node: usize, name: &str) -> u64 {
        let fetch = async {
            let mut client = HttpClient::connect(&self.http_address(node)).await.ok()?;
            let body = client.fetch("/metrics").await.ok()?.body;
            let value = |line: &str| {
                let value =
                    line.strip_prefix("conuredb_")?.strip_prefix(name)?.strip_prefix(' ')?;
                value.parse::<f64>().ok()
            };
            str::from_utf8(&body).ok()?.lines().find_map(value)
        };
        fetch.await.unwrap_or(0.0) as u64
    }

    pub async fn sum_of_metric(&self, name: &str) -> u64 {
        self.metric(FIRST, name).await + self.metric(SECOND, name).await
    }

    /// Returns the bytes that the running nodes have read from files.
    pub fn read_bytes(&self) -> Result<u64, ClusterError> {
        self.nodes.iter().flatten().map(Process::read_bytes).sum()
    }

    pub fn peak_bytes(&self) -> u64 {
        let running = self.nodes.iter().flatten().filter_map(|node| node.peak_bytes().ok());
        running.fold(self.peak_bytes, u64::max)
    }

    pub fn reset_peak(&mut self) -> Result<(), ClusterError> {
        self.peak_bytes = 0;
        self.nodes.iter().flatten().try_for_each(Process::reset_peak)
    }
}

pub fn name(node: usize) -> String {
    format!("node{}", node + 1)
}
