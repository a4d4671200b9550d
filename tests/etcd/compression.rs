//! Compression of stored values, on real nodes.

use conure_harness::{NodeProcess, RELAXED_TIMEOUTS, random_text};
use conuredb::api::cluster::CompressionStatus;
use conuredb::client::Scan;
use conuredb::etcd::proto::*;
use futures_util::future::join_all;

use crate::etcd::compact::hash_kv;
use crate::etcd::members::start_three_nodes_with;
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::server;
use crate::harness::process::{conure_db, conuresh_at, run, until};

const SETTING: &str = "CONURE_STORAGE__COMPRESSION";

/// Writes values that shrink by a quarter on their own, and to a tenth with a dictionary.
async fn write(node: &NodeProcess, numbers: std::ops::Range<u64>) {
    let client = &http_client(node);
    for first in numbers.step_by(50) {
        let put = async |number: u64| {
            let value =
                random_text(number, 40) + &random_text(u64::MAX, 1_000 + number as usize % 3_000);
            // The last writes spare half of the keys, which so keep the form of a snapshot even if its checkpoint is old.
            let key = format!("k/{}", if number < 850 { number % 400 } else { number % 200 });
            client.put(key.as_bytes(), value, conuredb::types::Condition::None).await.unwrap();
        };
        join_all((first..first + 50).map(put)).await;
    }
}

/// Starts a node with another setting. Kills it first if it is running.
async fn restart_with(node: &mut NodeProcess, setting: &str) {
    if node.is_running() {
        node.kill().unwrap();
    }
    node.set_environment(SETTING, setting);
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    let client = http_client(node);
    until("the node to serve reads", async || client.usage(&Scan::default(), None).await.ok())
        .await;
}

/// Runs the shell, and returns its standard output and its standard error.
async fn shell(node: &NodeProcess, arguments: &[&str]) -> (String, String) {
    let output = run(conuresh_at(&node.url(), arguments)).await;
    let [out, error] =
        [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    assert!(output.status.success(), "{arguments:?}: {error}");
    (out, error)
}

async fn compression(node: &NodeProcess) -> CompressionStatus {
    http_client(node).storage_status().await.unwrap().compression.unwrap()
}

/// Returns the export, the hash and the usage of a node.
async fn contents(node: &NodeProcess) -> (String, u32, String) {
    let usage =
        format!("{:?}", http_client(node).usage(&Scan::default(), None).await.unwrap().bytes);
    let hash = hash_kv(&mut grpc_client(node).await, 0).await.unwrap().hash;
    (shell(node, &["export", "-"]).await.0, hash, usage)
}

async fn assert_agreement(nodes: &[NodeProcess]) {
    let expected = contents(&nodes[0]).await;
    for node in &nodes[1..] {
        assert!(contents(node).await == expected, "{} differs", node.name);
    }
    // The leader may still be trimming.
    until("the same history", async || {
        let history = async |node| {
            (
                http_client(node).status().await.unwrap().oldest_revision,
                compression(node).await.plain_bytes,
            )
        };
        let all = join_all(nodes.iter().map(history)).await;
        all.iter().all(|it| *it == all[0] && it.0 > 100).then_some(())
    })
    .await;
}

#[tokio::test]
#[cfg_attr(feature = "rocksdb", ignore = "this engine compresses by itself")]
#[cfg_attr(not(any(feature = "slow-tests", feature = "rocksdb")), ignore = "slow")]
async fn three_settings_agree_through_kills_snapshots_and_restores() {
    let flags = [
        "--set=storage.history_max_bytes=500KiB",
        "--set=raft.keep_log_entries=0",
        "--set=raft.checkpoint_log_bytes=1MiB",
    ];
    let mut nodes = start_three_nodes_with(&[RELAXED_TIMEOUTS, &flags].concat()).await;
    restart_with(&mut nodes[1], "off").await;
    restart_with(&mut nodes[2], "dictionary").await;
    write(&nodes[0], 0..800).await;
    for _ in 0..2 {
        http_client(&nodes[2]).compact().await.unwrap();
        write(&nodes[0], 800..850).await;
        restart_with(&mut nodes[2], "dictionary").await;
    }
    shell(&nodes[2], &["compact"]).await;
    assert_agreement(&nodes).await;
    let ratios =
        join_all(nodes.iter().map(async |node| compression(node).await.ratio.unwrap())).await;
    std::assert_matches!(ratios[..], [1.2..1.4, 1.0, 8.0..100.0]);
    assert!(shell(&nodes[2], &["status"]).await.0.contains("compression    dictionary, ratio "));

    // A snapshot brings the leader's form, which a compaction converts.
    nodes[1].kill().unwrap();
    nodes[1].wipe().unwrap();
    write(&nodes[0], 850..1_500).await;
    nodes[1].start().await.unwrap();
    let client = http_client(&nodes[1]);
    until("the node to rejoin", async || client.usage(&Scan::default(), None).await.ok()).await;
    assert!(compression(&nodes[1]).await.ratio > Some(1.0));
    assert_agreement(&nodes).await;
    shell(&nodes[1], &["compact"]).await;
    assert_eq!(compression(&nodes[1]).await.ratio, Some(1.0));
    assert_agreement(&nodes).await;

    let scratch = tempfile::tempdir().unwrap();
    let [backup, directory] =
        ["backup", "data"].map(|name| scratch.path().join(name).display().to_string());
    shell(&nodes[2], &["backup", &backup]).await;
    let mut restore = conure_db();
    restore.args(["restore", "--from", &backup, "--data-dir", &directory]);
    assert!(run(restore).await.status.success());
    let mut restored = server::node("node1", &[]).with_data_dir(directory.as_ref());
    restart_with(&mut restored, "off").await;
    for dictionaries in [1, 0] {
        assert!(contents(&restored).await == contents(&nodes[0]).await);
        assert_eq!(compression(&restored).await.dictionaries, dictionaries);
        shell(&restored, &["compact"]).await;
    }
    assert_eq!(compression(&restored).await.ratio, Some(1.0));
}

#[tokio::test]
#[cfg_attr(feature = "rocksdb", ignore = "this engine has no quota")]
async fn quota_counts_stored_bytes_and_stops_decompression() {
    let mut node = start_node("node1", &["--quota-bytes=4MiB"]).await;
    let mut client = grpc_client(&node).await;
    for number in 0..200 {
        let (key, value) = (format!("k{number}").into(), vec![number; 64 << 10].into());
        client.put(PutRequest { key, value, ..PutRequest::default() }).await;
    }
    let before = contents(&node).await;
    // After a kill, the replay would store the values in the new form.
    node.terminate().await.unwrap();
    restart_with(&mut node, "off").await;
    let output = run(conuresh_at(&node.url(), &["compact"])).await;
    assert!(
        !output.status.success()
            && String::from_utf8_lossy(&output.stderr).contains("raise the quota"),
        "{output:?}"
    );
    let defragment = DefragmentRequest {};
    let refusal = grpc_client(&node)
        .await
        .unary::<_, DefragmentResponse>("/etcdserverpb.Maintenance/Defragment", defragment)
        .await;
    assert!(refusal.unwrap_err().message().contains("raise the quota"));
    let live_bytes = http_client(&node).status().await.unwrap().db_bytes_live;
    assert!((1 << 20..7 << 19).contains(&live_bytes), "{live_bytes}");
    assert!(contents(&node).await == before);
}
