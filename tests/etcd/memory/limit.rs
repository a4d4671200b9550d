//! Nodes under a memory limit, and the record of how much they have used.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use conure_harness::{DEFAULT_TIMEOUT, POLL_INTERVAL};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::etcd::server;
use crate::harness::process::{Node, run};

pub const MIB: usize = 1 << 20;

/// The longest put of a quiet client under the full loads.
const MAX_QUIET_LATENCY: Duration = Duration::from_secs(5);

fn cgroup() -> Option<String> {
    env::var("CONUREDB_TEST_CGROUP").ok()
}

/// Returns `full` if the nodes run in cgroups.
pub fn size<T>(short: T, full: T) -> T {
    if cgroup().is_some() { full } else { short }
}

fn limit_bytes() -> u64 {
    env::var("CONUREDB_TEST_MEMORY_MIB").map_or(256, |mib| mib.parse().unwrap()) << 20
}

/// A program that starts a node under the limit, and the peaks of the nodes that it has started.
pub struct Limit {
    _directory: TempDir,
    program: PathBuf,
    peaks: Vec<(String, u32, Arc<Peak>)>,
}

/// The most memory that a process has had.
#[derive(Default)]
struct Peak {
    total_bytes: AtomicU64,
    socket_bytes: AtomicU64,
}

impl Limit {
    /// `subcommand` precedes the program's arguments.
    pub async fn new(subcommand: &str) -> Limit {
        let files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
        let limit_bytes = limit_bytes();
        let limiting = match cgroup() {
            Some(parent) => format!(
                "group='{parent}'/$$; mkdir $group; file=memory.max; [ -e $group/$file ] || file=memory.limit_in_bytes\n\
                 echo {limit_bytes} >$group/$file; echo $$ >$group/cgroup.procs"
            ),
            None => format!("export CONURE_MEMORY_BYTES={limit_bytes}"),
        };
        let script = format!(
            "#!/bin/sh\nset -e\n{limiting}\nexec '{}' {subcommand} \"$@\"\n",
            env!("CARGO_BIN_EXE_conure-db")
        );
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("limited");
        // If this process had the script open for writing while another test forks, executing it would fail with ETXTBSY.
        let mut write = Command::new("sh");
        write.args(["-c", r#"printf %s "$1" >"$0" && chmod +x "$0""#]).arg(&program).arg(script);
        assert!(run(write).await.status.success());
        Limit { _directory: directory, program, peaks: Vec::new() }
    }

    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Samples the memory that a process has allocated, and that of its sockets, until it ends.
    pub fn observe(&mut self, name: String, pid: u32) {
        let peak = Arc::new(Peak::default());
        self.peaks.retain(|(other, ..)| *other != name);
        self.peaks.push((name, pid, peak.clone()));
        let (peak, mut next_listing) = (Arc::downgrade(&peak), Instant::now());
        thread::spawn(move || {
            while let Some((peak, mut bytes)) = peak.upgrade().zip(allocated_bytes(pid)) {
                // Listing all sockets of the machine takes a while, so it gets a bounded share of the time.
                if let Some(started) = Some(Instant::now()).filter(|now| *now >= next_listing) {
                    let sockets = socket_bytes(pid);
                    peak.socket_bytes.fetch_max(sockets, Ordering::Relaxed);
                    bytes += sockets;
                    next_listing = started + started.elapsed() * size(15, 8);
                }
                peak.total_bytes.fetch_max(bytes, Ordering::Relaxed);
                thread::sleep(Duration::from_millis(5));
            }
        });
    }

    fn are_all_running(&self) -> bool {
        self.peaks.iter().all(|(_, pid, _)| allocated_bytes(*pid).is_some())
    }

    /// Asserts that all processes are running, and have never exceeded the limit.
    pub fn assert_kept(&self) {
        for (name, _, peak) in &self.peaks {
            let [total, sockets] = [&peak.total_bytes, &peak.socket_bytes].map(mib);
            println!("{name} has had up to {total} MiB, and up to {sockets} MiB in sockets");
        }
        for (name, pid, peak) in &self.peaks {
            assert!(allocated_bytes(*pid).is_some(), "{name} was killed");
            assert!(mib(&peak.total_bytes) < limit_bytes() >> 20, "{name} has exceeded the limit");
        }
    }
}

fn mib(bytes: &AtomicU64) -> u64 {
    bytes.load(Ordering::Relaxed) >> 20
}

/// Returns the memory in the TCP buffers of a process, which cgroup v2 charges to its limit.
fn socket_bytes(pid: u32) -> u64 {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let inode =
        |target: PathBuf| Some(target.to_str()?.strip_circumfix("socket:[", "]")?.to_owned());
    let own: HashSet<String> =
        descriptors.filter_map(|entry| inode(fs::read_link(entry.path()).ok()?)).collect();
    let listing = Command::new("ss").arg("-tmneHO").output().expect("iproute2 is installed").stdout;
    // A line has `ino:7 … skmem:(r0,rb131072,t0,tb87040,f0,w0,…)`: received, reserved and queued bytes among the limits.
    let used_bytes = |line: &str| {
        own.get(line.split_once(" ino:")?.1.split(' ').next()?)?;
        let fields = line.split_once("skmem:(")?.1.split(',');
        let used = fields.filter_map(|it| it.strip_prefix(['r', 'f', 'w'])?.parse::<u64>().ok());
        Some(used.sum::<u64>())
    };
    String::from_utf8_lossy(&listing).lines().filter_map(used_bytes).sum()
}

/// Returns `None` if the process has ended.
fn allocated_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(line.trim_end_matches("kB").trim().parse::<u64>().ok()? << 10)
}

/// A cluster whose first node leads.
pub struct LimitedCluster {
    pub nodes: Vec<Node>,
    limit: Limit,
}

impl LimitedCluster {
    pub async fn start(count: usize) -> LimitedCluster {
        let mut cluster = LimitedCluster { nodes: Vec::new(), limit: Limit::new("").await };
        for _ in 0..count {
            cluster.add_node().await;
        }
        for node in &cluster.nodes {
            node.wait_for_voters(count).await;
            node.wait_until_ready().await;
        }
        cluster
    }

