//! Backups of a cluster under write load: taken from a follower, checked, restored and started. Also covers the errors
//! reported for a corrupt backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use conure_harness::incompressible;
use conure_storage::storage::disk::{Disk, FileDisk};
use conure_storage::storage::engine::IS_ROCKSDB;
use conure_storage::storage::identity::{Identity, Standing};
use conuredb::client::Client;
use conuredb::types::{ClusterId, Condition};
use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS, client};
use crate::harness::http::Reply;
use crate::harness::process::{Node, conure_db, conuresh, run, until};

/// Writes the initial data, before the concurrent load starts: 84 revisions.
async fn fill(client: &Client) {
    let put = async |key: &[u8], value: Vec<u8>| {
        client.put(key, value, Condition::None).await.unwrap();
    };
    for n in 0..40 {
        put(format!("user/{n:02}").as_bytes(), format!("name {n}").into()).await;
        put(format!("user/{:02}", n / 2).as_bytes(), format!("later {n}").into()).await;
    }
    put(b"bin\x00\xff", vec![0, 255, 10]).await;
    put(b"large", incompressible(7, 1 << 20)).await;
    let hour = Duration::from_hours(1);
    client.put_with_ttl(b"session", "for a while", hour, Condition::None).await.unwrap();
    client.delete(b"user/39", Condition::None).await.unwrap();
}

/// Retries a write with a fixed idempotency key until it succeeds.
async fn put_once(node: &Node) -> Reply {
    until("the idempotent write to succeed", async || {
        let headers = [("idempotency-key", "tester:7")];
        let put = node.request(Method::PUT, "/kv/once", &headers, "first").await;
        put.ok().filter(|reply| reply.status == 200)
    })
    .await
}

async fn run_conure_db(arguments: &[&str]) -> Output {
    let mut command = conure_db();
    command.args(arguments);
    run(command).await
}

