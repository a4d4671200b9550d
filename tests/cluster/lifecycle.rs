//! The process lifecycle of a node: graceful shutdown, restarts, directory locks and configuration.

use conure_harness::incompressible;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Output;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::load::Load;
use crate::harness::process::{DEFAULT_TIMEOUT, Node, conure_db, run, until};

/// Returns the exit code and the combined output of a process.
fn exit_code_and_output(output: &Output) -> (Option<i32>, String) {
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

#[tokio::test]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), ignore = "needs Linux")]
async fn idle_heap_uses_small_pages_and_requests_huge_pages_for_growth() {
    if !fs::exists("/sys/kernel/mm/transparent_hugepage").expect("/sys is readable") {
        return eprintln!("this kernel has no huge pages");
    }
    let node = Node::start("node1", &["--workers=2"]).await;
    let pid = node.pid().expect("the node is running").as_raw_nonzero();
    let maps = fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap();
    let field = |name| maps.lines().filter_map(move |line| line.strip_prefix(name).map(str::trim));
    let maps: Vec<_> = field("Size:").zip(field("Rss:")).zip(field("VmFlags:")).collect();
    let small_pages_index = maps.iter().position(|((size, _), _)| *size == "524288 kB").unwrap();
    let [((_, used), flags), ((_, next_used), next_flags)] = maps[small_pages_index..][..2] else {
        panic!("two mappings")
    };
    // In `VmFlags`, `nh` means that huge pages are disabled for the mapping, and `hg` that they are requested.
    assert!(flags.contains("nh") && used != "0 kB", "{flags}, {used}");
    assert!(next_flags.contains("hg") && next_used == "0 kB", "{next_flags}, {next_used}");
}

#[tokio::test]
async fn sigterm_finishes_request_in_flight_and_exits_0() {
    let mut node = Node::start("node1", &[]).await;
    node.put("/kv/before", "v").await.assert_ok();

    // Send half a request, so that it is in flight when the signal arrives.
    let mut stream = TcpStream::connect(node.http_addr()).unwrap();
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    let headers = "PUT /kv/under-way HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n";
    stream.write_all(headers.as_bytes()).expect("the headers are sent");
    stream.write_all(b"01234").expect("half of the body is sent");
    let in_flight = "conuredb_http_in_flight 2";
    until("the request to be in flight", async || {
        // Two requests are in flight: the partial put, and this request for the metrics.
        node.get("/metrics").await.text().contains(in_flight).then_some(())
    })
    .await;

    node.signal(rustix::process::Signal::TERM);
    until("the node to begin shutting down", async || {
        node.log().contains("shutting down").then_some(())
    })
    .await;
    stream.write_all(b"56789").unwrap();
    let mut reply = [0; 1024];
    let read = stream.read(&mut reply).unwrap();
    let reply = String::from_utf8_lossy(&reply[..read]);
    assert!(reply.starts_with("HTTP/1.1 200 "), "{reply}");
    assert_eq!(node.wait_for_exit().await.code(), Some(0));

    node.restart().await;
    node.wait_until_ready().await;
    assert_eq!(node.get("/kv/before").await.text(), "v");
    assert_eq!(node.get("/kv/under-way").await.text(), "0123456789");
}

#[tokio::test]
async fn rolling_restart_under_load_loses_nothing() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let load = Load::start(&cluster, 4);
    for number in 0..3 {
        load.wait_for_writes(100).await;
        let status = cluster.nodes[number].terminate().await;
        assert_eq!(status.code(), Some(0));
        load.wait_for_writes(100).await;
        cluster.nodes[number].restart().await;
        cluster.wait_until_ready().await;
    }
    load.stop().await.verify(&cluster).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn graceful_stop_of_all_nodes_loses_nothing() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let load = Load::start(&cluster, 4);
    load.wait_for_writes(500).await;
    let outcome = load.stop().await;
    for node in &mut cluster.nodes {
        assert_eq!(node.terminate().await.code(), Some(0));
    }
    for node in &mut cluster.nodes {
        node.restart().await;
    }
    cluster.wait_until_ready().await;
    outcome.verify(&cluster).await;
}

#[tokio::test]
async fn constant_status_polling_does_not_block_writes() {
    let node = Node::start("node1", &[]).await;
    let cluster = Cluster { nodes: vec![node] };
    let load = Load::start(&cluster, 8);
    let node = &cluster.nodes[0];
    let poll_status = async || {
        while load.acknowledged() < conure_harness::test_size(300, 2_000) {
            for target in ["/status", "/raft/stats", "/raft/config", "/health", "/metrics"] {
                assert_eq!(node.get(target).await.status, 200, "{target}");
            }
        }
    };
    tokio::join!(poll_status(), poll_status(), poll_status(), poll_status());
    load.stop().await.verify(&cluster).await;
}

