//! Three members on volumes of their own. ConureDB runs in etcd mode, so both systems get the same flags and commands.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use rustix::process::Signal;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::args::CloudArgs;
use super::load::PROBE_KEY;
use super::volume::{self, Volume};
use crate::cluster::args::System;
use crate::cluster::budget::Budget;
use crate::cluster::error::ClusterError;
use crate::cluster::grpc::Connection;
use crate::cluster::process::{POLL_INTERVAL, Process, free_ports};
use crate::cluster::{conure, etcd};

const MEMBERS: usize = 3;

/// The time after which a step of recovery has failed, and the timeout of one attempt at it.
const STEP_TIMEOUT: Duration = Duration::from_mins(15);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Members {
    pub system: System,
    /// Declared before the volumes, so that they stop first.
    processes: Vec<Process>,
    pub volumes: Vec<Volume>,
    dir: PathBuf,
    peer_ports: Vec<u16>,
    client_ports: Vec<u16>,
}

impl Members {
    pub fn start(system: System, args: &CloudArgs, dir: &Path) -> Result<Members, ClusterError> {
        let volume = |index| {
            Volume::create(
                &dir.join(format!("volume{index}")),
                Budget::new(args.disk_iops, args.disk_mib),
            )
        };
        let mut members = Members {
            system,
            processes: Vec::new(),
            volumes: (0..MEMBERS).map(volume).collect::<Result<_, _>>()?,
            dir: dir.to_owned(),
            peer_ports: free_ports(MEMBERS)?,
            client_ports: free_ports(MEMBERS)?,
        };
        members.start_all()?;
        Ok(members)
    }

    /// Waits for a leader, and returns its address.
    pub async fn leader(&mut self) -> Result<String, ClusterError> {
        let mut addresses = Vec::from_iter((0..MEMBERS).map(|index| self.address(index)));
        self.retry(async || etcd::leader_first(&mut addresses).await).await?;
        Ok(addresses.swap_remove(0))
    }

    /// Kills all members, and empties the kernel's cache of their files.
    pub fn crash(&mut self) -> Result<(), ClusterError> {
        self.processes.iter().try_for_each(|process| process.signal(Signal::KILL))?;
        self.processes.clear();
        self.volumes.iter().try_for_each(Volume::remount)
    }

    /// Starts the members after a crash, and waits until a put succeeds.
    pub async fn restart(&mut self) -> Result<(), ClusterError> {
        self.start_all()?;
        let address = self.address(0);
        self.retry(async || Connection::open(&address).await?.put(PROBE_KEY, "".into()).await).await
    }

    pub async fn save_snapshot(&self, leader: &str) -> Result<(), ClusterError> {
        let file = self.dir.join("snapshot").display().to_string();
        etcdctl(leader, &["snapshot", "save", &file])
            .await
            .map_err(ClusterError::io("save a snapshot"))
    }

    /// Replaces a follower by an empty member, and waits until that serves a linearizable read.
    pub async fn replace_follower(&mut self, leader: &str) -> Result<(), ClusterError> {
        let index = usize::from(self.address(0) == leader);
        let (address, name) = (self.address(index), etcd::name(index));
        let status = self.retry(async || Connection::open(&address).await?.status().await).await?;
        let id = format!("{:x}", status.header.unwrap_or_default().member_id);
        self.processes.remove(index).signal(Signal::KILL)?;
        fs::remove_dir_all(self.volumes[index].path.join(&name))
            .map_err(ClusterError::io("wipe a member"))?;
        self.retry(async || etcdctl(leader, &["member", "remove", &id]).await).await?;
        let url = etcd::url(self.peer_ports[index]);
        self.retry(async || etcdctl(leader, &["member", "add", &name, "--peer-urls", &url]).await)
            .await?;
        self.processes.insert(index, self.start_member(index, "existing")?);
        self.retry(async || Connection::open(&address).await?.get(PROBE_KEY, false).await)
            .await
            .map(drop)
    }

    /// Returns the mean number of requests per volume so far.
    pub fn disk_requests(&self) -> f64 {
        self.volumes.iter().map(|volume| volume.budget.requests()).sum::<u64>() as f64
            / MEMBERS as f64
    }

    fn start_all(&mut self) -> Result<(), ClusterError> {
        self.processes =
            (0..MEMBERS).map(|index| self.start_member(index, "new")).collect::<Result<_, _>>()?;
        Ok(())
    }

    fn start_member(&self, index: usize, state: &str) -> Result<Process, ClusterError> {
        let (program, mut arguments) = match self.system {
            System::Etcd => (etcd::program()?, Vec::new()),
            _ => (conure::program()?, vec!["etcd".to_owned()]),
        };
        let ports = (self.peer_ports[index], self.client_ports[index]);
        arguments.extend(etcd::flags(
            index,
            &self.volumes[index].path,
            ports,
            &self.peer_ports,
            state,
        ));
        Process::start(&program, etcd::name(index), &self.dir, &arguments)
    }

    fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.client_ports[index])
    }

    /// Repeats `attempt` until it succeeds. Fails if a member exits.
    async fn retry<T, E: Display>(
        &mut self,
        mut attempt: impl AsyncFnMut() -> Result<T, E>,
    ) -> Result<T, ClusterError> {
        let started = Instant::now();
        loop {
            let reason = match timeout(ATTEMPT_TIMEOUT, attempt()).await {
                Ok(Ok(result)) => return Ok(result),
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            self.processes.iter_mut().try_for_each(Process::ensure_running)?;
            if started.elapsed() > STEP_TIMEOUT {
                let (system, log_tail) = (self.system, self.processes[0].log_tail());
                return Err(ClusterError::NotReady {
                    system,
                    waited: STEP_TIMEOUT,
                    reason,
                    log_tail,
                });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Checks that `etcdctl` is installed.
pub fn require_etcdctl() -> Result<(), ClusterError> {
    volume::run(Command::new("etcdctl").arg("version")).map_err(|_| ClusterError::NotInstalled {
        program: "etcdctl in PATH",
        remedy: "install it (`export PATH=$(tests/conformance/etcd.sh):$PATH`)",
    })
}

async fn etcdctl(address: &str, words: &[&str]) -> io::Result<()> {
    let mut command = Command::new("etcdctl");
    command
        .args(["--endpoints", address, "--command-timeout", &format!("{STEP_TIMEOUT:?}")])
        .args(words);
    spawn_blocking(move || volume::run(&mut command)).await?
}
