//! Compatibility with KVS, a separate eventually consistent store whose configuration and requests `conure-db kvs`
//! accepts. The tests use the commands that KVS users type.

mod directories;
mod identity;
mod monitoring;
mod refusals;
mod remedies;
mod requests;
mod settings;
mod states;
mod tools;
mod users;

use std::fs::{self, File};
use std::process::Command;

use conure_harness::clock;
use reqwest::{Method, StatusCode};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::kvs::KvsNodes;
use crate::harness::process::{conuresh, run, until};

/// Returns whether `log` reports a conflict between concurrent versions of the key `both`.
fn has_conflict(log: &str) -> bool {
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.into_iter().any(|line| {
        line["message"] == "conflict" && line["key"] == "both" && line["won"] != line["lost"]
    })
}

#[tokio::test]
async fn example_configs_form_one_store_in_any_start_order() {
    let mut nodes = KvsNodes::new(3);
    (1..=3).for_each(|id| nodes.configure(id, id - 1, ""));
    [3, 1, 2].into_iter().for_each(|id| nodes.start(id));
    for id in 1..=3 {
        let expected = json!({"status": "ok", "mode": "normal", "member_count": 3, "node_id": format!("node{id}")});
        nodes.wait_for(id, "/health", |health| *health == expected).await;
    }
    let members = nodes.get(3, "/members/").await;
    let listed = members.as_array().unwrap();
    assert_eq!(
        listed.iter().map(|member| &member["id"]).collect::<Vec<_>>(),
        ["node1", "node2", "node3"]
    );
    assert_eq!(listed[0]["address"], nodes.address(1));

    let document = nodes.get(3, "/openapi.json").await;
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.contains_key("/members/") && !paths.contains_key("/txn"), "{document}");
    let member_paths = paths.iter().filter(|(_, item)| item["get"]["tags"] == json!(["members"]));
    for (path, _) in member_paths {
        assert_eq!(nodes.request(3, Method::GET, path, "").await.0, StatusCode::OK, "{path}");
    }

    let value = r#"{"name":"John Doe","age":30,"email":"john@example.com"}"#;
    let (status, body) = nodes.request(1, Method::PUT, "/kv/users/john/profile", value).await;
    let body: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(status, StatusCode::OK, "{body}");
    assert!(body["timestamp"].as_u64().is_some_and(|ms| ms > 1_700_000_000_000), "{body}");
    let has_revision_2 = |uuid: &str| uuid.starts_with("00000000-0002-");
    assert!(
        body["uuid"].as_str().is_some_and(has_revision_2),
        "the UUID must start with the revision: {body}"
    );
    for id in 1..=3 {
        let path = format!("/kv/users/john/profile?after={}", body["uuid"].as_str().unwrap());
        // A node that does not receive the write in time refuses the read, but never serves an older state.
        let reply = until("the write to be replicated", async || {
            Some(nodes.request(id, Method::GET, &path, "").await)
                .filter(|(status, _)| *status != StatusCode::SERVICE_UNAVAILABLE)
        });
        assert_eq!(reply.await, (StatusCode::OK, value.into()));
    }
    let deleted = nodes.request(2, Method::DELETE, "/kv/users/john/profile", "").await;
    assert_eq!(deleted, (StatusCode::NO_CONTENT, String::new()));
    nodes.wait_for(3, "/kv/users/john/profile", |problem| problem["status"] == 404).await;
    nodes.wait_until_equal(&[1, 2, 3]).await;

    nodes.signal(3, Signal::TERM);
    let exit_status = until("the process to exit", async || {
        nodes.processes[2].as_mut().expect("the node was started").try_wait().unwrap()
    });
    assert!(exit_status.await.success());
}

#[tokio::test]
async fn isolated_node_accepts_writes_and_converges() {
    let mut nodes = KvsNodes::start_all(3);
    nodes.put(3, "old", &json!(1)).await;
    for id in 1..=3 {
        nodes.wait_for(id, "/kv/old", |value| *value == 1).await;
    }
    nodes.signal(1, Signal::STOP);
    nodes.signal(2, Signal::STOP);
    let uuid = nodes.put(3, "alone", &json!({"by": 3})).await;
    nodes.request(3, Method::DELETE, "/kv/old", "").await;
    nodes.kill(3);
    nodes.signal(1, Signal::CONT);
    nodes.signal(2, Signal::CONT);
    nodes.put(1, "meanwhile", &json!(true)).await;
    nodes.start(3);
    for id in 1..=3 {
        nodes.wait_for(id, "/kv/alone", |value| value["by"] == 3).await;
        nodes.wait_for(id, "/kv/old", |problem| problem["status"] == 404).await;
        nodes.wait_for(id, "/kv/meanwhile", |value| *value == true).await;
        let path = format!("/kv/alone?after={uuid}");
        assert_eq!(nodes.request(id, Method::GET, &path, "").await.0, StatusCode::OK);
    }
    nodes.wait_until_equal(&[1, 2, 3]).await;
}

