//! `top --by` names the source of a load, whichever member and API serve it.

use std::process::Output;

use conuredb::client::Top;
use serde_json::{Value, json};

use crate::harness::process::{Node, conuresh_at, new_process, run, until};

const PASSWORD: &str = "correct horse";

async fn start_node(name: &str, flags: &[&str]) -> Node {
    let flags = [flags, &["--cluster-secret=open sesame"]].concat();
    Node::start_process(new_process(name, &flags).with_etcd().unwrap()).await
}

fn etcd_url(node: &Node) -> String {
    format!("http://{}", node.etcd_addr().unwrap())
}

async fn top_as(user: &str, url: &str, options: &str) -> Output {
    let line = format!("top --once --every 200ms {options}");
    let mut command = conuresh_at(url, &Vec::from_iter(line.split(' ')));
    command.env("CONURE_USER", user).env("CONURE_PASSWORD", PASSWORD);
    run(command).await
}

/// Waits for a sample of all members in which the requests under `name` have at least `bytes` each.
async fn wait_for_entry(url: &str, by: &str, name: &str, bytes: u64) {
    until(&format!("`top --by {by}` at {url} to list {name}"), async || {
        let output = top_as("ada", url, &format!("--by {by} -o json")).await;
        let top: Top = serde_json::from_slice(&output.stdout).ok()?;
        let entry = top.entries.iter().find(|entry| entry.name == name)?;
        let is_complete = entry.bytes >= entry.requests * bytes && entry.time_us > 0;
        (is_complete && top.missing.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn admin_sees_the_load_of_both_apis_on_other_members() {
    let first = &start_node("node1", &[]).await;
    let flags = ["--bootstrap=false", &format!("--seeds={}", first.url())];
    let (second, third) =
        (&start_node("node2", &flags).await, &mut start_node("node3", &flags).await);
    first.wait_for_voters(3).await;
    let http = conure_harness::http().build().unwrap();
    let post = async |url: String, user: &str, body: Value| {
        let request = http.post(url).basic_auth(user, Some(PASSWORD)).body(body.to_string());
        request.send().await.ok()?.error_for_status().ok()?.bytes().await.ok()
    };
    for change in [
        json!({ "set_user": { "name": "ada", "roles": ["admin"], "password": PASSWORD } }),
        json!({ "set_role": { "name": "app", "write": [""], "monitor": true, "operate": true } }),
        json!({ "set_user": { "name": "bob", "roles": ["app"], "password": PASSWORD } }),
    ] {
        let url = format!("{}/access", first.url());
        until("a change of access", async || post(url.clone(), "ada", change.clone()).await).await;
    }
    let load = async {
        let value = "QUFB".repeat(250);
        loop {
            let txn = json!({ "success": [{ "op": "put", "key": "http/\u{1b}", "value": value }] });
            post(format!("{}/txn", second.url()), "bob", txn).await;
            // The key is `etcd:k`.
            let put = json!({ "key": "ZXRjZDpr", "value": value });
            post(format!("{}/v3/kv/put", etcd_url(third)), "bob", put).await;
        }
    };
    let checks = async {
        for url in [first.url(), etcd_url(first)] {
            wait_for_entry(&url, "user", "bob", 750).await;
            wait_for_entry(&url, "prefix", "etcd:", 750).await;
            wait_for_entry(&url, "key", r"http/\x1b", 1_000).await;
            wait_for_entry(&url, "client", "127.0.0.1", 0).await;
            let refused = top_as("bob", &url, "--by key").await;
            let names_admin = String::from_utf8_lossy(&refused.stderr).contains("admin");
            assert!(refused.status.code() == Some(1) && names_admin, "{refused:?}");
        }
    };
    tokio::select! {
        () = checks => {}
        () = load => {}
    }
    third.kill();
    until("the stopped member to be named", async || {
        let output = top_as("ada", &etcd_url(first), "--by user").await;
        String::from_utf8_lossy(&output.stderr).contains("node3 is not included").then_some(())
    })
    .await;
}
