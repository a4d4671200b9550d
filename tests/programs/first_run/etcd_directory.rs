//! Commands that are pointed at etcd's data directory.

use std::fs;
use std::path::Path;

use crate::programs::first_run::{Process, conure_db, free_addresses, port, run};

fn add_etcd_files(directory: &Path) {
    fs::create_dir_all(directory.join("member/snap")).unwrap();
    fs::write(directory.join("member/snap/db"), "").unwrap();
}

fn count_entries(directory: &Path) -> usize {
    fs::read_dir(directory).unwrap().count()
}

#[tokio::test]
async fn every_mode_refuses_etcd_directory_and_suggests_import() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = dir.path().join("etcd");
    add_etcd_files(&etcd);
    let kvs = format!("node_id: one\nport: {}\ndata_dir: etcd\n", port());
    fs::write(dir.path().join("kvs.yaml"), kvs).unwrap();
    let (addresses, _) = free_addresses();
    let metastore = format!("metastore --cluster http://127.0.0.1:{} --port {}", port(), port());
    for (arguments, expected) in [
        (format!("{addresses} --data-dir etcd"), 1),
        (format!("{addresses} --data-dir etcd/member"), 1),
        (format!("{addresses} --data-dir new --set storage.log_dir=etcd"), 1),
        (format!("{metastore} --set data_dir=etcd"), 1),
        ("kvs kvs.yaml".to_owned(), 1),
        ("check --data-dir etcd".to_owned(), 2),
    ] {
        let (status, output) = run(conure_db(dir.path(), &arguments)).await;
        assert_eq!(status, expected, "{arguments}: {output}");
        assert!(output.contains("conure-db restore --from-etcd"), "{arguments}: {output}");
    }
    let (status, output) = run(conure_db(dir.path(), "restore --from - --data-dir etcd")).await;
    assert!(status == 2 && output.contains("is an etcd data directory"), "{output}");
    assert_eq!((count_entries(&etcd), count_entries(&etcd.join("member"))), (1, 1));
}

/// Release 0.2 accepted an etcd data directory and wrote its own files next to etcd's. Such a node must still start.
#[tokio::test]
async fn node_with_own_data_next_to_etcd_files_starts() {
    let dir = tempfile::tempdir().unwrap();
    let (addresses, http) = free_addresses();
    let start = || Process::spawn(conure_db(dir.path(), &addresses));
    start().request("PUT", http, "/kv/key", "value").await;
    add_etcd_files(&dir.path().join("data"));
    assert_eq!(start().request("GET", http, "/kv/key", "").await, "value");
}

#[tokio::test]
async fn file_in_other_format_is_not_reported_as_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let snapshot = include_bytes!("../../etcd/snapshot/saved.db");
    fs::write(dir.path().join("etcd.db"), snapshot).unwrap();
    fs::write(dir.path().join("backup"), [&b"CONUREBK"[..], &[0; 56]].concat()).unwrap();
    for arguments in
        ["restore --from etcd.db", "verify-backup etcd.db", "restore --from-etcd backup"]
    {
        let (status, output) = run(conure_db(dir.path(), arguments)).await;
        assert!(status == 1 && output.starts_with("REFUSED"), "{arguments}: {output}");
    }
}
