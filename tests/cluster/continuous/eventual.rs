//! Backups of KVS nodes.

use conure_harness::clock::{environment, find_libfaketime};
use conuredb::env::Clock;
use conuredb::os::OsClock;
use serde_json::json;

use super::bucket::Bucket;
use super::quiet_time;
use crate::cluster::tools::{assert_exit, outcome};
use crate::harness::kvs::KvsNodes;
use crate::harness::process::{conuresh_at, until};

fn settings(bucket: &Bucket, restores: bool) -> [(&'static str, String); 2] {
    [
        ("CONURE_BACKUP_TO", bucket.url.clone()),
        ("CONURE_BACKUP__RESTORE_IF_EMPTY", restores.to_string()),
    ]
}

async fn put_backed_up(nodes: &KvsNodes, id: usize, key: &str) {
    nodes.put(id, key, &json!(1)).await;
    nodes
        .wait_for(id, "/status", |it| {
            it["backup"]["state"] == "ok" && it["backup"]["revision"] == it["revision"]
        })
        .await;
}

fn lose_disk(nodes: &mut KvsNodes, id: usize) {
    nodes.kill(id);
    std::fs::remove_dir_all(nodes.work_dir.path().join(format!("data/node{id}"))).unwrap();
}

#[tokio::test]
async fn kvs_node_restores_itself_and_undoes_a_delete() {
    let (bucket, mut nodes) = (Bucket::directory(), KvsNodes::new(1));
    let settings = settings(&bucket, true);
    nodes.configure(1, 0, "");
    nodes.start_with(1, &settings);
    nodes.wait_for(1, "/status", |it| it["backup"]["state"] == "ok").await;
    nodes.put(1, "app/k", &json!(1)).await;
    let revision = nodes.get(1, "/status").await["revision"].clone();
    nodes.wait_for(1, "/status", |it| it["backup"]["revision"] == revision).await;
    nodes.kill(1);
    assert_exit(bucket.restore(&[]).await, 2, "such as \"node1\"");
    std::fs::remove_dir_all(nodes.work_dir.path().join("data")).unwrap();
    nodes.start_with(1, &settings);
    nodes.wait_for(1, "/kv/app/k", |value| *value == 1).await;
    nodes.put(1, "app/k", &json!(2)).await;
    let arguments = ["undo", "--prefix", "app/", "--exact", "--revision", &revision.to_string()];
    assert_exit(outcome(conuresh_at(&nodes.address(1), &arguments)).await, 0, "OK 1 key restored");
    assert_eq!(nodes.get(1, "/kv/app/k").await, 1);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn writes_that_only_one_backup_holds_are_never_superseded() {
    let (bucket, mut nodes) = (Bucket::directory(), KvsNodes::new(2));
    for id in [1, 2] {
        nodes.configure(id, id - 1, "");
        nodes.start_with(id, &settings(&bucket, true));
        put_backed_up(&nodes, id, "common").await;
    }
    lose_disk(&mut nodes, 1);
    put_backed_up(&nodes, 2, "only").await;
    lose_disk(&mut nodes, 2);
    nodes.start_with(1, &settings(&bucket, true));
    put_backed_up(&nodes, 1, "later").await;

    bucket.set_reachable(false);
    nodes.start_with(2, &settings(&bucket, true));
    nodes.wait_for(2, "/kv/later", |value| *value == 1).await;
    bucket.set_reachable(true);
    nodes
        .wait_for(2, "/status", |it| {
            it["backup"]["error"].to_string().contains("writes that this node lacks")
        })
        .await;

    lose_disk(&mut nodes, 2);
    nodes.start_with(2, &settings(&bucket, true));
    nodes.wait_for(1, "/kv/only", |value| *value == 1).await;
    nodes.wait_until_equal(&[1, 2]).await;

    // A node that its peer has refilled resumes its backup.
    lose_disk(&mut nodes, 2);
    nodes.start_with(2, &settings(&bucket, false));
    put_backed_up(&nodes, 2, "last").await;
}

#[tokio::test]
#[ignore = "needs faketime"]
async fn time_is_exact_around_a_wrong_clock() {
    let (mut bucket, mut nodes) = (Bucket::directory(), KvsNodes::new(1));
    let offset_file = nodes.work_dir.path().join("clock");
    let clock = environment(&find_libfaketime().unwrap(), &offset_file);
    std::fs::write(&offset_file, "+0").unwrap();
    nodes.configure(1, 0, "");
    nodes.start_with(1, &[&settings(&bucket, false)[..], &clock].concat());
    let mut marks = Vec::new();
    for offset in ["+0", "+2h", "+0", "-2h", "+0"] {
        std::fs::write(&offset_file, offset).unwrap();
        let noticed_ms = OsClock.unix_ms() + 3_500;
        until("the step to be noticed", async || (OsClock.unix_ms() > noticed_ms).then_some(()))
            .await;
        put_backed_up(&nodes, 1, "k").await;
        marks.push((nodes.get(1, "/status").await["revision"].clone(), quiet_time().await));
        put_backed_up(&nodes, 1, "k").await;
    }
    bucket.url.push_str("/node1");
    for (revision, time) in marks {
        assert_exit(
            bucket.restore(&["--at", &time]).await,
            0,
            &format!("restored  revision {revision} "),
        );
    }
}
