//! Injection and repair of each kind of fault. Each injection returns a short description of the affected nodes.

use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use conure_harness::{DEFAULT_TIMEOUT, until};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rustix::process::Signal;
use serde_json::json;

use crate::findings::Findings;
use crate::fleet::Fleet;
use crate::http::Reply;
use crate::kinds::Kind;
use crate::workload::Workload;
use crate::{Failure, misrouted, rollback};

/// The duration of a transient fault, in milliseconds: longer than any election with the settings in `soak::FLAGS`.
const FAULT_DURATION_MS: std::ops::Range<u64> = 2_200..3_500;

/// The downtime of a stopped node, in milliseconds.
const DOWNTIME_MS: std::ops::Range<u64> = 0..1_000;

/// The maximum offset of a clock jump.
const MAX_CLOCK_JUMP_SECONDS: i64 = 4 * 3_600;

/// The context for injecting a fault.
pub struct Faults<'a> {
    pub fleet: &'a mut Fleet,
    pub findings: &'a Findings,
    pub workload: &'a Arc<Workload>,
    pub rng: &'a mut StdRng,
}

impl Faults<'_> {
    pub async fn inject(&mut self, kind: Kind) -> Result<String, Failure> {
        let nodes = self.fleet.count();
        match kind {
            Kind::KillLeader => {
                let leader = self.fleet.leader().await?;
                self.kill(&[leader]).await
            }
            Kind::KillFollower => {
                let follower = self.follower().await?;
                self.kill(&[follower]).await
            }
            Kind::KillTwo => {
                let two = self.random_nodes(2);
                self.kill(&two).await
            }
            Kind::KillAll => self.kill(&(0..nodes).collect::<Vec<_>>()).await,
            Kind::Pause => self.pause().await,
            Kind::Terminate => self.terminate().await,
            Kind::Partition => self.partition().await,
            Kind::OneWayCut => self.one_way_cut().await,
            Kind::SlowLink => self.slow_link().await,
            Kind::ConnectionsReset => self.reset_connections().await,
            Kind::LeaderTransfer => self.transfer().await,
            Kind::MemberRemovedAndJoined => self.remove_and_join().await,
            Kind::WipedDisk => {
                let victim = self.random_node();
                self.fleet.nodes[victim].kill()?;
                self.replace_disk(victim).await?;
                Ok(self.names(&[victim]))
            }
            Kind::OldBackup => rollback::inject(self).await,
            Kind::MisroutedClusters => misrouted::inject(self).await,
            Kind::ClockJump => self.jump_clock().await,
            Kind::DiskFull => self.fill_disk().await,
            Kind::FsyncError => self.fail_fsync().await,
            Kind::PowerCut => {
                let victim = self.random_node();
                self.cut_power(&[victim]).await
            }
            Kind::PowerCutOfAll => self.cut_power(&(0..nodes).collect::<Vec<_>>()).await,
        }
    }

    pub fn random_node(&mut self) -> usize {
        self.rng.random_range(0..self.fleet.count())
    }

    pub fn random_nodes(&mut self, count: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..self.fleet.count()).collect();
        all.shuffle(self.rng);
        all.truncate(count);
        all
    }

    pub async fn follower(&mut self) -> Result<usize, Failure> {
        let leader = self.fleet.leader().await?;
        let mut others: Vec<usize> = self.fleet.others(leader).collect();
        others.shuffle(self.rng);
        others.pop().ok_or_else(|| "a cluster of one has no follower".into())
    }

    pub fn names(&self, nodes: &[usize]) -> String {
        let names: Vec<&str> = nodes.iter().map(|node| self.fleet.name(*node)).collect();
        names.join(" ")
    }

    pub async fn sleep_random(&mut self, range: std::ops::Range<u64>) {
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(range))).await;
    }

    /// Posts an administrative change to node `at`, retrying until it gets a status below 500.
    pub async fn post_change(
        &self,
        at: usize,
        path: &str,
        body: serde_json::Value,
    ) -> Result<Reply, Failure> {
        let url = format!("{}{path}", self.fleet.nodes[at].url());
        let description = format!("{path} {body} to complete");
        let reply = until(&description, DEFAULT_TIMEOUT, async || {
            let reply = self.fleet.http.post(url.clone(), body.clone()).await.ok()?;
            // If an earlier response was lost, the retry may find the change already applied.
            (reply.status < 500).then_some(reply)
        });
        Ok(reply.await?)
    }

    async fn kill(&mut self, victims: &[usize]) -> Result<String, Failure> {
        for victim in victims {
            self.fleet.nodes[*victim].kill()?;
        }
        self.sleep_random(DOWNTIME_MS).await;
        for victim in victims {
            self.fleet.start(*victim).await?;
        }
        Ok(self.names(victims))
    }

    async fn pause(&mut self) -> Result<String, Failure> {
        let victim = self.random_node();
        self.fleet.nodes[victim].signal(Signal::STOP)?;
        self.sleep_random(FAULT_DURATION_MS).await;
        self.fleet.nodes[victim].signal(Signal::CONT)?;
        Ok(self.names(&[victim]))
    }

    async fn terminate(&mut self) -> Result<String, Failure> {
        let victim = self.random_node();
        let status = self.fleet.nodes[victim].terminate().await?;
        if !status.success() {
            self.findings.violation(format_args!(
                "{} exited with {status} on SIGTERM",
                self.fleet.name(victim)
            ));
        }
        self.sleep_random(DOWNTIME_MS).await;
        self.fleet.start(victim).await?;
        Ok(self.names(&[victim]))
    }

    async fn partition(&mut self) -> Result<String, Failure> {
        let count = self.rng.random_range(1..=(self.fleet.count() - 1) / 2);
        let isolated = self.random_nodes(count);
        for (one, other) in self.pairs() {
            if isolated.contains(&one) != isolated.contains(&other) {
                self.network().cut(one, other);
            }
        }
        self.wait_and_heal(&isolated).await;
        Ok(self.names(&isolated))
    }

    async fn one_way_cut(&mut self) -> Result<String, Failure> {
        let pair = self.random_nodes(2);
        let to_all = self.rng.random();
        for (from, to) in self.pairs() {
            if from == pair[0] && (to_all || to == pair[1]) {
                self.network().cut(from, to);
            }
        }
        self.wait_and_heal(&pair[..1]).await;
        let to = if to_all { "all" } else { self.fleet.name(pair[1]) };
        Ok(format!("{} to {to}", self.fleet.name(pair[0])))
    }

    async fn slow_link(&mut self) -> Result<String, Failure> {
        let pair = self.random_nodes(2);
        let delay = Duration::from_millis(self.rng.random_range(20..200));
        self.network().set_delay(pair[0], pair[1], delay);
        self.network().set_delay(pair[1], pair[0], delay);
        self.wait_and_heal(&[]).await;
        Ok(format!("{} by {delay:?}", self.names(&pair)))
    }

    async fn reset_connections(&mut self) -> Result<String, Failure> {
        let victim = self.random_node();
        for other in self.fleet.others(victim) {
            self.network().reset(victim, other);
        }
        Ok(self.names(&[victim]))
    }

    /// Waits, then heals the network. Half of the time, first resets the connections of the isolated nodes.
    async fn wait_and_heal(&mut self, isolated: &[usize]) {
        self.sleep_random(FAULT_DURATION_MS).await;
        if self.rng.random() {
            for node in isolated {
                for other in self.fleet.others(*node) {
                    self.network().reset(*node, other);
                }
            }
        }
        self.network().heal();
    }

    fn pairs(&self) -> Vec<(usize, usize)> {
        let nodes = self.fleet.count();
        (0..nodes)
            .flat_map(|from| (0..nodes).map(move |to| (from, to)))
            .filter(|(a, b)| a != b)
            .collect()
    }

    pub fn network(&self) -> &crate::network::Network {
        self.fleet.env.network.as_ref().expect("a soak run always has a network")
    }

    async fn transfer(&mut self) -> Result<String, Failure> {
        let (at, to) = (self.random_node(), self.follower().await?);
        // The previous fault may have filled the target's disk. The leader learns only after a moment that it has space.
        let reply = until("the target's disk to have space", DEFAULT_TIMEOUT, async || {
            let reply =
                self.post_change(at, "/transfer", json!({ "ID": self.fleet.name(to) })).await;
            (!reply.as_ref().is_ok_and(|reply| reply.text().contains("is full"))).then_some(reply)
        })
        .await??;
        if reply.status != 200 {
            self.findings.violation(format_args!("a transfer was refused: {}", reply.text()));
        }
        Ok(format!("to {}", self.fleet.name(to)))
    }

    async fn remove_and_join(&mut self) -> Result<String, Failure> {
        let victim = self.follower().await?;
        let others: Vec<usize> = self.fleet.others(victim).collect();
        let name = self.fleet.name(victim).to_owned();
        let removed = self.post_change(others[0], "/remove", json!({ "ID": name })).await?;
        // 404: an earlier attempt succeeded, but its response was lost.
        if !matches!(removed.status, 200 | 404) {
            self.findings.violation(format_args!("failed to remove {name}: {}", removed.text()));
        }
        self.sleep_random(DOWNTIME_MS).await;
        // The node discards its data and receives it again from the leader, without a process restart.
        self.fleet.endpoints[victim].end_run();
        self.join(victim, others[1]).await?;
        self.fleet.endpoints[victim].begin_run();
        Ok(name)
    }

    /// Rejoins `victim` through node `at`.
    async fn join(&self, victim: usize, at: usize) -> Result<(), Failure> {
        let name = self.fleet.name(victim);
        let body = json!({ "ID": name, "RaftAddr": self.fleet.peer_address(victim) });
        let joined = self.post_change(at, "/join", body).await?;
        if joined.status != 200 {
            self.findings.violation(format_args!("{name} failed to join: {}", joined.text()));
        }
        Ok(())
    }

    /// Restarts a stopped node with an empty disk. Its seeds readmit it under the same name.
    pub async fn replace_disk(&mut self, victim: usize) -> Result<(), Failure> {
        self.fleet.nodes[victim].wipe()?;
        self.fleet.start(victim).await
    }

    async fn jump_clock(&mut self) -> Result<String, Failure> {
        let victim = self.random_node();
        let seconds = self.rng.random_range(-MAX_CLOCK_JUMP_SECONDS..=MAX_CLOCK_JUMP_SECONDS);
        let clock = &self.fleet.env.clocks[victim];
        clock.set(seconds)?;
        self.sleep_random(FAULT_DURATION_MS).await;
        self.fleet.env.clocks[victim].set(0)?;
        Ok(format!("{} by {seconds} s", self.fleet.name(victim)))
    }

    async fn fill_disk(&mut self) -> Result<String, Failure> {
        let victim = self.random_node();
        self.fleet.env.disks[victim].fill()?;
        self.sleep_random(FAULT_DURATION_MS).await;
        self.fleet.env.disks[victim].remove_ballast()?;
        Ok(self.names(&[victim]))
    }

    /// Fails a node's next fsync, after which the node must exit.
    async fn fail_fsync(&mut self) -> Result<String, Failure> {
        let victim = self.random_node();
        let Some(pid) = self.fleet.nodes[victim].pid() else {
            return Err("a healthy node has no running process".into());
        };
        let _tracer = Tracer::attach(pid.as_raw_nonzero().get())?;
        let status = self.fleet.nodes[victim].wait_for_exit().await?;
        let name = self.fleet.name(victim);
        if status.code() != Some(1) {
            self.findings.violation(format_args!(
                "{name} exited with {status} after a failed fsync, expected exit code 1"
            ));
        }
        let log_lines = self.fleet.nodes[victim].log_lines("fatal error, stopping the node");
        if log_lines.is_empty() {
            self.findings
                .violation(format_args!("{name} did not log why it exited after a failed fsync"));
        }
        self.fleet.start(victim).await?;
        Ok(self.names(&[victim]))
    }

    async fn cut_power(&mut self, victims: &[usize]) -> Result<String, Failure> {
        for victim in victims {
            self.fleet.env.disks[*victim].cut_power()?;
        }
        // Let some nodes see I/O errors before they are killed.
        self.sleep_random(0..200).await;
        for victim in victims {
            // The node may already have exited.
            if self.fleet.nodes[*victim].try_wait()?.is_none() {
                self.fleet.nodes[*victim].kill()?;
            }
            self.fleet.env.disks[*victim].unmount()?;
        }
        self.sleep_random(DOWNTIME_MS).await;
        for victim in victims {
            self.fleet.env.disks[*victim].mount()?;
            self.fleet.start(*victim).await?;
        }
        Ok(self.names(victims))
    }
}

/// An strace process that injects one fsync error.
struct Tracer(Child);

impl Tracer {
    fn attach(pid: i32) -> Result<Tracer, Failure> {
        let mut command = Command::new("strace");
        command.args(["-qq", "-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync"]);
        command.args(["-e", "inject=fsync,fdatasync:error=EIO:when=1", "-p", &pid.to_string()]);
        Ok(Tracer(
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?,
        ))
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // strace normally exits with the traced process.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
