//! The time and the user of versions, and the log lines of writes.

use std::time::{Duration, UNIX_EPOCH};

use reqwest::Method;
use serde_json::{Value, json};

use super::{SECRET, User};
use crate::harness::cluster::Cluster;
use crate::harness::process::{Node, until};

#[tokio::test]
async fn all_nodes_tell_who_changed_a_key_after_that_user_is_gone() {
    let cluster = Cluster::start(3, &[SECRET]).await;
    let node = &cluster.nodes[0];
    let ada = User::first(node).await;
    let shop = ada.add_team(node, "shop").await;
    shop.run_ok(node, "put shop/a 1").await;
    ada.run_ok(node, "delete shop/a").await;
    shop.run_ok(node, "put shop/a 2 --ttl 1ms").await;
    let has_expired = async || (ada.try_run(node, "get shop/a").await.0 == Some(4)).then_some(());
    until("the expiry", has_expired).await;
    shop.run_ok(node, "put shop/a 3").await;
    ada.run_ok(node, "user remove shop").await;

    let history = ada.json_lines(node, "history shop/a").await;
    let summary = Value::from_iter(history.iter().map(|it| json!([it["kind"], it["user"]])));
    let expected = json!([
        ["put", "shop"],
        ["expire", null],
        ["put", "shop"],
        ["delete", "ada"],
        ["put", "shop"]
    ]);
    assert_eq!(summary, expected);
    assert!(history.iter().rev().map(|it| it["time_ms"].as_u64().unwrap()).is_sorted());
    for other in &cluster.nodes[1..] {
        assert_eq!(ada.json_lines(other, "history shop/a").await, history);
    }
    let time = time_of(&history[0]);
    let meta = ada.run_ok(node, "get shop/a --meta").await;
    assert!(meta.ends_with(&format!("time             {time}\nuser             shop\n")), "{meta}");
    assert_eq!(ada.run_ok(node, "scan shop/ --meta").await, format!("shop/a\t{time}\tshop\t3\n"));
    assert_eq!(ada.run_ok(node, "scan shop/").await, "shop/a\t3\n");
    assert_eq!(ada.run_ok(node, "export -").await, "{\"key\":\"shop/a\",\"value\":\"3\"}\n");
}

#[tokio::test]
async fn reads_take_a_time_exactly() {
    let node = &Node::start("node1", &[]).await;
    let ada = User::first(node).await;
    let mut times = Vec::new();
    for line in ["put k one", "put k two", "delete k"] {
        // Two writes within one millisecond could not be told apart.
        tokio::time::sleep(Duration::from_millis(20)).await;
        ada.run_ok(node, line).await;
        times.push(time_of(&ada.json_lines(node, "history k").await[0]));
    }
    let [first, second, deleted] = &times[..] else { panic!("three writes") };
    assert_eq!(ada.run_ok(node, &format!("get k --at {first}")).await, "one");
    assert_eq!(ada.run_ok(node, &format!("scan --at {second}")).await, "k\ttwo\n");
    ada.assert_fails(node, &format!("get k --at {deleted}"), "not found").await;
    assert_eq!(ada.run_ok(node, &format!("diff {first} {second}")).await, "-k\tone\n+k\ttwo\n");
    assert_eq!(
        ada.run_ok(node, &format!("diff {second} now --meta")).await,
        format!("-k\t{second}\tada\ttwo\nxk\t{deleted}\tada\n")
    );
    ada.run_ok(node, &format!("undo --prefix k --at {first} --yes")).await;
    assert_eq!(ada.run_ok(node, "get k").await, "one");
    ada.assert_fails(node, "get k --at 2999-01-01T00:00:00Z", "in the future").await;
    ada.assert_fails(node, "get k --at yesterday", "expected a time").await;
}

fn time_of(version: &Value) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(version["time_ms"].as_u64().unwrap());
    humantime::format_rfc3339_millis(time).to_string()
}

#[tokio::test]
async fn audit_line_has_the_outcome_and_the_revision() {
    let node = Node::start("node1", &["--audit=all"]).await;
    let swap = r#"{"compare":[{"key":"k","exists":false}],"success":[{"op":"put","key":"k","value":"v"}]}"#;
    for (id, method, target, body, expected) in [
        ("a", Method::POST, "/txn", swap, " outcome=written revision=2 succeeded=true action="),
        ("b", Method::POST, "/txn", swap, " outcome=condition_failed succeeded=false action="),
        ("c", Method::DELETE, "/kv/k", "", " outcome=written revision=3 action="),
        ("d", Method::DELETE, "/kv/k", "", " outcome=unchanged action="),
    ] {
        node.request(method, target, &[("x-request-id", id)], body).await.unwrap();
        let line =
            until("the line", async || node.log_lines(&format!("audit request_id={id} ")).pop())
                .await;
        assert!(line.contains(expected), "{line}");
    }
}

#[tokio::test]
async fn slow_line_of_a_forwarded_write_has_the_times_at_the_leader() {
    let cluster = Cluster::start(2, &["--log-slow-request=1ms"]).await;
    let follower = &cluster.nodes[cluster.follower().await];
    let value = conure_harness::incompressible(7, 4 << 20);
    let line = until("a slow write", async || {
        follower.put_with_retries("/kv/k", value.clone()).await;
        follower.log_lines(" sync_ms=").pop()
    })
    .await;
    let field = |name: &str| -> u64 {
        line.split(' ').find_map(|it| it.strip_prefix(name)).expect(name).parse().unwrap()
    };
    let parts = ["admission_ms=", "sync_ms=", "followers_ms=", "apply_ms="].map(field);
    assert!(parts.iter().sum::<u64>() <= field("ms="), "{line}");
}
