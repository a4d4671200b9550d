//! Commands and requests whose success must mean that all of their work was done.

use std::io::Write;
use std::process::Stdio;

use futures_util::future::join_all;
use reqwest::Method;

use crate::cluster::tools::{Scratch, assert_exit, outcome, tool};
use crate::harness::process::{Node, conuresh};

#[tokio::test]
async fn backup_and_restore_include_the_eventual_store() {
    let (node, scratch) = (Node::start("node1", &["--eventual"]).await, Scratch::new());
    node.put_with_retries("/kv/a", "strong").await;
    node.get_until(200, "/eventual/readyz").await;
    assert_eq!(node.put("/eventual/kv/b", "eventual").await.status, 200);
    let (file, directory) = (scratch.path("backup"), scratch.path("restored"));
    assert_exit(outcome(conuresh(&node, &["backup", "-"])).await, 1, "--raft-only");
    assert_exit(outcome(conuresh(&node, &["backup", &file])).await, 0, "backup.eventual");
    assert_exit(tool(&["verify-backup", &file]).await, 0, "backup.eventual is sound");
    assert_exit(tool(&["restore", "--from", &file, "--data-dir", &directory]).await, 0, "eventual");
    let restored = Node::start_at("node1", &["--eventual"], directory.as_ref()).await;
    assert_eq!(restored.get_until(200, "/kv/a").await.text(), "strong");
    assert_eq!(restored.get_until(200, "/eventual/kv/b").await.text(), "eventual");
    let store_of =
        async |node: &Node| node.get("/eventual/status").await.json()["cluster_id"].clone();
    assert_ne!(store_of(&restored).await, store_of(&node).await, "a rehearsal must not replicate");
    assert_exit(
        outcome(conuresh(&node, &["backup", "--raft-only", &file])).await,
        0,
        "eventual.old",
    );
    assert!(!tool(&["verify-backup", &file]).await.1.contains("eventual"));
}

#[tokio::test]
async fn overlapping_backups_all_succeed_and_leave_one_complete_file() {
    let (node, scratch) = (Node::start("node1", &[]).await, Scratch::new());
    for number in 0..8 {
        let value = conure_harness::incompressible(number, 500_000);
        node.put_with_retries(&format!("/kv/{number}"), value).await;
    }
    let file = scratch.path("backup");
    for result in join_all([(); 6].map(|()| outcome(conuresh(&node, &["backup", &file])))).await {
        assert_exit(result, 0, "OK");
    }
    assert_exit(tool(&["verify-backup", &file]).await, 0, "sound and complete");
    assert_eq!(std::fs::read_dir(scratch.path("")).unwrap().count(), 1);
}

#[tokio::test]
async fn script_fails_if_its_output_is_closed() {
    let node = Node::start("node1", &[]).await;
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut shell = conuresh(&node, &[]).stdin(Stdio::piped()).stdout(writer).spawn().unwrap();
    let script = String::from_iter((0..50).map(|number| format!("put {number} v\n")));
    shell.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    assert_eq!(shell.wait().unwrap().code(), Some(1));
}

#[tokio::test]
async fn cluster_with_only_a_changed_root_password_is_not_wiped_by_a_join() {
    let scratch = Scratch::new();
    std::fs::write(scratch.path("first"), "the first password").unwrap();
    let flag = format!("--root-password-file={}", scratch.path("first"));
    let (one, other) = (Node::start("node1", &[]).await, Node::start("node2", &[&flag]).await);
    one.wait_until_ready().await;
    other.get_until(200, "/readyz").await;
    let change = r#"{"set_user":{"name":"root","password":"a later password"}}"#;
    let login = [("authorization", "Basic cm9vdDp0aGUgZmlyc3QgcGFzc3dvcmQ=")];
    other.request(Method::POST, "/access", &login, change).await.unwrap().assert_ok();
    assert_eq!(one.join(&other).await.status, 409);
    assert_eq!(other.get("/kv/key").await.status, 401);
}

/// Returns the first position of a watch as a browser gets it, or the status of the refusal.
async fn position_in_browser(node: &Node, last: &str) -> Result<String, u16> {
    let request = conure_harness::http().build().unwrap().get(node.url() + "/watch?prefix=");
    let request = request.header("accept", "text/event-stream").header("last-event-id", last);
    let mut response = request.send().await.unwrap();
    if !response.status().is_success() {
        return Err(response.status().as_u16());
    }
    let block = String::from_utf8(response.chunk().await.unwrap().unwrap().into()).unwrap();
    Ok(block.lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned())
}

#[tokio::test]
async fn watch_that_resumes_in_a_recreated_store_is_told() {
    let mut node = Node::start("node1", &[]).await;
    node.put_with_retries("/kv/old", "v").await;
    let last = position_in_browser(&node, "").await.unwrap();
    let cluster_id = node.get("/status").await.json()["cluster_id"].as_str().unwrap().to_owned();
    node.kill();
    node.restart().await;
    node.put_with_retries("/kv/later", "v").await;
    assert_eq!(position_in_browser(&node, &last).await.as_ref(), Ok(&last));
    node.kill();
    node.wipe();
    node.restart().await;
    for key in ["a", "b", "c"] {
        node.put_with_retries(&format!("/kv/{key}"), "v").await;
    }
    assert_eq!(position_in_browser(&node, &last).await, Err(410));
    let headers = [("last-event-id", "2"), ("x-conure-cluster-id", &cluster_id)];
    let reply = node.request(Method::GET, "/watch?prefix=", &headers, "").await.unwrap();
    reply.assert_problem(410, "revision_trimmed", "another store");
}

#[tokio::test]
async fn eventual_store_serves_nothing_before_its_node_has_a_cluster() {
    let node = Node::start("node1", &["--eventual", "--join"]).await;
    assert_eq!(node.get("/eventual/kv/key").await.status, 503);
    assert_eq!(node.put("/eventual/kv/key", "v").await.status, 503);
}
