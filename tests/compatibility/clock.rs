//! The log clock of an old store, whose first leader must also raise its level.

use std::sync::Arc;

use conure_storage::storage::disk::FileDisk;
use conure_storage::storage::kv::Kv;
use conure_storage::storage::store::StoreOptions;

use crate::compatibility::archives::{RELEASE_0_2, extract};
use crate::compatibility::stored::NAME;
use crate::harness::process::{Node, until};

/// The store has a lease, so its clock resumes behind the wall clock by a margin.
#[tokio::test]
async fn offset_is_recorded_before_the_first_write() {
    let dir = extract(RELEASE_0_2, "raft-killed.tar.gz").await;
    let data_dir = dir.path().join("raft");
    let mut node = Node::start_at(NAME, &[], &data_dir).await;
    until("a write", async || {
        let put = node.http.put(format!("{}/kv/upgraded", node.url())).body("yes");
        put.basic_auth("root", Some("root-example")).send().await.ok()?.error_for_status().ok()
    })
    .await;
    assert!(node.terminate().await.success());

    let disk = Arc::new(FileDisk::open(&data_dir).unwrap());
    let state = Kv::open(disk, StoreOptions::default()).unwrap().reader().snapshot();
    let ahead_ms = state.clock_ahead_ms().unwrap();
    assert!(ahead_ms < 0, "the recorded offset is {ahead_ms} ms");
}
