//! KVS nodes of a released version are replaced one at a time while clients write to all of them.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::compatibility::rolling::previous_release;
use crate::harness::kvs::KvsNodes;
use crate::harness::process::until;

const NEW_PROGRAM: &str = env!("CARGO_BIN_EXE_conure-db");

/// The number of acknowledged writes of each client between two steps of the upgrade.
const WRITES_PER_STEP: usize = 20;

/// Starts a node of `program` and waits until it accepts writes.
async fn start(nodes: &mut KvsNodes, id: usize, program: &Path) {
    nodes.set_program(program);
    nodes.start(id);
    nodes.wait_for(id, "/health", |health| health["mode"] == "normal").await;
}

async fn join(nodes: &KvsNodes, receiver: usize, other: usize) {
    let member = json!({"id": format!("node{other}"), "address": nodes.address(other)});
    let (status, body) =
        nodes.request(receiver, Method::POST, "/members/join", &member.to_string()).await;
    assert_eq!(status, StatusCode::OK, "{body}");
}

/// Asserts that a write at each of these nodes reaches all of them.
async fn assert_replicates(nodes: &KvsNodes, ids: &[usize], step: &str) {
    for from in ids {
        nodes.put(*from, &format!("{step}/{from}"), &json!(from)).await;
    }
    for (from, to) in ids.iter().flat_map(|from| ids.iter().map(move |to| (from, to))) {
        nodes.wait_for(*to, &format!("/kv/{step}/{from}"), |value| value == from).await;
    }
}

async fn store_id(nodes: &KvsNodes, id: usize) -> Value {
    nodes.get(id, "/status").await["cluster_id"].clone()
}

async fn wait_for_common_store_id(nodes: &KvsNodes, ids: &[usize]) {
    until("one store ID", async || {
        let all = join_all(ids.iter().map(|id| store_id(nodes, *id))).await;
        let all_equal = all.iter().all(|id| *id == all[0]);
        (all_equal && all[0].as_str().is_some_and(|id| !id.is_empty())).then_some(())
    })
    .await;
}

/// Writes new keys to one node until the future is dropped, and records the paths of the acknowledged writes.
async fn write_forever(http: reqwest::Client, address: String, written: &RefCell<Vec<String>>) {
    for number in 0..u64::MAX {
        let path = format!("/kv/load/{}/{number}", address.replace(':', "-"));
        let reply = http.put(format!("http://{address}{path}")).body("true").send().await;
        if reply.is_ok_and(|reply| reply.status() == StatusCode::OK) {
            written.borrow_mut().push(path);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
#[ignore = "needs conure-db 0.8.0"]
async fn rolling_upgrade_from_0_8_keeps_replicating() {
    let old_program = &previous_release();
    let (mut nodes, ids) = (KvsNodes::new(3), [1, 2, 3]);
    // Without seeds, nothing but their member lists ties the upgraded nodes together.
    for id in ids {
        nodes.configure(id, 0, "");
        start(&mut nodes, id, old_program).await;
    }
    join(&nodes, 1, 2).await;
    join(&nodes, 1, 3).await;

    let written = ids.map(|_| RefCell::new(Vec::new()));
    let client = |id: usize| write_forever(nodes.http.clone(), nodes.address(id), &written[id - 1]);
    let load = join_all(ids.map(client));
    let upgrade = async {
        assert_replicates(&nodes, &ids, "before").await;
        for id in [2, 1, 3] {
            nodes.kill(id);
            start(&mut nodes, id, Path::new(NEW_PROGRAM)).await;
            let before = written.each_ref().map(|it| it.borrow().len());
            assert_replicates(&nodes, &ids, &format!("after{id}")).await;
            let verdict = if id == 3 { "Healthy: 3 of 3" } else { "Degraded: 3 of 3" };
            nodes
                .wait_for(2, "/cluster/health", |it| it["summary"].to_string().contains(verdict))
                .await;
            until("more writes", async || {
                let mut counts = written.iter().zip(before);
                counts.all(|(it, len)| it.borrow().len() >= len + WRITES_PER_STEP).then_some(())
            })
            .await;
        }
    };
    tokio::select! {
        () = upgrade => {}
        _ = load => unreachable!("the clients never stop"),
    }

    wait_for_common_store_id(&nodes, &ids).await;
    nodes.wait_until_equal(&ids).await;
    for path in written.into_iter().flat_map(RefCell::into_inner) {
        assert_eq!(nodes.get(1, &path).await, true, "{path}");
    }
    for id in ids {
        assert!(!nodes.log(id).contains("refused node"), "{}", nodes.log(id));
    }
}