fn combined_output(output: &Output) -> String {
    let bytes = [&output.stdout[..], &output.stderr[..]].concat();
    String::from_utf8(bytes).expect("valid UTF-8")
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Returns the expected exit code of `conure-db check`: `status`, or 2 in a RocksDB build, whose files `check` cannot
/// read.
fn expected_check_exit_code(status: i32) -> Option<i32> {
    Some(if IS_ROCKSDB { 2 } else { status })
}

/// Restores a backup into a new data directory for the node `name`.
async fn restore(file: &Path, name: &str, temp_dir: &TempDir) -> PathBuf {
    let directory = temp_dir.path().join(format!("{name} here"));
    let arguments = [
        "restore",
        "--from",
        path_str(file),
        "--data-dir",
        path_str(&directory),
        "--node-id",
        name,
    ];
    let restored = run_conure_db(&arguments).await;
    assert_eq!(restored.status.code(), Some(0), "{}", combined_output(&restored));
    // The suggested next command can be pasted unchanged.
    let next = format!("--data-dir '{}'\n", path_str(&directory));
    assert!(combined_output(&restored).ends_with(&next), "{}", combined_output(&restored));
    directory
}

/// Checks that the revisions and cursors of the old cluster are invalid in the restored one. Only the ETags of
/// unchanged records stay valid.
async fn assert_old_revisions_invalid(restored: &Node, old: &Node, revision: u64) {
    let page = old.get_until(200, &format!("/kv?prefix=user/&limit=3&revision={revision}")).await;
    let cursor = page.json()["next"].as_str().unwrap().to_owned();
    for target in [
        format!("/kv/large?revision={revision}"),
        format!("/kv?key=user/03&history=true&revision={revision}"),
        format!("/kv?prefix=user/&limit=3&cursor={cursor}"),
        format!("/watch?prefix=&from_revision={}", revision + 1),
    ] {
        let reply = restored.get_until(410, &target).await;
        reply.assert_problem(410, "revision_trimmed", "");
    }
    let last_event = [("last-event-id", &*revision.to_string())];
    let watch = restored.request(Method::GET, "/watch?prefix=", &last_event, "").await;
    watch.unwrap().assert_problem(410, "revision_trimmed", "");

    let original = old.get_until(200, &format!("/kv/large?revision={revision}")).await;
    let if_none_match = [("if-none-match", original.header("etag"))];
    let reply = restored.request(Method::GET, "/kv/large", &if_none_match, "").await.unwrap();
    assert_eq!(reply.status, 304, "an unchanged record keeps its ETag");
    let lock = async |node: &Node| {
        let lock = client(vec![node.url()]).lock(b"deploy", Duration::from_secs(10)).await;
        let lock = lock.unwrap();
        let token = lock.fencing_token();
        lock.release().await.expect("the lock is released");
        token
    };
    let before = lock(old).await;
    assert!(lock(restored).await > before, "fencing tokens must increase across a restore");

    let later = old.put("/kv/large", "after the backup").await;
    let later = [("if-match", later.header("etag"))];
    let refused = restored.request(Method::PUT, "/kv/large", &later, "x").await;
    refused.unwrap().assert_problem(412, "condition_failed", "");
}

#[tokio::test]
async fn backup_under_load_restores_as_new_cluster() {
    let cluster = Cluster::start(3, &[]).await;
    let follower = cluster.follower().await;
    let node = &cluster.nodes[follower];
    fill(&cluster.client(follower)).await;
    let first = put_once(node).await;

    let (stopped, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let writer = {
        let (client, stopped) = (cluster.client(0), stopped.clone());
        let acknowledged = acknowledged.clone();
        tokio::spawn(async move {
            for n in 0.. {
                let key = format!("written/{:04}", n % 3_000);
                let put = client.put(key.as_bytes(), format!("value {n}"), Condition::None).await;
                acknowledged.store(put.unwrap().revision, Ordering::Release);
                if stopped.load(Ordering::Acquire) {
                    return;
                }
            }
        })
    };
    until("some writes", async || (acknowledged.load(Ordering::Acquire) > 110).then_some(())).await;
    let before = acknowledged.load(Ordering::Acquire);
    let reply = node.get_until(200, "/backup").await;
    stopped.store(true, Ordering::Release);
    writer.await.expect("all writes are acknowledged");
    let revision: u64 = reply.header("x-conure-revision").parse().unwrap();
    assert!(
        revision >= before,
        "backup revision {revision} is older than acknowledged revision {before}"
    );

    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("a.backup");
    fs::write(&file, &reply.body).unwrap();
    let verified = run_conure_db(&["verify-backup", "--json", path_str(&file)]).await;
    assert_eq!(verified.status.code(), Some(0), "{}", combined_output(&verified));
    let verified: Value = serde_json::from_slice(&verified.stdout).unwrap();
    let old_cluster_id = node.status().await.unwrap().cluster_id.unwrap();
    assert_eq!(verified["status"], "sound");
    assert_eq!(
        (&verified["revision"], &verified["cluster_id"]),
        (&revision.into(), &old_cluster_id.clone().into())
    );
    assert_eq!(verified["bytes"], reply.body.len());

    let gzip_file = temp_dir.path().join("a.backup.gz");
    fs::write(&gzip_file, b"\x1f\x8b\x08\0\0").unwrap();
    let refused = run_conure_db(&["verify-backup", path_str(&gzip_file)]).await;
    assert!(
        combined_output(&refused).contains("is compressed with gzip; decompress it first"),
        "{}",
        combined_output(&refused)
    );

    let directory = restore(&file, "restored", &temp_dir).await;
    let checked = run_conure_db(&["check", "--data-dir", path_str(&directory)]).await;
    assert_eq!(checked.status.code(), expected_check_exit_code(0), "{}", combined_output(&checked));
    let mut restored = Node::start_at("restored", RELAXED_TIMEOUTS, &directory).await;
    restored.wait_until_ready().await;
    let status = restored.status().await.unwrap();
    assert_ne!(status.cluster_id.unwrap(), old_cluster_id);

    let restored_records = restored.records("").await;
    let revision_query = format!("&revision={revision}");
    assert!(
        restored_records.len() > 42 && restored_records == node.records(&revision_query).await,
        "{} keys",
        restored_records.len()
    );
    assert_old_revisions_invalid(&restored, node, revision).await;
    let session = restored.get_until(200, "/kv/session").await;
    assert!(session.header("x-conure-ttl").ends_with("ms"), "{:?}", session.headers);
    // A retried write is still deduplicated after the restore.
    let retry = put_once(&restored).await;
    assert_eq!(retry.header("x-conure-revision"), first.header("x-conure-revision"));
    let other = [("idempotency-key", "tester:7")];
    let other = restored.request(Method::PUT, "/kv/once", &other, "second").await;
    other.unwrap().assert_problem(409, "key_reused", "");

    // The restored cluster works normally: it accepts writes, replicates all its data to new members, and restarts.
    let restored_client = client(vec![restored.url()]);
    restored_client.put(b"new", "write", Condition::None).await.unwrap();
    let seeds = format!("--seeds={}", restored.url());
    let joined =
        Node::start("joined", &[RELAXED_TIMEOUTS, &["--bootstrap=false", &seeds]].concat()).await;
    joined.wait_for_voters(2).await;
    joined.wait_until_ready().await;
    let all = restored.records("").await;
    assert!(joined.records("").await == all && all.len() == restored_records.len() + 1);
    restored.kill();
    restored.restart().await;
    restored.wait_until_ready().await;
    assert!(restored.records("").await == all);
    let status_reply = restored.request(Method::GET, "/status", &[], "").await.unwrap();
    assert_eq!(status_reply.json()["node_id"], "restored");
}

#[tokio::test]
async fn corrupt_or_truncated_backup_is_refused_with_offset() {
    let node = Node::start("node1", &[]).await;
    fill(&client(vec![node.url()])).await;
    let temp_dir = tempfile::tempdir().unwrap();
    let good = temp_dir.path().join("good.backup");
    let saved = run(conuresh(&node, &["--timeout", "60s", "backup", path_str(&good)])).await;
    assert!(saved.status.success(), "{}", combined_output(&saved));
    assert!(combined_output(&saved).starts_with("OK revision 85, "), "{}", combined_output(&saved));
    let bytes = fs::read(&good).unwrap();

    let mut flipped = bytes.clone();
    flipped[700_000] ^= 4;
    let truncated = bytes[..700_000].to_vec();
    let longer = [&bytes[..], b"x"].concat();
    for (name, content, expected) in [
        ("flipped", flipped, "backup is corrupt at byte ".to_owned()),
        ("cut", truncated, "backup is truncated at byte 700000;".to_owned()),
        ("longer", longer, format!("after the end of the backup, at byte {}", bytes.len())),
        (
            "foreign",
            b"PK\x03\x04 a zip file".to_vec(),
            "not a ConureDB backup: the file begins with".to_owned(),
        ),
    ] {
        let file = temp_dir.path().join(name);
        fs::write(&file, content).unwrap();
        let verified = run_conure_db(&["verify-backup", path_str(&file)]).await;
        assert_eq!(verified.status.code(), Some(1), "{name}");
        assert!(
            combined_output(&verified).contains(&expected),
            "{name}: {}",
            combined_output(&verified)
        );
        let directory = temp_dir.path().join(format!("{name}-data"));
        let arguments = ["restore", "--from", path_str(&file), "--data-dir", path_str(&directory)];
        let restored = run_conure_db(&arguments).await;
        assert_eq!(restored.status.code(), Some(1), "{name}");
        assert!(
            combined_output(&restored).contains(&expected),
            "{name}: {}",
            combined_output(&restored)
        );
        let leftover_files: Vec<String> = FileDisk::open(&directory).unwrap().list().unwrap();
        assert_eq!(leftover_files, Vec::<String>::new(), "{name}");
    }

    let missing_file = run_conure_db(&["verify-backup", "/nowhere/a.backup"]).await;
    assert_eq!(missing_file.status.code(), Some(2), "{}", combined_output(&missing_file));
    let dir_in_use = path_str(node.data_dir()).to_owned();
    let refused =
        run_conure_db(&["restore", "--from", path_str(&good), "--data-dir", &dir_in_use]).await;
    assert_eq!(refused.status.code(), Some(2), "{}", combined_output(&refused));
    assert!(combined_output(&refused).contains("in use"), "{}", combined_output(&refused));
    drop(node);

    // A restore refuses to overwrite a completed one.
    let directory = restore(&good, "node1", &temp_dir).await;
    let refused =
        run_conure_db(&["restore", "--from", path_str(&good), "--data-dir", path_str(&directory)])
            .await;
    assert_eq!(refused.status.code(), Some(2), "{}", combined_output(&refused));
    assert!(combined_output(&refused).contains("is not empty"), "{}", combined_output(&refused));

    // The leftovers of an interrupted restore are not a valid data directory, and the next restore replaces them.
    let mut node = Node::start_at("node1", &[], &directory).await;
    node.kill();
    {
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(&directory).unwrap());
        let standing = Standing::Restoring;
        let identity = Identity {
            name: "node1".into(),
            node_id: 1,
            cluster_id: ClusterId(1),
            standing,
            is_eventual: false,
        };
        identity.store(&disk).unwrap();
    }
    let checked = run_conure_db(&["check", "--data-dir", path_str(&directory)]).await;
    assert_eq!(checked.status.code(), expected_check_exit_code(1), "{}", combined_output(&checked));
    let startup = run(node.command()).await;
    assert_eq!(startup.status.code(), Some(1), "{}", combined_output(&startup));
    assert!(
        combined_output(&startup).contains("run `conure-db restore` again"),
        "{}",
        combined_output(&startup)
    );
    restore(&good, "node1", &temp_dir).await;
}
