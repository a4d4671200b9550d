//! The end of the past, and the number by which one sees that nodes have the same records.

use conure_harness::{PATIENCE, until};
use conuredb::api::access::Role;
use conuredb::client::{Keys, ReadOptions, Watch};
use conuredb::etcd::proto::*;
use serde_json::json;
use tonic::{Code, Status};

use crate::client::{Client, get, put, revision, told};
use crate::etcdctl::Etcdctl;
use crate::json::Gateway;
use crate::node::{client_of, http, started};
use crate::people::Ada;
use crate::server::Server;

async fn compact(client: &mut Client, revision: i64) -> Result<CompactionResponse, Status> {
    let request = CompactionRequest { revision, physical: false };
    client.ask("/etcdserverpb.KV/Compact", request).await
}

async fn hash_kv(client: &mut Client, revision: i64) -> Result<HashKvResponse, Status> {
    client.ask("/etcdserverpb.Maintenance/HashKV", HashKvRequest { revision }).await
}

async fn hash_all(client: &mut Client) -> Result<HashResponse, Status> {
    client.ask("/etcdserverpb.Maintenance/Hash", HashRequest {}).await
}

fn out_of_range(why: &str) -> (Code, String) {
    (Code::OutOfRange, format!("etcdserver: mvcc: required revision {why}"))
}

#[tokio::test]
async fn the_past_begins_where_it_was_compacted_to_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut revisions = Vec::new();
    for value in ["1", "2", "3"] {
        revisions.push(revision(&client.put(put("c/a", value)).await.header));
    }
    let [first, second, last] = revisions[..] else { panic!("{revisions:?}") };
    let (gone, to_come) =
        (out_of_range("has been compacted"), out_of_range("is a future revision"));
    assert_eq!(told(compact(&mut client, last + 1).await), to_come);
    let compacted = compact(&mut client, second).await.expect("a compaction");
    assert_eq!(revision(&compacted.header), last, "the store's");
    for again in [second, first, 0, -1] {
        assert_eq!(told(compact(&mut client, again).await), gone);
    }
    let at = |revision| RangeRequest { revision, ..get("c/a") };
    assert_eq!(told(client.try_range(at(first)).await), gone);
    assert_eq!(client.range(at(second)).await.kvs[0].value, "2");
    assert_eq!(client.range(at(last)).await.kvs[0].value, "3");

    let physical = CompactionRequest { revision: last, physical: true };
    let _: CompactionResponse =
        client.ask("/etcdserverpb.KV/Compact", physical).await.expect("an answer in the end");
    assert_eq!(told(client.try_range(at(second)).await), gone);
    assert_eq!(client.range(at(last)).await.kvs[0].value, "3");
}

#[tokio::test]
async fn a_hash_is_that_of_a_revision_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let put_at = revision(&client.put(put("h/a", "1")).await.header);
    let before = hash_kv(&mut client, 0).await.expect("a hash");
    assert_ne!(before.hash, 0);
    assert_eq!(revision(&before.header), put_at);
    assert_eq!(hash_kv(&mut client, 0).await.expect("a hash").hash, before.hash);
    let last = revision(&client.put(put("h/a", "1")).await.header);
    let now = hash_kv(&mut client, 0).await.expect("a hash");
    assert_ne!(now.hash, before.hash, "the key has another revision");
    assert_eq!(hash_kv(&mut client, put_at).await.expect("a hash").hash, before.hash);

    compact(&mut client, last).await.expect("a compaction");
    assert_eq!(hash_kv(&mut client, 0).await.expect("a hash").compact_revision, last);
    let refused = told(hash_kv(&mut client, put_at).await);
    assert_eq!(refused, out_of_range("has been compacted"));
    let refused = told(hash_kv(&mut client, last + 1).await);
    assert_eq!(refused, out_of_range("is a future revision"));
}

#[tokio::test]
async fn a_hash_of_all_is_that_of_keys_and_leases() {
    let node = started("node1", &[]).await;
    let (mut client, json) =
        (client_of(&node).await, Gateway::of(&node.etcd_addr().expect("it serves etcd's API")));
    let last = revision(&client.put(put("h", "1")).await.header);
    let mut seen = Vec::new();
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    for change in ["none", "a key", "a lease"] {
        match change {
            "a key" => drop(client.put(put("h", "1")).await),
            "a lease" => {
                let path = "/etcdserverpb.Lease/LeaseGrant";
                let _: LeaseGrantResponse = client.ask(path, grant.clone()).await.expect("a lease");
            }
            _ => {}
        }
        let found = hash_all(&mut client).await.expect("a hash");
        assert!(revision(&found.header) >= last && found.hash != 0, "{found:?}");
        assert!(!seen.contains(&found.hash), "{change} is in it");
        assert_eq!(hash_all(&mut client).await.expect("a hash").hash, found.hash);
        let said = json.ask("/v3/maintenance/hash", json!({})).await;
        assert_eq!(said["hash"], found.hash);
        seen.push(found.hash);
    }
}

