//! The shell, the health verdict and the settings of KVS nodes.

use std::fs;
use std::path::Path;

use conure_harness::random_text;
use reqwest::Method;
use serde_json::json;

use super::directories::conure_db;
use crate::harness::kvs::KvsNodes;
use crate::harness::process::{Node, conuresh_at, run, until};

/// Runs the shell in `dir`, and returns all its output. A word `CONURE_TOKEN=…` sets that variable.
pub async fn shell_at(dir: &Path, servers: &str, line: &str) -> String {
    let (variables, words): (Vec<_>, Vec<_>) =
        line.split(' ').partition(|it| it.starts_with("CONURE_"));
    let mut command = conuresh_at(servers, &words);
    command
        .current_dir(dir)
        .env("XDG_CONFIG_HOME", dir)
        .envs(variables.iter().filter_map(|it| it.split_once('=')));
    let output = run(command).await;
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

pub async fn until_shell_prints(dir: &Path, servers: &str, line: &str, text: &str) -> String {
    until(&format!("`{line}` to print {text:?}"), async || {
        Some(shell_at(dir, servers, line).await).filter(|output| output.contains(text))
    })
    .await
}

async fn shell(nodes: &KvsNodes, id: usize, line: &str) -> String {
    shell_at(nodes.work_dir.path(), &nodes.address(id), line).await
}

async fn until_doctor_says(nodes: &KvsNodes, id: usize, text: &str) {
    until_shell_prints(nodes.work_dir.path(), &nodes.address(id), "doctor", text).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn shell_joins_lists_and_removes_members() {
    let mut nodes = KvsNodes::new(3);
    for id in 1..=3 {
        nodes.configure(id, 0, "");
        nodes.start(id);
        nodes.put(id, &format!("k{id}"), &json!(id)).await;
    }
    for id in [2, 3] {
        assert_eq!(shell(&nodes, 1, &format!("join node{id} {}", nodes.address(id))).await, "OK\n");
    }
    nodes.wait_until_equal(&[1, 2, 3]).await;
    until_doctor_says(&nodes, 1, "Healthy: 3 of 3").await;
    assert!(shell(&nodes, 1, "members").await.contains(&format!("node3  {}", nodes.address(3))));
    let status = shell(&nodes, 1, "status").await;
    assert!(status.contains("replica") && !status.contains("leader"), "{status}");
    until("top to show all members", async || {
        (shell(&nodes, 1, "top --once").await.matches("  replica  0s").count() == 3).then_some(())
    })
    .await;
    nodes.wait_for(1, "/health?node=node2", |health| health["node_id"] == "node2").await;

    assert_eq!(shell(&nodes, 1, "remove node2").await, "OK\n");
    until_doctor_says(&nodes, 2, "[not_a_member] node2 was removed").await;
    assert_eq!(nodes.get(2, "/readyz").await["code"], "not_ready");
    assert_eq!(nodes.request(2, Method::PUT, "/kv/apart", "1").await.0, 503);
    nodes.kill(3);
    assert!(shell(&nodes, 1, "remove node3").await.contains("remove --force"));
    for (target, status) in [("/members/leave", 409), ("/members/leave?force=true", 204)] {
        assert_eq!(nodes.request(1, Method::POST, target, r#"{"id":"node3"}"#).await.0, status);
    }
    assert!(shell(&nodes, 1, "remove node1").await.contains("no other node has its data"));
    assert_eq!(shell(&nodes, 1, "remove node1 --force").await, "OK\n");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn shell_deletes_a_prefix_key_by_key() {
    let nodes = KvsNodes::start_all(1);
    nodes.put(1, "kept", &json!(1)).await;
    let lines = (0..2_010)
        .map(|number| format!("{}\n", json!({"key": format!("k/{number}"), "value": "1"})));
    fs::write(nodes.work_dir.path().join("lines"), String::from_iter(lines)).unwrap();
    shell(&nodes, 1, "import lines").await;
    let output = shell(&nodes, 1, "delete --prefix k/").await;
    assert!(output.starts_with("OK deleted 2010\n") && output.contains("key by key"), "{output}");
    assert_eq!(nodes.get(1, "/kv?prefix=&count_only").await["count"], 1);
}

#[tokio::test]
async fn health_covers_a_rejecting_seed_and_the_storage_of_other_members() {
    let mut nodes = KvsNodes::new(3);
    (1..=3).for_each(|id| nodes.configure(id, (id - 1).min(1), ""));
    nodes.start(1);
    nodes.start_with(2, &[("CONURE_QUOTA_BYTES", "1MiB".into())]);
    nodes.start_with(3, &[("CONURE_CLUSTER_SECRET", "another".into())]);
    until_doctor_says(&nodes, 3, "warning [seed_unreachable] node3").await;
    nodes.put(1, "large", &json!(random_text(0, 1_500_000))).await;
    until_doctor_says(
        &nodes,
        1,
        "warning [quota_reached] The store has reached its quota on node2",
    )
    .await;
}

#[tokio::test]
async fn health_of_a_cluster_covers_the_backup_of_its_eventual_store() {
    let location = tempfile::tempdir().unwrap();
    fs::write(location.path().join("eventual"), "not a directory").unwrap();
    let flag = format!("--backup-to={}", location.path().display());
    let node = Node::start("node1", &["--eventual", &flag]).await;
    let problem = "The backup of the eventual store on node1 is failing";
    until_shell_prints(location.path(), &node.url(), "doctor", problem).await;
}

#[tokio::test]
async fn variables_apply_unless_the_node_exists_elsewhere() {
    let mut nodes = KvsNodes::start_all(1);
    let dir = nodes.work_dir.path().to_owned();
    let variables =
        [("CONURE_DATA_DIR", "volume"), ("CONURE_NODE_ID", "shop"), ("CONURE_JOIN", "true")]
            .map(|(name, value)| (name, value.to_owned()));
    nodes.put(1, "k", &json!(1)).await;
    nodes.kill(1);
    fs::create_dir(dir.join("volume")).unwrap();
    for (warning, from, to) in [
        ("CONURE_DATA_DIR is not applied", "data/node1", "volume/node1"),
        ("continuing as node1 and not as shop", "volume/node1", "discarded"),
    ] {
        nodes.start_with(1, &variables);
        nodes.wait_for(1, "/kv/k", |value| *value == 1).await;
        nodes.kill(1);
        assert!(nodes.log(1).contains(warning) && nodes.log(1).contains("CONURE_JOIN is ignored"));
        fs::rename(dir.join(from), dir.join(to)).unwrap();
    }
    nodes.start_with(1, &variables);
    nodes.put(1, "k", &json!(2)).await;
    assert!(dir.join("volume/shop/identity").exists() && !dir.join("data/node1").exists());

    nodes.kill(1);
    let file = fs::read_to_string(dir.join("node1.yaml")).unwrap();
    fs::write(dir.join("node1.yaml"), file.replace("node_id", "# node_id")).unwrap();
    fs::create_dir(dir.join("volume/other")).unwrap();
    nodes.start_with(1, &[variables[0].clone(), ("CONURE_NODE_ID", "other".into())]);
    nodes.wait_for(1, "/health", |health| health["node_id"] == "other").await;
}

#[tokio::test]
async fn check_config_accepts_the_examples_and_creates_nothing() {
    let nodes = KvsNodes::new(0);
    let dir = nodes.work_dir.path();
    std::os::unix::fs::symlink(
        concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/kvs"),
        dir.join("examples"),
    )
    .unwrap();
    for name in ["node1", "node2", "node3", "container"] {
        let (succeeded, output) =
            conure_db(&nodes, &format!("kvs examples/{name}.yaml --check-config")).await;
        assert!(succeeded && output.contains("sync_interval: 300"), "{output}");
    }
    let (succeeded, output) = conure_db(&nodes, "kvs --check-config").await;
    assert!(!succeeded && output.contains("cannot read config.yaml"), "{output}");
    assert!(!dir.join("config.yaml").exists() && !dir.join("data").exists());
}

#[tokio::test]
async fn shell_names_the_revision_that_undoes_a_prefix_delete() {
    let nodes = KvsNodes::start_all(1);
    for key in ["k/1", "k/2"] {
        nodes.put(1, key, &json!(1)).await;
    }
    let output =
        run(conuresh_at(&nodes.address(1), &["-o", "json", "delete", "--prefix", "k/"])).await;
    let deleted: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let undo = format!("undo --prefix k/ --revision {}", deleted["undo_revision"]);
    let output =
        shell_at(nodes.work_dir.path(), deleted["undo_server"].as_str().unwrap(), &undo).await;
    assert!(output.starts_with("OK 2 keys restored"), "{output}");
}
