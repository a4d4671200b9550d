//! The commands of KVS, as its users type them.

mod directories;
mod nodes;
mod observed;
mod requests;

use std::fs::{self, File};
use std::process::Command;

use conure_harness::clock;
use reqwest::{Method, StatusCode};
use rustix::process::Signal;
use serde_json::{Value, json};

use self::nodes::Nodes;
use crate::cluster::Cluster;
use crate::harness::{conuresh, run, until};

/// Whether a log tells of two versions of the key whose writers knew nothing of each other.
fn has_conflict(log: &str) -> bool {
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.into_iter().any(|line| {
        line["message"] == "conflict" && line["key"] == "both" && line["won"] != line["lost"]
    })
}

#[tokio::test]
async fn the_example_files_started_in_any_order_make_one_store() {
    let mut nodes = Nodes::new(3);
    (1..=3).for_each(|id| nodes.configure(id, id - 1, ""));
    [3, 1, 2].into_iter().for_each(|id| nodes.start(id));
    for id in 1..=3 {
        let expected = json!({"status": "ok", "mode": "normal", "member_count": 3, "node_id": format!("node{id}")});
        nodes.wait_for(id, "/health", |health| *health == expected).await;
    }
    let members = nodes.get(3, "/members/").await;
    let listed = members.as_array().expect("a list");
    assert_eq!(
        listed.iter().map(|member| &member["id"]).collect::<Vec<_>>(),
        ["node1", "node2", "node3"]
    );
    assert_eq!(listed[0]["address"], nodes.address(1));

    let document = nodes.get(3, "/openapi.json").await;
    let paths = document["paths"].as_object().expect("paths");
    assert!(paths.contains_key("/members/") && !paths.contains_key("/txn"), "{document}");
    let of_members = paths.iter().filter(|(_, item)| item["get"]["tags"] == json!(["members"]));
    for (path, _) in of_members {
        assert_eq!(nodes.ask(3, Method::GET, path, "").await.0, StatusCode::OK, "{path}");
    }

    let value = r#"{"name":"John Doe","age":30,"email":"john@example.com"}"#;
    let (status, told) = nodes.ask(1, Method::PUT, "/kv/users/john/profile", value).await;
    let told: Value = serde_json::from_str(&told).expect("JSON");
    assert_eq!(status, StatusCode::OK, "{told}");
    assert!(told["timestamp"].as_u64().is_some_and(|ms| ms > 1_700_000_000_000), "{told}");
    let is_first = |uuid: &str| uuid.starts_with("00000000-0002-");
    assert!(told["uuid"].as_str().is_some_and(is_first), "the revision is in front: {told}");
    for id in 1..=3 {
        let path =
            format!("/kv/users/john/profile?after={}", told["uuid"].as_str().expect("a uuid"));
        assert_eq!(nodes.ask(id, Method::GET, &path, "").await, (StatusCode::OK, value.into()));
    }
    let deleted = nodes.ask(2, Method::DELETE, "/kv/users/john/profile", "").await;
    assert_eq!(deleted, (StatusCode::NO_CONTENT, String::new()));
    nodes.wait_for(3, "/kv/users/john/profile", |problem| problem["status"] == 404).await;
    nodes.wait_until_equal(&[1, 2, 3]).await;

    nodes.signal(3, Signal::TERM);
    let ended = until("the process to end", async || {
        nodes.running[2].as_mut().expect("it ran").try_wait().expect("asked")
    });
    assert!(ended.await.success());
}

#[tokio::test]
async fn a_node_takes_writes_alone_and_all_agree_when_it_is_back() {
    let mut nodes = Nodes::started(3);
    nodes.put(3, "old", &json!(1)).await;
    for id in 1..=3 {
        nodes.wait_for(id, "/kv/old", |value| *value == 1).await;
    }
    nodes.signal(1, Signal::STOP);
    nodes.signal(2, Signal::STOP);
    let alone = nodes.put(3, "alone", &json!({"by": 3})).await;
    nodes.ask(3, Method::DELETE, "/kv/old", "").await;
    nodes.kill(3);
    nodes.signal(1, Signal::CONT);
    nodes.signal(2, Signal::CONT);
    nodes.put(1, "meanwhile", &json!(true)).await;
    nodes.start(3);
    for id in 1..=3 {
        nodes.wait_for(id, "/kv/alone", |value| value["by"] == 3).await;
        nodes.wait_for(id, "/kv/old", |problem| problem["status"] == 404).await;
        nodes.wait_for(id, "/kv/meanwhile", |value| *value == true).await;
        let path = format!("/kv/alone?after={alone}");
        assert_eq!(nodes.ask(id, Method::GET, &path, "").await.0, StatusCode::OK);
    }
    nodes.wait_until_equal(&[1, 2, 3]).await;
}

