//! Behaviour on a full disk. The data directory is on a small file system that fills up. Puts are then refused while
//! reads and deletes continue, and all writes are accepted again, without a restart, once there is free space.
//!
//! Mounting the file system requires root, so the test is ignored by default. Run it as root with
//! `cargo test --test integration cluster::full_disk -- --ignored`.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::Command;

use conure_harness::incompressible;
use serde_json::json;
use tempfile::TempDir;

use crate::harness::cluster::RELAXED_TIMEOUTS;
use crate::harness::process::{Node, conuresh, run, until};

/// Enough space for the log segments and a few checkpoints.
const SMALL_SIZE: &str = "size=72m";
const LARGE_SIZE: &str = "size=512m";

/// A resizable in-memory file system.
struct SmallDisk {
    mount_point: TempDir,
}

impl SmallDisk {
    fn mount() -> SmallDisk {
        let disk = SmallDisk { mount_point: tempfile::tempdir().unwrap() };
        disk.run_on_mount_point("mount", &["-t", "tmpfs", "-o", SMALL_SIZE, "conuredb-test"]);
        disk
    }

    fn grow(&self) {
        self.run_on_mount_point("mount", &["-o", &format!("remount,{LARGE_SIZE}")]);
    }

    fn path(&self) -> PathBuf {
        self.mount_point.path().to_owned()
    }

    fn run_on_mount_point(&self, program: &str, arguments: &[&str]) {
        let output = Command::new(program).args(arguments).arg(self.mount_point.path()).output();
        let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "this test needs permission to mount a tmpfs: {stderr}");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because the node may still be exiting.
        let _ = Command::new("umount").arg("-l").arg(self.mount_point.path()).status();
    }
}

/// Writes until the node refuses, and returns the number of acknowledged writes.
async fn fill(node: &Node) -> usize {
    for number in 0..10_000 {
        // Every key is new, so no space is freed by overwriting.
        let reply = node.put(&format!("/kv/fill-{number}"), value(number)).await;
        if reply.status != 200 {
            let problem = reply.assert_problem(507, "storage_full", "deletes still work").json();
            assert_eq!((&problem["applied"], &problem["retryable"]), (&json!("no"), &json!(true)));
            assert_eq!(reply.header("retry-after"), "1");
            return number;
        }
    }
    panic!("the disk never filled up");
}

async fn assert_all_readable(node: &Node, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let reply = node.get(&format!("/kv/fill-{number}")).await;
        assert_eq!(reply.status, 200, "write {number} is lost");
        assert!(reply.body == value(number), "write {number} has the wrong value");
    }
}

async fn full_gauge_equals(node: &Node, expected: f64) -> bool {
    node.metric("conuredb_storage_full").await == Some(expected)
}

fn value(number: usize) -> Vec<u8> {
    incompressible(number as u64, 256 * 1024)
}

#[tokio::test]
#[ignore = "needs root"]
async fn full_disk_refuses_puts_allows_reads_and_deletes_and_recovers() {
    let disk = SmallDisk::mount();
    let flags = [RELAXED_TIMEOUTS, &["--set=storage.log_segment_bytes=12MiB"]].concat();
    let mut node = Node::start_at("node1", &flags, &disk.path().join("data")).await;
    node.wait_until_ready().await;
    assert!(full_gauge_equals(&node, 0.0).await);
    let acknowledged = fill(&node).await;
    println!("{acknowledged} writes succeeded");
    assert!(acknowledged > 10, "only {acknowledged} writes succeeded");
    assert!(full_gauge_equals(&node, 1.0).await);
    let log_lines = node.log_lines("the disk is full");
    let log_line = log_lines.first().expect("a reason in the log");
    let directory = node.data_dir().display().to_string();
    for expected in [directory.as_str(), "storage_full", "free disk space"] {
        assert!(log_line.contains(expected), "{expected:?} is not in {log_line:?}");
    }

    assert_all_readable(&node, 0..acknowledged).await;
    for number in 0..5 {
        node.delete(&format!("/kv/fill-{number}")).await.assert_ok();
        assert_eq!(node.get(&format!("/kv/fill-{number}")).await.status, 404);
    }
    node.put("/kv/fill-0", "v").await.assert_problem(507, "storage_full", "");

    disk.grow();
    until("puts to be accepted again", async || {
        (node.put("/kv/after", "v").await.status == 200).then_some(())
    })
    .await;
    assert!(full_gauge_equals(&node, 0.0).await);
    assert_eq!(node.log_lines("disk space is available again").len(), 1);
    assert!(node.is_running());
    assert_all_readable(&node, 5..acknowledged).await;

    node.kill();
    node.restart().await;
    node.wait_until_ready().await;
    assert_all_readable(&node, 5..acknowledged).await;
    assert_eq!(node.get("/kv/fill-0").await.status, 404);
    assert_eq!(node.get("/kv/after").await.text(), "v");
}

#[tokio::test]
#[ignore = "needs root"]
async fn full_leader_hands_over_and_is_reported_by_another_member() {
    let disk = SmallDisk::mount();
    let flags = [RELAXED_TIMEOUTS, &["--set=storage.log_segment_bytes=12MiB"]].concat();
    let small = Node::start_at("node1", &flags, &disk.path().join("data")).await;
    let seeds = format!("--seeds={}", small.url());
    let flags = [RELAXED_TIMEOUTS, &["--bootstrap=false", &seeds]].concat();
    let others = [Node::start("node2", &flags).await, Node::start("node3", &flags).await];
    others[0].wait_for_voters(3).await;
    let puts = Cell::new(0);
    // A shorter history or a purge of the log can free some space again.
    let keep_full = async || {
        while !full_gauge_equals(&small, 1.0).await {
            let number = puts.replace(puts.get() + 1);
            assert!(number < 1_000, "the disk never filled up");
            small.put(&format!("/kv/fill-{number}"), value(number)).await;
        }
    };
    keep_full().await;
    until("a leader with space to accept puts", async || {
        (others[0].put("/kv/after", "v").await.status == 200).then_some(())
    })
    .await;
    for arguments in [&["status"][..], &["members"], &["top", "--once"]] {
        until(&format!("{arguments:?} to show the full disk"), async || {
            keep_full().await;
            let output = run(conuresh(&others[1], arguments)).await;
            let text = String::from_utf8_lossy(&output.stdout);
            text.lines().any(|line| line.contains("node1") && line.contains("full")).then_some(())
        })
        .await;
    }
}
