//! Recovery from permanent quorum loss: the data of a surviving node becomes a new cluster.

use std::fs;
use std::path::Path;

use conure_storage::storage::engine::IS_ROCKSDB;
use conuredb::types::Condition;

use crate::cluster::tools::{Scratch, assert_exit, files_in, outcome, tool};
use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS, client};
use crate::harness::process::{Node, conuresh, until};

async fn recover(arguments: &[&str]) -> (Option<i32>, String) {
    tool(&[&["recover"], arguments].concat()).await
}

#[tokio::test]
async fn survivor_becomes_new_cluster_with_all_received_writes() {
    let mut cluster = Cluster::start(3, &[]).await;
    let client = cluster.client(0);
    let mut last_revision = 0;
    for number in 0..conure_harness::test_size(30, 300) {
        let (key, value) = (format!("k{number:03}"), format!("value {number}"));
        last_revision = client.put(key.as_bytes(), value, Condition::None).await.unwrap().revision;
    }
    let follower = cluster.follower().await;
    until("the follower to apply the writes", async || {
        (cluster.nodes[follower].status().await?.revision == last_revision).then_some(())
    })
    .await;
    let expected_records = cluster.nodes[follower].records("").await;
    let old_cluster_id = cluster.nodes[follower].status().await.unwrap().cluster_id;

    let temp_dir = tempfile::tempdir().unwrap();
    let (from, into) = (cluster.nodes[follower].data_dir().to_owned(), temp_dir.path().join("new"));
    let (from, into) = (from.to_str().expect("valid UTF-8"), into.to_str().expect("valid UTF-8"));
    let (code, output) = recover(&["--data-dir", from, "--into", into, "--quorum-is-lost"]).await;
    assert_eq!(code, Some(2), "the directory of a running node must be refused: {output}");

    for node in &mut cluster.nodes {
        node.kill();
    }
    let files = || files_in(from.as_ref());
    let before = files();
    let (code, output) = recover(&["--data-dir", from, "--into", into]).await;
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("nothing was written; pass --quorum-is-lost"), "{output}");
    assert!(output.contains("node1 (voter), node2 (voter), node3 (voter)"), "{output}");
    assert!(!Path::new(into).exists());

    let arguments = ["--data-dir", from, "--into", into, "--quorum-is-lost"];
    let (code, output) = recover(&arguments).await;
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains(&format!("recovered revision {last_revision} into")), "{output}");
    assert!(
        output.contains("MISSING   any writes that the old cluster acknowledged after entry"),
        "{output}"
    );
    let (code, output) = recover(&arguments).await;
    assert_eq!((code, output.contains("is not empty")), (Some(2), true), "{output}");
    assert!(files() == before, "the survivor's directory must not change");

    let name = cluster.nodes[follower].name.clone();
    let recovered = Node::start_at(&name, &[], into.as_ref()).await;
    recovered.wait_until_ready().await;
    let status = recovered.status().await.unwrap();
    assert!(
        status.revision > 1_000_000 * last_revision,
        "the revision must jump far beyond those of the old cluster"
    );
    assert_ne!(status.cluster_id, old_cluster_id);
    assert!(recovered.records("").await == expected_records);
    recovered.put("/kv/new", "write").await.assert_ok();

    // The rest of the old cluster has no quorum, and the recovered node is not one of its members.
    let other = (follower + 1) % 3;
    cluster.nodes[other].set_flags(&["--barrier-timeout=500ms"]);
    cluster.nodes[other].restart().await;
    let reply = cluster.nodes[other].get("/kv/k000").await;
    assert_eq!(reply.status, 503, "{}", reply.text());
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn removed_member_is_recovered_with_a_warning_and_its_eventual_store() {
    let flags = [RELAXED_TIMEOUTS, &["--eventual"]].concat();
    let (mut cluster, scratch) = (Cluster::start(2, &flags).await, Scratch::new());
    let [first, removed] = &mut cluster.nodes[..] else { unreachable!() };
    for target in ["/kv/owner", "/eventual/kv/cart"] {
        until("a put", async || (removed.put(target, "1").await.status < 300).then_some(())).await;
        removed.get_until(200, target).await;
    }
    until("the removal", async || {
        outcome(conuresh(first, &["remove", &removed.name])).await;
        removed.log().contains("was removed from cluster").then_some(())
    })
    .await;
    first.kill();
    removed.kill();
    let (from, into) = (removed.data_dir().to_str().unwrap(), scratch.path("new"));
    let recovery = recover(&["--data-dir", from, "--into", &into, "--quorum-is-lost"]).await;
    assert_exit(recovery, 0, "WARNING   this node was removed");
    fs::remove_file(removed.data_dir().join("eventual/identity")).unwrap();
    if !IS_ROCKSDB {
        assert_exit(tool(&["check", "--data-dir", from]).await, 1, "eventual/identity");
    }
    let recovered = Node::start_at(&removed.name, &flags, into.as_ref()).await;
    for target in ["/kv/owner", "/eventual/kv/cart"] {
        assert_eq!(recovered.get_until(200, target).await.text(), "1");
    }
}

