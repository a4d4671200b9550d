//! End-to-end tests of `conure-db demo` and the interactive shell: through a pipe, over HTTP and in a real terminal.
//!
//! ```text
//! terminal.rs    runs a program in tmux, sends keys and reads the screen
//! prompt.rs      the interactive shell in that terminal
//! ```

mod prompt;
mod terminal;

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// The timeout for any wait, generous enough for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

/// The directory in which a demo creates its temporary files. Without `--keep`, it must be empty after the demo exits.
pub struct DemoDir(TempDir);

impl DemoDir {
    pub fn empty() -> DemoDir {
        DemoDir(tempfile::tempdir().unwrap())
    }

    pub fn path(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    fn entries(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.0.path()).unwrap();
        entries.map(|entry| entry.unwrap().path().display().to_string()).collect()
    }

    pub fn assert_empty(&self) {
        assert_eq!(self.entries(), Vec::<String>::new(), "files were left behind");
    }

    fn demo(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_conure-db"));
        command.env_clear().env("TMPDIR", self.0.path()).arg("demo").args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a demo with these commands on its standard input.
    fn run_with_input(&self, arguments: &[&str], commands: &str) -> Output {
        let mut child = self.demo(arguments).spawn().expect("the binary should start");
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(commands.as_bytes()).expect("the demo should read its input");
        drop(stdin);
        child.wait_with_output().expect("the demo should exit")
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// A demo process that is stopped when its test finishes.
struct DemoProcess(Child);

impl DemoProcess {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("the signal should be delivered");
    }

    /// Waits for the process to exit and returns its exit code.
    fn wait_for_exit(&mut self) -> Option<i32> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(status) = self.0.try_wait().expect("the child process should be waitable") {
                return status.code();
            }
            assert!(Instant::now() < deadline, "timed out waiting for the demo to exit");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Returns the URLs that the demo prints, in node order.
    fn urls(&mut self) -> Vec<String> {
        let mut lines = BufReader::new(self.0.stdout.take().unwrap()).lines();
        let mut urls = Vec::new();
        for line in lines.by_ref() {
            let line = line.unwrap();
            if line.starts_with("try") {
                return urls;
            }
            urls.extend(
                line.split_whitespace().find(|word| word.starts_with("http://")).map(str::to_owned),
            );
        }
        panic!("the demo exited before it printed its addresses");
    }
}

impl Drop for DemoProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn acknowledged_writes_survive_successive_node_kills() {
    let dir = DemoDir::empty();
    let commands = "put color blue\nkill 1\nget color\nput color green\nstart 1\nkill node2\nget color\n\
                    kill 2\nkill 4\nstart 3\nnodes -o json\n";
    let output = dir.run_with_input(&[], commands);
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!(
        lines[..7],
        [
            "OK revision 2",
            "killed node1; 2 of 3 nodes are still running. Restart it with `start 1`",
            "blue",
            "OK revision 3",
            "restarted node1 with its existing data; it is catching up",
            "killed node2; 2 of 3 nodes are still running. Restart it with `start node2`",
            "green",
        ],
        "{stdout}{stderr}"
    );
    let nodes: serde_json::Value = serde_json::from_str(lines[7]).expect("JSON");
    let is_running = |number: usize| nodes[number]["runs"].as_bool();
    assert_eq!(
        [is_running(0), is_running(1), is_running(2)],
        [Some(true), Some(false), Some(true)]
    );
    for expected in [
        "error: line 8: node2 is not running; start it with `start 2`",
        "error: line 9: node \"4\" not found; `nodes` lists the nodes of this demo",
        "error: line 10: node3 is already running",
    ] {
        assert!(stderr.contains(expected), "{expected}: {stderr}");
    }
    assert_eq!(output.status.code(), Some(1));
    dir.assert_empty();
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn partitioned_node_serves_no_stale_value_and_recovers() {
    let dir = DemoDir::empty();
    let commands =
        "put a 1\npartition 1\nput a 2\nget a\nnodes -o json\nheal\nput a 3\nget a\nnodes\n";
    let output = dir.run_with_input(&[], commands);
    let stdout = text(&output.stdout);
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!(
        lines[..4],
        [
            "OK revision 2",
            "partitioned node1 from node2, node3; undo it with `heal`",
            "OK revision 3",
            "2"
        ],
        "{output:?}"
    );
    let nodes: serde_json::Value = serde_json::from_str(lines[4]).expect("JSON");
    assert_eq!(nodes[0]["cut_from"], serde_json::json!(["node2", "node3"]));
    assert_eq!(nodes[2]["cut_from"], serde_json::json!(["node1"]));
    // Without a majority, node1 cannot be leader, even if it was before.
    assert_ne!(nodes[0]["role"], "leader");
    assert_eq!(lines[5..8], ["removed all partitions", "OK revision 4", "3"], "{output:?}");
    assert!(lines[8].starts_with("NODE "), "{stdout}");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    dir.assert_empty();
}

#[test]
fn demo_raises_a_low_limit_on_open_files() {
    let script = "ulimit -Sn 64; echo put a 1 | \"$0\" demo";
    let output =
        Command::new("sh").args(["-c", script, env!("CARGO_BIN_EXE_conure-db")]).output().unwrap();
    assert_eq!(text(&output.stdout), "OK revision 2\n", "{output:?}");
}

#[test]
fn port_in_use_is_refused_with_a_remedy() {
    let (dir, taken) = (DemoDir::empty(), std::net::TcpListener::bind("0.0.0.0:0").unwrap());
    let output =
        dir.run_with_input(&["--port", &taken.local_addr().unwrap().port().to_string()], "");
    assert!(
        !output.status.success() && text(&output.stderr).contains("choose another --port"),
        "{output:?}"
    );
    dir.assert_empty();
}

#[tokio::test]
async fn port_avoids_a_node_that_is_cut_off() {
    let (dir, port) = (DemoDir::empty(), conure_harness::free_port().unwrap().to_string());
    let mut demo = DemoProcess(dir.demo(&["--port", &port]).spawn().unwrap());
    let mut lines = BufReader::new(demo.0.stdout.take().unwrap()).lines();
    let http = conure_harness::http().pool_max_idle_per_host(0).build().unwrap();
    for (command, expected) in [("partition 3", "node2"), ("heal", "node3"), ("kill 3", "node2")] {
        writeln!(demo.0.stdin.as_mut().unwrap(), "{command}").unwrap();
        lines.next().unwrap().unwrap();
        let reply = http.get(format!("http://127.0.0.1:{port}/status")).send().await.unwrap();
        assert_eq!(reply.headers()["x-conure-served-by"], expected, "after {command}");
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn demo_works_with_tls_and_users() {
    let dir = DemoDir::empty();
    let commands = "user add ada --admin\nput a 1\nkill 1\nput a 2\nstart 1\npartition 2\nput a 3\n\
                    heal\nget a\nwhoami\nnodes\n";
    let output = dir.run_with_input(&["--tls"], commands);
    assert!(output.status.success(), "{output:?}");
    let (_, nodes) = text(&output.stdout)
        .split_once("\n3\nada: admin\n")
        .expect("the value that ada wrote, followed by her identity");
    assert!(nodes.contains("leader") && nodes.matches("https://").count() == 3, "{nodes}");
    dir.assert_empty();
}

#[test]
fn demo_without_shell_serves_until_ctrl_c_and_cleans_up() {
    let dir = DemoDir::empty();
    let mut demo = DemoProcess(dir.demo(&["--no-shell"]).spawn().expect("the binary should start"));
    let urls = demo.urls();
    assert_eq!(urls.len(), 3);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let http = conure_harness::http().timeout(WAIT_TIMEOUT).build().unwrap();
        let put = http.put(format!("{}/kv/greeting", urls[0])).body("hello").send().await;
        assert_eq!(put.unwrap().status(), 200);
        let get = http.get(format!("{}/kv/greeting", urls[2])).send().await.unwrap();
        assert_eq!(get.text().await.unwrap(), "hello");
    });
    demo.signal(Signal::INT);
    assert_eq!(demo.wait_for_exit(), Some(130));
    dir.assert_empty();
}

#[test]
fn keep_flag_leaves_data_of_cleanly_stopped_nodes() {
    let dir = DemoDir::empty();
    let mut demo = DemoProcess(
        dir.demo(&["--no-shell", "--keep", "--nodes=1"]).spawn().expect("the binary should start"),
    );
    assert_eq!(demo.urls().len(), 1);
    demo.signal(Signal::TERM);
    assert_eq!(demo.wait_for_exit(), Some(143));
    let kept_dir = dir.entries().pop().unwrap();
    let data = format!("{kept_dir}/node1");
    let check =
        Command::new(env!("CARGO_BIN_EXE_conure-db")).args(["check", "--data-dir", &data]).output();
    let check = check.expect("the binary should start");
    assert_eq!(check.status.code(), Some(0), "{}", text(&check.stdout));
    let log = std::fs::read_to_string(format!("{kept_dir}/log")).unwrap();
    assert!(log.contains(" node1 conuredb::"), "log lines should name their node: {log}");
}

#[test]
fn clean_shutdown_checkpoints_and_kill_does_not() {
    let revision_in_store = |commands: &str| {
        let dir = DemoDir::empty();
        let output = dir.run_with_input(&["--keep", "--nodes=1"], commands);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let data = format!("{}/node1", dir.entries().pop().unwrap());
        let check = Command::new(env!("CARGO_BIN_EXE_conure-db"))
            .args(["check", "--json", "--data-dir", &data])
            .output()
            .expect("the binary should start");
        assert_eq!(check.status.code(), Some(0), "{check:?}");
        let report: serde_json::Value = serde_json::from_slice(&check.stdout).expect("JSON");
        report["store"]["revision"].as_u64()
    };
    assert_eq!(revision_in_store("put a 1\n"), Some(2));
    // The acknowledged write is only in the Raft log, from which the next start replays it.
    assert!(revision_in_store("put a 1\nkill 1\n") < Some(2));
}

#[test]
fn kvs_demo_converges_after_writes_on_both_sides_of_a_partition() {
    for arguments in [&["--kvs"][..], &["--kvs", "--tls"]] {
        let dir = DemoDir::empty();
        let commands = "cut 1\nput-on 1 color red\nput-on 2 color blue\ncompare color\nkill 3\nstart 3\nheal\ncompare color\n";
        let output = dir.run_with_input(arguments, commands);
        let (before, after) =
            text(&output.stdout).split_once("have converged").expect("no convergence");
        assert!(
            before.contains("node1  \"red\"\nnode2  \"blue\"") && before.contains("differ"),
            "{output:?}"
        );
        assert!(output.status.success() && after.matches("blue").count() == 3, "{output:?}");
        dir.assert_empty();
    }
}
