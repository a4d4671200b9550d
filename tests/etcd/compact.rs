//! History compaction, and the hashes that show whether nodes have the same records.

use conure_harness::{DEFAULT_TIMEOUT, RELAXED_TIMEOUTS, until};
use conuredb::api::access::Role;
use conuredb::client::{Keys, ReadOptions, Watch};
use conuredb::etcd::proto::*;
use serde_json::json;
use tonic::{Code, Status};

use crate::etcd::client::{Client, code_and_message, get, put, revision};
use crate::etcd::etcdctl::Etcdctl;
use crate::etcd::json::Gateway;
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::server::Server;
use crate::etcd::test_users::Admin;

async fn compact(client: &mut Client, revision: i64) -> Result<CompactionResponse, Status> {
    let request = CompactionRequest { revision, physical: false };
    client.unary("/etcdserverpb.KV/Compact", request).await
}

pub async fn hash_kv(client: &mut Client, revision: i64) -> Result<HashKvResponse, Status> {
    client.unary("/etcdserverpb.Maintenance/HashKV", HashKvRequest { revision }).await
}

async fn hash_all(client: &mut Client) -> Result<HashResponse, Status> {
    client.unary("/etcdserverpb.Maintenance/Hash", HashRequest {}).await
}

fn out_of_range(reason: &str) -> (Code, String) {
    (Code::OutOfRange, format!("etcdserver: mvcc: required revision {reason}"))
}

#[tokio::test]
async fn compaction_discards_earlier_revisions_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut revisions = Vec::new();
    for value in ["1", "2", "3"] {
        revisions.push(revision(&client.put(put("c/a", value)).await.header));
    }
    let [first, second, last] = revisions[..] else { panic!("{revisions:?}") };
    let (compacted_error, future_error) =
        (out_of_range("has been compacted"), out_of_range("is a future revision"));
    assert_eq!(code_and_message(compact(&mut client, last + 1).await), future_error);
    let compacted = compact(&mut client, second).await.unwrap();
    assert_eq!(revision(&compacted.header), last, "the header has the current revision");
    for again in [second, first, 0, -1] {
        assert_eq!(code_and_message(compact(&mut client, again).await), compacted_error);
    }
    let get_at = |revision| RangeRequest { revision, ..get("c/a") };
    assert_eq!(code_and_message(client.try_range(get_at(first)).await), compacted_error);
    assert_eq!(client.range(get_at(second)).await.kvs[0].value, "2");
    assert_eq!(client.range(get_at(last)).await.kvs[0].value, "3");

    let physical = CompactionRequest { revision: last, physical: true };
    let _: CompactionResponse = client
        .unary("/etcdserverpb.KV/Compact", physical)
        .await
        .expect("a response after the compaction");
    assert_eq!(code_and_message(client.try_range(get_at(second)).await), compacted_error);
    assert_eq!(client.range(get_at(last)).await.kvs[0].value, "3");
}

#[tokio::test]
async fn hash_kv_depends_on_revision_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let first_revision = revision(&client.put(put("h/a", "1")).await.header);
    let before = hash_kv(&mut client, 0).await.unwrap();
    assert_ne!(before.hash, 0);
    assert_eq!(revision(&before.header), first_revision);
    assert_eq!(hash_kv(&mut client, 0).await.unwrap().hash, before.hash);
    let last = revision(&client.put(put("h/a", "1")).await.header);
    let now = hash_kv(&mut client, 0).await.unwrap();
    assert_ne!(now.hash, before.hash, "a new revision of the key must change the hash");
    assert_eq!(hash_kv(&mut client, first_revision).await.unwrap().hash, before.hash);

    compact(&mut client, last).await.unwrap();
    assert_eq!(hash_kv(&mut client, 0).await.unwrap().compact_revision, last);
    let refused = code_and_message(hash_kv(&mut client, first_revision).await);
    assert_eq!(refused, out_of_range("has been compacted"));
    let refused = code_and_message(hash_kv(&mut client, last + 1).await);
    assert_eq!(refused, out_of_range("is a future revision"));
}

