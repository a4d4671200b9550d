//! Backup downloads: the stream and its headers, failures mid-stream, and the concurrency limit.

use std::time::Duration;

use bytes::Bytes;
use conure_node::actors::messages::{Consistency, RequestError};
use tokio::io::AsyncReadExt;

use crate::http::contract::server::{Server, request};

/// Returns a chunk that is larger than a single socket write.
fn large_chunk() -> Bytes {
    (0..200_000_u32).map(|n| (n % 251) as u8).collect()
}

#[actix_web::test]
async fn backup_streams_node_chunks_with_metadata_headers() {
    let server = Server::start();
    server.put("/kv/k", b"v").await;
    let chunks = [Bytes::from_static(b"head"), large_chunk(), Bytes::from_static(b"tail")];
    *server.fake.backup.lock().unwrap() = chunks.iter().cloned().map(Ok).collect();
    let mut client = server.connect().await;
    client.send(&request("GET", "/backup", &[], None)).await;
    let reply = client.chunked_reply().await;
    assert_eq!(reply.status, 200);
    assert_eq!(reply.body, chunks.concat());
    assert_eq!(reply.header("content-type"), Some("application/octet-stream"));
    assert_eq!(
        reply.header("content-disposition"),
        Some("attachment; filename=\"conuredb-2.backup\"")
    );
    assert_eq!(reply.header("x-conure-revision"), Some("2"));
    assert_eq!(reply.header("x-conure-applied-index"), Some("11"));
    assert_eq!(reply.header("x-conure-cluster-id"), Some(&*format!("{:032x}", 0xabc)));

    let head = server.call("HEAD", "/backup").await;
    assert_eq!((head.status, head.header("x-conure-revision")), (200, Some("2")));
    let consistency = |index: usize| server.fake.backups.lock().unwrap()[index].of.consistency;
    assert_eq!(consistency(0), Consistency::Linearizable);
    server.call("HEAD", "/backup?stale=true&max_stale=2s").await;
    let max_stale = Some(Duration::from_secs(2));
    assert_eq!(consistency(2), Consistency::Stale { max_stale });

    server.get("/backup?revision=1").await.assert_problem(400, "bad_parameter");
    server.call("POST", "/backup").await.assert_problem(405, "method_not_allowed");
    server.fake.fail_with(RequestError::NoLeader { reason: "an election".into() });
    server.get("/backup").await.assert_problem(503, "no_leader");
}

#[actix_web::test]
async fn failed_backup_omits_terminating_http_chunk() {
    let server = Server::start();
    let failure = RequestError::Storage { detail: "page 7 is damaged".into() };
    *server.fake.backup.lock().unwrap() = vec![Ok(Bytes::from_static(b"head")), Err(failure)];
    let mut client = server.connect().await;
    client.send(&request("GET", "/backup", &[], None)).await;
    assert_eq!(client.reply().await.status, 200);
    let mut rest = Vec::new();
    // The HTTP library decides whether the connection is closed or reset. What matters is that the zero-length chunk
    // is missing.
    let _ = client.stream.read_to_end(&mut rest).await;
    assert_eq!(rest, b"4\r\nhead\r\n");
}

#[actix_web::test]
async fn concurrent_backups_are_limited() {
    let server = Server::start();
    *server.fake.backup.lock().unwrap() = vec![Ok(Bytes::from_static(b"all of it"))];
    server.fake.gate.send_replace(false);
    let mut clients = [server.connect().await, server.connect().await];
    for client in &mut clients {
        client.send(&request("GET", "/backup", &[], None)).await;
    }
    server.fake.wait_for_requests(2).await;
    server.get("/backup").await.assert_problem(429, "overloaded");
    server.fake.gate.send_replace(true);
    for client in &mut clients {
        assert_eq!(client.chunked_reply().await.text(), "all of it");
    }
    // The permits are released once the bodies have been sent.
    let permit_released = async {
        while server.call("HEAD", "/backup").await.status == 429 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), permit_released)
        .await
        .expect("a permit is released");
}
