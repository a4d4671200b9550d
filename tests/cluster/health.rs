//! The shell and the metrics show the server's verdict. The simulation checks the verdict in every condition.

use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::harness::{Node, conuresh, run, until};

/// Repeats a command until it has this exit code and prints `text`.
async fn wait_for_output(node: &Node, line: &str, code: i32, text: &str) {
    until(&format!("`{line}` to exit with {code} and print {text:?}"), async || {
        let output = run(conuresh(node, &Vec::from_iter(line.split(' ')))).await;
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code() == Some(code) && printed.contains(text)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn all_tools_show_a_hung_member_and_a_lost_quorum() {
    let mut cluster = Cluster::start(3, &[]).await;
    let [first, second, third] = &mut cluster.nodes[..] else { unreachable!() };
    wait_for_output(second, "doctor", 0, "Healthy: 3 of 3 voters in service").await;
    wait_for_output(second, "spare --order node2,node3,node1", 0, "OK").await;

    third.signal(Signal::STOP);
    let is_degraded =
        async || (first.metric("conuredb_cluster_health").await == Some(1.0)).then_some(());
    tokio::join!(
        wait_for_output(second, "doctor", 8, "warning [member_unreachable] node3"),
        wait_for_output(second, "status", 0, "Degraded: 2 of 3"),
        wait_for_output(second, "members", 0, "Degraded: 2 of 3"),
        wait_for_output(second, "top --once -o json", 0, r#""verdict":"degraded""#),
        wait_for_output(second, "--timeout 1s spare --order node2", 1, "node3 is unreachable"),
        wait_for_output(second, "spare --order n1,n2", 1, "names no member"),
        until("the metric of a node that nobody asks", is_degraded),
    );

    third.kill();
    first.kill();
    wait_for_output(second, "doctor", 9, "critical [no_quorum]").await;
}

#[tokio::test]
async fn spare_approves_nothing_through_a_node_that_sees_no_other() {
    let cluster = Cluster::start(3, &[]).await;
    cluster.nodes[..2].iter().for_each(|node| node.signal(Signal::STOP));
    tokio::join!(
        wait_for_output(&cluster.nodes[2], "doctor", 10, "[cut_off]"),
        wait_for_output(
            &cluster.nodes[2],
            "--timeout 5s spare --order node1,node2",
            1,
            "ask another member"
        ),
    );
}

#[tokio::test]
async fn doctor_asks_the_next_server_if_the_first_cannot_tell() {
    let cluster = Cluster::start(2, &[]).await;
    let [member, removed] = &cluster.nodes[..] else { unreachable!() };
    wait_for_output(member, "remove --match node2", 0, "OK").await;
    wait_for_output(removed, "doctor", 10, "[not_a_member]").await;
    wait_for_output(removed, &format!("--server {} doctor", member.url()), 0, "Healthy").await;
}
