//! Tests of the `conure-sim` binary as scripts use it, with fewer seeds than a full run.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use serde_json::Value;

/// Enough seeds for nearly every kind of fault to occur. This build is unoptimized; `conure-sim --seeds 2000` runs more
/// in less time.
const SEEDS: u64 = 16;

fn sim(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-sim"));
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
#[ignore = "long: simulates 16 clusters, so that nearly every kind of fault occurs"]
fn seeds_pass_and_json_totals_have_the_documented_fields() {
    let output = sim(&["--seeds", &SEEDS.to_string(), "--json"]);
    let stdout = text(&output.stdout);
    assert!(output.status.success(), "{stdout}");
    let totals = last_line(&output);
    let fields: BTreeSet<&str> = totals.as_object().unwrap().keys().map(String::as_str).collect();
    let expected = [
        "checked_ops",
        "covered",
        "duplicated",
        "faults",
        "faults_by_kind",
        "lost",
        "seeds",
        "simulated_hours",
        "undecided",
        "violations",
    ];
    assert_eq!(fields, BTreeSet::from(expected));
    for zero in ["undecided", "violations", "lost", "duplicated"] {
        assert_eq!(totals[zero], 0, "{zero}");
    }
    let count = |field: &str| totals[field].as_u64().expect("the field is not a number");
    assert_eq!(count("seeds"), SEEDS);
    let kinds = totals["faults_by_kind"].as_object().expect("faults_by_kind is not an object");
    assert!(kinds.len() >= 25, "some kinds of faults never happened: {kinds:?}");
    assert_eq!(kinds.values().filter_map(Value::as_u64).sum::<u64>(), count("faults"));
    for situation in [
        "checkpoint_chunk_synced",
        "checkpoint_postponed",
        "etcd_nested_txn",
        "etcd_range_at_revision",
        "etcd_watch_fragment",
        "etcd_watch_progress",
        "read_as_of_arrival",
        "token_revoked_in_flight",
    ] {
        assert!(totals["covered"][situation].is_u64(), "{situation} never happened: {totals}");
    }
    assert!(count("checked_ops") > 100 * SEEDS, "too few operations were checked: {totals}");
}

#[test]
#[ignore = "long: `single_seed_prints_a_readable_trace` compares the traces of two processes too"]
fn a_seed_gives_the_same_trace_in_another_process() {
    let seeds = 2;
    let output = sim(&["repeat", "--seeds", &seeds.to_string(), "--from", "3", "--json"]);
    assert!(output.status.success(), "{}", text(&output.stdout));
    assert_eq!(last_line(&output), serde_json::json!({"seeds": seeds, "differ": 0}));
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn single_seed_prints_a_readable_trace() {
    let output = sim(&["--seed", "5", "--trace"]);
    let stdout = text(&output.stdout);
    assert!(output.status.success(), "{stdout}");
    for part in [
        " start n1\n",
        " FAULT ",
        " all faults repaired\n",
        " all nodes are healthy\n",
        "no violations found",
    ] {
        assert!(stdout.contains(part), "{part:?} is missing in\n{stdout}");
    }
    let quiet = sim(&["--seed", "5"]);
    // The summary contains the hash of the trace.
    let summary = |stdout: &str| stdout.lines().rev().take(2).collect::<Vec<_>>().join("\n");
    assert_eq!(summary(text(&quiet.stdout)), summary(stdout), "--trace must not change the result");
    assert_eq!(text(&quiet.stdout).lines().count(), 2);
}

#[test]
fn unavailable_planted_bug_is_a_usage_error() {
    for seeds in ["--seed=5", "--seeds=1"] {
        let output = sim(&[seeds, "--plant=unknown"]);
        assert_eq!(output.status.code(), Some(2), "{seeds}");
        assert!(text(&output.stderr).contains("planted bug"), "{}", text(&output.stderr));
    }
}

#[cfg(not(feature = "planted-bugs"))]
#[test]
fn build_without_planted_bugs_prints_the_build_command() {
    let output = sim(&["planted", "--json"]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("cargo run --release -p conure-sim --features planted-bugs"),
        "{stderr}"
    );
}