#[tokio::test]
async fn full_hash_covers_keys_and_leases() {
    let node = start_node("node1", &[]).await;
    let (mut client, json) = (grpc_client(&node).await, Gateway::new(&node.etcd_addr().unwrap()));
    let last = revision(&client.put(put("h", "1")).await.header);
    let mut seen = Vec::new();
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    for change in ["none", "a key", "a lease"] {
        match change {
            "a key" => drop(client.put(put("h", "1")).await),
            "a lease" => {
                let path = "/etcdserverpb.Lease/LeaseGrant";
                let _: LeaseGrantResponse = client.unary(path, grant.clone()).await.unwrap();
            }
            _ => {}
        }
        let response = hash_all(&mut client).await.unwrap();
        assert!(revision(&response.header) >= last && response.hash != 0, "{response:?}");
        assert!(!seen.contains(&response.hash), "{change} must change the hash");
        assert_eq!(hash_all(&mut client).await.unwrap().hash, response.hash);
        let gateway_response = json.post_json("/v3/maintenance/hash", json!({})).await;
        assert_eq!(gateway_response["hash"], response.hash);
        seen.push(response.hash);
    }
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn compaction_commands_print_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    let mut client = server.client().await;
    client.put(put("foo", "bar")).await;
    let last = revision(&client.put(put("foo", "baz")).await.header);
    let compacted_error = "etcdserver: mvcc: required revision has been compacted";
    ctl.assert_output(&format!("compaction {last}"), &format!("compacted revision {last}\n")).await;
    ctl.assert_fails(&format!("compaction {last}"), compacted_error).await;
    ctl.assert_fails(&format!("get foo --rev={}", last - 1), compacted_error).await;
    ctl.assert_output(&format!("get foo --rev={last}"), "foo\nbaz\n").await;
    client.put(put("foo", "new")).await;
    let physical = format!("compaction {} --physical", last + 1);
    ctl.assert_output(&physical, &format!("compacted revision {}\n", last + 1)).await;
    let hash = hash_kv(&mut client, 0).await.unwrap().hash;
    ctl.assert_output("endpoint hashkv", &format!("{}, {hash}\n", ctl.endpoint)).await;
}

/// Every node compacts the same history at the same log entry, and remembers the compaction after a restart.
#[tokio::test]
async fn all_nodes_have_same_history_and_hash() {
    let first = start_node("node1", &[]).await;
    let seeds = format!("--seeds={}", first.url());
    let mut nodes = vec![first];
    for name in ["node2", "node3"] {
        nodes.push(start_node(name, &["--bootstrap=false", &seeds]).await);
    }
    let mut last = 0;
    for node in &nodes {
        let mut client = grpc_client(node).await;
        let written = until("the node to join", DEFAULT_TIMEOUT, async || {
            client.try_put(put("a", "v")).await.ok()
        });
        last = revision(&written.await.unwrap().header);
        assert!(client.get("a").await.unwrap().mod_revision >= last);
    }
    let mut client = grpc_client(&nodes[2]).await;
    // The hash covers the node's applied state, which may lag briefly.
    let hash =
        until("a hash", DEFAULT_TIMEOUT, async || hash_kv(&mut client, last).await.ok()).await;
    assert_eq!(hash.unwrap().compact_revision, -1);
    compact(&mut client, last).await.unwrap();

    for is_restarted in [false, true] {
        let mut hashes = Vec::new();
        for node in &nodes {
            let mut client = grpc_client(node).await;
            let hash = until("the compaction to be applied", DEFAULT_TIMEOUT, async || {
                let hash = hash_kv(&mut client, last).await.ok()?;
                (hash.compact_revision == last).then_some(hash.hash)
            });
            hashes.push(hash.await.unwrap());
            let before = ReadOptions { revision: Some(last as u64 - 1), ..ReadOptions::default() };
            let refused =
                http_client(node).get(b"a", before).await.expect_err("the revision is compacted");
            assert!(refused.to_string().contains("revision_trimmed"), "{refused}");
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
        let mut all = Vec::new();
        for node in &nodes {
            all.push(hash_all(&mut grpc_client(node).await).await.unwrap().hash);
        }
        assert!(all.iter().all(|hash| *hash == all[0]), "{all:?}");
        if !is_restarted {
            for node in &mut nodes {
                node.kill().expect("the node is running");
                node.set_flags(RELAXED_TIMEOUTS);
            }
            for node in &mut nodes {
                node.spawn().unwrap();
            }
            for node in &mut nodes {
                node.wait_until_up().await.unwrap_or_else(|error| panic!("{error}"));
            }
        }
    }
}

#[tokio::test]
async fn watch_misses_nothing_under_immediate_compaction() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let mut watcher = http_client(&node).watch(Watch::new(Keys::Prefix("w".into())));
    watcher.begin().await.unwrap();
    for _ in 0..50 {
        let written = revision(&client.put(put("w", "v")).await.header);
        compact(&mut client, written).await.unwrap();
        let event = watcher.next().await.unwrap().unwrap();
        assert_eq!(event.item.mod_revision as i64, written);
    }
}

#[tokio::test]
async fn compact_and_hash_require_operate_permission() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    let keys = vec![String::new()];
    ada.set_role("operator", Role { operate: true, ..Role::default() }).await;
    ada.set_role("writer", Role { read: keys.clone(), write: keys, ..Role::default() }).await;
    let mut client = grpc_client(&node).await;
    let forbidden = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    client.metadata = vec![("token", ada.add_user("writer", &["writer"]).await)];
    let last = revision(&client.put(put("a", "1")).await.header);
    assert_eq!(code_and_message(compact(&mut client, last).await), forbidden);
    assert_eq!(code_and_message(hash_kv(&mut client, 0).await), forbidden);
    assert_eq!(code_and_message(hash_all(&mut client).await), forbidden);

    client.metadata = vec![("token", ada.add_user("operator", &["operator"]).await)];
    compact(&mut client, last).await.unwrap();
    assert_ne!(hash_kv(&mut client, 0).await.unwrap().hash, 0);
    assert_eq!(code_and_message(client.try_range(get("a")).await), forbidden);
}
