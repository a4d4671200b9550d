//! Continuous backup with real processes, and the procedures of docs/BACKUP.md.

mod bucket;
mod eventual;
mod forks;
mod strict_s3;
mod undo;

use conure_node::actors::messages::archive::format_time;
use conuredb::env::Clock;
use conuredb::os::OsClock;
use serde_json::{Value, json};

use self::bucket::Bucket;
use crate::cluster::tools::{assert_exit, contains, files_in, outcome, tool};
use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, conuresh, until};

const SECRET: &str = "swordfish";

async fn wait_for_state(node: &Node, state: &str) -> Value {
    until(&format!("the backup to be {state}"), async || {
        Some(node.get("/status").await.json()["backup"].clone()).filter(|it| it["state"] == state)
    })
    .await
}

/// Writes a key, and returns its revision once the leader reports it as backed up.
async fn write_backed_up(nodes: &[Node], key: &str) -> u64 {
    let running = || nodes.iter().filter(|node| node.is_running());
    let (node, target) = (running().next().unwrap(), format!("/kv/{key}"));
    node.put_with_retries(&target, SECRET).await;
    let revision = node.get_until(200, &target).await.header("x-conure-revision").parse().unwrap();
    until("the write to be backed up", async || {
        for node in running() {
            let backup = &node.get("/status").await.json()["backup"];
            if backup["state"] == "ok" && backup["revision"].as_u64() >= Some(revision) {
                return Some(revision);
            }
        }
        None
    })
    .await
}

async fn three_nodes(bucket: &Bucket, flags: &[&str]) -> Cluster {
    let mut nodes = vec![bucket.node("node1", flags).await];
    let seeds = format!("--seeds={}", nodes[0].url());
    for name in ["node2", "node3"] {
        nodes.push(bucket.node(name, &[flags, &[&seeds]].concat()).await);
    }
    Cluster { nodes }
}

async fn undo(node: &Node, flags: &[&str]) -> (Option<i32>, String) {
    outcome(conuresh(node, &[&["undo", "--prefix", "app/"], flags].concat())).await
}

/// Returns a time that separates earlier from later writes, although the log clock may deviate from the wall clock.
async fn quiet_time() -> String {
    let time_ms = OsClock.unix_ms() + 600;
    until("the clock to advance", async || (OsClock.unix_ms() > time_ms + 600).then_some(())).await;
    format_time(time_ms)
}

