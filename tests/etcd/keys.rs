//! Puts, reads and deletes of single keys.

use conuredb::etcd::proto::*;

use crate::etcd::client::{delete, get, put, revision};
use crate::etcd::server::Server;

#[tokio::test]
async fn key_tracks_revisions_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let created = client.put(put("k/a", "1")).await;
    let changed = client.put(put("k/a", "2")).await;
    let (created, changed) = (revision(&created.header), revision(&changed.header));
    assert!(0 < created && created < changed);
    let found = client.range(get("k/a")).await;
    let expected = KeyValue {
        key: "k/a".into(),
        create_revision: created,
        mod_revision: changed,
        version: 2,
        value: "2".into(),
        lease: 0,
    };
    assert_eq!((found.kvs, found.count, found.more), (vec![expected], 1, false));

    // The header of a historical read has the current revision.
    let past = client.range(RangeRequest { revision: created, ..get("k/a") }).await;
    assert_eq!(past.kvs[0].value, "1");
    assert!(revision(&past.header) >= changed);

    let deleted = client.delete(delete("k/a")).await;
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (1, 0));
    assert!(revision(&deleted.header) > changed);
    let no_op = client.delete(delete("k/a")).await;
    assert_eq!(no_op.deleted, 0);
    assert_eq!(
        revision(&no_op.header),
        revision(&deleted.header),
        "a no-op delete reports the current revision"
    );
    assert_eq!(client.get("k/a").await, None);

    let recreated = client.put(put("k/a", "3")).await;
    let fresh = client.get("k/a").await.expect("the key exists");
    assert_eq!((fresh.version, fresh.create_revision), (1, revision(&recreated.header)));
}

#[tokio::test]
async fn write_returns_prev_kv_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let with_previous = |request| PutRequest { prev_kv: true, ..request };
    assert_eq!(client.put(with_previous(put("p/a", "1"))).await.prev_kv, None);
    let before = client.get("p/a").await;
    assert_eq!(client.put(with_previous(put("p/a", "2"))).await.prev_kv, before);
    client.put(put("p/b", "3")).await;
    let all = RangeRequest { range_end: "p0".into(), ..get("p/") };
    let before = client.range(all).await.kvs;
    let request = DeleteRangeRequest { range_end: "p0".into(), prev_kv: true, ..delete("p/") };
    let deleted = client.delete(request.clone()).await;
    assert_eq!((deleted.deleted, deleted.prev_kvs), (2, before));
    assert!(client.delete(request).await.prev_kvs.is_empty());
}

#[tokio::test]
async fn put_honors_ignore_flags_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.put(put("i/a", "kept")).await;
    let request = PutRequest { ignore_value: true, prev_kv: true, ..put("i/a", "") };
    let touched = client.put(request).await;
    let found = client.get("i/a").await.expect("the key exists");
    assert_eq!((&found.value[..], found.version), (&b"kept"[..], 2));
    assert_eq!(found.mod_revision, revision(&touched.header));
    assert_eq!(touched.prev_kv.unwrap().version, 1);
    client.put(PutRequest { ignore_lease: true, ..put("i/a", "new") }).await;
    let found = client.get("i/a").await.expect("the key exists");
    assert_eq!((&found.value[..], found.version, found.lease), (&b"new"[..], 3, 0));
}
