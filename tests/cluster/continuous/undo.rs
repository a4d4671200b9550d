//! `conuresh undo`.

use super::bucket::Bucket;
use super::{SECRET, quiet_time, undo, wait_for_state, write_backed_up};
use crate::cluster::tools::{assert_exit, files_in, outcome};
use crate::harness::process::{Node, conuresh, until};

const SHORT_HISTORY: &str = "--set=storage.history_max_changes=1";

#[tokio::test]
async fn undo_works_from_the_history_and_skips_leases() {
    let node = Node::start("node1", &[]).await;
    node.put_with_retries("/kv/app/%FF?ttl=1h", vec![0, 255]).await;
    let lease = node.post("/leases?ttl=1h", "").await.json()["id"].as_str().unwrap().to_owned();
    node.put_with_retries(&format!("/kv/app/lock?lease={lease}"), "").await;
    let revision = node.delete("/kv?prefix=app/").await.json()["revision"].as_u64().unwrap() - 1;
    assert_exit(
        undo(&node, &["--revision", &revision.to_string()]).await,
        0,
        "OK 1 key restored, 1 skipped",
    );
    until("the log line", async || {
        node.log().contains(&format!("undo with --revision {revision}")).then_some(())
    })
    .await;
    let item = &node.get("/kv?prefix=").await.json()["items"][0];
    assert!(item["value_base64"] == "AP8=" && item["expires_at_ms"].is_u64(), "{item}");
    assert!(undo(&node, &["--at", "5 ago"]).await.1.contains("expected a time"));
}

#[tokio::test]
async fn store_was_empty_before_its_first_write() {
    let node = Node::start("node1", &[]).await;
    node.put_with_retries("/kv/app/k", "v").await;
    for age in ["5m ago", "1h ago"] {
        assert_exit(undo(&node, &["--at", age]).await, 0, "nothing had been written at that time");
        assert_exit(undo(&node, &["--at", age, "--exact"]).await, 1, "add --yes");
    }
    assert_exit(shell(&node, "undo app/k --at 2026-01-01T00:00:00Z").await, 1, "add --yes");
    assert_eq!(node.get("/kv/app/k").await.text(), "v");
    assert_exit(undo(&node, &["--at", "5m ago", "--exact", "--yes"]).await, 0, "1 deleted");
    until("the revision before the delete", async || {
        let (_, output) = undo(&node, &["--at", "5m ago"]).await;
        output.contains("undo --prefix app/ --revision 2").then_some(())
    })
    .await;
}

async fn shell(node: &Node, line: &str) -> (Option<i32>, String) {
    outcome(conuresh(node, &Vec::from_iter(line.split(' ')))).await
}

