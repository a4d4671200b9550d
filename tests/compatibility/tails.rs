//! A cluster of release 0.4 whose members were killed with different uncommitted entries at the ends of their logs.
//!
//! `n1` led the first term, and has puts that reached nobody. The leader of the second term has one, `tail/second`. The third
//! member has only committed entries. Which tail survives depends on the members that elect the first leader after the upgrade.

use conuredb::types::NEWEST_LEVEL;
use serde_json::Value;

use crate::compatibility::archives::{RELEASE_0_4, extract};
use crate::compatibility::stored::check_offline;
use crate::harness::cluster::RELAXED_TIMEOUTS;
use crate::harness::process::{Node, until};

const FIRST_LEADER: &str = "n1";
const SECOND_LEADER: &str = "n3";
const FOLLOWER: &str = "n2";

/// The keys and values that clients saw acknowledged.
const COMMITTED: [(&str, &str); 3] =
    [("base/1", "committed"), ("base/2", "committed in the second term"), ("base/3", "committed")];

/// Returns all records, as soon as the node serves them.
async fn records(node: &Node) -> Vec<Value> {
    let page = node.get_until(200, "/kv?prefix=").await.json();
    page["items"].as_array().expect("a page has items").clone()
}

/// Starts the first two members, and the third when they serve. Asserts that all then have exactly the `expected` keys and values.
async fn assert_converges(order: [&str; 3], expected: &[(&str, &str)]) {
    let dir = extract(RELEASE_0_4, "different-tails.tar.gz").await;
    // The members still have their old addresses, so they cannot reach each other in this first run.
    let mut nodes = Vec::new();
    for name in order {
        let mut node = Node::start_at(name, RELAXED_TIMEOUTS, &dir.path().join(name)).await;
        node.kill();
        nodes.push(node);
    }
    let addresses: Vec<String> = nodes.iter().map(|node| node.raft_addr()).collect();
    let cluster = format!("--cluster={}", addresses.join(","));
    for node in &mut nodes {
        node.set_flags(&[RELAXED_TIMEOUTS, &[&cluster]].concat());
    }
    nodes[0].restart().await;
    nodes[1].restart().await;
    nodes[0].put_with_retries("/kv/upgraded", "yes").await;
    nodes[2].restart().await;

    let first = records(&nodes[0]).await;
    let text = |field: &Value| field.as_str().expect("text").to_owned();
    let found: Vec<_> = first.iter().map(|it| (text(&it["key"]), text(&it["value"]))).collect();
    let expected = expected.iter().chain(&[("upgraded", "yes")]);
    assert_eq!(found, expected.map(|(k, v)| (k.to_string(), v.to_string())).collect::<Vec<_>>());
    for node in &nodes {
        assert_eq!(records(node).await, first, "the revisions must agree too");
        until("the newest level", async || {
            (node.get("/status").await.json()["protocol_level"] == NEWEST_LEVEL).then_some(())
        })
        .await;
    }
    for node in &mut nodes {
        assert!(node.terminate().await.success());
        check_offline(node.data_dir()).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn tail_of_the_elected_member_is_committed_everywhere() {
    let expected = [&COMMITTED[..], &[("tail/second", "uncommitted")]].concat();
    assert_converges([FIRST_LEADER, SECOND_LEADER, FOLLOWER], &expected).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn tails_of_members_that_are_not_elected_are_discarded() {
    assert_converges([FIRST_LEADER, FOLLOWER, SECOND_LEADER], &COMMITTED).await;
}
