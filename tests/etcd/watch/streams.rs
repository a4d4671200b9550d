//! Guarantees of a stream with several watches: contiguous fragments, monotonic progress, independent watches.

use conuredb::api::access::Role;

use super::*;
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::test_users::Admin;

#[tokio::test]
async fn fragments_are_contiguous() {
    const VALUES: usize = 6;
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    for n in 0..VALUES {
        let (key, value) = (format!("f/{n}").into(), vec![7; 900_000].into());
        client.put(PutRequest { key, value, ..put("", "") }).await;
    }
    let range = prefix_watch("f/");
    let fragmented = WatchCreateRequest { prev_kv: true, fragment: true, ..range.clone() };
    let mut stream = watch(&mut client, fragmented.clone()).await;
    stream.send(create(fragmented));
    assert!(stream.next().await.created);
    client.delete(DeleteRangeRequest { range_end: range.range_end, ..delete("f/") }).await;
    let (mut unfinished_response, mut events) = (None, 0);
    while events < 2 * VALUES {
        stream.send(create(key_watch("unrelated")));
        stream.send(progress_request());
        let response = stream.next().await;
        if let Some((id, header)) = unfinished_response {
            assert_eq!((response.watch_id, revision(&response.header)), (id, header));
            assert!(!response.events.is_empty());
        }
        unfinished_response =
            response.fragment.then(|| (response.watch_id, revision(&response.header)));
        events += response.events.len();
    }
    assert_eq!((unfinished_response, events), (None, 2 * VALUES));
}

#[tokio::test]
async fn progress_is_monotonic_and_complete_under_writes() {
    const WATCHES: usize = 2;
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let first = revision(&client.put(put("p", "v")).await.header);
    let mut stream = watch(&mut client, key_watch("p")).await;
    for _ in 1..WATCHES {
        stream.send(create(key_watch("p")));
        assert!(stream.next().await.created);
    }
    // The position of an idle watch advances only after the node has delivered a write to all watchers of the written
    // key. The 200 filtered watches below make that delivery take longer.
    stream.send(create(key_watch("idle")));
    assert!(stream.next().await.created);
    let mut others = watch(&mut client, key_watch("idle")).await;
    for _ in 0..200 {
        others.send(create(WatchCreateRequest { filters: vec![PUT], ..key_watch("p") }));
        assert!(others.next().await.created);
    }
    let writers = join_all((0..4).map(|_| {
        let mut client = client.clone();
        async move {
            loop {
                client.put(put("p", "v")).await;
            }
        }
    }));
    let reader = async {
        // Every revision after the first is a put of the watched key.
        let mut delivered = [first; WATCHES];
        while delivered[0] < 300 {
            stream.send(progress_request());
            loop {
                let response = stream.next().await;
                match response.events.last() {
                    Some(last) => delivered[response.watch_id as usize] = summarize(last).2,
                    None => break assert_eq!(delivered, [revision(&response.header); WATCHES]),
                }
            }
        }
    };
    tokio::select! {
        _ = writers => {}
        () = reader => {}
    }
}

#[tokio::test]
async fn an_oversized_key_does_not_end_the_stream() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let mut stream = watch(&mut client, key_watch("short")).await;
    let long = "k".repeat(20_000);
    let up_to_long = WatchCreateRequest { range_end: long.clone().into(), ..key_watch("a") };
    for request in [key_watch(&long), prefix_watch(&long), up_to_long] {
        stream.send(create(request));
        let created = stream.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
    }
    stream.send(create(WatchCreateRequest { start_revision: -5, ..key_watch("short") }));
    assert!(stream.next().await.canceled);
    client.put(put("kk", "v")).await;
    assert_eq!(summarize(&next_events(&mut stream, 3, 1).await[0]).1, "kk");
    client.put(put("short", "v")).await;
    assert_eq!(summarize(&next_events(&mut stream, 0, 1).await[0]).1, "short");
}

#[tokio::test]
async fn thousands_of_watches_are_created_and_canceled_in_a_burst() {
    const WATCHES: i64 = 4_200;
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let mut stream = watch(&mut client, key_watch("b/0")).await;
    (1..WATCHES).for_each(|id| stream.send(create(key_watch(&format!("b/{id}")))));
    for id in 1..WATCHES {
        let created = stream.next().await;
        assert_eq!((created.watch_id, created.created, created.canceled), (id, true, false));
    }
    client.put(put("b/4100", "v")).await;
    next_events(&mut stream, 4_100, 1).await;
    (0..WATCHES).for_each(|id| stream.send(cancel(id)));
    for id in 0..WATCHES {
        let canceled = stream.next().await;
        assert_eq!((canceled.watch_id, canceled.canceled), (id, true));
    }
}

/// The client does not read, so its events are still queued at the server when its permission is revoked.
#[tokio::test]
async fn no_event_follows_a_revocation() {
    const WATCHES: usize = 40;
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    let keys = vec!["app/".to_owned()];
    ada.set_role("reader", Role { read: keys.clone(), ..Role::default() }).await;
    ada.set_role("writer", Role { write: keys, ..Role::default() }).await;
    let (mut reader, mut writer) = (grpc_client(&node).await, grpc_client(&node).await);
    reader.metadata = vec![("token", ada.add_user("bob", &["reader"]).await)];
    writer.metadata = vec![("token", ada.add_user("eve", &["writer"]).await)];
    let mut streams = Vec::new();
    for _ in 0..WATCHES {
        streams.push(watch(&mut reader, key_watch("app/k")).await);
    }
    // Fill the connection's flow-control window, so that the streams block while their event queues are empty.
    for _ in 0..4 {
        writer.put(PutRequest { value: vec![0; 200_000].into(), ..put("app/k", "") }).await;
    }
    ada.set_role("reader", Role::default()).await;
    let secret = revision(&writer.put(put("app/k", "secret")).await.header);
    join_all(streams.iter_mut().map(async |stream| {
        loop {
            let response = stream.next().await;
            assert!(response.events.iter().all(|event| summarize(event).2 < secret));
            if response.canceled {
                return;
            }
        }
    }))
    .await;
}