#[tokio::test]
async fn data_travel_both_ways_while_the_secret_is_being_replaced() {
    let secret = |text: &str| ("CONURE_CLUSTER_SECRET", text.to_owned());
    let former = ("CONURE_FORMER_CLUSTER_SECRET", "the old one".to_owned());
    let mut nodes = Nodes::new(2);
    (1..=2).for_each(|id| nodes.configure(id, id - 1, ""));
    nodes.start_with(1, &[secret("the new one"), former]);
    nodes.start_with(2, &[secret("the old one")]);
    for (from, to) in [(1, 2), (2, 1)] {
        nodes.put(from, "k", &json!(from)).await;
        nodes.wait_for(to, "/kv/k", |value| *value == from).await;
    }
}

#[tokio::test]
async fn two_stores_that_ran_apart_merge_and_tell_of_the_conflict() {
    let mut nodes = Nodes::new(2);
    (1..=2).for_each(|id| nodes.configure(id, 0, ""));
    (1..=2).for_each(|id| nodes.start(id));
    for id in 1..=2 {
        nodes.put(id, "both", &json!(id)).await;
        nodes.put(id, &format!("of/{id}"), &json!(id)).await;
    }
    let joined = json!({"id": "node2", "address": nodes.address(2)}).to_string();
    let (status, members) = nodes.ask(1, Method::POST, "/members/join", &joined).await;
    assert_eq!(status, StatusCode::OK, "{members}");
    for id in 1..=2 {
        nodes.wait_for(id, "/kv/both", |value| *value == 2).await;
        nodes.wait_for(id, "/kv/of/1", |value| *value == 1).await;
        nodes.wait_for(id, "/kv/of/2", |value| *value == 2).await;
    }
    nodes.wait_until_equal(&[1, 2]).await;
    assert!((1..=2).any(|id| has_conflict(&nodes.log(id))));

    let (status, told) = nodes.ask(1, Method::POST, "/members/leave", r#"{"id":"node2"}"#).await;
    assert_eq!(status, StatusCode::NO_CONTENT, "{told}");
    for id in 1..=2 {
        nodes.wait_for(id, "/health", |health| health["member_count"] == 1).await;
    }
    nodes.put(1, "apart", &json!(1)).await;
    assert_eq!(nodes.get(2, "/kv/apart").await["status"], 404);
}

/// Needs libfaketime (Debian package faketime), as the tests of `clocks` do.
#[tokio::test]
async fn of_two_writes_at_the_same_time_that_of_the_older_node_stays() {
    let library = clock::library().expect("this test needs libfaketime (Debian package faketime)");
    let mut nodes = Nodes::new(2);
    let clock = |id: usize| nodes.home.path().join(format!("clock-{id}"));
    let clocks = [clock(1), clock(2)];
    // Clocks that stand still.
    let set = |id: usize, time: &str| {
        fs::write(&clocks[id - 1], format!("2027-01-01 {time}\n")).expect("a file");
    };
    for id in [2, 1] {
        nodes.configure(id, 0, "");
        set(id, &format!("00:00:0{id}"));
        let mut environment = clock::environment(&library, &clocks[id - 1]).to_vec();
        environment.push(("FAKETIME_NO_CACHE", "1".into()));
        nodes.start_with(id, &environment);
        nodes.wait_for(id, "/health", |health| health["mode"] == "normal").await;
    }
    for id in [2, 1] {
        set(id, "00:01:00");
        nodes.put(id, "both", &json!(id)).await;
    }
    let joined = json!({"id": "node1", "address": nodes.address(1)}).to_string();
    let (status, members) = nodes.ask(2, Method::POST, "/members/join", &joined).await;
    assert_eq!(status, StatusCode::OK, "{members}");
    nodes.wait_until_equal(&[1, 2]).await;
    for id in 1..=2 {
        assert_eq!(nodes.get(id, "/kv/both").await, 1, "at node {id}");
    }
}

#[tokio::test]
async fn what_was_deleted_while_a_node_was_away_stays_deleted_when_only_a_walk_tells_it() {
    let mut nodes = Nodes::started(2);
    for number in 0..100 {
        nodes.put(1, &format!("gone/{number}"), &json!(number)).await;
    }
    nodes.wait_until_equal(&[1, 2]).await;
    nodes.kill(2);
    for number in 0..100 {
        nodes.ask(1, Method::DELETE, &format!("/kv/gone/{number}"), "").await;
    }
    // A node lists what its present life wrote, and streams no more than that.
    nodes.kill(1);
    nodes.start(1);
    nodes.put(1, "since", &json!(true)).await;
    nodes.start(2);
    nodes.wait_for(2, "/kv/since", |value| *value == true).await;
    nodes.wait_until_equal(&[1, 2]).await;
    for id in 1..=2 {
        assert_eq!(nodes.get(id, "/kv?prefix=gone/").await["items"], json!([]), "at node {id}");
    }
}

/// The position that a watch begins with, and what it says first after that, if it says it at once.
async fn watch(nodes: &Nodes, id: usize, last: &str) -> Result<(String, String), Value> {
    let url = format!("http://{}/watch?prefix=", nodes.address(id));
    let request = nodes.http.get(url).header("Last-Event-ID", last);
    let mut stream = request.send().await.expect("an answer");
    if stream.status() != StatusCode::OK {
        return Err(stream.json().await.expect("a problem"));
    }
    let mut told = String::new();
    while !told.contains("\n\n") || !last.is_empty() && !told.contains("data: ") {
        let chunk = stream.chunk().await.expect("it goes on").expect("it goes on");
        told.push_str(&String::from_utf8_lossy(&chunk));
    }
    let at = told.lines().find_map(|line| line.strip_prefix("id: ")).expect("an id").to_owned();
    Ok((at, told))
}

/// What a position says beside whose it is.
fn revision(at: &str) -> &str {
    at.split_once('.').expect("a life and a revision").1
}

#[tokio::test]
async fn a_watch_goes_on_at_its_node_and_at_no_other() {
    let mut nodes = Nodes::started(2);
    nodes.put(1, "a", &json!(1)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    let (at, _) = watch(&nodes, 1, "").await.expect("a stream");
    nodes.put(1, "b", &json!(2)).await;
    nodes.kill(1);
    nodes.start(1);
    nodes.put(1, "c", &json!(3)).await;
    let (again, told) = watch(&nodes, 1, &at).await.expect("it goes on after a restart");
    assert!(told.contains(r#"{"key":"b""#) && !told.contains(r#"{"key":"a""#), "{told}");
    assert_eq!(revision(&again), revision(&at));
    nodes.wait_until_equal(&[1, 2]).await;
    for (id, last) in [(2, &*at), (1, revision(&at))] {
        let refused = watch(&nodes, id, last).await.expect_err("a position of no such node");
        assert_eq!(
            (&refused["status"], &refused["code"]),
            (&json!(410), &json!("revision_trimmed"))
        );
    }
}

#[tokio::test]
async fn a_file_that_is_not_there_is_written_and_a_mistake_in_it_named() {
    let nodes = Nodes::new(1);
    let run = |file: &str| {
        let mut command = Command::new(nodes.home.path().join("kvs"));
        command.env_clear().current_dir(nodes.home.path()).arg(file);
        command
    };
    // Its port is that of the original, and may be in use here.
    let log = File::create(nodes.home.path().join("log-1")).expect("a log");
    let mut first = run("new/my.yaml").stderr(log).spawn().expect("a process");
    let written = nodes.home.path().join("new/my.yaml");
    let text = until("the file", async || {
        fs::read_to_string(&written).ok().filter(|text| text.contains("fetch_delay_ms: 50"))
    })
    .await;
    first.kill().and_then(|()| first.wait()).expect("it ends");
    assert_eq!(text.lines().filter(|line| !line.starts_with('#')).count(), 14, "{text}");

    fs::write(&written, text.replace("port: 8080", "prot: 8080")).expect("a file");
    let refused = run("new/my.yaml").output().expect("a process");
    let told = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(2));
    assert!(told.contains("there is no setting \"prot\"; did you mean \"port\"?"), "{told}");
}

#[tokio::test]
async fn beside_a_cluster_writes_go_on_without_a_leader() {
    let cluster = Cluster::start(3, &["--eventual"]).await;
    let alone = &cluster.nodes[0];
    for node in &cluster.nodes {
        until("all members to be known", async || {
            (node.get("/eventual/health").await.json()["member_count"] == 3).then_some(())
        })
        .await;
    }
    let others = || cluster.nodes.iter().skip(1);
    others().for_each(|node| node.signal(Signal::STOP));
    alone.put("/eventual/kv?key=a", "any bytes").await.is_ok();
    let shell = run(conuresh(alone, &["--eventual", "get", "a"])).await;
    assert_eq!(String::from_utf8_lossy(&shell.stdout).trim_end(), "any bytes");
    others().for_each(|node| node.signal(Signal::CONT));
    for node in others() {
        assert_eq!(node.get_until(200, "/eventual/kv/a").await.text(), "any bytes");
    }
    assert_eq!(alone.get_until(404, "/kv/a").await.code(), "key_not_found");
}
