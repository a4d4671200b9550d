//! Nodes whose Raft log is stored outside their data directory, after these directories were moved or copied.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use conure_storage::storage::disk::{open_node, open_node_read_only};

use crate::programs::first_run::{Process, conure_db, port, run};

const LOG_DIR: &str = "metaStore-1";
const STATE_DIR: &str = "metaStore-1-snap";

/// Runs a shell command in `directory`.
fn shell(directory: &Path, line: &str) {
    let status = Command::new("sh").current_dir(directory).args(["-ec", line]).status();
    assert!(status.unwrap().success(), "{line}");
}

/// Creates a data directory and its log directory below `home`, as the current release does or, with `has_0_2_layout`,
/// as release 0.2 did.
fn create(home: &Path, data: &str, log: &str, has_0_2_layout: bool) {
    let (data, log) = (home.join(data), home.join(log));
    if has_0_2_layout {
        fs::create_dir_all(&data).and_then(|()| fs::create_dir_all(&log)).unwrap();
        symlink(&log, data.join("log")).unwrap();
    } else {
        open_node(&data, Some(&log)).unwrap();
    }
    fs::write(data.join("conure.db"), "").unwrap();
    fs::write(log.join("identity"), "").unwrap();
}

/// Returns the log directory of the data directory `data`, relative to `home`, or the error from opening it. Asserts
/// that an offline tool and a node get the same result.
fn resolve_log_dir(home: &Path, data: &str) -> Result<PathBuf, String> {
    let data = home.join(data);
    let [offline, node] = [false, true].map(|is_node| -> Result<PathBuf, String> {
        let disk = if is_node { open_node(&data, None) } else { open_node_read_only(&data) };
        let identity = disk.map_err(|error| error.to_string())?.locate("identity");
        let log = Path::new(&identity).parent().unwrap();
        Ok(log
            .strip_prefix(home.canonicalize().unwrap())
            .expect("a path under the home directory")
            .to_owned())
    });
    assert_eq!(offline, node);
    offline
}

#[test]
fn moved_or_copied_directories_use_their_own_log() {
    for has_0_2_layout in [false, true] {
        for (change, data, log) in [
            ("cp -a a b", "b/m-snap", "b/m"),
            ("mv a b", "b/m-snap", "b/m"),
            ("cp -a a/m a/n; cp -a a/m-snap a/n-snap", "a/n-snap", "a/n"),
            ("cp -a a b; rm b/m-snap/log", "b/m-snap", "b/m"),
            ("cp -rL a/m-snap b", "b", "b/log"),
            ("mv a/m-snap a/other", "a/other", "a/m"),
            ("cp -a a b", "b/data", "b/wal"),
        ] {
            let home = tempfile::tempdir().unwrap();
            create(home.path(), "a/m-snap", "a/m", has_0_2_layout);
            create(home.path(), "a/data", "a/wal", has_0_2_layout);
            shell(home.path(), change);
            assert_eq!(
                resolve_log_dir(home.path(), data),
                Ok(log.into()),
                "{change}, {has_0_2_layout}"
            );
            if change.starts_with("cp") {
                assert_eq!(resolve_log_dir(home.path(), "a/m-snap"), Ok("a/m".into()), "{change}");
            }
        }
    }
}

#[test]
fn copy_without_log_does_not_use_original_log() {
    for (data, log, has_0_2_layout) in
        [("a/m-snap", "a/m", true), ("a/m-snap", "a/m", false), ("a/data", "disk/wal", false)]
    {
        let home = tempfile::tempdir().unwrap();
        create(home.path(), data, log, has_0_2_layout);
        shell(home.path(), &format!("cp -a {data} a/copy"));
        let refused =
            resolve_log_dir(home.path(), "a/copy").expect_err("the log belongs to the original");
        assert!(refused.contains("belongs to"), "{refused}");
        assert!(open_node(&home.path().join("a/copy"), Some(&home.path().join(log))).is_err());
        assert_eq!(resolve_log_dir(home.path(), data), Ok(log.into()));

        // Apply the remedy that the error suggests: remove the original's link to the log.
        fs::remove_file(home.path().join(data).join("log")).unwrap();
        assert_eq!(resolve_log_dir(home.path(), "a/copy"), Ok(log.into()));
    }
}

#[test]
fn missing_log_is_reported_and_not_created() {
    let home = tempfile::tempdir().unwrap();
    create(home.path(), "a/data", "disk/wal", false);
    shell(home.path(), "rm -r disk");
    let refused = resolve_log_dir(home.path(), "a/data").expect_err("there is no log");
    assert!(refused.contains("is missing") && !home.path().join("disk").exists(), "{refused}");
}

#[tokio::test]
async fn metastore_copy_works_while_original_runs() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let start = |directory: &str| {
        let (peer, bare_http_port) = (port(), port());
        let flags = "--set storage.log_segment_bytes=10MiB";
        let line =
            format!("metastore --cluster http://127.0.0.1:{peer} --port {bare_http_port} {flags}");
        (Process::spawn(conure_db(&home.join(directory), &line)), bare_http_port)
    };
    shell(home, "mkdir a b");
    let (mut original, bare_http_port) = start("a");
    original.request("PUT", bare_http_port, "/key", "copied").await;
    drop(original);
    shell(home, &format!("cp -a a/{LOG_DIR} a/{STATE_DIR} b"));
    let (mut original, bare_http_port) = start("a");
    original.request("PUT", bare_http_port, "/key", "changed").await;

    for (tool, expected) in [("check", 0), ("inspect log", 0), ("recover --into new", 1)] {
        let mut command = conure_db(home, tool);
        command.env("CONURE_DATA_DIR", format!("b/{STATE_DIR}"));
        let (status, output) = run(command).await;
        assert_eq!(status, expected, "{tool}: {output}");
    }
    let (status, output) =
        run(conure_db(home, &format!("recover --into new --data-dir a/{STATE_DIR}"))).await;
    assert!(status == 2 && output.contains("stop the node first"), "{output}");
    let (mut copy, bare_http_port) = start("b");
    assert_eq!(copy.request("GET", bare_http_port, "/key", "").await, "copied");
}