#[tokio::test]
async fn undo_of_a_key_reverses_its_last_change() {
    let node = Node::start("node1", &[]).await;
    node.put_with_retries("/kv/k?ttl=1h", "blue").await;
    node.put_with_retries("/kv/k", "red").await;
    node.put_with_retries("/kv/k/other", "untouched").await;
    let shown = "k goes back to revision 2:\n-k\tred\n+k\tblue\n+(expires in ";
    assert_exit(shell(&node, "undo k --dry-run").await, 0, shown);
    assert_eq!(node.get("/kv/k").await.text(), "red");
    assert_exit(shell(&node, "undo k").await, 0, "OK k restored");
    assert!(!node.get("/kv/k").await.header("x-conure-ttl").is_empty());
    node.delete("/kv/k").await;
    assert_exit(shell(&node, "undo k -o json").await, 0, r#""restored":1"#);
    assert_eq!(node.get("/kv/k").await.text(), "blue");
    assert_exit(shell(&node, "undo k").await, 0, "OK k deleted");
    assert_exit(shell(&node, "undo k --revision 3").await, 0, "+k\tred\nOK k restored");
    assert_exit(shell(&node, "undo k --revision 3").await, 0, "already as it was");
    assert_eq!(node.get("/kv/k/other").await.text(), "untouched");

    assert!(!node.get("/backups/keys?key=k&revision=4").await.text().contains("k/other"));
    assert_exit(shell(&node, "undo k --exact").await, 2, "--exact needs --prefix");
    assert_exit(shell(&node, "undo nothing").await, 4, "not found");
    assert_exit(shell(&node, "undo k/").await, 4, "did you mean `undo --prefix k/`?");
    assert_exit(shell(&node, "get k/").await, 4, "did you mean `scan k/`?");
    assert_exit(shell(&node, "undo k --prefix k").await, 2, "either a key or --prefix");
    node.put_with_retries("/kv/brief?ttl=100ms", "v").await;
    until("the expiry", async || {
        shell(&node, "history brief").await.1.contains("expire").then_some(())
    })
    .await;
    assert_exit(shell(&node, "undo brief").await, 1, "has expired");
}

#[tokio::test]
async fn undo_of_a_key_does_not_take_trimmed_history_for_a_missing_key() {
    let node = Node::start("node1", &[SHORT_HISTORY]).await;
    for key in ["kept", "kept", "app/k"] {
        node.put_with_retries(&format!("/kv/{key}"), "v").await;
    }
    let nodes = [node];
    delete_and_trim(&nodes, 4).await;
    assert_exit(shell(&nodes[0], "undo kept").await, 1, "needs a continuous backup");
    assert_exit(shell(&nodes[0], "undo app/k").await, 1, "where the history begins");
    assert_eq!(nodes[0].get("/kv/kept").await.text(), "v");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn time_needs_no_backup_if_the_marks_are_exact() {
    let node = Node::start("node1", &[]).await;
    node.put_with_retries("/kv/app/k", "v").await;
    // Other keys keep changing until the mark of that write has ended.
    let time = until("an exact time", async || {
        let time = quiet_time().await;
        node.put_with_retries("/kv/other", "v").await;
        let (code, text) = undo(&node, &["--at", &time, "--dry-run"]).await;
        assert!(code == Some(0) || text.contains("give a revision from 1 to 2"), "{text}");
        (code == Some(0)).then_some(time)
    })
    .await;
    until("the next mark", async || {
        node.put_with_retries("/kv/other", "v").await;
        let revision = node.get("/status").await.json()["revision"].clone();
        (!undo(&node, &["--at", &time, "--dry-run"])
            .await
            .1
            .contains(&format!("revision {revision}:")))
        .then_some(())
    })
    .await;
    node.delete("/kv?prefix=app/").await;
    assert_exit(undo(&node, &["--at", &time]).await, 0, "OK 1 key restored");
}

#[tokio::test]
async fn resetting_all_keys_needs_a_confirmation() {
    let node = Node::start("node1", &[]).await;
    node.put_with_retries("/kv/k", "v").await;
    let command = ["undo", "--prefix", "", "--exact", "--revision", "1", "--yes"];
    assert_exit(outcome(conuresh(&node, &command[..6])).await, 2, "--yes");
    assert_exit(outcome(conuresh(&node, &command)).await, 0, "1 deleted");
}

async fn delete_and_trim(nodes: &[Node], revision: u64) {
    nodes[0].delete("/kv?prefix=app/").await;
    for _ in 0..3 {
        nodes[0].put_with_retries("/kv/other", "").await;
    }
    nodes[0].get_until(410, &format!("/kv/app/k?revision={revision}")).await;
}

#[tokio::test]
async fn undo_reads_its_own_timeline_although_a_copy_wrote_last() {
    let bucket = Bucket::directory();
    let mut nodes = [bucket.node("node1", &[SHORT_HISTORY]).await];
    write_backed_up(&nodes, "common").await;
    nodes[0].terminate().await;
    let copy = std::path::PathBuf::from(bucket.scratch.path("restored"));
    for (path, bytes) in files_in(nodes[0].data_dir()) {
        let path = copy.join(path.strip_prefix(nodes[0].data_dir()).unwrap());
        std::fs::create_dir_all(path.parent().unwrap())
            .and_then(|()| std::fs::write(path, bytes))
            .unwrap();
    }
    nodes[0].restart().await;
    let revision = write_backed_up(&nodes, "app/k").await;
    delete_and_trim(&nodes, revision).await;
    write_backed_up(
        &[bucket.start_restored(&["--backup-to", &bucket.url]).await],
        "app/of-the-copy",
    )
    .await;
    let arguments = ["--revision", &revision.to_string()];
    let dry_run = format!("undo app/k --revision {revision} --dry-run");
    assert_exit(shell(&nodes[0], &dry_run).await, 0, &format!("+app/k\t{SECRET}"));
    assert_exit(undo(&nodes[0], &arguments).await, 0, "OK 1 key restored");
    assert_eq!(nodes[0].get("/kv/app/k").await.text(), SECRET);

    bucket.restore(&[]).await;
    write_backed_up(&[bucket.start_restored(&["--backup-to", &bucket.url]).await], "rehearsal")
        .await;
    nodes[0].terminate().await;
    nodes[0].restart().await;
    wait_for_state(&nodes[0], "shared").await;
    assert_exit(undo(&nodes[0], &arguments).await, 0, "0 keys restored, 1 skipped");
}

#[tokio::test]
async fn undo_outlasts_an_outage_of_the_location() {
    let bucket = Bucket::directory();
    let nodes = [bucket.node("node1", &[SHORT_HISTORY]).await];
    let revision = write_backed_up(&nodes, "app/k").await;
    delete_and_trim(&nodes, revision).await;
    bucket.set_reachable(false);
    let (notes, revision) = (bucket.scratch.path("notes"), revision.to_string());
    let mut command =
        conuresh(&nodes[0], &["--timeout=1s", "undo", "--prefix", "app/", "--revision", &revision]);
    let mut child = command.stderr(std::fs::File::create(&notes).unwrap()).spawn().unwrap();
    until("a retry", async || {
        std::fs::read_to_string(&notes).unwrap().contains("retrying").then_some(())
    })
    .await;
    bucket.set_reachable(true);
    assert!(until("the undo", async || child.try_wait().unwrap()).await.success());
    assert_eq!(nodes[0].get("/kv/app/k").await.text(), SECRET);
}
