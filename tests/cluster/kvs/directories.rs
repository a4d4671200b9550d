//! Directories of the other kind, restored from a backup, put back from a copy, and left by a crash.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use conure_harness::free_port;
use reqwest::Method;
use serde_json::json;
use tokio::time::timeout;

use super::nodes::Nodes;
use crate::harness::{Node, conuresh_at, run};

/// What `conure-db` says, in the nodes' directory, and whether it succeeds.
async fn conure_db(nodes: &Nodes, arguments: &str) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-db"));
    command.env_clear().current_dir(nodes.home.path()).args(arguments.split(' '));
    let ended = run(command).await;
    let said = [ended.stdout, ended.stderr].concat();
    (ended.status.success(), String::from_utf8_lossy(&said).into_owned())
}

#[tokio::test]
async fn a_directory_of_one_kind_is_refused_by_the_other_whatever_the_node_is_called() {
    let mut nodes = Nodes::started(1);
    nodes.put(1, "a", &json!(1)).await;
    nodes.kill(1);
    for (name, directory) in [("node1", "data/node1"), ("other", "data/node1"), ("node1", "data")] {
        let [raft, http] = [(); 2].map(|()| free_port().expect("a free port"));
        let addresses = format!("--raft-addr 127.0.0.1:{raft} --http-addr 127.0.0.1:{http}");
        let arguments = format!("--node-id {name} --data-dir {directory} {addresses}");
        let (has_run, told) = conure_db(&nodes, &arguments).await;
        assert!(!has_run && told.contains("which `conure-db kvs` runs, not `conure-db`"), "{told}");
    }
}

#[tokio::test]
async fn no_node_is_made_inside_the_directory_of_a_raft_node() {
    let raft = Node::start("node1", &[]).await;
    raft.wait_until_ready().await;
    let nodes = Nodes::new(1);
    nodes.configure(1, 0, &format!("data_dir: {:?}", raft.data_dir()));
    let (has_run, told) = conure_db(&nodes, "kvs node1.yaml").await;
    assert!(!has_run && told.contains("which `conure-db` runs, not `conure-db kvs`"), "{told}");
    assert!(!raft.data_dir().join("node1").exists());
}

#[tokio::test]
async fn a_backup_is_restored_and_started_as_the_program_says() {
    let mut nodes = Nodes::started(1);
    nodes.put(1, "a", &json!(1)).await;
    let home = nodes.home.path().canonicalize().expect("a directory");
    let file = home.join("backup").display().to_string();
    assert!(run(conuresh_at(&nodes.address(1), &["backup", &file])).await.status.success());
    nodes.kill(1);
    let restore = "restore --from backup --node-id node1 --data-dir";
    let (_, told) = conure_db(&nodes, &format!("{restore} new/elsewhere")).await;
    assert!(told.contains(&format!("rename it to {}/new/node1,", home.display())), "{told}");
    let (_, told) = conure_db(&nodes, &format!("{restore} raft/eventual")).await;
    assert!(told.contains(&format!("--data-dir {}/raft --eventual", home.display())), "{told}");
    let (_, told) = conure_db(&nodes, &format!("{restore} new/node1")).await;
    let setting = format!("data_dir: {:?}", home.join("new"));
    assert!(
        told.contains("\nstart it with `conure-db kvs FILE`") && told.contains(&setting),
        "{told}"
    );
    fs::remove_dir_all(home.join("data")).expect("it is there");
    nodes.configure(1, 0, &setting);
    nodes.start(1);
    nodes.wait_for(1, "/kv/a", |value| *value == 1).await;
}

#[tokio::test]
async fn a_directory_that_is_put_back_gets_again_what_the_others_have() {
    let mut nodes = Nodes::started(2);
    nodes.put(2, "before", &json!(0)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    let (data, copy) = (nodes.home.path().join("data/node2"), nodes.home.path().join("copy"));
    nodes.kill(2);
    fs::create_dir(&copy).expect("a directory");
    copy_files(&data, &copy);
    nodes.start(2);
    for number in 0..200 {
        nodes.put(2, &format!("since/{number}"), &json!(number)).await;
    }
    nodes.wait_until_equal(&[1, 2]).await;
    nodes.kill(2);
    fs::remove_dir_all(&data).and_then(|()| fs::create_dir(&data)).expect("it is there");
    copy_files(&copy, &data);
    nodes.start(2);
    nodes.put(2, "after", &json!(1)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    for number in 0..200 {
        assert_eq!(nodes.get(2, &format!("/kv/since/{number}")).await, number);
    }
}

#[tokio::test]
async fn the_first_read_after_a_crash_shows_all_of_the_log() {
    let mut nodes = Nodes::started(1);
    let long = "x".repeat(1 << 20);
    for number in 0..8 {
        nodes.put(1, &format!("long/{number}"), &json!(long)).await;
    }
    nodes.put(1, "last", &json!(1)).await;
    nodes.kill(1);
    nodes.start(1);
    // Without a pause, to come while the log is applied.
    let first = async {
        loop {
            let (status, told) = nodes.ask(1, Method::GET, "/kv/last", "").await;
            if !status.is_server_error() {
                break told;
            }
        }
    };
    assert_eq!(timeout(Duration::from_secs(60), first).await.expect("it starts"), "1");
}

fn copy_files(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("a file");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("room");
    }
}
