//! One `conure-db` process: its directory, ports, log and signals.
//!
//! Ports are reserved by [`free_port`]. If another process takes one nevertheless, a first start chooses new ports. A
//! restart waits for the port to become free, because the peers know the address.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::error::ProcessError;
use super::ports::free_port;
use super::signal::send_signal;
use super::timeouts::STABLE_TIMEOUTS;
use super::wait::{DEFAULT_TIMEOUT, POLL_INTERVAL, until};

/// The number of log lines to include in an error.
const LOG_TAIL_LINES: usize = 150;

/// The timeout of one liveness probe, after which it is retried.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A node process. Dropping it kills the process and removes its directory.
pub struct NodeProcess {
    pub name: String,
    program: PathBuf,
    home: TempDir,
    data_dir: PathBuf,
    raft_port: u16,
    http_port: u16,
    /// The port of the etcd API, if enabled.
    etcd_port: Option<u16>,
    flags: Vec<String>,
    environment: Vec<(String, String)>,
    process: Option<Child>,
}

/// The reason why a process exited before it responded.
enum EarlyExit {
    PortInUse,
    Other(ExitStatus),
}

impl NodeProcess {
    /// Creates a node without starting it. `flags` are passed in addition to its name, directory and addresses.
    pub fn new(
        program: &Path,
        name: &str,
        flags: &[impl AsRef<str>],
    ) -> Result<NodeProcess, ProcessError> {
        let io = |action| move |source| ProcessError::Io { name: name.to_owned(), action, source };
        let home = tempfile::tempdir().map_err(io("create a temporary directory"))?;
        Ok(NodeProcess {
            name: name.to_owned(),
            program: program.to_owned(),
            data_dir: home.path().join("data"),
            home,
            raft_port: free_port().map_err(io("find a free port"))?,
            http_port: free_port().map_err(io("find a free port"))?,
            etcd_port: None,
            flags: flags.iter().map(|flag| flag.as_ref().to_owned()).collect(),
            environment: Vec::new(),
            process: None,
        })
    }

    /// Uses another data directory.
    pub fn with_data_dir(mut self, data_dir: &Path) -> NodeProcess {
        self.data_dir = data_dir.to_owned();
        self
    }

    /// Enables the etcd API on a free port for future starts. Without this call the API is disabled, because all nodes
    /// would listen on its default port.
    pub fn with_etcd(mut self) -> Result<NodeProcess, ProcessError> {
        self.etcd_port = Some(free_port().map_err(self.io_error("find a free port"))?);
        Ok(self)
    }

    /// Applies [`STABLE_TIMEOUTS`] to future starts.
    pub fn with_stable_timeouts(mut self) -> NodeProcess {
        for (name, value) in STABLE_TIMEOUTS {
            self.set_environment(name, value);
        }
        self
    }

