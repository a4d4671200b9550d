//! A node that has gone back to a disk snapshot, or has lost its disk, beside its backup.

use std::fs;

use super::bucket::Bucket;
use super::{quiet_time, undo, write_backed_up};
use crate::cluster::tools::{assert_exit, files_in, outcome};
use crate::harness::process::{conuresh, until};

#[tokio::test]
async fn time_before_a_revert_gives_the_state_that_clients_saw() {
    let bucket = Bucket::directory();
    let mut nodes = [bucket.node("node1", &[]).await];
    write_backed_up(&nodes, "old").await;
    nodes[0].terminate().await;
    let snapshot = files_in(nodes[0].data_dir());
    nodes[0].restart().await;
    write_backed_up(&nodes, "app/lost").await;
    let before = quiet_time().await;
    write_backed_up(&nodes, "last").await;
    nodes[0].terminate().await;
    let between = quiet_time().await;

    nodes[0].wipe();
    for (path, contents) in snapshot {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }
    nodes[0].restart().await;
    write_backed_up(&nodes, "new").await;
    until("the fork to be shown", async || {
        outcome(conuresh(&nodes[0], &["doctor"])).await.1.contains("went back").then_some(())
    })
    .await;
    assert_exit(bucket.tool(&["backups"]).await, 0, "FORKED");
    assert_exit(bucket.restore(&["--at", &between]).await, 2, "is ambiguous");
    assert_exit(bucket.restore(&["--at", &before]).await, 0, "restored");
    let keys = bucket.start_restored(&[]).await.records("").await.into_keys();
    assert_eq!(Vec::from_iter(keys), [&b"app/lost"[..], b"old"]);
    assert_exit(undo(&nodes[0], &["--at", &before]).await, 0, "OK 1 key restored");
}

#[tokio::test]
async fn empty_node_serves_nothing_beside_its_backup() {
    let bucket = Bucket::directory();
    let mut nodes = [bucket.node("node1", &[]).await];
    write_backed_up(&nodes, "key").await;
    nodes[0].kill();
    nodes[0].wipe();
    nodes[0].restart().await;
    until("the reason", async || {
        let reply = nodes[0].get("/kv/key").await;
        assert_eq!(reply.status, 503, "{}", reply.text());
        reply.text().contains("restore_if_empty").then_some(())
    })
    .await;
}