#[tokio::test]
async fn the_commands_that_end_the_past_print_what_they_print_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    let mut client = server.client().await;
    client.put(put("foo", "bar")).await;
    let last = revision(&client.put(put("foo", "baz")).await.header);
    let gone = "etcdserver: mvcc: required revision has been compacted";
    ctl.says(&format!("compaction {last}"), &format!("compacted revision {last}\n")).await;
    ctl.fails(&format!("compaction {last}"), gone).await;
    ctl.fails(&format!("get foo --rev={}", last - 1), gone).await;
    ctl.says(&format!("get foo --rev={last}"), "foo\nbaz\n").await;
    client.put(put("foo", "new")).await;
    let physical = format!("compaction {} --physical", last + 1);
    ctl.says(&physical, &format!("compacted revision {}\n", last + 1)).await;
    let hash = hash_kv(&mut client, 0).await.expect("a hash").hash;
    ctl.says("endpoint hashkv", &format!("{}, {hash}\n", ctl.endpoint)).await;
}

/// Each node gives up the same at the same entry, and still knows of it when it starts again.
#[tokio::test]
async fn three_nodes_have_the_same_past_and_the_same_hash() {
    let first = started("node1", &[]).await;
    let seeds = format!("--seeds={}", first.url());
    let mut nodes = vec![first];
    for name in ["node2", "node3"] {
        nodes.push(started(name, &["--bootstrap=false", &seeds]).await);
    }
    let mut last = 0;
    for node in &nodes {
        let mut client = client_of(node).await;
        let written = until("a node to be let in", PATIENCE, async || {
            client.try_put(put("a", "v")).await.ok()
        });
        last = revision(&written.await.expect("a put").header);
        assert!(client.get("a").await.expect("a key").mod_revision >= last);
    }
    let mut client = client_of(&nodes[2]).await;
    // A hash is of what the node has applied, which may be a moment behind.
    let hash = until("a hash", PATIENCE, async || hash_kv(&mut client, last).await.ok()).await;
    assert_eq!(hash.expect("a hash").compact_revision, -1);
    compact(&mut client, last).await.expect("a compaction");

    for is_restarted in [false, true] {
        let mut hashes = Vec::new();
        for node in &nodes {
            let mut client = client_of(node).await;
            let hash = until("the compaction to be applied", PATIENCE, async || {
                let hash = hash_kv(&mut client, last).await.ok()?;
                (hash.compact_revision == last).then_some(hash.hash)
            });
            hashes.push(hash.await.expect("a hash"));
            let before = ReadOptions { revision: Some(last as u64 - 1), ..ReadOptions::default() };
            let refused = http(node).get(b"a", before).await.expect_err("it is gone");
            assert!(refused.to_string().contains("revision_trimmed"), "{refused}");
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
        let mut all = Vec::new();
        for node in &nodes {
            all.push(hash_all(&mut client_of(node).await).await.expect("a hash").hash);
        }
        assert!(all.iter().all(|hash| *hash == all[0]), "{all:?}");
        if !is_restarted {
            for node in &mut nodes {
                node.kill().expect("it runs");
            }
            for node in &mut nodes {
                node.spawn().expect("a program");
            }
            for node in &mut nodes {
                node.wait_until_up().await.unwrap_or_else(|error| panic!("{error}"));
            }
        }
    }
}

#[tokio::test]
async fn who_watches_misses_nothing_of_what_is_compacted_at_once() {
    let node = started("node1", &[]).await;
    let mut client = client_of(&node).await;
    let mut watcher = http(&node).watch(Watch::of(Keys::Prefix("w".into())));
    watcher.begin().await.expect("a watch");
    for _ in 0..50 {
        let written = revision(&client.put(put("w", "v")).await.header);
        compact(&mut client, written).await.expect("a compaction");
        let event = watcher.next().await.expect("no end").expect("no error");
        assert_eq!(event.item.mod_revision as i64, written);
    }
}

#[tokio::test]
async fn one_who_operates_may_compact_and_hash_what_others_read() {
    let node = started("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Ada::on(&node).await;
    let keys = vec![String::new()];
    ada.set_role("operator", Role { operate: true, ..Role::default() }).await;
    ada.set_role("writer", Role { read: keys.clone(), write: keys, ..Role::default() }).await;
    let mut client = client_of(&node).await;
    let forbidden = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    client.metadata = vec![("token", ada.add("writer", &["writer"]).await)];
    let last = revision(&client.put(put("a", "1")).await.header);
    assert_eq!(told(compact(&mut client, last).await), forbidden);
    assert_eq!(told(hash_kv(&mut client, 0).await), forbidden);
    assert_eq!(told(hash_all(&mut client).await), forbidden);

    client.metadata = vec![("token", ada.add("operator", &["operator"]).await)];
    compact(&mut client, last).await.expect("a compaction");
    assert_ne!(hash_kv(&mut client, 0).await.expect("a hash").hash, 0);
    assert_eq!(told(client.try_range(get("a")).await), forbidden);
}
