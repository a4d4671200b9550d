//! The results of the offline tools when standard input or output fails.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;

use serde_json::Value;

use crate::programs::offline::directory::Directory;

#[test]
fn exit_status_reports_corruption_when_the_output_pipe_is_closed() {
    let directory = Directory::new();
    let check = || {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_conure-db"));
        command.args(["check", "--data-dir"]).arg(directory.path()).stdout(writer);
        command.status().unwrap().code()
    };
    assert_eq!(check(), Some(0));
    directory.flip_page(directory.node(0).0);
    assert_eq!(check(), Some(1));
}

#[test]
fn verify_backup_prints_json_after_a_read_error() {
    // Closing a socket with unread data resets the connection: the other end reads two bytes, and then gets an error.
    let (mut input, mut peer) = UnixStream::pair().unwrap();
    input.write_all(b"unread").unwrap();
    peer.write_all(b"ab").unwrap();
    drop(peer);
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-db"));
    command.args(["verify-backup", "--json", "-"]).stdin(OwnedFd::from(input));
    let output = command.output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.code(), &report["status"]), (Some(2), &"unopened".into()));
    assert!(report["error"].as_str().unwrap().contains(" at byte "), "{report}");
}
