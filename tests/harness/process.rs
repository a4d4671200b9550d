//! Test wrappers for nodes and other processes. Any process error fails the test and prints the node's log. Process
//! management itself is in `conure_harness`, which `conure-soak` also uses.

use std::fs::{self, File};
use std::ops::{Deref, DerefMut};

use std::path::Path;
use std::process::{Command, ExitStatus, Output};
use std::time::Instant;

use conure_harness::{NodeProcess, ProcessError, node};
use rustix::process::Signal;

pub use conure_harness::{DEFAULT_TIMEOUT, POLL_INTERVAL};

/// A node process. Dropping it kills the process and removes its directory.
pub struct Node {
    process: NodeProcess,
    pub http: reqwest::Client,
}

impl Deref for Node {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.process
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut NodeProcess {
        &mut self.process
    }
}

impl Node {
    /// Starts a node with `flags` in addition to its name, directory and addresses. Waits until it has founded its cluster or, if
    /// the flags make it join one, until it responds.
    /// Unless the flags override them, it has `STABLE_TIMEOUTS`, under which only a fault changes the leader.
    pub async fn start(name: &str, flags: &[&str]) -> Node {
        const JOIN_FLAGS: [&str; 4] = ["--bootstrap=false", "--seeds", "--join", "--cluster="];
        let node = Node::start_process(new_process(name, flags)).await;
        if !flags.iter().any(|flag| JOIN_FLAGS.iter().any(|name| flag.starts_with(name))) {
            node.wait_until_ready().await;
        }
        node
    }

    /// Starts a node limited to `max_fds` file descriptors, including sockets.
    pub async fn start_with_fd_limit(name: &str, flags: &[&str], max_fds: u32) -> Node {
        let temp_dir = tempfile::tempdir().unwrap();
        let program = temp_dir.path().join("limited");
        let node = env!("CARGO_BIN_EXE_conure-db");
        let script = format!("#!/bin/sh\nulimit -n {max_fds}\nexec '{node}' \"$@\"\n");
        // A child process writes the script. If this process had it open for writing while another test forks, executing
        // it would fail with ETXTBSY.
        let mut write = Command::new("sh");
        write.args(["-c", r#"printf %s "$1" >"$0" && chmod +x "$0""#]).arg(&program).arg(script);
        assert!(run(write).await.status.success(), "failed to write {}", program.display());
        let mut process = new_process(name, flags);
        process.set_program(&program);
        Node::start_process(process).await
    }

    /// Starts a node on the given data directory.
    pub async fn start_at(name: &str, flags: &[&str], data_dir: &Path) -> Node {
        Node::start_process(new_process(name, flags).with_data_dir(data_dir)).await
    }

    /// Starts a node from the given binary, with that binary's default timeouts.
    pub async fn start_program(program: &Path, name: &str, flags: &[&str]) -> Node {
        Node::start_process(or_panic(NodeProcess::new(program, name, flags))).await
    }

    pub async fn start_process(process: NodeProcess) -> Node {
        // Disable pooling: a connection from before a restart would fail the first request after it.
        let http = conure_harness::http().pool_max_idle_per_host(0);
        let http = http.timeout(DEFAULT_TIMEOUT).build().unwrap();
        let mut node = Node { process, http };
        or_panic(node.process.start().await);
        node
    }

    /// Restarts the node with the same directory and addresses.
    pub async fn restart(&mut self) {
        or_panic(self.process.restart().await);
    }

    pub fn signal(&self, signal: Signal) {
        or_panic(self.process.signal(signal));
    }

    /// Sends SIGKILL, so the node logs and writes nothing more.
    pub fn kill(&mut self) {
        or_panic(self.process.kill());
    }

    /// Sends SIGTERM and returns the exit status.
    pub async fn terminate(&mut self) -> ExitStatus {
        or_panic(self.process.terminate().await)
    }

    /// Waits until the process exits by itself.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        or_panic(self.process.wait_for_exit().await)
    }

    /// Returns the resident memory of the process.
    pub fn resident_bytes(&self) -> u64 {
        or_panic(self.process.resident_bytes())
    }

    /// Deletes all data of the stopped node.
    pub fn wipe(&self) {
        or_panic(self.process.wipe());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (name, address) = (&self.name, self.raft_addr());
            eprintln!("──── log of {name} ({address}):\n{}\n", self.log_tail());
        }
    }
}

pub fn new_process(name: &str, flags: &[&str]) -> NodeProcess {
    let program = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    or_panic(NodeProcess::new(program, name, flags)).with_stable_timeouts()
}

#[track_caller]
fn or_panic<T>(result: Result<T, ProcessError>) -> T {
    result.unwrap_or_else(|error| panic!("{error}"))
}

/// Returns a `conure-db` command that inherits no settings from the environment.
pub fn conure_db() -> Command {
    node::clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")))
}

/// Returns a `conuresh` command that connects to `node`.
pub fn conuresh(node: &Node, arguments: &[&str]) -> Command {
    conuresh_at(&node.url(), arguments)
}

/// Returns a `conuresh` command that connects to `url`.
pub fn conuresh_at(url: &str, arguments: &[&str]) -> Command {
    let mut command = node::clean_command(Path::new(env!("CARGO_BIN_EXE_conuresh")));
    command.args(["--server", url]).args(arguments);
    command
}

/// Runs a command to completion, and kills it if it does not exit in time.
pub async fn run(mut command: Command) -> Output {
    let temp_dir = tempfile::tempdir().unwrap();
    let (out, err) = (temp_dir.path().join("out"), temp_dir.path().join("err"));
    command.stdout(File::create(&out).unwrap()).stderr(File::create(&err).unwrap());
    let mut child = command.spawn().unwrap();
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if Instant::now() > deadline {
            let _ = child.kill();
            let stderr = fs::read_to_string(&err).unwrap_or_default();
            panic!("timed out waiting for {command:?} to exit:\n{stderr}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    Output { status, stdout: fs::read(out).unwrap(), stderr: fs::read(err).unwrap() }
}

/// Polls `probe` until it returns `Some`. Panics after `DEFAULT_TIMEOUT`, with `description` in the message.
pub async fn until<T>(description: &str, probe: impl AsyncFnMut() -> Option<T>) -> T {
    or_panic(conure_harness::until(description, DEFAULT_TIMEOUT, probe).await)
}