    /// Sets an environment variable for future starts. The process inherits no variables.
    pub fn set_environment(&mut self, name: &str, value: &str) {
        self.environment.retain(|(existing, _)| existing != name);
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Replaces the flags for future starts.
    pub fn set_flags(&mut self, flags: &[impl AsRef<str>]) {
        self.flags = flags.iter().map(|flag| flag.as_ref().to_owned()).collect();
    }

    /// Replaces the binary for future starts, for example with that of another release.
    pub fn set_program(&mut self, program: &Path) {
        self.program = program.to_owned();
    }

    /// Chooses new ports for future starts.
    pub fn choose_new_ports(&mut self) -> Result<(), ProcessError> {
        let port = || free_port().map_err(self.io_error("find a free port"));
        let ports = (port()?, port()?, self.etcd_port.map(|_| port()).transpose()?);
        (self.raft_port, self.http_port, self.etcd_port) = ports;
        Ok(())
    }

    /// Swaps the Raft and HTTP ports of two nodes for future starts.
    pub fn swap_ports(&mut self, other: &mut NodeProcess) {
        std::mem::swap(&mut self.raft_port, &mut other.raft_port);
        std::mem::swap(&mut self.http_port, &mut other.http_port);
    }

    /// Starts the node for the first time, and waits until it responds.
    pub async fn start(&mut self) -> Result<(), ProcessError> {
        loop {
            self.spawn()?;
            match self.wait_for_response().await? {
                Ok(()) => return Ok(()),
                Err(EarlyExit::PortInUse) => self.choose_new_ports()?,
                Err(EarlyExit::Other(status)) => return Err(self.exit_error(status)),
            }
        }
    }

    /// Restarts the node with the same directory and addresses, and waits until it responds.
    pub async fn restart(&mut self) -> Result<(), ProcessError> {
        let deadline = Instant::now() + DEFAULT_TIMEOUT;
        loop {
            self.spawn()?;
            match self.wait_for_response().await? {
                Ok(()) => return Ok(()),
                Err(EarlyExit::PortInUse) if Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(EarlyExit::PortInUse) => {
                    return Err(ProcessError::PortInUse { name: self.name.clone() });
                }
                Err(EarlyExit::Other(status)) => return Err(self.exit_error(status)),
            }
        }
    }

    /// Starts the process without waiting for it to respond.
    pub fn spawn(&mut self) -> Result<(), ProcessError> {
        assert!(self.process.is_none(), "{} is still running", self.name);
        let path = self.log_path();
        let log = || OpenOptions::new().create(true).append(true).open(&path);
        let spawn = || self.command().stdout(log()?).stderr(log()?).spawn();
        self.process = Some(spawn().map_err(self.io_error("start the process"))?);
        Ok(())
    }

    /// Waits until a process that was started by [`NodeProcess::spawn`] responds.
    pub async fn wait_until_up(&mut self) -> Result<(), ProcessError> {
        match self.wait_for_response().await? {
            Ok(()) => Ok(()),
            Err(EarlyExit::PortInUse) => Err(ProcessError::PortInUse { name: self.name.clone() }),
            Err(EarlyExit::Other(status)) => Err(self.exit_error(status)),
        }
    }

    /// Returns the command that runs this node.
    pub fn command(&self) -> Command {
        let mut command = clean_command(&self.program);
        command.current_dir(self.home.path());
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.args(["--node-id", &self.name, "--data-dir"]).arg(&self.data_dir);
        command.args(["--raft-addr", &self.raft_addr(), "--http-addr", &self.http_addr()]);
        if supports_flag(&self.program, "--etcd-addr") {
            command.args(["--etcd-addr", &self.etcd_addr().unwrap_or("none".into())]);
        }
        command.args(&self.flags);
        command
    }

    /// Waits until the node responds over HTTP or the process exits.
    async fn wait_for_response(&mut self) -> Result<Result<(), EarlyExit>, ProcessError> {
        let log_start = self.log().len();
        let deadline = Instant::now() + DEFAULT_TIMEOUT;
        loop {
            if is_live(&self.http_addr()).await {
                return Ok(Ok(()));
            }
            if let Some(status) = self.try_wait()? {
                return Ok(Err(match self.log()[log_start..].contains("cannot listen") {
                    true => EarlyExit::PortInUse,
                    false => EarlyExit::Other(status),
                }));
            }
            if Instant::now() > deadline {
                let what = format!("{} to respond", self.name);
                return Err(ProcessError::TimedOut { what, timeout: DEFAULT_TIMEOUT });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn raft_addr(&self) -> String {
        format!("127.0.0.1:{}", self.raft_port)
    }

    pub fn http_addr(&self) -> String {
        format!("127.0.0.1:{}", self.http_port)
    }

    /// Returns the address of the etcd API, if enabled.
    pub fn etcd_addr(&self) -> Option<String> {
        self.etcd_port.map(|port| format!("127.0.0.1:{port}"))
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.http_addr())
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the node's home: the temporary directory that holds its log and, by default, its data.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    fn log_path(&self) -> PathBuf {
        self.home.path().join("log")
    }

    /// Returns the output of the process, across all starts.
    pub fn log(&self) -> String {
        fs::read(self.log_path())
            .map_or(String::new(), |log| String::from_utf8_lossy(&log).into_owned())
    }

    /// Returns the log lines that contain `text`.
    pub fn log_lines(&self, text: &str) -> Vec<String> {
        self.log().lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }

    /// Returns the tail of the log.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the process id while the node is running.
    pub fn pid(&self) -> Option<Pid> {
        self.process.as_ref().map(Pid::from_child)
    }

    /// Sends a signal, as [`send_signal`] does.
    pub fn signal(&self, signal: Signal) -> Result<(), ProcessError> {
        let pid = self.pid().ok_or_else(|| self.not_running())?;
        send_signal(pid, signal).map_err(self.io_error("signal the process"))
    }

    /// Kills the process with SIGKILL, so that it cannot log or write anything further.
    pub fn kill(&mut self) -> Result<(), ProcessError> {
        let mut process = self.process.take().ok_or_else(|| self.not_running())?;
        process.kill().and_then(|()| process.wait()).map_err(self.io_error("kill the process"))?;
        Ok(())
    }

    /// Sends SIGTERM and returns the exit status.
    pub async fn terminate(&mut self) -> Result<ExitStatus, ProcessError> {
        self.signal(Signal::TERM)?;
        self.wait_for_exit().await
    }

    /// Waits until the process exits.
    pub async fn wait_for_exit(&mut self) -> Result<ExitStatus, ProcessError> {
        let what = format!("{} to exit", self.name);
        until(&what, DEFAULT_TIMEOUT, async || self.try_wait().transpose()).await?
    }

    /// Returns the exit status, if the process has exited.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>, ProcessError> {
        let Some(process) = &mut self.process else { return Ok(None) };
        let status = process.try_wait().map_err(self.io_error("check the process status"))?;
        if status.is_some() {
            self.process = None;
        }
        Ok(status)
    }

    /// Returns the resident set size of the process.
    pub fn resident_bytes(&self) -> Result<u64, ProcessError> {
        self.memory_bytes("VmRSS:")
    }

    /// Returns the peak resident set size.
    pub fn peak_resident_bytes(&self) -> Result<u64, ProcessError> {
        self.memory_bytes("VmHWM:")
    }

    /// Returns the size of the anonymous (not file-backed) resident memory.
    pub fn allocated_bytes(&self) -> Result<u64, ProcessError> {
        self.memory_bytes("RssAnon:")
    }

    fn memory_bytes(&self, field: &str) -> Result<u64, ProcessError> {
        let pid = self.pid().ok_or_else(|| self.not_running())?;
        let path = format!("/proc/{}/status", pid.as_raw_nonzero());
        let status = fs::read_to_string(path).map_err(self.io_error("read the memory usage"))?;
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok());
        let missing = || self.io_error("parse the memory usage")(io::ErrorKind::InvalidData.into());
        Ok(kib.ok_or_else(missing)? * 1024)
    }

    /// Deletes the data directory of the stopped node.
    pub fn wipe(&self) -> Result<(), ProcessError> {
        assert!(!self.is_running(), "{} is still running", self.name);
        fs::remove_dir_all(&self.data_dir).map_err(self.io_error("remove the data directory"))
    }

    /// Keeps the temporary directory for inspection, and returns its path.
    pub fn keep_home(&mut self) -> &Path {
        self.home.disable_cleanup(true);
        self.home.path()
    }

    fn io_error(&self, action: &'static str) -> impl FnOnce(io::Error) -> ProcessError + use<> {
        let name = self.name.clone();
        move |source| ProcessError::Io { name, action, source }
    }

    fn exit_error(&self, status: ExitStatus) -> ProcessError {
        ProcessError::Exited { name: self.name.clone(), status, log_tail: self.log_tail() }
    }

    fn not_running(&self) -> ProcessError {
        ProcessError::NotRunning { name: self.name.clone() }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            // SIGKILL also works on a stopped process. Errors are ignored, since it may already have exited.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Returns a command for one of the project's binaries, with a cleared environment so that it inherits no settings.
/// The only exceptions are [`worker_environment`] and [`NO_LISTENING`].
pub fn clean_command(path: &Path) -> Command {
    let mut command = command_without_settings(path);
    command.envs(worker_environment().filter(|_| supports_flag(path, "--workers")));
    if supports_flag(path, "--open") {
        command.envs([NO_LISTENING]);
    }
    command
}

/// The variable with which a new node creates its store at once. A test of the first start removes it.
pub const NO_LISTENING: (&str, &str) = ("CONURE_MEMBERSHIP__LISTEN_TIME", "0s");

/// Returns the variable that sets a node's number of workers, if the tests run with `CONUREDB_TEST_WORKERS`.
pub fn worker_environment() -> Option<(&'static str, String)> {
    Some(("CONURE_WORKERS", std::env::var("CONUREDB_TEST_WORKERS").ok()?))
}

fn command_without_settings(path: &Path) -> Command {
    let mut command = Command::new(path);
    command.env_clear().env("RUST_BACKTRACE", "1").stdin(Stdio::null());
    command
}

/// Returns whether a binary supports `flag`. An older release may not.
fn supports_flag(path: &Path, flag: &str) -> bool {
    static HELP_TEXTS: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());
    let mut help_texts = HELP_TEXTS.lock().unwrap_or_else(PoisonError::into_inner);
    let help = help_texts.entry(path.to_owned()).or_insert_with(|| {
        let output = command_without_settings(path).arg("--help").output();
        output.map_or(String::new(), |finished| {
            String::from_utf8_lossy(&finished.stdout).into_owned()
        })
    });
    help.contains(flag)
}

/// Returns whether `/livez` responds with 200 at this HTTP address. A node that is still starting says `ok`, not `OK`.
async fn is_live(address: &str) -> bool {
    let probe = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").await?;
        let mut response = Vec::new();
        // The node may reset the connection after its response.
        let _ = stream.read_to_end(&mut response).await;
        io::Result::Ok(response.starts_with(b"HTTP/1.1 200") && !response.ends_with(b"ok\n"))
    };
    matches!(tokio::time::timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(true)))
}
