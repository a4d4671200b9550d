//! KVS data directories: opened in the wrong mode, restored from a backup, rolled back to a copy, and left by a crash.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use conure_harness::free_port;
use reqwest::Method;
use serde_json::json;
use tokio::time::timeout;

use crate::harness::kvs::KvsNodes;
use crate::harness::process::{Node, conuresh_at, run};

/// Runs `conure-db` in the nodes' directory, and returns whether it succeeded and its output.
pub async fn conure_db(nodes: &KvsNodes, arguments: &str) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-db"));
    command.env_clear().current_dir(nodes.work_dir.path()).args(arguments.split(' '));
    let output = run(command).await;
    let bytes = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&bytes).into_owned())
}

#[tokio::test]
async fn raft_node_refuses_kvs_directory_under_any_name() {
    let mut nodes = KvsNodes::start_all(1);
    nodes.put(1, "a", &json!(1)).await;
    nodes.kill(1);
    for (name, directory) in [("node1", "data/node1"), ("other", "data/node1"), ("node1", "data")] {
        let [raft, http] = [(); 2].map(|()| free_port().unwrap());
        let addresses = format!("--raft-addr 127.0.0.1:{raft} --http-addr 127.0.0.1:{http}");
        let arguments = format!("--node-id {name} --data-dir {directory} {addresses}");
        let (succeeded, output) = conure_db(&nodes, &arguments).await;
        assert!(
            !succeeded && output.contains("must be started with `conure-db kvs`, not `conure-db`"),
            "{output}"
        );
    }
}

#[tokio::test]
async fn kvs_node_refuses_raft_directory() {
    let raft = Node::start("node1", &[]).await;
    let nodes = KvsNodes::new(1);
    nodes.configure(1, 0, &format!("data_dir: {:?}", raft.data_dir()));
    let (succeeded, output) = conure_db(&nodes, "kvs node1.yaml").await;
    assert!(
        !succeeded && output.contains("must be started with `conure-db`, not `conure-db kvs`"),
        "{output}"
    );
    assert!(!raft.data_dir().join("node1").exists());
}

#[tokio::test]
async fn restored_backup_starts_as_instructed() {
    let mut nodes = KvsNodes::start_all(1);
    nodes.put(1, "a", &json!(1)).await;
    let temp_dir = nodes.work_dir.path().canonicalize().unwrap();
    let file = temp_dir.join("backup").display().to_string();
    assert!(run(conuresh_at(&nodes.address(1), &["backup", &file])).await.status.success());
    nodes.kill(1);
    let restore = "restore --from backup --node-id node1 --data-dir";
    let (_, output) = conure_db(&nodes, &format!("{restore} new/elsewhere")).await;
    assert!(
        output.contains(&format!("rename it to {}/new/node1,", temp_dir.display())),
        "{output}"
    );
    let (_, output) = conure_db(&nodes, &format!("{restore} raft/eventual")).await;
    assert!(
        output.contains(&format!("--data-dir {}/raft --eventual", temp_dir.display())),
        "{output}"
    );
    let (_, output) = conure_db(&nodes, &format!("{restore} new/node1")).await;
    let setting = format!("data_dir: {:?}", temp_dir.join("new"));
    assert!(
        output.contains("\nstart it with `conure-db kvs FILE`") && output.contains(&setting),
        "{output}"
    );
    fs::remove_dir_all(temp_dir.join("data")).expect("the directory exists");
    nodes.configure(1, 0, &setting);
    nodes.start(1);
    nodes.wait_for(1, "/kv/a", |value| *value == 1).await;
}

#[tokio::test]
async fn rolled_back_directory_recovers_writes_from_peers() {
    let mut nodes = KvsNodes::start_all(2);
    nodes.put(2, "before", &json!(0)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    let (data, copy) =
        (nodes.work_dir.path().join("data/node2"), nodes.work_dir.path().join("copy"));
    nodes.kill(2);
    fs::create_dir(&copy).unwrap();
    copy_files(&data, &copy);
    nodes.start(2);
    for number in 0..200 {
        nodes.put(2, &format!("since/{number}"), &json!(number)).await;
    }
    nodes.wait_until_equal(&[1, 2]).await;
    nodes.kill(2);
    fs::remove_dir_all(&data).and_then(|()| fs::create_dir(&data)).expect("the directory exists");
    copy_files(&copy, &data);
    nodes.start(2);
    nodes.put(2, "after", &json!(1)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    for number in 0..200 {
        assert_eq!(nodes.get(2, &format!("/kv/since/{number}")).await, number);
    }
}

#[tokio::test]
async fn first_read_after_crash_sees_whole_log() {
    let mut nodes = KvsNodes::start_all(1);
    let long = "x".repeat(1 << 20);
    for number in 0..8 {
        nodes.put(1, &format!("long/{number}"), &json!(long)).await;
    }
    nodes.put(1, "last", &json!(1)).await;
    nodes.kill(1);
    nodes.start(1);
    // Poll without a delay, so that the read arrives while the log is being replayed.
    let first = async {
        loop {
            let (status, body) = nodes.request(1, Method::GET, "/kv/last", "").await;
            if !status.is_server_error() {
                break body;
            }
        }
    };
    assert_eq!(timeout(Duration::from_mins(1), first).await.unwrap(), "1");
}

fn copy_files(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).expect("the file is written");
    }
}
