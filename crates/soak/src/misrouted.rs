//! The misrouted-clusters fault: a node of another cluster responds at a member's address, and each cluster is
//! instructed to admit a node of the other. No data may pass between the clusters.

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use reqwest::Method;
use serde_json::json;

use crate::Failure;
use crate::faults::Faults;

pub async fn inject(faults: &mut Faults<'_>) -> Result<String, Failure> {
    let victim = faults.random_node();
    let name = faults.fleet.name(victim).to_owned();
    // Use the same name, so that only the cluster id distinguishes the two nodes.
    let program = faults.fleet.nodes[victim].command().get_program().to_owned();
    let mut foreign = NodeProcess::new(program.as_ref(), &name, &[] as &[&str])?;
    foreign.start().await?;
    let key = format!("{}/kv/precious", foreign.url());
    until("the other cluster to serve", DEFAULT_TIMEOUT, async || {
        let put = faults.fleet.http.send(Method::PUT, key.clone(), &[], "data".into()).await;
        put.is_ok_and(|reply| reply.status == 200).then_some(())
    })
    .await?;

    // Route all traffic for the victim to the foreign node, and reset the existing connections.
    let real_address = faults.fleet.nodes[victim].raft_addr();
    faults.network().route(victim, foreign.raft_addr());
    for other in faults.fleet.others(victim) {
        faults.network().reset(victim, other);
    }
    let other = faults.fleet.others(victim).last().ok_or("the cluster has only one node")?;
    let join_foreign_node = json!({ "ID": name, "RaftAddr": foreign.raft_addr() });
    let join_our_node =
        json!({ "ID": faults.fleet.name(other), "RaftAddr": faults.fleet.peer_address(other) });
    // Try all nodes: if the victim is the leader, the others cannot forward the request to it.
    expect_join_refused(
        faults,
        faults.fleet.nodes.iter().map(NodeProcess::url).collect(),
        join_foreign_node,
    )
    .await?;
    expect_join_refused(faults, vec![foreign.url()], join_our_node).await?;
    faults.sleep_random(500..1_500).await;
    faults.network().route(victim, real_address);
    for other in faults.fleet.others(victim) {
        faults.network().reset(victim, other);
    }

    let stored = faults.fleet.http.get(key).await.ok();
    let members =
        faults.fleet.http.get_json::<serde_json::Value>(format!("{}/raft/config", foreign.url()));
    let members =
        members.await.map_or(0, |members| members["servers"].as_array().map_or(0, Vec::len));
    let leaked = format!("{}/kv?prefix=soak/&count_only=true", foreign.url());
    let leaked = faults.fleet.http.get_json::<serde_json::Value>(leaked).await;
    let count = leaked.and_then(|page| page["count"].as_u64());
    if stored.is_none_or(|reply| &reply.body[..] != b"data") || members != 1 || count != Some(0) {
        faults.findings.violation(format_args!(
            "the foreign cluster that was mistaken for {name} changed: {members} members, {count:?} keys of \
             the cluster under test"
        ));
    }
    Ok(name)
}

/// Sends a join request to each node in turn until one gives a definite answer. The join must be refused with 409.
async fn expect_join_refused(
    faults: &Faults<'_>,
    nodes: Vec<String>,
    body: serde_json::Value,
) -> Result<(), Failure> {
    let description = format!("a response to the join of {body}");
    let reply = until(&description, DEFAULT_TIMEOUT, async || {
        for node in &nodes {
            let reply = faults.fleet.http.post(format!("{node}/join"), body.clone()).await;
            // Retry during an election, or while the leader is unreachable or has not yet caught up with its log.
            if let Ok(reply) = reply
                && !matches!(reply.status, 503 | 504)
            {
                return Some(reply);
            }
        }
        None
    });
    let reply = reply.await?;
    if reply.status != 409 {
        faults.findings.violation(format_args!(
            "the join of {body} must be refused with 409, but returned {} {}",
            reply.status,
            reply.text()
        ));
    }
    Ok(())
}
