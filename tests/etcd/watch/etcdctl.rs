//! `etcdctl watch`, which runs until it is stopped.

use std::process::Stdio;

use conure_harness::{DEFAULT_TIMEOUT, until};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

use crate::etcd::client::{delete, put, revision};
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::server::Server;

fn watch_command(endpoint: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", endpoint).arg("watch").args(arguments);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_watches_from_past_revision_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let first = revision(&client.put(put("foo", "bar")).await.header);
    client.put(put("foo", "baz")).await;
    let from = format!("--rev={first}");
    let mut child =
        watch_command(&server.address(), &[&from, "foo"]).spawn().expect("this test needs etcdctl");
    let mut stdout = child.stdout.take().unwrap();
    let mut assert_prints = async |expected: &str| {
        let mut text = vec![0; expected.len()];
        let read = timeout(DEFAULT_TIMEOUT, stdout.read_exact(&mut text)).await;
        read.expect("output before the timeout").expect("enough output");
        assert_eq!(String::from_utf8_lossy(&text), expected);
    };
    assert_prints("PUT\nfoo\nbar\nPUT\nfoo\nbaz\n").await;
    client.delete(delete("foo")).await;
    assert_prints("DELETE\nfoo\n").await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_reports_trimmed_history() {
    let node = start_node("node1", &["--set=storage.history_max_changes=10"]).await;
    let mut client = grpc_client(&node).await;
    let first = revision(&client.put(put("foo", "bar")).await.header);
    until("the history to be trimmed", DEFAULT_TIMEOUT, async || {
        client.put(put("foo", "baz")).await;
        let old_read = crate::etcd::client::get("foo");
        let old_read = conuredb::etcd::proto::RangeRequest { revision: first, ..old_read };
        client.try_range(old_read).await.err()
    })
    .await
    .expect("the history is trimmed");
    let endpoint = node.etcd_addr().unwrap();
    let output = watch_command(&endpoint, &[&format!("--rev={first}"), "foo"]).output();
    let output = timeout(DEFAULT_TIMEOUT, output)
        .await
        .expect("an exit before the timeout")
        .expect("this test needs etcdctl");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let expected = "watch was canceled (etcdserver: mvcc: required revision has been compacted)\n";
    assert!(stderr.starts_with(expected), "{stderr}");
}
