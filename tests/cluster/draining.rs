//! A member behind a load balancer becomes unready, and serves, before it is removed or stops.

use std::time::{Duration, Instant};

use reqwest::Method;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, conuresh, new_process, run, until};

const LONG_DRAIN: &str = "--set=timeouts.drain=60s";

/// Probes `node` until it assumes a load balancer.
async fn probe(node: &Node) {
    for _ in 0..3 {
        sleep(Duration::from_millis(900)).await;
        node.get("/readyz").await.assert_ok();
    }
}

async fn wait_for_drain(node: &Node, reason: &str) {
    until("the drain", async || node.get("/readyz").await.text().contains(reason).then_some(()))
        .await;
}

/// Waits for a drain, and checks that the node then serves as unready.
async fn assert_drains(node: &Node, reason: &str) {
    wait_for_drain(node, reason).await;
    node.put_with_retries("/kv/late", reason.to_owned()).await;
    let reply = node.get_until(200, "/kv/late").await;
    assert_eq!((&*reply.text(), reply.header("connection")), (reason, "close"));
}

/// Asks `node` to remove `name`, and runs `meanwhile`, which must end before the drain does.
async fn during_removal(node: &Node, name: &str, meanwhile: impl Future<Output = ()>) {
    let headers = [("content-type", "application/json"), ("prefer", "wait=120")];
    let body = format!(r#"{{"ID":"{name}"}}"#);
    tokio::select! {
        reply = node.request(Method::POST, "/remove", &headers, body) => {
            panic!("the removal did not wait for the drain: {}", reply.unwrap().text());
        }
        () = meanwhile => {}
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn leader_drains_before_its_removal() {
    let cluster = Cluster::start(3, &[LONG_DRAIN]).await;
    let [leader, other, _] = &cluster.nodes[..] else { unreachable!() };
    probe(leader).await;
    during_removal(other, "node1", assert_drains(leader, "is being removed")).await;
    assert!(!leader.status().await.unwrap().is_leader);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn member_drains_although_a_new_leader_has_not_heard_from_it() {
    let cluster = Cluster::start(3, &[LONG_DRAIN]).await;
    let [first, second, leaving] = &cluster.nodes[..] else { unreachable!() };
    probe(leaving).await;
    leaving.signal(Signal::STOP);
    first.transfer("node2").await.assert_ok();
    let resume = async {
        sleep(Duration::from_secs(1)).await;
        leaving.signal(Signal::CONT);
        assert_drains(leaving, "is being removed").await;
    };
    during_removal(second, "node3", resume).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn leader_drains_after_sigterm() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let leader = cluster.leader().await;
    let node = &mut cluster.nodes[leader];
    probe(node).await;
    node.signal(Signal::TERM);
    assert_drains(node, "is stopping").await;
    assert_eq!(node.wait_for_exit().await.code(), Some(0));
}

/// Starts a cluster of two, whose follower serves etcd's API and drains for up to a minute.
async fn start_pair() -> (Node, Node) {
    let first = Node::start("node1", &[]).await;
    let flags = ["--bootstrap=false", &format!("--seeds={}", first.url()), LONG_DRAIN];
    let second = Node::start_process(new_process("node2", &flags).with_etcd().unwrap()).await;
    second.wait_for_voters(2).await;
    second.wait_until_ready().await;
    (first, second)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn etcd_client_is_served_and_asked_to_reconnect() {
    let (_first, node) = start_pair().await;
    let address = node.etcd_addr().unwrap();
    let socket = TcpStream::connect(&address).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
    let connection = tokio::spawn(connection);
    probe(&node).await;
    node.signal(Signal::TERM);
    wait_for_drain(&node, "is stopping").await;

    let request = http::Request::post(format!("http://{address}/v3/kv/range")).body(()).unwrap();
    let (response, mut body) = sender.send_request(request, false).unwrap();
    body.send_data(r#"{"key":"YQ=="}"#.into(), true).unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
    drop(body);
    until("the connection's end", async || connection.is_finished().then_some(())).await;
    assert!(!node.log().contains("shutting down"));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn removal_drains_for_half_of_its_timeout_and_closes_idle_connections() {
    let (first, second) = start_pair().await;
    probe(&second).await;
    let mut idle = TcpStream::connect(second.url().trim_start_matches("http://")).await.unwrap();
    idle.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    assert!(idle.read(&mut [0; 4_096]).await.unwrap() > 0);
    let began = Instant::now();
    let output = run(conuresh(&first, &["--timeout=14s", "remove", "node2"])).await;
    assert!(output.status.success(), "{output:?}");
    // Without `Prefer`, the drain would have ended after 5 s.
    assert!(began.elapsed() > Duration::from_secs(6));
    assert_eq!(idle.try_read(&mut [0; 1]).unwrap(), 0);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn stopping_member_counts_for_no_quorum_and_does_not_become_the_leader() {
    let cluster = Cluster::start(3, &[LONG_DRAIN]).await;
    let [first, second, third] = &cluster.nodes[..] else { unreachable!() };
    probe(third).await;
    third.signal(Signal::TERM);
    wait_for_drain(third, "is stopping").await;
    assert!(first.remove("node2").await.text().contains("would lose its quorum"));
    assert!(!run(conuresh(first, &["--timeout=2s", "spare", "node2"])).await.status.success());
    assert!(first.transfer("node3").await.text().contains("is stopping"));
    probe(first).await;
    first.signal(Signal::TERM);
    until("the successor", async || second.status().await?.is_leader.then_some(())).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn probes_of_the_etcd_port_start_a_drain_and_fail_during_it() {
    let (_first, node) = start_pair().await;
    let status = async |path: &str| {
        let url = format!("http://{}{path}", node.etcd_addr().unwrap());
        node.http.get(url).send().await.unwrap().status().as_u16()
    };
    for _ in 0..3 {
        sleep(Duration::from_millis(500)).await;
        assert_eq!(status("/readyz").await, 200);
    }
    node.signal(Signal::TERM);
    until("the drain", async || (status("/readyz").await == 503).then_some(())).await;
    assert_eq!((status("/health").await, status("/livez").await), (503, 200));
}
