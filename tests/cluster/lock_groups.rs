//! `conuresh lock` in a script, whose process group it does not lead.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};

use crate::harness::cluster::Cluster;
use crate::harness::process::until;

#[tokio::test]
async fn program_stops_continues_and_dies_with_its_script() {
    let (cluster, home) = (Cluster::start(1, &[]).await, tempfile::tempdir().unwrap());
    let script = r#""$0" --server "$1" lock --ttl 5m job sh -c 'while echo >>out; do sleep 0.02; done'; exit"#;
    let mut command = Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_conuresh"), &cluster.nodes[0].url()]);
    let mut script =
        command.current_dir(&home).stdin(Stdio::null()).process_group(0).spawn().unwrap();
    let length = || fs::metadata(home.path().join("out")).map_or(0, |it| it.len());
    for signal in [Signal::CONT, Signal::STOP, Signal::CONT, Signal::KILL] {
        kill_process_group(Pid::from_child(&script), signal).unwrap();
        until(&format!("{signal:?} to reach the program"), async || {
            let before = length();
            tokio::time::sleep(Duration::from_millis(500)).await;
            ((length() > before) == (signal == Signal::CONT)).then_some(())
        })
        .await;
    }
    script.wait().unwrap();
}
