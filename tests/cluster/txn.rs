//! Transactions in real processes: through followers, from concurrent clients, and through the shell.

use std::io::Write;
use std::process::Stdio;

use conuredb::client::TxnOpResult;
use conuredb::types::{Compare, Condition, Key, Lifetime, Operand, Relation, Txn, TxnOp};
use reqwest::Method;
use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::harness::process::{conuresh, run};

/// The number of concurrent clients, and the number of increments by each.
const CLIENTS: usize = 6;
const INCREMENTS_PER_CLIENT: u64 = 15;

fn key(text: &str) -> Key {
    Key::new(text.as_bytes().to_vec()).unwrap()
}

#[tokio::test]
async fn txn_through_follower_has_one_revision_on_every_node() {
    let cluster = Cluster::start(3, &[]).await;
    let follower = &cluster.nodes[cluster.follower().await];
    follower.put("/kv/a", "1").await.assert_ok();
    follower.put("/kv/tmp/1", "x").await.assert_ok();
    let body = json!({
        "compare": [{ "key": "a", "value": "1" }],
        "success": [
            { "op": "put", "key": "a", "value": "2" },
            { "op": "put", "key": "b", "value_base64": "AP8=" },
            { "op": "delete", "prefix": "tmp/" },
            { "op": "range", "prefix": "", "keys_only": true },
        ],
        "failure": [{ "op": "get", "key": "a" }],
    });
    let headers = [("idempotency-key", "tester:1")];
    let post = async |node: usize| {
        let node = &cluster.nodes[node];
        let reply = node.request(Method::POST, "/txn", &headers, body.to_string()).await;
        let reply = reply.unwrap();
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.json()
    };
    let first = post(cluster.follower().await).await;
    assert_eq!((&first["succeeded"], &first["revision"]), (&json!(true), &json!(4)));
    assert_eq!(first["results"][2]["deleted"], 1);
    assert_eq!(first["results"][3]["items"][1]["key"], "b");
    for node in 0..3 {
        assert_eq!(post(node).await, first, "a retry gets the first outcome, from any node");
    }
    for node in &cluster.nodes {
        assert_eq!(node.get("/kv/b").await.body, b"\x00\xff");
        assert_eq!(node.get("/kv/a?revision=2").await.text(), "1");
        let history = node.get("/kv?key=tmp/1&history=true").await.json();
        let newest = &history["items"][0];
        assert!(newest["kind"] == "delete" && newest["revision"] == 4, "{history}");
    }
    let value = Operand::Value(b"\x00\xff"[..].into());
    let compare = vec![Compare { key: key("b"), is: Relation::Equal, to: value }];
    let get = vec![TxnOp::Get { key: key("b") }];
    let txn = Txn::new(compare, get, vec![]).unwrap();
    let result = cluster.client(0).txn(&txn).await.unwrap();
    assert_eq!(
        (result.succeeded, result.revision),
        (true, 4),
        "a read-only transaction must not increment the revision"
    );
    let [TxnOpResult::Get { item: Some(item), .. }] = &result.results[..] else {
        panic!("{result:?}")
    };
    assert_eq!(item.value.as_deref(), Some(&b"\x00\xff"[..]));
}

/// Compare-and-swap loses no increment, whichever node each client uses.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn concurrent_cas_loses_no_increment() {
    let cluster = Cluster::start(3, &[]).await;
    cluster.client(0).put(b"count", "0", Condition::None).await.unwrap();
    let count = async |client: conuredb::client::Client| {
        let mut value = 0_u64;
        for _ in 0..INCREMENTS_PER_CLIENT {
            loop {
                let compare = Compare {
                    key: key("count"),
                    is: Relation::Equal,
                    to: Operand::Value(value.to_string().into()),
                };
                let next = (value + 1).to_string().into();
                let put = vec![TxnOp::Put {
                    key: key("count"),
                    value: next,
                    lifetime: Lifetime::Unbounded,
                }];
                let get = vec![TxnOp::Get { key: key("count") }];
                let txn = Txn::new(vec![compare], put, get).unwrap();
                let result = client.txn(&txn).await.unwrap();
                if result.succeeded {
                    value += 1;
                    break;
                }
                let [TxnOpResult::Get { item: Some(item), .. }] = &result.results[..] else {
                    panic!("{result:?}")
                };
                let text = String::from_utf8(item.value.clone().unwrap().into());
                let text = text.expect("the counter should be UTF-8");
                value = text.parse().expect("the counter should be a number");
            }
        }
    };
    let counters = (0..CLIENTS).map(|n| count(cluster.client(n % 3)));
    futures_util::future::join_all(counters).await;
    for node in &cluster.nodes {
        let total = CLIENTS as u64 * INCREMENTS_PER_CLIENT;
        assert_eq!(node.get("/kv/count").await.text(), total.to_string());
    }
}

#[tokio::test]
async fn shell_accepts_multiline_txn() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let lines = "put a 1\ntxn\n  if a value = 1\n  if b absent\n  then put b \"two words\"\n  then get a\n  \
                 then delete none\n  else get b\ncommit\nget b\ncas a 1 2\ncas a 1 3\n";
    let mut script = tempfile::tempfile().unwrap();
    script.write_all(lines.as_bytes()).expect("the script is written");
    std::io::Seek::rewind(&mut script).expect("the script is rewound");
    let mut command = conuresh(node, &[]);
    command.stdin(Stdio::from(script));
    let output = run(command).await;
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "OK revision 2\nOK then, revision 3\nput b, version 1\na\t1\ndeleted 0\ntwo words\nOK revision 4\n"
    );
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "error: line 12: comparison failed: the current value of a is 2\n\
         hint: retry `cas` with the current value, or overwrite it with `put`\n"
    );
    assert_eq!(output.status.code(), Some(5));
    let one_line = ["txn", "if", "a", "version", ">", "5", "then", "get", "b", "else", "get", "a"];
    let output = run(conuresh(node, &one_line)).await;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "OK else, revision 4\na\t2\n");
    assert_eq!(run(conuresh(node, &["cas", "none", "1", "2"])).await.status.code(), Some(4));
}