#[tokio::test]
async fn start_check_and_recover_agree_on_a_lost_log() {
    let scratch = Scratch::new();
    let [from, into] = ["old", "new"].map(|name| scratch.path(name));
    let mut node = Node::start_at("node1", &[], from.as_ref()).await;
    node.put_with_retries("/kv/owner", "ada").await;
    assert!(node.terminate().await.success());
    fs::remove_file(node.data_dir().join("log-0000000000000001.seg")).unwrap();
    assert_exit(outcome(node.command()).await, 1, "the log is missing");
    if !IS_ROCKSDB {
        assert_exit(tool(&["check", "--data-dir", &from]).await, 1, "the log is missing");
    }
    let arguments = ["--salvage", "--data-dir", &from, "--into", &into, "--quorum-is-lost"];
    assert_exit(recover(&arguments[1..]).await, 2, "the log is missing");
    assert_exit(recover(&arguments[..5]).await, 1, "the log is unusable");
    fs::remove_file(node.data_dir().join("identity")).unwrap();
    assert_exit(recover(&arguments).await, 0, "the identity is lost");
    let recovered = Node::start_at("node1", &[], into.as_ref()).await;
    assert_eq!(recovered.get_until(200, "/kv/owner").await.text(), "ada");
}

#[tokio::test]
async fn restore_for_a_lost_quorum_replaces_a_running_cluster_only_when_confirmed() {
    let (mut cluster, scratch) = (Cluster::start(3, RELAXED_TIMEOUTS).await, Scratch::new());
    let [first, second, _] = &mut cluster.nodes[..] else { unreachable!() };
    let (file, directory) = (scratch.path("backup"), first.data_dir().to_str().unwrap().to_owned());
    first.put_with_retries("/kv/owner", "old").await;
    assert_exit(outcome(conuresh(first, &["backup", &file])).await, 0, "");
    first.kill();
    let confirm = ["confirm-recovery", "--data-dir", &directory];
    assert_exit(tool(&confirm).await, 2, "holds no node that was created with");
    first.wipe();
    let restore = ["restore", "--from", &file, "--data-dir", &directory, "--quorum-is-lost"];
    assert_exit(tool(&restore).await, 0, "restored");
    first.restart().await;
    until("the refusal", async || first.log().contains("confirm-recovery").then_some(())).await;
    second.put_with_retries("/kv/owner", "later").await;
    assert_exit(tool(&confirm).await, 2, "stop the node first");
    first.kill();
    second.kill();
    assert_exit(tool(&confirm).await, 0, "confirmed");
    first.restart().await;
    assert_eq!(first.get_until(200, "/kv/owner").await.text(), "old");
    assert_exit(outcome(second.command()).await, 1, "was superseded");
}

/// Follows each remedy that a superseded node names.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn superseded_members_export_their_writes_rejoin_or_are_reinstated() {
    let (mut cluster, scratch) = (Cluster::start(3, RELAXED_TIMEOUTS).await, Scratch::new());
    let [survivor, second, third] = &mut cluster.nodes[..] else { unreachable!() };
    let put = async |node: &Node, value: &'static str| {
        client(vec![node.url()]).put("owner".as_bytes(), value, Condition::None).await.unwrap()
    };
    let owner = async |node: &Node| node.records("owner").await.pop_first().unwrap().1.value;
    let recover_into = async |from: &Path, into: &Path| {
        let [from, into] = [from, into].map(|path| path.to_str().unwrap());
        let outcome = recover(&["--data-dir", from, "--into", into, "--quorum-is-lost"]).await;
        assert_exit(outcome, 0, "recovered revision");
    };
    put(survivor, "old").await;
    survivor.kill();
    put(second, "later").await;
    second.kill();
    third.kill();
    fs::rename(survivor.data_dir(), scratch.path("original")).unwrap();
    recover_into(scratch.path("original").as_ref(), survivor.data_dir()).await;
    survivor.restart().await;
    put(survivor, "new").await;
    for node in [&mut *second, &mut *third] {
        assert_exit(outcome(node.command()).await, 1, "was superseded");
    }
    assert_eq!(owner(survivor).await, b"new");

    recover_into(second.data_dir(), scratch.path("copy").as_ref()).await;
    let mut copy = Node::start_at("node2", &[], scratch.path("copy").as_ref()).await;
    copy.wait_until_ready().await;
    assert_exit(outcome(conuresh(&copy, &["export", "-"])).await, 0, "later");
    copy.kill();

    third.wipe();
    third.restart().await;
    assert_eq!(owner(third).await, b"new");

    third.kill();
    survivor.kill();
    assert_exit(outcome(second.command()).await, 1, "To reverse the recovery");
    let check = tool(&["check", "--data-dir", second.data_dir().to_str().unwrap()]).await;
    let (status, message) = if IS_ROCKSDB { (2, "stored in RocksDB") } else { (0, "") };
    assert_exit(check, status, message);
    fs::remove_file(second.data_dir().join("superseded")).unwrap();
    survivor.wipe();
    fs::rename(scratch.path("original"), survivor.data_dir()).unwrap();
    tokio::join!(survivor.restart(), second.restart());
    assert_eq!(owner(survivor).await, b"later");
}