#[tokio::test]
async fn second_node_on_same_directory_is_refused() {
    let node = Node::start("node1", &[]).await;
    let mut second = conure_db();
    second.args(["--raft-addr=127.0.0.1:1", "--http-addr=127.0.0.1:2", "--data-dir"]);
    let (code, text) = exit_code_and_output(
        &run({
            second.arg(node.data_dir());
            second
        })
        .await,
    );
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains(&node.data_dir().display().to_string()), "{text}");
    assert!(text.contains("is in use by another process: stop that process"), "{text}");
    node.put("/kv/a", "b").await.assert_ok();
}

#[tokio::test]
#[cfg_attr(feature = "rocksdb", ignore = "`check` does not read RocksDB")]
async fn check_accepts_stopped_node_and_refuses_running_one() {
    let mut node = Node::start("node1", &[]).await;
    for number in 0..50 {
        node.put(&format!("/kv/key-{number}"), "value").await.assert_ok();
    }
    let check = async |node: &Node| {
        let mut command = conure_db();
        command.args(["check", "--data-dir"]).arg(node.data_dir());
        exit_code_and_output(&run(command).await)
    };
    let (code, text) = check(&node).await;
    assert_eq!(code, Some(2), "{text}");
    assert!(text.contains("in use"), "{text}");

    node.kill();
    let (code, text) = check(&node).await;
    assert_eq!(code, Some(0), "{text}");
    node.restart().await;
    node.wait_until_ready().await;
    // A read waits until the whole log is applied, which readiness does not guarantee.
    assert_eq!(node.get("/kv/key-49").await.text(), "value");
    node.terminate().await;
    let (code, text) = check(&node).await;
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("0 records") && text.contains(" 50 "), "{text}");
}

#[tokio::test]
async fn directory_of_another_node_is_refused() {
    let mut node = Node::start("node1", &[]).await;
    node.put("/kv/a", "b").await.assert_ok();
    node.terminate().await;
    let mut other = conure_db();
    other.args(["--node-id=node2", "--raft-addr", &node.raft_addr()]);
    other.args(["--http-addr", &node.http_addr(), "--data-dir"]).arg(node.data_dir());
    let (code, text) = exit_code_and_output(&run(other).await);
    assert_eq!(code, Some(1), "{text}");
    for expected in ["belongs to node \"node1\"", "configured as \"node2\"", "identity"] {
        assert!(text.contains(expected), "{text}");
    }
    node.restart().await;
    node.wait_until_ready().await;
    assert_eq!(node.get("/kv/a").await.text(), "b");
}

#[tokio::test]
async fn address_in_use_error_names_the_setting() {
    let node = Node::start("node1", &[]).await;
    let temp_dir = tempfile::tempdir().unwrap();
    let free_addr = || format!("127.0.0.1:{}", conure_harness::free_port().unwrap());
    for (raft, http, key) in
        [(free_addr(), node.http_addr(), "http_addr"), (node.raft_addr(), free_addr(), "raft_addr")]
    {
        let mut other = conure_db();
        other.args(["--raft-addr", &raft, "--http-addr", &http, "--data-dir"]).arg(temp_dir.path());
        let (code, text) = exit_code_and_output(&run(other).await);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains(&format!("{key}: cannot listen on ")), "{text}");
    }
}

#[tokio::test]
async fn check_config_prints_effective_settings_and_sources() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("conure.yml");
    fs::write(&file, "node_id: from-file\nlimits:\n  max_value_bytes: 1MiB\n").unwrap();
    let mut command = conure_db();
    command.env("CONURE_FOLLOWER_MODE", "redirect");
    command.args(["--check-config", "--http-addr=127.0.0.1:9999", "--config"]).arg(&file);
    let (code, text) = exit_code_and_output(&run(command).await);
    assert_eq!(code, Some(0), "{text}");
    for line in [
        "node_id: \"from-file\"",
        "http_addr: \"127.0.0.1:9999\"",
        "follower_mode: redirect",
        "max_value_bytes: 1048576",
        "CONURE_FOLLOWER_MODE",
        "conure.yml",
    ] {
        assert!(text.contains(line), "{line} is missing in\n{text}");
    }
}

#[tokio::test]
async fn check_config_keeps_the_paths_of_secret_files() {
    let temp_dir = tempfile::tempdir().unwrap();
    let secret = temp_dir.path().join("secret");
    fs::write(&secret, "a secret of sufficient length").unwrap();
    for key in ["cluster_secret_file", "former_cluster_secret_file", "admin_token_file"] {
        let mut command = conure_db();
        command.args(["--check-config", "--set", &format!("{key}={}", secret.display())]);
        if key.starts_with("former") {
            command.arg("--cluster-secret=the current secret");
        }
        let (_, text) = exit_code_and_output(&run(command).await);
        assert!(text.contains(&format!("\n{key}: {secret:?}")), "{text}");
        assert!(!text.contains("sufficient length"), "{text}");
    }
}

