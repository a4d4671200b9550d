//! The usage text and the startup warning of metaStore mode.

use std::os::unix::fs::symlink;

use conure_harness::node::clean_command;

use crate::programs::first_run::{Process, conure_db, port, run};

#[tokio::test]
async fn usage_names_the_binary_once() {
    let dir = tempfile::tempdir().unwrap();
    let link = dir.path().join("metaStore");
    symlink(env!("CARGO_BIN_EXE_conure-db"), &link).unwrap();
    let mut command = clean_command(&link);
    command.arg("--help");
    let (_, help) = run(command).await;
    assert!(help.contains("Usage: metaStore [OPTIONS]\n"), "{help}");
}

#[tokio::test]
async fn log_says_whom_the_key_port_serves() {
    let dir = tempfile::tempdir().unwrap();
    let bare_http_port = port();
    let line = format!("metastore --cluster http://127.0.0.1:{} --port {bare_http_port}", port());
    let start = async |extra_flags: &str| {
        let mut store = Process::spawn(conure_db(dir.path(), &format!("{line} {extra_flags}")));
        store.request("PUT", bare_http_port, "/key", "value").await;
        let started = async || Some(store.output()).filter(|log| log.contains("bare-key API on"));
        conure_harness::until("the log", conure_harness::DEFAULT_TIMEOUT, started).await.unwrap()
    };
    let log = start("").await;
    assert!(
        log.contains("serves only this machine") && !log.contains("anyone who can reach"),
        "{log}"
    );
    let log = start("--open").await;
    assert!(
        log.contains(
            "can read and change all data; `conuresh user add` at the port of --http-addr"
        ),
        "{log}"
    );
}

#[tokio::test]
async fn node_does_not_start_empty_beside_the_files_of_rocksdb() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("data/1")).unwrap();
    for name in ["CURRENT", "IDENTITY", "LOCK", "MANIFEST-000005", "OPTIONS-000007"] {
        std::fs::write(dir.path().join("data/1").join(name), "").unwrap();
    }
    let line = format!("metastore --id 1 --cluster http://127.0.0.1:{} --port {}", port(), port());
    let (status, output) = run(conure_db(dir.path(), &line)).await;
    assert!(status != 0 && output.contains("data/1"), "{output}");
}
