//! Backup downloads: the client retries until a download starts, and the download then either completes or fails.

use std::time::Duration;

use crate::harness::scripted::{Request, Response, Server};
use conuredb::client::{Client, ClientOptions, ReadOptions};

/// Returns a response with the headers that a node sends with a backup.
fn backup_response(revision: u64, body: Vec<u8>) -> Response {
    let response = Response::ok(body).with_header("X-Conure-Revision", revision);
    response.with_header("X-Conure-Applied-Index", 9).with_header("X-Conure-Cluster-Id", "c0")
}

#[tokio::test]
async fn backup_is_complete_or_fails() {
    let contents: Vec<u8> = (0..100_000_u32).map(|n| n as u8).collect();
    let mut responses = vec![
        Response::problem(503, "no_leader", "no"),
        backup_response(7, contents.clone()),
        backup_response(8, contents.clone()).truncate_at(50_000),
    ]
    .into_iter();
    let server = Server::start(move |request: &Request| {
        let next = request.target.starts_with("/backup").then(|| responses.next()).flatten();
        next.unwrap_or_else(|| Response::problem(404, "not_found", "no"))
    })
    .await;
    let options = ClientOptions { timeout: Duration::from_secs(30), ..ClientOptions::new(7) };
    let client = Client::new(vec![server.url.clone()], options).unwrap();
    let backup = client.backup(ReadOptions::default()).await.unwrap();
    let metadata = (backup.revision, backup.applied_index, &backup.cluster_id[..]);
    assert_eq!(metadata, (7, 9, "c0"));
    let mut downloaded = Vec::new();
    assert_eq!(backup.write_to(&mut downloaded).await.unwrap(), 100_000);
    assert!(downloaded == contents);

    let stale = ReadOptions { stale: true, ..ReadOptions::default() };
    let backup = client.backup(stale).await.unwrap();
    assert_eq!(server.requests().last().unwrap().target, "/backup?stale=true");
    let error = backup.write_to(&mut Vec::new()).await.unwrap_err();
    assert!(error.to_string().contains("no response from"), "{error}");
    let requests = server.requests().len();
    assert_eq!(requests, 3, "an interrupted download must not be retried");
}
