//! Conditions on a node's host: signals, low resource limits, name resolution, and the files of other programs.

use std::fs;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::tools::{Scratch, assert_exit, tool};
use crate::harness::process::{Node, conure_db, run, until};

#[tokio::test]
async fn node_survives_the_signals_that_etcd_survives() {
    let mut node = Node::start("node1", &[]).await;
    for signal in
        [Signal::USR1, Signal::USR2, Signal::ALARM, Signal::XFSZ, Signal::XCPU, Signal::PROF]
    {
        node.signal(signal);
    }
    node.wait_until_ready().await;
    assert_eq!(node.terminate().await.code(), Some(0));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn process_1_ends_on_sigterm_while_it_waits() {
    let unshare = || {
        let mut command = tokio::process::Command::new("unshare");
        command.args(["--pid", "--fork", "--kill-child"]).kill_on_drop(true);
        command
    };
    if !unshare().arg("true").output().await.is_ok_and(|it| it.status.success()) {
        return println!("skipped: PID namespaces cannot be created");
    }
    // Each waits for its standard input.
    let shell = [env!("CARGO_BIN_EXE_conuresh"), "--token-file", "/dev/stdin", "status"];
    for line in [&shell[..], &[env!("CARGO_BIN_EXE_conure-db"), "--config", "/dev/stdin"]] {
        let mut outer = unshare().args(line).stdin(Stdio::piped()).spawn().unwrap();
        let children = format!("/proc/{0}/task/{0}/children", outer.id().unwrap());
        let outer = std::cell::RefCell::new(&mut outer);
        let status = until("the end of process 1", async || {
            let inner = fs::read_to_string(&children).unwrap_or_default().trim().parse().ok();
            let _ = inner.and_then(Pid::from_raw).map(|pid| kill_process(pid, Signal::TERM));
            outer.borrow_mut().try_wait().unwrap()
        })
        .await;
        assert_eq!(status.code(), Some(143), "{line:?}");
    }
}

#[tokio::test]
async fn too_few_files_give_a_message_and_no_panic() {
    for limit in [8, 24] {
        let home = tempfile::tempdir().unwrap();
        let mut command = conure_harness::node::clean_command("sh".as_ref());
        command.args([
            "-c",
            &format!("ulimit -n {limit}; exec \"$0\" --temporary"),
            env!("CARGO_BIN_EXE_conure-db"),
        ]);
        command.env("TMPDIR", home.path());
        let output = run(command).await;
        let log = String::from_utf8_lossy(&output.stderr).to_lowercase();
        assert!(log.contains("too many open files") && !log.contains("panicked"), "{log}");
    }
}

#[tokio::test]
async fn files_of_the_replaced_programs_are_refused_by_their_name() {
    let go_header = b"UNOC\x01\0\0\0 and more";
    for (file, line, owner) in [
        ("metaStore-1/0000000000000000-0000000000000000.wal", "metastore", "metaStore"),
        ("metaStore-1-snap/0000000000000002-0000000000002711.snap", "metastore", "metaStore"),
        ("data/0000000000000002-0000000000002711.snap", "check", "metaStore"),
        ("data/conure.db", "--data-dir data", "the Go ConureDB"),
        ("data/conure.db", "etcd --data-dir data", "the Go ConureDB"),
        ("data/conure.db", "check", "the Go ConureDB"),
    ] {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join(file);
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::write(&path, go_header).unwrap();
        let mut command = conure_db();
        command.args(line.split(' ')).current_dir(&home);
        let output = run(command).await;
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && log.contains("cannot read") && log.contains(owner),
            "{log}"
        );
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }
}

#[tokio::test]
async fn check_of_a_log_directory_names_the_data_directory() {
    let scratch = Scratch::new();
    let log = scratch.path("log");
    let mut node = Node::start("node1", &[&format!("--set=storage.log_dir={log}")]).await;
    node.terminate().await;
    assert_exit(tool(&["check", "--data-dir", &log]).await, 2, "holds only a node's log");
}

#[tokio::test]
async fn own_name_on_loopback_gives_a_warning() {
    let scratch = Scratch::new();
    let mut command = tokio::process::Command::from(conure_db());
    // The resolver expands the name 127.1 without a name server.
    let name = format!("--raft-addr=127.1:{}", conure_harness::free_port().unwrap());
    command.args([&name, "--http-addr=127.0.0.1:0", "--etcd-addr=none", "--data-dir"]);
    command.arg(scratch.path("data")).stderr(fs::File::create(scratch.path("log")).unwrap());
    let _node = command.kill_on_drop(true).spawn().unwrap();
    let log = || fs::read_to_string(scratch.path("log")).unwrap();
    until("the warning", async || log().find("127.1 resolves to 127.0.0.1")).await;
}
