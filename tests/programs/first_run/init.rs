//! `conure-db init` on one machine. `clients/conformance/test_guides.py` runs a cluster of several.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use conure_harness::node::clean_command;
use conure_harness::{DEFAULT_TIMEOUT, until};

use super::{Process, conure_db, port, run};

async fn init(dir: &Path, arguments: &str) -> (i32, String) {
    run(conure_db(dir, &format!("init {arguments}"))).await
}

fn free_ports() -> String {
    format!("--raft-port {} --https-port {} --http-port {}", port(), port(), port())
}

async fn until_shell_prints(dir: &Path, command: &str, expected: &str) {
    let attempt = async || {
        let mut shell = clean_command(Path::new(env!("CARGO_BIN_EXE_conuresh")));
        shell.current_dir(dir).env("CONURE_PROFILE", "cluster/operator").args(command.split(' '));
        run(shell).await.1.contains(expected).then_some(())
    };
    until(expected, DEFAULT_TIMEOUT, attempt).await.unwrap();
}

#[tokio::test]
async fn node_starts_from_its_file_and_an_added_one_joins() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let options =
        "--encrypt --set etcd_addr=none --set data_dir=first --set limits.max_value_bytes=1KiB";
    let (status, output) = init(dir, &format!("a=127.0.0.1 {} {options}", free_ports())).await;
    assert_eq!(status, 0, "{output}");
    for private in [
        "a.yml",
        "operator",
        "operator/settings.yml",
        "operator/password",
        "operator/encryption.key",
    ] {
        assert_eq!(
            fs::metadata(dir.join("cluster").join(private)).unwrap().permissions().mode() & 0o077,
            0,
            "{private}"
        );
    }
    let password = fs::read_to_string(dir.join("cluster/operator/password")).unwrap();
    let settings = fs::read_to_string(dir.join("cluster/a.yml")).unwrap();
    assert!(!output.contains(password.trim()) && !settings.contains(password.trim()));

    let first = Process::spawn(conure_db(dir, "--config cluster/a.yml"));
    until_shell_prints(dir, "whoami", "root").await;
    let (status, output) =
        init(dir, &format!("--add b=127.0.0.1 {} --set data_dir=second", free_ports())).await;
    assert_eq!(status, 0, "{output}");
    let _second = Process::spawn(conure_db(dir, "--config cluster/b.yml"));
    until_shell_prints(dir, "doctor", "2 of 2 voters").await;
    drop(first);
    assert_ne!(run(conure_db(dir, "check --data-dir first")).await.0, 0);
    let (status, output) =
        run(conure_db(dir, "check --data-dir first --config cluster/a.yml")).await;
    assert_eq!(status, 0, "{output}");
}

#[tokio::test]
async fn nothing_is_overwritten_without_a_flag_and_a_renewal_keeps_edits() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, file) = (temporary.path(), temporary.path().join("cluster/one.yml"));
    assert_eq!(init(dir, "one.example two.example").await.0, 0);
    let edited = fs::read_to_string(&file).unwrap().replace('\n', "\r\n")
        + "# Ours.\r\nlog_level: debug\r\n";
    fs::write(&file, &edited).unwrap();
    for arguments in ["one.example", "other.example", "--add one.example", "--add x=one.example"] {
        let (status, output) = init(dir, arguments).await;
        assert!(status == 2 && output.contains("--force"), "{arguments}: {output}");
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), edited);

    assert_eq!(run(conure_db(dir, "cert revoke two --dir cluster/operator")).await.0, 0);
    let (status, output) = init(dir, "--renew").await;
    assert!(status == 0 && output.contains("Skipped cluster/two.yml"), "{output}");
    let renewed = fs::read_to_string(&file).unwrap();
    assert!(
        renewed.contains("# Ours.\nlog_level: debug\n") && renewed.contains("BEGIN X509 CRL"),
        "{renewed}"
    );
    assert_eq!(renewed.matches("BEGIN PRIVATE KEY").count(), 1);
    let (status, output) = run(conure_db(dir, "--config cluster/one.yml --check-config")).await;
    assert!(status == 0 && !output.contains("BEGIN") && !output.contains("argon2"), "{output}");

    // A new CA is trusted before it signs.
    let private_key =
        || fs::read_to_string(&file).unwrap().split("PRIVATE KEY").nth(1).unwrap().to_owned();
    let before = private_key();
    assert_eq!(run(conure_db(dir, "cert ca --add --dir cluster/operator")).await.0, 0);
    for is_first in [true, false] {
        assert_eq!(init(dir, "--renew").await.0, 0);
        assert_eq!(private_key() == before, is_first);
    }

    let key = fs::read(dir.join("cluster/operator/ca.key")).unwrap();
    assert_eq!(init(dir, "one.example --force").await.0, 0);
    assert_eq!(fs::read(dir.join("cluster/operator.1.former/ca.key")).unwrap(), key);
    let (status, output) = init(dir, "--renew").await;
    assert!(status == 2 && output.contains("two.yml: it belongs to another cluster"), "{output}");
}

#[tokio::test]
async fn invalid_input_is_explained_and_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for (arguments, expected) in [
        ("one.example:7001", "without a port"),
        ("db.a.example db.b.example", "as NAME=HOST"),
        ("a=one.example b=one.example", "the host one.example"),
        ("../a=one.example", "invalid node name"),
        ("one.example --set limits.max_value_byte=1", "did you mean"),
        ("one.example --set node_id=a", "differs between machines"),
        ("one.example --https-port 7001", "7001"),
        ("one.example --set raft_addr=:7002", "--raft-port"),
        ("one.example --set encryption_key=short", "is not a key"),
        ("localhost two.example", "loopback"),
        ("--add four.example", "has no operator's folder"),
        ("--renew", "has no operator's folder"),
    ] {
        let (status, output) = init(dir.path(), arguments).await;
        assert!(status == 2 && output.contains(expected), "{arguments}: {output}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{arguments}");
    }
}
