//! The cluster under test: bootstrap, health checks and restarts.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use conure_harness::{NodeProcess, POLL_INTERVAL, ProcessError, WallClock};
use conuredb::client::{Members, Status};

use crate::Failure;
use crate::disks::Disk;
use crate::http::Http;
use crate::network::Network;
use crate::security::{Access, Security};

/// The time that a cluster may take to become healthy on a busy machine.
const HEALTH_TIMEOUT: Duration = Duration::from_mins(3);

/// The timeout of administrative requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A node as seen by clients.
pub struct Endpoint {
    pub url: String,
    pub etcd_url: Option<String>,
    /// A counter that changes whenever the node restarts or rejoins, and is odd during a rejoin. A restart resumes from
    /// the disk and a rejoin starts empty, so the node's revision may go backwards when the counter changes. Each
    /// even value identifies one run of the node.
    run_counter: AtomicU64,
}

impl Endpoint {
    /// Returns the current value of the counter, or `None` during a rejoin.
    pub fn current_run(&self) -> Option<u64> {
        let run = self.run_counter.load(Ordering::SeqCst);
        run.is_multiple_of(2).then_some(run)
    }

    /// Ends the current run; the next starts with [`Endpoint::begin_run`]. Idempotent.
    pub fn end_run(&self) {
        self.run_counter.fetch_or(1, Ordering::SeqCst);
    }

    pub fn begin_run(&self) {
        self.end_run();
        self.run_counter.fetch_add(1, Ordering::SeqCst);
    }
}

/// The environment of the nodes, through which faults are injected.
#[derive(Default)]
pub struct FaultEnvironment {
    pub network: Option<Network>,
    pub disks: Vec<Disk>,
    pub clocks: Vec<WallClock>,
    pub security: Option<Security>,
}

pub struct Fleet {
    pub nodes: Vec<NodeProcess>,
    pub endpoints: Arc<Vec<Endpoint>>,
    pub env: FaultEnvironment,
    /// The client of the operator.
    pub http: Http,
    /// The access of all other clients.
    pub access: Access,
    flags: Vec<String>,
}

impl Fleet {
    /// Bootstraps a cluster of `count` voters. If the path of libfaketime is given, each node gets its own wall clock.
    pub async fn bootstrap(
        program: &Path,
        count: usize,
        flags: &[&str],
        mut env: FaultEnvironment,
        libfaketime: Option<&Path>,
    ) -> Result<Fleet, Failure> {
        let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        let mut nodes = Vec::new();
        for number in 0..count {
            let mut node =
                NodeProcess::new(program, &format!("node{}", number + 1), &[] as &[&str])?;
            if let Some(disk) = env.disks.get(number) {
                node = node.with_data_dir(&disk.root().join("data"));
            }
            if let Some(library) = libfaketime {
                env.clocks.push(WallClock::attach(&mut node, library)?);
            }
            nodes.push(if env.security.is_some() { node.with_etcd()? } else { node });
        }
        let endpoints = Arc::new(Vec::new());
        let access = env.security.as_ref().map(|it| it.operator.clone()).unwrap_or_default();
        let http = Http::with_access(REQUEST_TIMEOUT, &access)?;
        let mut fleet = Fleet { nodes, endpoints, env, http, access, flags };
        for number in 0..count {
            // The first node has no seeds; the others join through it.
            let seeds: Vec<String> =
                fleet.nodes[..number.min(1)].iter().map(NodeProcess::url).collect();
            fleet.set_flags(number, &seeds);
            fleet.nodes[number].start().await?;
            fleet.register(number);
        }
        let endpoint = |(number, node): (usize, &NodeProcess)| Endpoint {
            url: fleet.env.security.as_ref().map_or(node.url(), |security| security.url(number)),
            etcd_url: node.etcd_addr().map(|address| format!("https://{address}")),
            run_counter: AtomicU64::new(0),
        };
        fleet.endpoints = Arc::new(fleet.nodes.iter().enumerate().map(endpoint).collect());
        fleet.wait_until_healthy().await?;
        if let Some(security) = &fleet.env.security {
            fleet.access = security.add_users(&fleet.http).await?;
        }
        // From now on each node can find the cluster through any other, even after losing its data.
        for number in 0..count {
            let seeds: Vec<String> =
                fleet.others(number).map(|other| fleet.nodes[other].url()).collect();
            fleet.set_flags(number, &seeds);
        }
        Ok(fleet)
    }

    pub fn security_flags(&self, number: usize) -> Vec<String> {
        self.env.security.iter().flat_map(|security| security.flags(number)).collect()
    }