#[tokio::test]
async fn replication_continues_during_secret_rotation() {
    let secret = |text: &str| ("CONURE_CLUSTER_SECRET", text.to_owned());
    let previous_secret = ("CONURE_FORMER_CLUSTER_SECRET", "the old one".to_owned());
    let mut nodes = KvsNodes::new(2);
    (1..=2).for_each(|id| nodes.configure(id, id - 1, ""));
    nodes.start_with(1, &[secret("the new one"), previous_secret]);
    nodes.start_with(2, &[secret("the old one")]);
    for (from, to) in [(1, 2), (2, 1)] {
        nodes.put(from, "k", &json!(from)).await;
        nodes.wait_for(to, "/kv/k", |value| *value == from).await;
    }
}

#[tokio::test]
async fn separate_stores_merge_and_log_conflict() {
    let mut nodes = KvsNodes::new(2);
    (1..=2).for_each(|id| nodes.configure(id, 0, ""));
    (1..=2).for_each(|id| nodes.start(id));
    for id in 1..=2 {
        nodes.put(id, "both", &json!(id)).await;
        nodes.put(id, &format!("of/{id}"), &json!(id)).await;
    }
    let join_body = json!({"id": "node2", "address": nodes.address(2)}).to_string();
    let (status, members) = nodes.request(1, Method::POST, "/members/join", &join_body).await;
    assert_eq!(status, StatusCode::OK, "{members}");
    for id in 1..=2 {
        nodes.wait_for(id, "/kv/both", |value| *value == 2).await;
        nodes.wait_for(id, "/kv/of/1", |value| *value == 1).await;
        nodes.wait_for(id, "/kv/of/2", |value| *value == 2).await;
    }
    nodes.wait_until_equal(&[1, 2]).await;
    until("the conflict to be logged", async || (1..=2).find(|id| has_conflict(&nodes.log(*id))))
        .await;

    let (status, body) =
        nodes.request(1, Method::POST, "/members/leave", r#"{"id":"node2"}"#).await;
    assert_eq!(status, StatusCode::NO_CONTENT, "{body}");
    for id in 1..=2 {
        nodes.wait_for(id, "/health", |health| health["member_count"] == 1).await;
    }
    nodes.put(1, "apart", &json!(1)).await;
    assert_eq!(nodes.get(2, "/kv/apart").await["code"], "not_ready");
}

#[tokio::test]
#[ignore = "needs faketime"]
async fn older_node_wins_timestamp_tie() {
    let library =
        clock::find_libfaketime().expect("this test needs libfaketime (Debian package faketime)");
    let mut nodes = KvsNodes::new(2);
    let clock = |id: usize| nodes.work_dir.path().join(format!("clock-{id}"));
    let clocks = [clock(1), clock(2)];
    // Each node reads its time from a file, so its clock is frozen until `set_clock` changes that file.
    let set_clock = |id: usize, time: &str| {
        fs::write(&clocks[id - 1], format!("2027-01-01 {time}\n")).unwrap();
    };
    // Node 1 starts second, but is the older node: its clock shows an earlier time when it creates its directory.
    for id in [2, 1] {
        nodes.configure(id, 0, "");
        set_clock(id, &format!("00:00:0{id}"));
        let mut environment = clock::environment(&library, &clocks[id - 1]).to_vec();
        environment.push(("FAKETIME_NO_CACHE", "1".into()));
        nodes.start_with(id, &environment);
        nodes.wait_for(id, "/health", |health| health["mode"] == "normal").await;
    }
    for id in [2, 1] {
        set_clock(id, "00:01:00");
        nodes.put(id, "both", &json!(id)).await;
    }
    let join_body = json!({"id": "node1", "address": nodes.address(1)}).to_string();
    let (status, members) = nodes.request(2, Method::POST, "/members/join", &join_body).await;
    assert_eq!(status, StatusCode::OK, "{members}");
    nodes.wait_until_equal(&[1, 2]).await;
    for id in 1..=2 {
        assert_eq!(nodes.get(id, "/kv/both").await, 1, "at node {id}");
    }
}

#[tokio::test]
async fn missed_deletions_are_repaired_by_anti_entropy() {
    let mut nodes = KvsNodes::start_all(2);
    for number in 0..100 {
        nodes.put(1, &format!("gone/{number}"), &json!(number)).await;
    }
    nodes.wait_until_equal(&[1, 2]).await;
    nodes.kill(2);
    for number in 0..100 {
        nodes.request(1, Method::DELETE, &format!("/kv/gone/{number}"), "").await;
    }
    // A node streams only the writes made since its last start, so the restart forces an anti-entropy scan.
    nodes.kill(1);
    nodes.start(1);
    nodes.put(1, "since", &json!(true)).await;
    nodes.start(2);
    nodes.wait_for(2, "/kv/since", |value| *value == true).await;
    nodes.wait_until_equal(&[1, 2]).await;
    for id in 1..=2 {
        nodes.wait_for(id, "/kv?prefix=gone/", |page| page["items"] == json!([])).await;
    }
}

/// Starts a watch at node `id`, and returns its initial position (the first event ID) and the text received. If
/// `last_event_id` is not empty, the watch resumes from there, and this waits for the first event. If the node refuses
/// the watch, the error is its problem document.
async fn watch(
    nodes: &KvsNodes,
    id: usize,
    last_event_id: &str,
) -> Result<(String, String), Value> {
    let url = format!("http://{}/watch?prefix=", nodes.address(id));
    let request = nodes.http.get(url).header("Last-Event-ID", last_event_id);
    let mut stream = request.send().await.unwrap();
    if stream.status() != StatusCode::OK {
        return Err(stream.json().await.unwrap());
    }
    let mut text = String::new();
    while !text.contains("\n\n") || !last_event_id.is_empty() && !text.contains("data: ") {
        let chunk = stream.chunk().await.unwrap().unwrap();
        text.push_str(&String::from_utf8_lossy(&chunk));
    }
    let position = text.lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned();
    Ok((position, text))
}

/// Returns the revision part of a watch position, which has the form `ORIGIN.REVISION`.
fn revision(position: &str) -> &str {
    position.split_once('.').expect("an origin and a revision").1
}

#[tokio::test]
async fn watch_resumes_only_on_its_own_node() {
    let mut nodes = KvsNodes::start_all(2);
    nodes.put(1, "a", &json!(1)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    let (position, _) = watch(&nodes, 1, "").await.unwrap();
    nodes.put(1, "b", &json!(2)).await;
    nodes.kill(1);
    nodes.start(1);
    nodes.put(1, "c", &json!(3)).await;
    let (resumed_position, text) =
        watch(&nodes, 1, &position).await.expect("the watch resumes after a restart");
    assert!(text.contains(r#"{"key":"b""#) && !text.contains(r#"{"key":"a""#), "{text}");
    assert_eq!(revision(&resumed_position), revision(&position));
    nodes.wait_until_equal(&[1, 2]).await;
    for (id, last_event_id) in [(2, &*position), (1, revision(&position))] {
        let refused = watch(&nodes, id, last_event_id)
            .await
            .expect_err("a position from another node is refused");
        assert_eq!(
            (&refused["status"], &refused["code"]),
            (&json!(410), &json!("revision_trimmed"))
        );
    }
}

#[tokio::test]
async fn missing_config_is_generated_and_typo_is_reported() {
    let nodes = KvsNodes::new(1);
    let run = |file: &str| {
        let mut command = Command::new(nodes.work_dir.path().join("kvs"));
        command.env_clear().current_dir(nodes.work_dir.path()).arg(file);
        command
    };
    // The generated file has the default port of KVS, 8080, which may be in use on this machine.
    let log = File::create(nodes.work_dir.path().join("log-1")).unwrap();
    let mut first = run("new/my.yaml").stderr(log).spawn().unwrap();
    let config_path = nodes.work_dir.path().join("new/my.yaml");
    let text = until("the file", async || {
        fs::read_to_string(&config_path).ok().filter(|text| text.contains("fetch_delay_ms: 50"))
    })
    .await;
    first.kill().and_then(|()| first.wait()).unwrap();
    assert_eq!(text.lines().filter(|line| !line.starts_with('#')).count(), 14, "{text}");

    fs::write(&config_path, text.replace("port: 8080", "prot: 8080")).unwrap();
    let refused = run("new/my.yaml").output().unwrap();
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(2));
    assert!(stderr.contains("unknown setting \"prot\"; did you mean \"port\"?"), "{stderr}");
}

#[tokio::test]
async fn eventual_store_accepts_writes_without_raft_leader() {
    let cluster = Cluster::start(3, &["--eventual"]).await;
    let isolated = &cluster.nodes[0];
    for node in &cluster.nodes {
        until("all members to be known", async || {
            (node.get("/eventual/health").await.json()["member_count"] == 3).then_some(())
        })
        .await;
    }
    let others = || cluster.nodes.iter().skip(1);
    others().for_each(|node| node.signal(Signal::STOP));
    isolated.put("/eventual/kv?key=a", "any bytes").await.assert_ok();
    let shell = run(conuresh(isolated, &["--eventual", "get", "a"])).await;
    assert_eq!(String::from_utf8_lossy(&shell.stdout).trim_end(), "any bytes");
    others().for_each(|node| node.signal(Signal::CONT));
    for node in others() {
        assert_eq!(node.get_until(200, "/eventual/kv/a").await.text(), "any bytes");
    }
    assert_eq!(isolated.get_until(404, "/kv/a").await.code(), "key_not_found");
}
