//! History in real processes: it is identical on every node, survives restarts, and can be read in the shell.

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{conuresh, run};

/// Runs a shell command and returns its output.
async fn shell(cluster: &Cluster, node: usize, arguments: &[&str]) -> String {
    let output = run(conuresh(&cluster.nodes[node], arguments)).await;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {stderr}");
    String::from_utf8(output.stdout).expect("valid UTF-8")
}

#[tokio::test]
async fn history_is_identical_on_all_nodes_and_survives_restart() {
    let mut cluster = Cluster::start(3, &[]).await;
    let follower = cluster.follower().await;
    let node = &cluster.nodes[follower];
    node.put("/kv/user/1", "one").await.assert_ok();
    node.put("/kv/user/2", "two").await.assert_ok();
    node.put("/kv/user/1", "more").await.assert_ok();
    node.delete("/kv/user/2").await.assert_ok();
    node.put("/kv/user/3", "three").await.assert_ok();
    let read_history = async |cluster: &Cluster| {
        let mut histories = Vec::new();
        for node in &cluster.nodes {
            let mut responses = Vec::new();
            for target in [
                "/kv/user/1?revision=3",
                "/kv?prefix=user/&revision=4",
                "/kv?prefix=user/&revision=5&count_only=true",
                "/kv?key=user/2&history=true",
                "/kv?key=user/1&history=true&revision=3",
            ] {
                let reply = node.get(target).await;
                assert_eq!(reply.status, 200, "{target}: {}", reply.text());
                responses.push(reply.text());
            }
            node.get("/kv/user/2?revision=5").await.assert_problem(404, "key_not_found", "");
            let future = node.get("/kv/user/1?revision=7").await;
            future.assert_problem(400, "revision_in_future", "the current revision is 6");
            histories.push(responses);
        }
        histories
    };
    let histories = read_history(&cluster).await;
    assert_eq!(histories[0][0], "one");
    assert!(
        histories[0][1].contains("\"two\"") && histories[0][1].contains("\"more\""),
        "{}",
        histories[0][1]
    );
    assert!(histories[0][2].contains("\"count\":1"), "{}", histories[0][2]);
    assert!(histories.iter().all(|responses| *responses == histories[0]), "{histories:?}");

    let history = shell(&cluster, follower, &["history", "user/2"]).await;
    assert_eq!(history, "5\tdelete\n3\tput\ttwo\n");
    let get = ["get", "user/1", "--revision", "3"];
    assert_eq!(shell(&cluster, follower, &get).await, "one");
    let diff = shell(&cluster, follower, &["diff", "3", "6", "user/"]).await;
    assert_eq!(diff, "-user/1\tone\n+user/1\tmore\n-user/2\ttwo\n+user/3\tthree\n");
    assert_eq!(shell(&cluster, follower, &["diff", "6", "6"]).await, "");

    for node in &mut cluster.nodes {
        node.kill();
        node.set_flags(RELAXED_TIMEOUTS);
    }
    for node in &mut cluster.nodes {
        node.restart().await;
    }
    cluster.wait_until_ready().await;
    assert_eq!(read_history(&cluster).await, histories);
}