    fn set_flags(&mut self, number: usize, seeds: &[String]) {
        let mut flags = [self.flags.clone(), self.security_flags(number)].concat();
        if let Some(network) = &self.env.network {
            flags.push(format!("--raft-advertise-addr={}", network.relay_address(number)));
        }
        if !seeds.is_empty() {
            flags.extend(["--bootstrap=false".to_owned(), format!("--seeds={}", seeds.join(","))]);
        }
        self.nodes[number].set_flags(&flags);
    }

    /// Registers the address and process id of a newly started node with the network.
    fn register(&self, number: usize) {
        if let Some(network) = &self.env.network {
            network.route(number, self.nodes[number].raft_addr());
            network.register_process(number, &self.nodes[number]);
        }
    }

    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    pub fn name(&self, number: usize) -> &str {
        &self.nodes[number].name
    }

    pub fn others(&self, number: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.count()).filter(move |other| *other != number)
    }

    /// Returns the address at which peers reach a node.
    pub fn peer_address(&self, number: usize) -> String {
        match &self.env.network {
            Some(network) => network.relay_address(number),
            None => self.nodes[number].raft_addr(),
        }
    }

    /// Starts a node that is down.
    pub async fn start(&mut self, number: usize) -> Result<(), Failure> {
        self.endpoints[number].begin_run();
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        loop {
            self.nodes[number].spawn()?;
            // The node may connect to its peers before it serves HTTP.
            self.register(number);
            match self.nodes[number].wait_until_up().await {
                // Another socket is using the port temporarily.
                Err(ProcessError::PortInUse { .. }) if Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                started => return Ok(started?),
            }
        }
    }

    pub async fn status(&self, number: usize) -> Option<Status> {
        self.http.get_json(format!("{}/status", self.nodes[number].url())).await
    }

    pub async fn members(&self, number: usize) -> Option<Members> {
        self.http.get_json(format!("{}/raft/config", self.nodes[number].url())).await
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self) -> Result<usize, Failure> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        loop {
            for number in 0..self.count() {
                let running = self.nodes[number].is_running();
                if running && self.status(number).await.is_some_and(|status| status.is_leader) {
                    return Ok(number);
                }
            }
            if Instant::now() > deadline {
                return Err(format!("no leader after {HEALTH_TIMEOUT:?}").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all nodes are voters, are ready and know their leader. On timeout, the error describes the remaining
    /// problem.
    ///
    /// The nodes are polled in turn, so their responses reflect different moments: the first node polled may still list
    /// the previous incarnation of a rejoining node as a voter. All nodes must therefore be healthy in two consecutive
    /// passes. Otherwise the next fault could hit an incomplete cluster, which would lose its quorum.
    pub async fn wait_until_healthy(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        let mut healthy_polls = 0;
        while healthy_polls < 2 * self.count() {
            let number = healthy_polls % self.count();
            match self.check_health(number).await {
                Ok(()) => healthy_polls += 1,
                Err(reason) if Instant::now() > deadline => {
                    let name = self.name(number);
                    return Err(format!(
                        "{name} is not healthy after {HEALTH_TIMEOUT:?}: {reason}"
                    )
                    .into());
                }
                Err(_) => {
                    healthy_polls = 0;
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
        Ok(())
    }

    async fn check_health(&self, number: usize) -> Result<(), String> {
        let members = self.members(number).await.ok_or("no response")?;
        let voters = members.servers.iter().filter(|member| member.suffrage == "voter").count();
        if members.servers.len() != self.count()
            || voters != self.count()
            || members.leader.is_empty()
        {
            let list: Vec<String> = members
                .servers
                .iter()
                .map(|member| format!("{} {}", member.id, member.suffrage))
                .collect();
            return Err(format!("leader {:?}, members {}", members.leader, list.join(", ")));
        }
        match self.http.get(format!("{}/readyz", self.nodes[number].url())).await {
            Ok(reply) if reply.status == 200 => Ok(()),
            Ok(reply) => Err(reply.text()),
            Err(_) => Err("no response".to_owned()),
        }
    }

    /// Keeps all logs and data for inspection, and returns their paths.
    pub fn keep(&mut self) -> String {
        let homes = self.nodes.iter_mut().map(|node| node.keep_home().display().to_string());
        let mut paths: Vec<String> = homes.collect();
        paths.extend(self.env.disks.iter_mut().map(|disk| disk.keep().display().to_string()));
        paths.join(" ")
    }

    /// Returns the log tails of all nodes, for a failure report.
    pub fn log_tails(&self) -> String {
        let tails =
            self.nodes.iter().map(|node| format!("──── {}:\n{}\n", node.name, node.log_tail()));
        tails.collect()
    }
}
