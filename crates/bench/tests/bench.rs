//! End-to-end tests of the `conure-bench` binary, with few keys.
#![cfg(target_os = "linux")] // the benchmarks measure through /proc
#![allow(clippy::disallowed_methods)] // these tests need real processes and files

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use conure_harness::{free_port, too_slow_if, with_growing_timeout_blocking};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// The names of all workloads that the JSON output must contain.
const WORKLOADS: [&str; 25] = [
    "get_1t",
    "get_2t",
    "snapget_1t",
    "snapget_2t",
    "scan100_1t",
    "scan100_2t",
    "fullscan",
    "load_random",
    "load_sorted",
    "apply100_nosync",
    "log_append1",
    "log_append100",
    "log_apply100_p50",
    "file_random",
    "file_sorted",
    "write_amp",
    "growth_churn",
    "growth_reader",
    "reopen_kill",
    "reopen_replay",
    "compact_ratio",
    "apply_p99_checkpoint",
    "snapshot_pin",
    "snapshot_stream",
    "rss_peak",
];

fn bench(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
    command.args(["storage", "--keys=2000", "--rounds=1"]).args(arguments);
    command.output().expect("the binary should start")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("the output should be UTF-8")
}

#[test]
#[ignore = "long: runs every storage workload"]
fn json_line_has_every_workload_in_the_documented_format() {
    let dir = tempfile::tempdir().unwrap();
    let output = bench(&["--peers=btreemap", "--json", "--dir", dir.path().to_str().unwrap()]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let last = text(&output.stdout).lines().last().unwrap();
    let report: BTreeMap<String, Value> = serde_json::from_str(last).unwrap();
    assert_eq!(report.keys().collect::<Vec<_>>(), ["ratios", "results"]);

    let mut measured = BTreeSet::new();
    for row in report["results"].as_array().unwrap() {
        let row = row.as_object().unwrap();
        let fields: BTreeSet<&str> = row.keys().map(String::as_str).collect();
        assert_eq!(fields, BTreeSet::from(["engine", "unit", "value", "work"]));
        let value = row["value"].as_f64().unwrap();
        assert!(value >= 0.0, "{row:?}");
        assert!(row["unit"].as_str().is_some_and(|unit| !unit.is_empty()), "{row:?}");
        if row["engine"] == "conure" {
            measured.insert(row["work"].as_str().unwrap());
        }
    }
    assert_eq!(measured, BTreeSet::from(WORKLOADS));

    for (workload, peers) in report["ratios"].as_object().unwrap() {
        assert!(WORKLOADS.contains(&workload.as_str()), "{workload}");
        for (peer, ratio) in peers.as_object().unwrap() {
            assert!(ratio.as_f64().is_some_and(|ratio| ratio > 0.0), "{workload} {peer} {ratio}");
        }
    }
    assert!(report["ratios"]["get_1t"]["btreemap"].is_number());
    assert!(report["ratios"]["log_append1"]["raw"].is_number());
    assert_eq!(dir.path().read_dir().unwrap().count(), 0, "files are left behind");
}

#[test]
fn table_shows_only_selected_workloads() {
    let output = bench(&["--works", "fullscan,load_random", "--key-shape", "path"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let rows: Vec<&str> = text(&output.stdout)
        .lines()
        .filter_map(|row| row.split_whitespace().nth(1))
        .filter(|cell| WORKLOADS.contains(cell))
        .collect();
    assert_eq!(rows, ["fullscan", "load_random"]);
}

#[cfg(not(feature = "bench-peers"))]
#[test]
fn engine_missing_from_build_is_refused_with_remedy() {
    let output = bench(&["--peers", "lmdb,redb,fjall"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("--features bench-peers"), "{}", text(&output.stderr));
}

fn cluster(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
    command.args(["cluster", "--rounds=1", "--dir"]).arg(dir);
    command.args(arguments);
    command
}

/// Counts the processes whose command line mentions `dir`.
fn processes_in(dir: &Path) -> usize {
    let dir = dir.to_str().expect("the path should be UTF-8").as_bytes();
    let processes = fs::read_dir("/proc").unwrap();
    let lines = processes.filter_map(|entry| fs::read(entry.ok()?.path().join("cmdline")).ok());
    lines.filter(|line| line.windows(dir.len()).any(|part| part == dir)).count()
}

#[test]
fn cluster_is_started_measured_verified_and_removed() {
    let all = ["put", "get", "get-stale", "mixed", "scan"];
    for op in all.into_iter().take(conure_harness::test_size(1, all.len())) {
        let dir = tempfile::tempdir().unwrap();
        let load = ["--op", op, "--ops=500", "--keys=200", "--clients=8"];
        let arguments = [&load[..], &["--spread=all", "--dist=zipf", "--json"]].concat();
        let output = cluster(dir.path(), &arguments).output().expect("the binary should start");
        assert!(output.status.success(), "{op}: {}", text(&output.stderr));
        let last = text(&output.stdout).lines().last().unwrap();
        let report: BTreeMap<String, Value> = serde_json::from_str(last).unwrap();
        assert_eq!(report.keys().collect::<Vec<_>>(), ["ratios", "results"]);
        assert_eq!(report["ratios"], serde_json::json!({}), "nothing to compare with");
        let row = &report["results"][0];
        assert_eq!((row["system"].as_str(), row["op"].as_str()), (Some("conure"), Some(op)));
        for field in ["throughput_per_s", "p50_us", "p99_us", "client_cpu_us_per_op", "rss_bytes"] {
            assert!(row[field].as_f64().is_some_and(|value| value > 0.0), "{op} {field}: {row}");
        }
        assert!(row["p50_us"].as_f64() <= row["p99_us"].as_f64(), "{op}: {row}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0, "{op}: files are left behind");
        assert_eq!(processes_in(dir.path()), 0, "{op}: nodes are left behind");
    }
}

/// Runs a cluster benchmark, and returns ConureDB's results.
fn measure(arguments: &[&str]) -> Value {
    let dir = tempfile::tempdir().unwrap();
    let output = cluster(dir.path(), arguments).arg("--json").output();
    let output = output.expect("the binary should start");
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0, "files are left behind");
    let last = text(&output.stdout).lines().last().unwrap();
    serde_json::from_str::<Value>(last).unwrap()["results"][0].take()
}

#[test]
fn open_loop_sends_no_more_than_its_rate() {
    with_growing_timeout_blocking(Duration::from_secs(1), |duration| {
        let seconds = format!("--seconds={}", duration.as_secs());
        let row = measure(&["--nodes=1", "--keys=100", "--rate=20", "--warmup=0", &seconds]);
        let rate = row["throughput_per_s"].as_f64().unwrap();
        assert!(rate <= 22.0, "{row}");
        too_slow_if(rate < 15.0, "requests at a fixed rate")
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn commit_takes_at_least_the_round_trip_between_nodes() {
    let row = measure(&["--rtt-ms=20", "--clients=1", "--keys=10", "--ops=10"]);
    assert!(row["p50_us"].as_f64().unwrap() >= 20_000.0, "{row}");
}

#[test]
#[ignore = "needs root fuse"]
fn slow_disk_delays_syncs_and_cold_reads() {
    let row = measure(&["--nodes=1", "--sync-ms=20", "--clients=1", "--keys=10", "--ops=10"]);
    assert!(row["p50_us"].as_f64().unwrap() >= 20_000.0, "{row}");

    let cold = ["--sync-ms=0", "--read-ms=20", "--set=storage.cache_bytes=8MiB", "--op=get"];
    let load = ["--nodes=1", "--keys=2000", "--value-bytes=16000", "--clients=4", "--ops=100"];
    let row = measure(&[&cold[..], &load].concat());
    assert!(row["p99_us"].as_f64().unwrap() >= 20_000.0, "{row}");
}

#[test]
#[ignore = "needs root fuse etcd"]
fn comparison_on_cloud_volumes_stays_within_their_requests() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
    command.args(["cloud", "--keys=2000", "--seconds=2", "--disk-iops=100", "--vs=etcd", "--json"]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report: Value = serde_json::from_str(text(&output.stdout).lines().last().unwrap()).unwrap();
    let rows = report["results"].as_array().unwrap();
    assert_eq!(rows.len(), 12);
    let sum = |field: &str| rows.iter().map(|row| row[field].as_f64().unwrap()).sum::<f64>();
    assert!((100.0..110.0 * sum("seconds")).contains(&sum("disk_requests")), "{report}");
}

#[test]
#[ignore = "long: starts eight nodes"]
fn secured_clusters_alternate_with_a_plain_one() {
    for peer in ["tls", "users", "guessed", "twin"] {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
        command.args([
            "cluster",
            "--nodes=1",
            "--rounds=3",
            "--ops=200",
            "--keys=100",
            "--clients=4",
        ]);
        let output = command.args(["--vs", peer, "--json", "--dir"]).arg(dir.path()).output();
        let output = output.expect("the binary should start");
        assert!(output.status.success(), "{peer}: {}", text(&output.stderr));
        let rounds = text(&output.stderr).lines().filter_map(|line| line.strip_prefix("round "));
        let order: Vec<&str> = rounds.filter_map(|line| line.split_whitespace().nth(1)).collect();
        assert_eq!(order, ["conure", peer, peer, "conure", "conure", peer]);
        let last = text(&output.stdout).lines().last().unwrap();
        let report: Value = serde_json::from_str(last).unwrap();
        assert!(report["ratios"]["throughput"].as_f64().is_some_and(|ratio| ratio > 0.0), "{last}");
        assert_eq!(processes_in(dir.path()), 0, "{peer}: nodes are left behind");
    }
}

#[test]
#[ignore = "long: starts two clusters"]
fn floor_cluster_stores_and_returns_values() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
    command.args(["cluster", "--vs=floor", "--clients=1", "--rounds=2", "--ops=50", "--keys=20"]);
    let output = command.args(["--json", "--dir"]).arg(dir.path()).output();
    let output = output.expect("the binary should start");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let last = text(&output.stdout).lines().last().unwrap();
    let report: Value = serde_json::from_str(last).unwrap();
    assert!(report["ratios"]["throughput"].as_f64().is_some_and(|ratio| ratio > 0.0), "{last}");
    assert_eq!(processes_in(dir.path()), 0, "nodes are left behind");
}

#[test]
#[ignore = "long: runs five workloads on a cluster"]
fn background_workloads_run_and_are_verified() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
    command.args(["beside", "--rounds=1", "--keys=1000", "--seconds=1", "--clients=4"]);
    command.args(["--watchers=50", "--json", "--dir"]).arg(dir.path());
    let output = command.output().expect("the binary should start");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let last = text(&output.stdout).lines().last().unwrap();
    let report: Value = serde_json::from_str(last).unwrap();
    let rows = report["results"].as_array().unwrap();
    let workloads: Vec<&str> = rows.iter().filter_map(|row| row["work"].as_str()).collect();
    assert_eq!(workloads, ["stream", "backup", "watch", "compact", "join"]);
    for row in rows {
        for field in ["puts_per_s_alone", "puts_per_s", "throughput_ratio", "p99_ratio"] {
            assert!(row[field].as_f64().is_some_and(|value| value > 0.0), "{field}: {row}");
        }
        // In such a small store the deleted keys are still in the history, so compaction reclaims nothing.
        let rate = row["work_per_s"].as_f64().unwrap();
        assert!(rate > 0.0 || row["work"] == "compact", "{row}");
    }
    assert_eq!(processes_in(dir.path()), 0, "nodes are left behind");
}

#[test]
fn ctrl_c_leaves_neither_nodes_nor_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = cluster(dir.path(), &["--op=get", "--keys=20000", "--seconds=600"]);
    let mut child = command.stderr(Stdio::piped()).spawn().expect("the binary should start");
    // Keep the pipe open until the end: if it were closed, the process might exit for a reason other than the signal.
    let mut stderr = BufReader::new(child.stderr.take().unwrap()).lines();
    let loading = stderr.by_ref().map_while(Result::ok).find(|line| line.contains("loading"));
    assert!(loading.is_some(), "the benchmark exited before it loaded any keys");
    assert!(processes_in(dir.path()) >= 3, "the nodes should be running");
    kill_process(Pid::from_child(&child), Signal::INT).expect("the signal should be delivered");
    assert_eq!(child.wait().expect("the child process should be waitable").code(), Some(1));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0, "files are left behind");
    assert_eq!(processes_in(dir.path()), 0, "nodes are left behind");
}

#[test]
fn more_clients_than_keys_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let output = cluster(dir.path(), &["--clients=300", "--keys=200"])
        .output()
        .expect("the binary should start");
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("--keys"), "{}", text(&output.stderr));
}

#[test]
#[ignore = "long: starts three clusters"]
fn cluster_is_measured_through_etcd_api() {
    for op in ["put", "get", "txn", "count", "watch", "keep-alive", "add"] {
        let dir = tempfile::tempdir().unwrap();
        let [ops, clients] =
            if op == "watch" { ["--ops=3", "--clients=1"] } else { ["--ops=300", "--clients=20"] };
        let load = ["--via=grpc", "--op", op, ops, "--keys=200", "--leases=7", clients];
        let output = cluster(dir.path(), &load).output().expect("the binary should start");
        assert!(output.status.success(), "{op}: {}", text(&output.stderr));
        assert!(text(&output.stdout).contains("throughput"), "{op}: {}", text(&output.stdout));
        assert_eq!(processes_in(dir.path()), 0, "{op}: nodes are left behind");
    }
}

#[test]
#[ignore = "needs etcd"]
fn etcd_comparison_reports_etcd_version() {
    let dir = tempfile::tempdir().unwrap();
    let load = ["--vs=etcd", "--op=mixed", "--ops=300", "--keys=200", "--clients=20", "--json"];
    let output = cluster(dir.path(), &load).output().expect("the binary should start");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let stdout = text(&output.stdout);
    let report: Value = serde_json::from_str(stdout.lines().last().unwrap()).unwrap();
    let version = report["etcd_version"].as_str().unwrap();
    assert!(version.starts_with("3.") && stdout.contains(&format!("etcd {version}\n")), "{stdout}");
    assert_eq!(report["results"][1]["system"], "etcd");
}

#[test]
fn objects_are_updated_watched_and_listed_as_kubernetes_does() {
    with_growing_timeout_blocking(Duration::from_secs(1), |duration| {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
        command.args(["kubernetes", "--objects=1200", "--object-bytes=2000", "--kinds=2"]);
        command.args(["--clients=8", "--rounds=2", "--warmup=0", "--page-every=20", "--watches=2"]);
        command.arg(format!("--seconds={}", duration.as_secs()));
        let output = command.args(["--json", "--dir"]).arg(dir.path()).output();
        let output = output.expect("the binary should start");
        assert!(output.status.success(), "{}", text(&output.stderr));
        let last = text(&output.stdout).lines().last().unwrap();
        let report: Value = serde_json::from_str(last).unwrap();
        for field in ["throughput_per_s", "cpu_us_per_op", "page_p50_us"] {
            // A figure is missing if no such request completed within the duration.
            let figure = report["results"][0][field].as_f64();
            too_slow_if(!figure.is_some_and(|value| value > 0.0), field)?;
        }
        assert_eq!(dir.path().read_dir().unwrap().count(), 0, "files are left behind");
        Ok(())
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn quiet_user_is_measured_beside_a_noisy_one_via_both_apis() {
    for via in ["grpc", "http"] {
        with_growing_timeout_blocking(Duration::from_secs(1), |duration| {
            let seconds = format!("--seconds={}", duration.as_secs());
            let options = "neighbors --loads=transactions --keys=1000 --rounds=1 --json --via";
            let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
            let output = command.args(options.split(' ')).args([via, &seconds]).output().unwrap();
            assert!(output.status.success(), "{}", text(&output.stderr));
            let last = text(&output.stdout).lines().last().unwrap();
            let row = serde_json::from_str::<Value>(last).unwrap()["results"][0].take();
            assert_eq!(row["p99_ms"].as_array().unwrap().len(), 3);
            too_slow_if(row["top"] != serde_json::json!(["noisy", "noisy/"]), "the noisy user")
        });
    }
}

#[test]
fn all_keys_are_imported_exported_and_backed_up() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
    let output = command.args(["bulk", "--keys=1000", "--rounds=2", "--json"]).output();
    let output = output.expect("the binary should start");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let last = text(&output.stdout).lines().last().unwrap();
    let report: Value = serde_json::from_str(last).unwrap();
    for field in ["import_s", "export_s", "backup_s"] {
        assert!(report[field].as_f64().is_some_and(|value| value > 0.0), "{field}: {report}");
    }
}

#[test]
fn rights_reports_each_request_kind() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
    let output = command.args(["rights", "--requests=100"]).output();
    let output = output.expect("the binary should start");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let rows = text(&output.stdout).lines().filter(|row| row.contains("| us "));
    assert_eq!(rows.count(), 3, "{}", text(&output.stdout));
}

#[test]
fn invalid_runs_fail_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    // A port on which nothing listens.
    let dead_target = format!("--target=http://127.0.0.1:{}", free_port().unwrap());
    for (arguments, code, reason) in [
        (&["--vs=etcd", "--nodes=1", "--keys=8", "--clients=1"][..], 2, "install it"),
        (&["--target=etcd"], 2, "install it"),
        (&["--via=grpc", "--vs=tls"], 2, "--via grpc supports only --vs etcd"),
        (&["--vs=floor", "--op=get"], 2, "--vs floor requires --op put --clients 1"),
        (&["--vs=tls", "--twin=conure-db"], 2, "--twin requires --vs twin"),
        (&["--leases=2", "--rate=1"], 2, "omit --rate"),
        (&["--vs=kvs", "--rtt-ms=1"], 2, "--rtt-ms does not support"),
        (&["--sync-ms=1", &dead_target], 2, "cannot slow down running nodes"),
        (&["--rate=1", "--max-p99-ms=1"], 2, "cannot be used with"),
        (&["--via=grpc", &dead_target], 1, "refused"),
    ] {
        let mut command = cluster(dir.path(), arguments);
        let output = command.env("PATH", "").output().expect("the binary should start");
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
        assert!(stderr.contains(reason), "{arguments:?}: {stderr}");
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn procedures_complete_and_count_their_work() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-bench"));
    let output = command.args(["procedures", "--sizes=0.01", "--json"]).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report: Value = serde_json::from_str(text(&output.stdout).lines().last().unwrap()).unwrap();
    let rows = report["results"].as_array().unwrap();
    assert_eq!(rows.len(), 7);
    let row = |name: &str| rows.iter().find(|row| row["procedure"] == name).unwrap();
    for name in ["etcd_snapshot", "check", "restore"] {
        assert!(row(name)["read_gb_per_gb"].as_f64().unwrap() > 0.0, "{name}: {report}");
    }
    assert!(row("join")["sent_gb_per_gb"].as_f64().unwrap() >= 0.9, "{report}");
    assert!(row("backup_upload")["work_ratio"].as_f64().unwrap() >= 1.0, "{report}");
}