    /// Starts another node, and does not wait until it has joined.
    pub async fn add_node(&mut self) {
        let seeds = self.nodes.first().map(|first| format!("--seeds={}", first.url()));
        let flags = seeds.as_ref().map_or(Vec::new(), |seeds| vec!["--bootstrap=false", seeds]);
        let mut process = server::node(&format!("node{}", self.nodes.len() + 1), &flags);
        process.set_program(self.limit.program());
        self.nodes.push(Node::start_process(process).await);
        self.observe(self.nodes.len() - 1);
    }

    pub async fn crash_and_restart(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.kill();
        node.spawn().unwrap();
        self.observe(index);
        self.nodes[index].wait_until_ready().await;
    }

    fn observe(&mut self, index: usize) {
        let node = &self.nodes[index];
        self.limit.observe(node.name.clone(), node.pid().unwrap().as_raw_nonzero().get() as u32);
    }

    /// Runs `load` while a client makes small puts at the leader, each on a new connection.
    pub async fn beside_quiet_client<T>(&self, load: impl Future<Output = T>) -> T {
        let url = self.nodes[0].url() + "/kv/quiet";
        let (running, is_running) = watch::channel(());
        // On the threads of the load, the client would mostly measure its own delays.
        let quiet = spawn_blocking(move || put_quietly(&url, is_running));
        let crash = async {
            while self.limit.are_all_running() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            self.limit.assert_kept();
        };
        let result = tokio::select! {
            result = load => result,
            () = crash => unreachable!(),
        };
        drop(running);
        let (slowest, failures) = quiet.await.unwrap();
        println!("the slowest quiet put took {slowest:?}");
        self.limit.assert_kept();
        // The gate's machine may be too busy for any put.
        if cgroup().is_some() {
            assert!(failures.is_empty() && slowest < MAX_QUIET_LATENCY, "{failures:?}");
        }
        result
    }

    pub fn assert_within_limit(&self) {
        self.limit.assert_kept();
    }

    /// Returns the most memory that the sockets of any node have had.
    pub fn peak_socket_mib(&self) -> u64 {
        self.limit.peaks.iter().map(|(.., peak)| mib(&peak.socket_bytes)).max().unwrap()
    }

    /// Changes the limit of the first node's cgroup. Returns false if it has none.
    pub fn set_limit(&self, limit_bytes: usize) -> bool {
        let Some(parent) = cgroup() else { return false };
        let group = Path::new(&parent).join(self.limit.peaks[0].1.to_string());
        let mut files =
            ["memory.max", "memory.limit_in_bytes"].map(|it| group.join(it)).into_iter();
        fs::write(files.find(|file| file.exists()).unwrap(), limit_bytes.to_string()).unwrap();
        true
    }
}

/// Makes small puts until the sender of `is_running` is dropped. Returns the longest time of one, and the failures.
#[tokio::main(flavor = "current_thread")]
async fn put_quietly(url: &str, is_running: watch::Receiver<()>) -> (Duration, Vec<String>) {
    let http = conure_harness::http().pool_max_idle_per_host(0).timeout(DEFAULT_TIMEOUT);
    let (http, mut slowest, mut failures) = (http.build().unwrap(), Duration::ZERO, Vec::new());
    while is_running.has_changed().is_ok() {
        let started = Instant::now();
        match http.put(url).body("1").send().await {
            Ok(response) if response.status() == 200 => {}
            Ok(response) => failures.push(response.text().await.unwrap_or_default()),
            Err(error) => failures.push(error.to_string()),
        }
        slowest = slowest.max(started.elapsed());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    (slowest, failures)
}