async fn survive_disasters(bucket: Bucket) {
    let key = &*bucket.scratch.key_flag("a");
    let flags = [
        &[key, "--set=storage.history_max_changes=10", "--set=limits.max_scan_results=64"],
        RELAXED_TIMEOUTS,
    ]
    .concat();
    let mut cluster = three_nodes(&bucket, &flags).await;
    for node in &cluster.nodes {
        node.wait_for_voters(3).await;
    }
    write_backed_up(&cluster.nodes, SECRET).await;
    let first = cluster.leader().await;
    cluster.nodes[first].kill();
    write_backed_up(&cluster.nodes, "after failover").await;

    bucket.set_reachable(false);
    let node = &cluster.nodes[cluster.leader().await];
    for number in 0..200 {
        node.put_with_retries(&format!("/kv/app/{number}"), SECRET).await;
    }
    until("the outage to be reported", async || {
        let status = cluster.nodes[cluster.leader().await].get("/status").await.json();
        (status["backup"]["state"] == "behind" && status["backup"]["error"].is_string())
            .then_some(())
    })
    .await;
    node.wait_until_ready().await;
    bucket.set_reachable(true);
    let revision = &*write_backed_up(&cluster.nodes, "after outage").await.to_string();
    let (earlier, time) = (node.records("").await, &*quiet_time().await);

    assert_exit(outcome(conuresh(node, &["delete", "--prefix", "app/"])).await, 0, "200");
    for target in ["/kv/app/7", "/kv/app/70x", "/kv/app/z"] {
        node.put_with_retries(target, "newer").await;
    }
    node.get_until(410, &format!("/kv/app/1?revision={revision}")).await;
    assert_exit(undo(node, &["--at", time, "--dry-run"]).await, 0, "199 keys would be restored");
    assert_exit(undo(node, &["--revision", revision]).await, 0, "OK 199 keys restored, 1 skipped");
    assert_exit(
        undo(node, &["--at", time, "--exact"]).await,
        0,
        "OK 1 key restored, 2 deleted, 199 skipped",
    );
    let last = write_backed_up(&cluster.nodes, "last").await;
    let newest = node.records("").await;
    assert!(
        newest.len() == earlier.len() + 1
            && newest.values().all(|it| it.value == SECRET.as_bytes())
    );
    assert_eq!(node.get("/backups").await.json()["ranges"][0]["last_revision"], last);

    cluster.nodes.iter_mut().filter(|node| node.is_running()).for_each(Node::kill);
    assert!(!cluster.nodes.iter().any(|node| contains(node.data_dir(), SECRET)));
    let objects = bucket.objects().await;
    assert!(!objects.values().any(|bytes| String::from_utf8_lossy(bytes).contains(SECRET)));
    assert_exit(bucket.tool(&["backups"]).await, 0, &format!(" to {last}, from "));
    assert_exit(bucket.tool(&["verify-backup"]).await, 0, "is valid and complete");
    for target in [["--revision", revision], ["--at", time]] {
        let restored = bucket.restore(&[key, target[0], target[1]]).await;
        assert_exit(restored, 0, &format!("restored  revision {revision} of cluster"));
        assert!(bucket.start_restored(&[key]).await.records("").await == earlier);
    }
    assert_exit(bucket.restore(&[]).await, 2, "no key was given");
    for (target, expected) in [
        ("--revision=99999", &*format!("can be restored is revision {last}")),
        ("--at=2020-01-01T10:00:00+02:00", "2020-01-01T08:00:00.000Z is not in the backup"),
        ("--at=2020-01-01T10:00:00", "with a zone"),
        ("--at=2999-01-01T10:00:00Z", "in the future"),
    ] {
        assert_exit(bucket.restore(&[key, target]).await, 2, expected);
    }
    damage_each_object(&bucket, key, last).await;

    let mut unrelated = bucket.node("other", &[key]).await;
    wait_until_not_ready(&unrelated, "holds a backup").await;
    unrelated.kill();
    let elsewhere = Bucket::directory();
    unrelated.set_environment("CONURE_BACKUP_TO", &elsewhere.url);
    unrelated.restart().await;
    unrelated.put_with_retries("/kv/k", "v").await;
    unrelated.terminate().await;
    unrelated.set_environment("CONURE_BACKUP_TO", &bucket.url);
    unrelated.restart().await;
    wait_for_state(&unrelated, "refused").await;
    assert!(bucket.objects().await == objects);
    drop(unrelated);

    bucket.set_reachable(false);
    let cluster = three_nodes(&bucket, &[key, "--set=backup.restore_if_empty=true"]).await;
    wait_until_not_ready(&cluster.nodes[0], "cannot restore its backup").await;
    bucket.set_reachable(true);
    cluster.wait_until_ready().await;
    assert!(cluster.nodes[2].records("").await == newest);
    assert!(write_backed_up(&cluster.nodes, "new life").await > last + 1_000_000);
    assert_exit(undo(&cluster.nodes[1], &["--revision", revision]).await, 0, "200 skipped");
}

async fn wait_until_not_ready(node: &Node, reason: &str) {
    until(reason, async || {
        node.get_until(503, "/readyz").await.text().contains(reason).then_some(())
    })
    .await;
}

