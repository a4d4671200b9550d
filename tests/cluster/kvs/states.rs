//! Nodes that do not have their store: while they fetch it, and after they have left it.

use std::fs;

use reqwest::Method;
use serde_json::json;

use super::tools::{shell_at, until_shell_prints};
use super::users::add_user;
use crate::harness::kvs::KvsNodes;

async fn wait_for_status(nodes: &KvsNodes, id: usize, status: &str) {
    nodes.wait_for(id, "/health", |it| it["status"] == status && it["mode"] == "normal").await;
}

#[tokio::test]
async fn fetching_node_denies_no_key_even_after_a_restart_without_peers() {
    let mut nodes = KvsNodes::new(4);
    let dir = nodes.work_dir.path().to_owned();
    for id in 1..=2 {
        nodes.configure(id, id - 1, "");
        nodes.start(id);
    }
    for number in 0..8 {
        nodes.put(2, &format!("a/{number}"), &json!("x".repeat(1_000_000))).await;
    }
    nodes.put(2, "z", &json!(1)).await;
    nodes.kill(1);
    fs::remove_dir_all(dir.join("data/node1")).unwrap();
    nodes.configure(1, 0, "throttle_delay_ms: 60000");
    nodes.start(1);
    nodes.wait_for(1, "/health", |health| health["member_count"] == 2).await;
    [2, 1].into_iter().for_each(|id| nodes.kill(id));

    nodes.configure(1, 0, "");
    nodes.start_with(
        1,
        &[("CONURE_BARE_HTTP_ADDR", nodes.address(3)), ("CONURE_ETCD_ADDR", nodes.address(4))],
    );
    wait_for_status(&nodes, 1, "fetching").await;
    nodes.put(1, "own", &json!(2)).await;
    assert_eq!(nodes.get(1, "/kv/own").await, 2);
    for (port, method, path) in [
        (1, Method::GET, "/readyz"),
        (1, Method::GET, "/kv/z"),
        (1, Method::GET, "/kv?key=z"),
        (1, Method::DELETE, "/kv?key=z"),
        (1, Method::PUT, "/kv?key=z&ttl=keep&value=3"),
        (3, Method::GET, "/z"),
        (4, Method::GET, "/readyz"),
    ] {
        assert_eq!(nodes.request(port, method, path, "").await.0, 503, "{path}");
    }
    for (name, value) in [
        ("if-none-match", "*"),
        ("if-match", "*"),
        ("if-match", "\"00000000-0001-8000-8000-000000000000\""),
    ] {
        let put = nodes
            .http
            .put(format!("http://{}/kv/z", nodes.address(1)))
            .header(name, value)
            .body("3");
        assert_eq!(put.send().await.unwrap().status(), 503, "{name}: {value}");
    }
    nodes.start(2);
    wait_for_status(&nodes, 1, "ok").await;
    assert_eq!(nodes.get(1, "/kv/z").await, 1);
    assert_eq!(nodes.get(1, "/kv/missing").await["status"], 404);
}

#[tokio::test]
async fn node_has_left_until_it_rejoins_or_is_declared_standalone() {
    let mut nodes = KvsNodes::start_all(2);
    let (dir, first) = (nodes.work_dir.path().to_owned(), nodes.address(1));
    let both = format!("{first},{}", nodes.address(2));
    nodes.put(2, "k", &json!(1)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    assert!(shell_at(&dir, &first, "standalone node1").await.contains("conuresh remove node1"));
    assert_eq!(shell_at(&dir, &both, "remove node1").await, "OK\n");
    nodes.kill(1);
    nodes.start(1);
    wait_for_status(&nodes, 1, "left").await;
    assert_eq!(nodes.get(1, "/readyz").await["code"], "not_ready");
    shell_at(&dir, &both, "put k 2").await;
    assert_eq!([nodes.get(1, "/kv/k").await, nodes.get(2, "/kv/k").await], [1, 2]);

    assert_eq!(shell_at(&dir, &both, &format!("join node1 {first}")).await, "OK\n");
    wait_for_status(&nodes, 1, "ok").await;
    assert_eq!(nodes.get(1, "/kv/k").await, 2);

    assert_eq!(shell_at(&dir, &both, "remove node1").await, "OK\n");
    assert!(shell_at(&dir, &both, "standalone node1").await.contains("this node is node2"));
    assert_eq!(shell_at(&dir, &first, "standalone node1").await, "OK\n");
    nodes.kill(1);
    nodes.start(1);
    until_shell_prints(&dir, &first, "doctor", "Healthy: 1 of 1").await;
    assert_eq!(nodes.request(1, Method::GET, "/readyz", "").await.0, 200);
}

#[tokio::test]
async fn wiped_node_that_no_seed_links_sends_clients_on() {
    let mut nodes = KvsNodes::start_all(2);
    let (dir, wiped) = (nodes.work_dir.path().to_owned(), nodes.address(2));
    nodes.put(2, "k", &json!(7)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    nodes.kill(2);
    nodes.configure(2, 0, "data_dir: new");
    nodes.start(2);
    wait_for_status(&nodes, 2, "unlinked").await;
    assert_eq!(shell_at(&dir, &format!("{wiped},{}", nodes.address(1)), "get k").await, "7");
    assert_eq!(
        shell_at(&dir, &format!("{wiped},{}", nodes.address(1)), &format!("join node2 {wiped}"))
            .await,
        "OK\n"
    );
    wait_for_status(&nodes, 2, "ok").await;
    assert_eq!(nodes.get(2, "/kv/k").await, 7);
}

#[tokio::test]
async fn permission_to_operate_suffices_for_a_removal() {
    let mut nodes = KvsNodes::new(3);
    let dir = nodes.work_dir.path().to_owned();
    fs::write(dir.join("users.yaml"), "roles: {operator: {operate: true}}").unwrap();
    let token = add_user(&nodes, "bob --role operator --token").await;
    for id in 1..=3 {
        nodes.configure(id, id - 1, "users_file: users.yaml\ncluster_secret: ours");
        nodes.start(id);
        nodes.wait_for(id, "/readyz?verbose", |it| it["status"] == "ready").await;
    }
    nodes.kill(3);
    for (line, output) in [("node2", "OK"), ("node3", "is unreachable"), ("node3 --force", "OK")] {
        let found =
            shell_at(&dir, &nodes.address(1), &format!("CONURE_TOKEN={token} remove {line}")).await;
        assert!(found.contains(output), "{line}: {found}");
    }
}
