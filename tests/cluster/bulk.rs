//! Export and import through the real shell: between clusters, with binary data, at the limits, and repeated. Also `du`
//! and `delete --batch`.

use std::fs::{self, File};
use std::process::Output;
use std::time::Duration;

use conuredb::types::Condition;

use crate::harness::cluster::{RELAXED_TIMEOUTS, client};
use crate::harness::process::{Node, conuresh, run, until};

/// More keys than fit in one transaction.
const KEYS: usize = 700;

/// Longer than the shell's default timeout, so that an election on a busy machine does not fail the test.
const TIMEOUT: [&str; 2] = ["--timeout", "60s"];

pub async fn shell(node: &Node, arguments: &[&str]) -> Output {
    run(conuresh(node, &[&TIMEOUT[..], arguments].concat())).await
}

pub fn combined_output(output: &Output) -> String {
    let bytes = [&output.stdout[..], &output.stderr[..]].concat();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn export_imports_into_another_cluster_repeatedly() {
    let source = Node::start("node1", RELAXED_TIMEOUTS).await;
    let small =
        [RELAXED_TIMEOUTS, &["--set=limits.max_txn_ops=16", "--set=limits.max_txn_bytes=64KiB"]]
            .concat();
    let target = Node::start("node1", &small).await;
    source.wait_until_ready().await;
    target.wait_until_ready().await;
    let lines: String =
        (0..KEYS).map(|n| format!("{{\"key\":\"k/{n:04}\",\"value\":\"{n}\"}}\n")).collect();
    let temp_dir = tempfile::tempdir().unwrap();
    let path = |name: &str| temp_dir.path().join(name).to_str().expect("valid UTF-8").to_owned();
    fs::write(path("lines"), lines).unwrap();
    let imported = shell(&source, &["import", &path("lines")]).await;
    assert_eq!(combined_output(&imported), format!("OK {KEYS} lines stored\n"));
    let client = client(vec![source.url()]);
    for (key, value) in [
        (&b"bin\x00\xff"[..], vec![0, 255, 10]),
        (b"large", vec![b'"'; 3 << 20]),
        (b"empty", vec![]),
    ] {
        client.put(key, value, Condition::None).await.unwrap();
    }
    let hour = Duration::from_hours(1);
    client.put_with_ttl(b"session", "for a while", hour, Condition::None).await.unwrap();

    let exported = shell(&source, &["export", &path("all")]).await;
    assert!(
        combined_output(&exported).starts_with(&format!("OK {} keys of revision ", KEYS + 4)),
        "{}",
        combined_output(&exported)
    );
    let partial_export = shell(&source, &["export", "--prefix", "k/000", "-"]).await;
    assert_eq!(String::from_utf8_lossy(&partial_export.stdout).lines().count(), 10);

    for _ in 0..2 {
        let mut command = conuresh(&target, &[&TIMEOUT[..], &["import", "-"]].concat());
        command.stdin(File::open(path("all")).unwrap());
        let imported = run(command).await;
        assert_eq!(combined_output(&imported), format!("OK {} lines stored\n", KEYS + 4));
        let values = |records: std::collections::BTreeMap<
            Vec<u8>,
            crate::harness::cluster::StoredRecord,
        >| {
            records.into_iter().map(|(key, stored)| (key, stored.value)).collect::<Vec<_>>()
        };
        assert!(values(target.records("").await) == values(source.records("").await));
    }
    assert!(target.get_until(200, "/kv/session").await.header("x-conure-ttl").ends_with("ms"));
}

#[tokio::test]
async fn export_reports_omitted_leased_keys() {
    let node = Node::start("node1", RELAXED_TIMEOUTS).await;
    let client = client(vec![node.url()]);
    let lease = client.lease_grant(Duration::from_hours(1)).await.unwrap();
    for key in [b"a", b"c"] {
        client.put_with_lease(key, "held", lease, Condition::None).await.unwrap();
    }
    client.put(b"b", "permanent", Condition::None).await.unwrap();
    let exported = shell(&node, &["export", "-"]).await;
    assert_eq!(String::from_utf8_lossy(&exported.stdout).lines().count(), 1);
    let notes = String::from_utf8_lossy(&exported.stderr);
    assert!(notes.contains("omitted 2 keys attached to a lease"), "{notes}");
}

#[tokio::test]
async fn failed_import_reports_line_and_can_resume() {
    let node = Node::start("node1", RELAXED_TIMEOUTS).await;
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("lines");
    let path = path.to_str().expect("valid UTF-8");
    let valid_line = |n: usize| format!("{{\"key\":\"k{n}\",\"value\":\"{n}\"}}\n");
    fs::write(
        path,
        [valid_line(1), valid_line(2), "{\"key\":\"k3\"}\n".into(), valid_line(4)].concat(),
    )
    .unwrap();
    let stopped = shell(&node, &["import", path]).await;
    assert_eq!(stopped.status.code(), Some(1));
    assert!(
        combined_output(&stopped).contains("line 3: value is missing"),
        "{}",
        combined_output(&stopped)
    );
    let before = node.get_until(200, "/kv/k2").await;
    assert_eq!(before.text(), "2", "lines before the invalid one are stored");
    node.get_until(404, "/kv/k4").await.assert_problem(404, "key_not_found", "");
    let resumed = shell(&node, &["import", path, "--from-line", "4"]).await;
    assert_eq!(combined_output(&resumed), "OK 1 line stored\n");
    assert_eq!(node.get_until(200, "/kv/k4").await.text(), "4");
    let expired = "{\"key\":\"old\",\"value\":\"v\",\"expires_at_ms\":5}\n\
                   {\"key\":\"held\",\"value\":\"v\",\"lease\":\"a1\"}\n";
    fs::write(path, expired).unwrap();
    assert_eq!(
        combined_output(&shell(&node, &["import", path]).await),
        "OK 0 lines stored, 2 left out that had expired or end with a lease\n"
    );
    let refused = shell(&node, &["export", "/nowhere/file"]).await;
    assert!(
        combined_output(&refused)
            .contains("cannot write /nowhere/file: No such file or directory (os error 2)\n"),
        "{}",
        combined_output(&refused)
    );
}

#[tokio::test]
async fn etcd_and_consul_exports_are_imported() {
    let node = Node::start("node1", RELAXED_TIMEOUTS).await;
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("exported");
    let path = path.to_str().expect("valid UTF-8");
    let element = |key, value| {
        format!(
            r#"{{"key":"{key}","create_revision":2,"mod_revision":4,"version":3,"value":"{value}"}}"#
        )
    };
    let etcd = [element("Zm9v", "YmFy"), element("Zm9vMg==", "YmFyMg==")];
    let consul =
        "[\n\t{\n\t\t\"key\": \"app/name\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"YmFy\"\n\t}\n]\n";
    for (exported, line_count, keys) in [
        (
            format!(r#"{{"header":{{}},"kvs":[{}],"count":2}}"#, etcd.join(",")),
            "2 lines",
            ["foo", "foo2"],
        ),
        (etcd.join("\r\n"), "2 lines", ["foo", "foo2"]),
        (format!("\u{feff}{consul}"), "1 line", ["app/name", "app/name"]),
    ] {
        shell(&node, &["delete", "--prefix", "", "--yes"]).await;
        fs::write(path, &exported).unwrap();
        let imported = shell(&node, &["import", path]).await;
        assert_eq!(combined_output(&imported), format!("OK {line_count} stored\n"), "{exported}");
        for key in keys {
            assert!(
                combined_output(&shell(&node, &["get", key]).await).starts_with("bar"),
                "{exported}"
            );
        }
    }
    // Start at the second element.
    fs::write(path, format!("[{}]", etcd.join(",\n"))).unwrap();
    assert_eq!(
        combined_output(&shell(&node, &["import", path, "--from-line", "2"]).await),
        "OK 1 line stored\n"
    );
    for (bytes, reason) in
        [(&b"{\0}\0"[..], "line 1 is not UTF-8 text"), (b"\x1f\x8b\x08", "without compression")]
    {
        fs::write(path, bytes).unwrap();
        let refused = shell(&node, &["import", path]).await;
        assert!(combined_output(&refused).contains(reason), "{}", combined_output(&refused));
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn largest_prefix_is_found_deleted_in_batches_and_restored() {
    let node =
        Node::start("node1", &[RELAXED_TIMEOUTS, &["--set=limits.max_scan_results=2"]].concat())
            .await;
    let text = async |arguments: &[&str]| combined_output(&shell(&node, arguments).await);
    import_three_batches(&node).await;
    let (client, mut revision) = (client(vec![node.url()]), 0);
    for key in [&b"a/1"[..], b"b/333", b"k0", b"\xff/22"] {
        revision = client.put(key, "", Condition::None).await.unwrap().revision;
    }
    let usage = "40010\t4001\tk/\n5\t1\tb/\n4\t1\t\\xff/\n3\t1\ta/\n40024\t4005\t\n";
    assert_eq!(text(&["du"]).await, usage);
    assert!(
        text(&["du", "--limit=1"])
            .await
            .starts_with("40010\t4001\tk/\n40024\t4005\t\nshowing the largest 1 of 4")
    );

    let hint = format!("to reverse this: undo --prefix k/ --revision {revision}");
    assert_eq!(
        text(&["delete", "--prefix=k/", "--batch"]).await,
        format!("OK deleted 4001\n{hint}\n")
    );
    assert_eq!(client.status().await.unwrap().revision, revision + 3);
    assert_eq!(text(&["du", "k"]).await, "2\t1\tk\n");
    text(&hint.split(' ').skip(3).collect::<Vec<_>>()).await;
    assert_eq!(text(&["du"]).await, usage);
}

#[tokio::test]
async fn batched_delete_reports_that_its_revision_is_trimmed() {
    let node = Node::start(
        "node1",
        &[RELAXED_TIMEOUTS, &["--set=storage.history_max_changes=100"]].concat(),
    )
    .await;
    import_three_batches(&node).await;
    let client = client(vec![node.url()]);
    until("the retention", async || {
        (client.status().await.ok()?.oldest_revision > 1).then_some(())
    })
    .await;
    let output = combined_output(&shell(&node, &["delete", "--prefix=k/", "--batch"]).await);
    assert!(output.contains("the undo needs a continuous backup"), "{output}");
}

async fn import_three_batches(node: &Node) {
    node.wait_until_ready().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let lines: String =
        (0..4_001).map(|n| format!("{{\"key\":\"k/{n:04}\",\"value\":\"four\"}}\n")).collect();
    fs::write(&file, lines).unwrap();
    shell(node, &["import", file.path().to_str().unwrap()]).await;
}