#[tokio::test]
async fn invalid_settings_exit_2_with_key_and_source() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("conure.yml");
    fs::write(&file, "barrier_timeout: fast\nnode_idd: a\n").unwrap();
    let mut command = conure_db();
    command.env("CONURE_LOG_FORMAT", "xml").arg("--config").arg(&file).arg("--raft-addr=nowhere");
    let (code, text) = exit_code_and_output(&run(command).await);
    assert_eq!(code, Some(2), "{text}");
    for expected in [
        "barrier_timeout has the invalid duration \"fast\"",
        "unknown setting \"node_idd\"; did you mean \"node_id\"?",
        "conure.yml",
        "environment variable CONURE_LOG_FORMAT",
        "flag --raft-addr: raft_addr is \"nowhere\": missing port",
    ] {
        assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
    }
    assert!(
        fs::read_dir(temp_dir.path()).unwrap().count() == 1,
        "a failed start must create no files"
    );

    for flag in ["--no-such-flag", "--bootstrap=maybe", "--set=limits.max_value_bytes=1GiB"] {
        let mut command = conure_db();
        command.current_dir(temp_dir.path()).arg(flag);
        let (code, text) = exit_code_and_output(&run(command).await);
        assert_eq!(code, Some(2), "{flag}: {text}");
    }
}

#[tokio::test]
async fn logs_are_json_lines_on_request() {
    let mut node = Node::start("node1", &["--log-format=json"]).await;
    node.terminate().await;
    let log = node.log();
    for line in log.lines() {
        let line: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(line["level"].is_string() && line["message"].is_string(), "{line}");
    }
    assert!(log.contains("serves HTTP on"), "{log}");
    assert!(log.contains(&format!("web console at {}/ui/", node.url())), "{log}");
}

#[tokio::test]
async fn sighup_does_not_stop_the_node() {
    let mut node = Node::start("node1", &[]).await;
    node.signal(rustix::process::Signal::HUP);
    until("SIGHUP to be logged", async || node.log().contains("SIGHUP").then_some(())).await;
    node.wait_until_ready().await;
    assert_eq!(node.terminate().await.code(), Some(0));
}

#[tokio::test]
async fn idle_connections_never_stop_a_node() {
    let mut node = Node::start_with_fd_limit("node1", &[], 128).await;
    node.wait_until_ready().await;
    assert!(node.log().contains("but the open file limit of"), "{}", node.log());
    // This client connects first and keeps its connection.
    let client = conure_harness::http().build().unwrap();
    let put = async |key: usize| {
        let request =
            client.put(format!("{}/kv/{key}", node.url())).body(incompressible(1, 1 << 20));
        let reply = request.send().await.unwrap();
        let status = reply.status().as_u16();
        reply.bytes().await.unwrap();
        status
    };
    assert_eq!(put(0).await, 200);
    let idle_connections: Vec<_> = (0..150).map(|_| TcpStream::connect(node.http_addr())).collect();
    assert!(idle_connections.iter().all(Result::is_ok));
    // Write enough to fill a log segment, so that the node needs another file.
    for key in 1..24 {
        assert_eq!(put(key).await, 200);
    }
    drop(idle_connections);
    node.wait_until_ready().await;
    assert_eq!(node.terminate().await.code(), Some(0));
}

#[tokio::test]
async fn node_exits_when_data_directory_is_deleted() {
    let mut node = Node::start("node1", &[]).await;
    let directory = node.data_dir().to_str().expect("valid UTF-8").to_owned();
    assert!(node.log().contains(&format!("data directory {directory} is empty; initializing")));
    node.terminate().await;
    node.restart().await;
    node.wait_until_ready().await;
    assert!(node.log().contains(&format!("opened data directory {directory} of node node1")));

    fs::remove_dir_all(&directory).expect("the directory is removed");
    assert_eq!(node.wait_for_exit().await.code(), Some(1));
    let expected = format!("the data directory {directory} was deleted");
    assert!(node.log().contains(&expected), "{}", node.log_tail());
}

/// Fails if openraft builds the tables of its histogram library, which take 26 MB.
#[tokio::test]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), ignore = "needs Linux")]
async fn idle_node_allocates_less_than_30_mb() {
    let node = Node::start("node1", &["--workers=2"]).await;
    let allocated = node.allocated_bytes().expect("the node is running");
    assert!(allocated < 30_000_000, "{allocated} bytes");
}
