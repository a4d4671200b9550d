//! Membership changes: nodes that leave, rejoin, return with an empty disk, or belong to another cluster.

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::load::Load;
use crate::harness::process::{Node, until};
use conuredb::client::Member;

#[tokio::test]
async fn removed_node_serves_only_stale_reads_and_can_rejoin() {
    let mut cluster = Cluster::start(3, &[]).await;
    let leader = cluster.leader().await;
    let (removed_index, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[leader].put("/kv/k", "before").await.assert_ok();
    // The node must have the value before it is removed.
    assert_eq!(cluster.nodes[removed_index].get("/kv/k").await.text(), "before");

    let name = cluster.nodes[removed_index].name.clone();
    // Any member accepts the request.
    cluster.nodes[other].remove(&name).await.assert_ok();
    let removed = &cluster.nodes[removed_index];
    until("the node to report its removal", async || {
        let reply = removed.get("/readyz").await;
        (reply.status == 503 && reply.text().contains("removed")).then_some(())
    })
    .await;
    removed.put("/kv/k", "after").await.assert_problem(503, "not_ready", "removed");
    removed.get("/kv/k").await.assert_problem(503, "not_ready", "removed");
    assert_eq!(removed.get("/kv/k?stale=true").await.text(), "before");
    assert_eq!(removed.get("/livez").await.status, 200);
    // The request fails instead of returning an empty member list. An empty list would make clients forget all known
    // servers, and make scripts conclude that no member is left.
    removed.get("/raft/config").await.assert_problem(503, "not_ready", "removed");

    // The node remembers its removal across a restart, and the others continue without it.
    cluster.nodes[removed_index].kill();
    cluster.nodes[leader].put("/kv/k", "meanwhile").await.assert_ok();
    cluster.nodes[removed_index].restart().await;
    until("the restarted node to report its removal", async || {
        let reply = cluster.nodes[removed_index].put("/kv/k", "after").await;
        (reply.status == 503 && reply.text().contains("removed")).then_some(())
    })
    .await;
    assert_eq!(cluster.nodes[other].get("/kv/k").await.text(), "meanwhile");

    cluster.nodes[leader].join(&cluster.nodes[removed_index]).await.assert_ok();
    for node in &cluster.nodes {
        node.wait_for_voters(3).await;
        node.wait_until_ready().await;
    }
    assert_eq!(cluster.nodes[removed_index].get("/kv/k").await.text(), "meanwhile");
    cluster.nodes[removed_index].put("/kv/k", "again").await.assert_ok();
}

#[tokio::test]
async fn removing_leader_under_load_loses_nothing() {
    let mut cluster = Cluster::start(3, &[]).await;
    let load = Load::start(&cluster, 4);
    load.wait_for_writes(100).await;
    // When the leader removes itself, it transfers leadership first.
    let leader = cluster.leader().await;
    let name = cluster.nodes[leader].name.clone();
    cluster.nodes[leader].remove(&name).await.assert_ok();
    load.wait_for_writes(100).await;
    let outcome = load.stop().await;
    drop(cluster.nodes.remove(leader));
    for node in &cluster.nodes {
        node.wait_for_voters(2).await;
    }
    outcome.verify(&cluster).await;
}

#[tokio::test]
async fn the_last_voter_cannot_be_removed() {
    let node = Node::start("node1", &[]).await;
    node.remove("node1").await.assert_problem(409, "refused", "last voter");
    node.put("/kv/k", "v").await.assert_ok();
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn wiped_node_rejoins_under_same_name() {
    let mut cluster = Cluster::start(3, &[]).await;
    let load = Load::start(&cluster, 4);
    load.wait_for_writes(200).await;
    // Wipe the third node. The first node would bootstrap a new cluster if it were wiped. If the third node is the
    // leader, move the leadership first, so that the test does not include a failover as well.
    if cluster.leader().await == 2 {
        cluster.nodes[0].transfer("node1").await.assert_ok();
    }
    cluster.nodes[2].kill();
    cluster.nodes[2].wipe();
    load.wait_for_writes(200).await;
    cluster.nodes[2].restart().await;
    cluster.nodes[2].wait_for_voters(3).await;
    cluster.wait_until_ready().await;
    load.wait_for_writes(100).await;
    let outcome = load.stop().await;
    outcome.verify(&cluster).await;
    // The wiped node is a voter again, so the cluster tolerates the loss of another node.
    let leader = cluster.leader().await;
    cluster.nodes[if leader == 2 { 0 } else { leader }].kill();
    cluster.nodes[2].put_with_retries("/kv/one-more", "v").await;
}

#[tokio::test]
async fn node_with_data_refuses_to_join_another_cluster() {
    let first = Node::start("node1", &[]).await;
    let other = Node::start("node2", &[]).await;
    for node in [&first, &other] {
        node.wait_until_ready().await;
    }
    other.put("/kv/precious", "data").await.assert_ok();
    let refused = first.join(&other).await;
    let refused = refused.assert_problem(409, "node_conflict", "data up to revision 2");
    assert!(refused.text().contains("move its data directory away"), "{}", refused.text());
    assert_eq!(other.get("/kv/precious").await.text(), "data");
    first.wait_for_voters(1).await;
    other.wait_for_voters(1).await;
}

#[tokio::test]
async fn join_with_address_of_another_member_is_a_conflict() {
    let cluster = Cluster::start(3, &[]).await;
    let address = cluster.nodes[1].raft_addr();
    let body = format!(r#"{{"ID":"node9","RaftAddr":"{address}"}}"#);
    let refused = cluster.nodes[0].post("/join", &body).await;
    refused.assert_problem(409, "node_conflict", "node2");
    for node in &cluster.nodes {
        node.wait_for_voters(3).await;
    }
}

/// Starts a node named `reader` and joins it as a nonvoter.
async fn add_nonvoter(member: &Node) -> Node {
    let reader = Node::start("reader", &["--bootstrap=false"]).await;
    let address = reader.raft_addr();
    let body = format!(r#"{{"ID":"reader","RaftAddr":"{address}","Suffrage":"nonvoter"}}"#);
    until("the nonvoter to be added", async || {
        (member.post("/join", &body).await.status == 200).then_some(())
    })
    .await;
    reader.wait_until_ready().await;
    reader
}

#[tokio::test]
async fn nonvoter_serves_requests_and_cannot_become_leader() {
    let cluster = Cluster::start(1, &[]).await;
    let reader = add_nonvoter(&cluster.nodes[0]).await;
    cluster.nodes[0].put("/kv/k", "v").await.assert_ok();
    assert_eq!(reader.get("/kv/k").await.text(), "v");
    reader.put("/kv/k", "w").await.assert_ok();
    let members = cluster.nodes[0].members().await.unwrap();
    let suffrage: Vec<_> = members.servers.iter().map(|member| &member.suffrage[..]).collect();
    assert!(suffrage.contains(&"nonvoter") && suffrage.len() == 2, "{suffrage:?}");
    cluster.nodes[0].transfer("reader").await.assert_problem(409, "refused", "learner");
}

#[tokio::test]
async fn member_announces_new_address_and_keeps_suffrage() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    cluster.nodes.push(add_nonvoter(&cluster.nodes[0]).await);

    let leader = cluster.leader().await;
    for moved in [(leader + 1) % 3, leader, 3] {
        let node = &mut cluster.nodes[moved];
        node.kill();
        node.choose_new_ports().expect("free ports");
        node.restart().await;
        let (node, other) = (&cluster.nodes[moved], &cluster.nodes[(moved + 1) % 3]);
        node.wait_until_ready().await;
        node.put_with_retries("/kv/k", node.raft_addr()).await;
        assert_eq!(other.get("/kv/k").await.text(), node.raft_addr());
        let member = wait_for_new_address(node, other).await;
        assert_eq!(member.suffrage == "voter", moved < 3, "{}", member.suffrage);
    }
}

/// Waits until the member list of `other` has the current address of `node`.
async fn wait_for_new_address(node: &Node, other: &Node) -> Member {
    until("the member list to have the new address", async || {
        let members = other.members().await?.servers;
        members
            .into_iter()
            .find(|member| member.address == node.raft_addr() && member.id == node.name)
    })
    .await
}

#[tokio::test]
async fn members_that_swap_addresses_rejoin() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let leader = cluster.leader().await;
    cluster.nodes.rotate_left(leader);
    let [_, one, two] = &mut cluster.nodes[..] else { panic!("three nodes") };
    one.kill();
    two.kill();
    one.swap_ports(two);
    one.restart().await;
    two.restart().await;
    for node in &cluster.nodes {
        node.wait_until_ready().await;
        node.put_with_retries("/kv/k", node.raft_addr()).await;
        assert_eq!(cluster.nodes[0].get("/kv/k").await.text(), node.raft_addr());
    }
    for node in &cluster.nodes {
        wait_for_new_address(node, &cluster.nodes[0]).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn leader_with_longer_log_finds_majority_at_new_addresses() {
    // The write timeout outlasts the leader lease.
    let flags = [RELAXED_TIMEOUTS, &["--set=timeouts.write=2s"]].concat();
    // After a stall, the leader may lose its lease before it gets the second put, and refuse it.
    let mut cluster = until("a leader with an uncommitted entry", async || {
        let mut cluster = Cluster::start(3, &flags).await;
        cluster.nodes[0].put_with_retries("/kv/k", "first").await;
        let leader = cluster.leader().await;
        cluster.nodes.rotate_left(leader);
        cluster.nodes[1].kill();
        cluster.nodes[2].kill();
        // This entry is only in the leader's log, so neither of the other two nodes can be elected.
        (cluster.nodes[0].put("/kv/k", "second").await.status == 504).then_some(cluster)
    })
    .await;
    for node in &mut cluster.nodes[1..] {
        node.choose_new_ports().expect("free ports");
        node.restart().await;
    }
    for node in &cluster.nodes {
        wait_for_new_address(node, &cluster.nodes[0]).await;
        // A read that arrived before the quorum was restored may return the state as of its arrival.
        until("the leader's pending entry to be applied", async || {
            (node.get("/kv/k").await.text() == "second").then_some(())
        })
        .await;
    }
}