async fn damage_each_object(bucket: &Bucket, key: &str, last: u64) {
    for (name, bytes) in
        bucket.objects().await.into_iter().filter(|(name, _)| !name.contains(".tmp"))
    {
        let mut flipped = bytes.clone();
        flipped[bytes.len() / 2] ^= 1;
        for damaged in [Some(flipped), None] {
            bucket.replace(&name, damaged.clone()).await;
            if damaged.is_some() {
                assert_exit(bucket.tool(&["verify-backup"]).await, 1, &name);
            } else if name.contains("/log/") && name.contains(&format!("-{last}-")) {
                // The loss of the newest object is indistinguishable from an earlier crash.
                continue;
            }
            match bucket.restore(&[key]).await {
                (Some(1), _) => assert_eq!(
                    files_in(bucket.scratch.path("restored").as_ref()).len(),
                    1,
                    "only LOCK"
                ),
                result => assert_exit(result, 0, &format!("restored  revision {last} ")),
            }
        }
        bucket.replace(&name, Some(bytes)).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn disasters_with_a_directory() {
    survive_disasters(Bucket::directory()).await;
}

#[tokio::test]
#[ignore = "needs weed"]
async fn disasters_with_seaweedfs() {
    survive_disasters(Bucket::seaweedfs().await).await;
    expire_old_revisions(Bucket::seaweedfs().await).await;
}

#[tokio::test]
#[ignore = "needs rclone"]
async fn disasters_with_rclone() {
    survive_disasters(Bucket::rclone().await).await;
    expire_old_revisions(Bucket::rclone().await).await;
}

#[tokio::test]
#[ignore = "needs azurite"]
async fn disasters_with_azurite() {
    survive_disasters(Bucket::azurite().await).await;
    expire_old_revisions(Bucket::azurite().await).await;
}

async fn expire_old_revisions(bucket: Bucket) {
    let mut nodes = [bucket
        .node("node1", &["--set=backup.retention=2s", "--set=backup.snapshot_interval=1s"])
        .await];
    let early = write_backed_up(&nodes, "early").await;
    until("the first revisions to expire", async || {
        write_backed_up(&nodes, "later").await;
        (nodes[0].get("/backups").await.json()["ranges"][0]["first_revision"].as_u64()
            > Some(early))
        .then_some(())
    })
    .await;
    assert!(nodes[0].terminate().await.success());
    assert_exit(bucket.restore(&[&format!("--revision={early}")]).await, 2, "the nearest");
    assert_exit(bucket.tool(&["verify-backup"]).await, 0, "valid and complete");
    assert_exit(bucket.restore(&[]).await, 0, "restored");
    assert_eq!(bucket.start_restored(&[]).await.records("").await.len(), 2);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn retention_deletes_old_revisions() {
    expire_old_revisions(Bucket::directory()).await;
}

#[tokio::test]
async fn shutdown_uploads_the_rest_of_both_stores() {
    let bucket = Bucket::directory();
    let mut node = bucket
        .node(
            "node1",
            &["--eventual", "--set=backup.interval=1h", "--set=backup.restore_if_empty=true"],
        )
        .await;
    wait_for_state(&node, "ok").await;
    node.put_with_retries("/kv/k", "v").await;
    until("a write", async || {
        (node.put("/eventual/kv/k", SECRET).await.status < 300).then_some(())
    })
    .await;
    assert!(node.terminate().await.success());
    node.wipe();
    let (from, into) = (format!("{}/eventual/node1", bucket.url), node.data_dir().join("eventual"));
    assert_exit(
        tool(&["restore", "--from", &from, "--data-dir", into.to_str().unwrap()]).await,
        0,
        "the same store",
    );
    node.restart().await;
    assert_eq!(node.get_until(200, "/kv/k").await.text(), "v");
    assert_eq!(node.get_until(200, "/eventual/kv/k").await.text(), SECRET);
}

#[tokio::test]
async fn encryption_of_a_location_changes_only_on_purpose() {
    let bucket = Bucket::directory();
    let [key, off] = ["a", "-a"].map(|digits| bucket.scratch.key_flag(digits));
    let mut nodes = [bucket.node("node1", &[]).await];
    write_backed_up(&nodes, "plain").await;
    for (flags, reason) in
        [(&*key, "not encrypted"), (&*bucket.scratch.key_flag("b"), "add the missing key")]
    {
        wait_until_not_ready(
            &bucket.node("empty", &[flags, "--set=backup.restore_if_empty=true"]).await,
            reason,
        )
        .await;
        nodes[0].kill();
        nodes[0].set_flags(&[&key]);
        nodes[0].restart().await;
        write_backed_up(&nodes, "encrypted").await;
    }
    nodes[0].kill();
    assert_exit(bucket.restore(&[&off]).await, 0, "restored");
    let to = format!("--backup-to={}", bucket.url);
    wait_for_state(&bucket.start_restored(&[&to]).await, "refused").await;
    wait_for_state(&bucket.start_restored(&[&to, &off]).await, "ok").await;
    assert_exit(bucket.restore(&[]).await, 0, "restored");
}

#[tokio::test]
async fn standby_non_voter_takes_over_the_data_and_the_backup() {
    let bucket = Bucket::directory();
    let mut nodes = [bucket.node("main", &[]).await, bucket.node("node1", &["--join"]).await];
    nodes[0].wait_until_ready().await;
    let join = json!({ "ID": "node1", "RaftAddr": nodes[1].raft_addr(), "Suffrage": "nonvoter" });
    nodes[0].post("/join", &join.to_string()).await.assert_ok();
    write_backed_up(&nodes, "k").await;
    nodes[1].get_until(200, "/kv/k").await;
    nodes[0].kill();
    nodes[1].terminate().await;
    let (from, into) = (nodes[1].data_dir().to_str().unwrap(), bucket.scratch.path("restored"));
    assert_exit(
        tool(&["recover", "--data-dir", from, "--into", &into, "--quorum-is-lost"]).await,
        0,
        "recovered",
    );
    let nodes = [bucket.start_restored(&["--backup-to", &bucket.url]).await];
    assert_eq!(nodes[0].get("/kv/k").await.text(), SECRET);
    write_backed_up(&nodes, "later").await;
}

#[tokio::test]
async fn bad_locations_are_explained_without_their_secrets() {
    for (location, expected) in [
        ("ftp://host/path", "unknown scheme"),
        ("s3://id:swordfish@bucket/path", "contains credentials"),
        ("s3://id:swordfish/x@bucket/path", "contains credentials"),
        ("s3://bucket?secret=swordfish", "unknown option"),
        ("s3://bucket?endpoint=http://id:swordfish@host", "invalid endpoint"),
        ("s3://host:9000/bucket", "?endpoint=URL"),
        ("s3:/bucket", "SCHEME://BUCKET/PATH"),
        ("data/backup", "inside the data directory"),
    ] {
        let result = tool(&["--check-config", "--backup-to", location]).await;
        assert!(!result.1.contains(SECRET), "{result:?}");
        assert_exit(result, 2, expected);
    }
}

#[tokio::test]
async fn printed_command_continues_the_backup_beside_a_new_log_directory() {
    let bucket = Bucket::directory();
    let log_dir = format!("--set=storage.log_dir={}", bucket.scratch.path("log"));
    write_backed_up(&[bucket.node("node1", &[&log_dir]).await], "k").await;
    let (_, advice) = bucket.restore(&[]).await;
    let command =
        Vec::from_iter(advice.split_once("start it with: conure-db").unwrap().1.split_whitespace());
    assert_exit(tool(&[&command[..], &[&log_dir]].concat()).await, 1, "log of another node");
    std::fs::remove_dir_all(bucket.scratch.path("log")).unwrap();
    let nodes = [bucket.start_restored(&[&command[4..], &[&log_dir]].concat()).await];
    assert_eq!(nodes[0].get("/kv/k").await.text(), SECRET);
    write_backed_up(&nodes, "later").await;
}

#[tokio::test]
async fn volume_that_is_mounted_late_gets_nothing_from_an_empty_store() {
    let bucket = Bucket::directory();
    write_backed_up(&[bucket.node("node1", &[]).await], "k").await;
    let objects = bucket.objects().await;
    bucket.set_reachable(false);
    std::fs::create_dir(&bucket.url).unwrap();
    let nodes = [bucket.node("node1", &["--set=backup.restore_if_empty=true"]).await];
    write_backed_up(&nodes, "other").await;
    std::fs::rename(&bucket.url, bucket.scratch.path("mount point")).unwrap();
    bucket.set_reachable(true);
    nodes[0].put_with_retries("/kv/other", "").await;
    wait_for_state(&nodes[0], "refused").await;
    assert!(bucket.objects().await == objects);
}

#[tokio::test]
async fn rehearsal_that_the_cluster_has_not_noticed_yet_is_not_restored_unasked() {
    let bucket = Bucket::directory();
    let mut nodes = [bucket.node("node1", &[]).await];
    write_backed_up(&nodes, "k").await;
    assert_exit(
        bucket.restore(&["--at", &quiet_time().await]).await,
        0,
        "warning: the backup ends at",
    );
    write_backed_up(&[bucket.start_restored(&["--backup-to", &bucket.url]).await], "rehearsal")
        .await;
    until("a restore that asks for the timeline", async || {
        nodes[0].put_with_retries("/kv/k", "later").await;
        bucket.restore(&[]).await.1.contains("--timeline").then_some(())
    })
    .await;
    nodes[0].kill();
    assert!(!nodes[0].log().contains("also backs up"));
}

#[tokio::test]
#[cfg_attr(feature = "rocksdb", ignore = "this engine has its own files")]
async fn restore_and_recover_store_the_replayed_values_as_the_flag_says() {
    let bucket = Bucket::directory();
    let mut node = bucket.node("node1", &[]).await;
    wait_for_state(&node, "ok").await;
    let value = "compressible ".repeat(1_000);
    node.put_with_retries("/kv/long", value.clone()).await;
    write_backed_up(std::slice::from_ref(&node), "last").await;
    node.kill();
    let survivor = node.data_dir().display().to_string();
    let restore = ["restore", "--from", &bucket.url, "--data-dir"];
    let recover = ["recover", "--quorum-is-lost", "--data-dir", &survivor, "--into"];
    for command in [&restore[..], &recover] {
        for (flags, is_plain) in [(&[][..], false), (&["--compression", "off"][..], true)] {
            let scratch = tempfile::tempdir().unwrap();
            let into = scratch.path().join("data");
            assert_exit(tool(&[command, &[into.to_str().unwrap()], flags].concat()).await, 0, "");
            let store = into.join("conure.db");
            assert_eq!(contains(store, &value[..260]), is_plain, "{command:?} {flags:?}");
        }
    }
}
