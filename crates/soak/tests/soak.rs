//! End-to-end tests of the `conure-soak` binary, at a small size. A normal run has sixty faults and fifty thousand
//! operations against release builds.
#![cfg(target_os = "linux")] // the relay identifies its callers through /proc

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::time::Duration;

use conure_harness::{too_slow_if, with_growing_timeout_blocking};
use serde_json::Value;

fn soak(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-soak"));
    command.args(arguments).output().expect("failed to run the binary")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("output is not UTF-8")
}

fn last_line(output: &Output) -> Value {
    let last = text(&output.stdout).lines().last().expect("output is empty");
    serde_json::from_str(last).expect("the last line is not JSON")
}

#[test]
#[ignore = "long: nine faults on real nodes"]
fn real_cluster_keeps_its_guarantees_under_faults() {
    let kinds = "kill_leader,kill_all,pause,terminate,one_way_cut,member_removed_and_joined,wiped_disk,\
                 misrouted_clusters,old_backup";
    let output = soak(&["--faults=9", "--ops=1500", "--json", "--kinds", kinds]);
    let stdout = text(&output.stdout);
    assert!(output.status.success(), "{stdout}\n{}", text(&output.stderr));
    let totals = last_line(&output);
    for zero in ["undecided", "violations", "lost", "duplicated"] {
        assert_eq!(totals[zero], 0, "{zero} in {stdout}");
    }
    assert_eq!(totals["faults"], 9);
    let injected: BTreeSet<&str> = totals["faults_by_kind"]
        .as_object()
        .expect("faults_by_kind is not an object")
        .keys()
        .map(String::as_str)
        .collect();
    assert_eq!(injected, kinds.split(',').collect());
    assert!(
        totals["checked_ops"].as_u64().expect("the field is not a number") >= 1_500,
        "{stdout}"
    );
    assert!(
        totals["acknowledged_writes"].as_u64().expect("the field is not a number") > 300,
        "{stdout}"
    );
}

#[test]
#[ignore = "long: eight failovers of real nodes"]
fn failover_is_measured_for_every_kind() {
    for flags in [&[][..], &["--resident-mib=2", "--lease"]] {
        let results = last_line(&soak(&[&["failover", "--kills=1", "--json"], flags].concat()));
        for kind in ["kills", "hangs", "terminations", "transfers"] {
            let summary = &results["failover"][kind];
            assert_eq!(summary["count"], 1, "{results}");
            assert!(summary["median_ms"].as_f64().is_some_and(|ms| ms > 0.0), "{results}");
        }
    }
}

#[test]
fn run_with_closed_stdout_exits_cleanly() {
    let (_, closed) = std::io::pipe().expect("failed to create a pipe");
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-soak"));
    let output = command.args(["calm", "--seconds=1", "--busy=1"]).stdout(closed).output();
    let output = output.expect("failed to run the binary");
    assert!(matches!(output.status.code(), Some(0 | 1)), "{}", text(&output.stderr));
}

#[test]
fn elections_are_counted_while_nothing_fails() {
    with_growing_timeout_blocking(Duration::from_secs(1), |duration| {
        let seconds = format!("--seconds={}", duration.as_secs());
        let output = soak(&["calm", &seconds, "--busy=1", "--json"]);
        let calm = &last_line(&output)["calm"];
        too_slow_if(calm["writes"].as_u64().expect("a count") == 0, "the first write")?;
        // Other tests share the machine, so an election is possible.
        assert_eq!(
            output.status.success(),
            calm["elections"] == 0 && calm["errors"] == 0,
            "{calm}"
        );
        Ok(())
    });
}

#[test]
fn invalid_program_and_fault_kind_are_reported() {
    let output = soak(&["--program", "/nowhere/conure-db"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("/nowhere/conure-db"), "{}", text(&output.stderr));
    let output = soak(&["--kinds", "earthquake"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("power_cut"), "{}", text(&output.stderr));
}

#[test]
#[ignore = "long: four faults on real nodes with TLS and users"]
fn production_profile_uses_both_apis() {
    let output = soak(&[
        "--production",
        "--faults=4",
        "--ops=1500",
        "--kinds=kill_leader,pause,wiped_disk,kill_all",
    ]);
    let stdout = text(&output.stdout);
    assert!(output.status.success(), "{stdout}\n{}", text(&output.stderr));
    let counts = stdout.lines().find(|line| line.contains("calls of etcd's API"));
    assert!(counts.is_some_and(|line| !line.contains(" 0 ")), "{stdout}");
}
