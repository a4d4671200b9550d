//! A file in which the file compaction of release 0.4 has left branches with a single child.

use std::sync::Arc;

use conure_storage::storage::disk::{Disk, FileDisk};
use conure_storage::storage::kv::FILE;
use conure_storage::storage::store::{Store, StoreOptions};

use crate::compatibility::archives::{RELEASE_0_4, extract};
use crate::compatibility::stored::{NAME, assert_opens, check_offline, expected_records};
use crate::harness::process::{Node, until};

#[tokio::test]
async fn file_is_backed_up_and_repaired_with_all_its_records() {
    let dir = extract(RELEASE_0_4, "single-child-branch.tar.gz").await;
    let strict_check = || {
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(dir.path()).unwrap());
        Store::open(&disk, FILE, StoreOptions { cache_bytes: 1 << 20 }).unwrap().check()
    };
    check_offline(dir.path()).await;
    let mut node = Node::start_at(NAME, &[], dir.path()).await;
    node.get_until(200, "/backup").await;
    until("the repair", async || node.log_lines("file compaction finished").pop()).await;
    assert!(node.terminate().await.success());
    let expected = expected_records(RELEASE_0_4, "single-child-branch.ndjson.gz", 585).await;
    assert_opens(dir.path(), &expected, None).await;
    strict_check().unwrap();
}

#[tokio::test]
async fn delete_before_the_repair_survives_a_crash() {
    let dir = extract(RELEASE_0_4, "single-child-branch.tar.gz").await;
    let mut node = Node::start_at(NAME, &[], dir.path()).await;
    node.wait_until_ready().await;
    assert_eq!(node.delete("/kv?prefix=").await.json()["deleted"], 585);
    node.kill();
    assert_opens(dir.path(), &[], None).await;
}
