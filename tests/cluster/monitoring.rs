//! Monitoring. Parses every expression of the Prometheus alerts and the Grafana dashboard with the `promql` module, and
//! checks that a real cluster exports each metric and label that the expressions use.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::cluster::promql::{self, Selector};
use crate::harness::cluster::Cluster;
use crate::harness::process::until;

const ALERTS: &str = include_str!("../../deploy/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../deploy/grafana/conuredb.json");

/// The labels that Prometheus adds to every sample, and the one metric that it generates itself.
const TARGET_LABELS: [&str; 2] = ["instance", "job"];
const SYNTHETIC_METRICS: [&str; 1] = ["up"];

/// Scraped samples: each metric name with its label names.
type Samples = BTreeMap<String, BTreeSet<String>>;

fn add_samples(text: &str, samples: &mut Samples) {
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let end = line.find(['{', ' ']).unwrap();
        let labels = samples.entry(line[..end].to_owned()).or_default();
        if let Some((label_text, _)) =
            line[end..].strip_prefix('{').and_then(|rest| rest.rsplit_once('}'))
        {
            // None of our label values contains a comma.
            let names = label_text.split(',').filter_map(|pair| pair.split_once('='));
            labels.extend(names.map(|(name, _)| name.to_owned()));
        }
    }
}

/// Returns the name and expression of each alert.
fn alerts() -> Vec<(String, String)> {
    let rules = config::Config::builder()
        .add_source(config::File::from_str(ALERTS, config::FileFormat::Yaml))
        .build()
        .and_then(config::Config::try_deserialize::<Value>)
        .unwrap();
    let groups = rules["groups"].as_array().unwrap().iter();
    let rules = groups.flat_map(|group| group["rules"].as_array().unwrap());
    let text = |value: &Value| value.as_str().expect("the field should be a string").to_owned();
    let alert = |rule: &Value| {
        for annotation in ["summary", "description"] {
            assert!(
                !text(&rule["annotations"][annotation]).is_empty(),
                "{rule} has no {annotation}"
            );
        }
        assert!(
            ["info", "warning", "critical"].contains(&text(&rule["labels"]["severity"]).as_str())
        );
        (text(&rule["alert"]), text(&rule["expr"]))
    };
    rules.map(alert).collect()
}

/// Returns the expressions of the dashboard, each with the title of its panel.
fn panels() -> Vec<(String, String)> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let mut expressions = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        let title = panel["title"].as_str().unwrap();
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expression = target["expr"].as_str().unwrap();
            // Grafana substitutes this variable.
            let expression = expression.replace("$__rate_interval", "5m");
            expressions.push((title.to_owned(), expression));
        }
    }
    expressions
}

/// Returns the problems found in an expression.
fn find_problems(name: &str, expression: &str, samples: &Samples) -> Vec<String> {
    let selectors = match promql::selectors(expression) {
        Ok(selectors) => selectors,
        Err(reason) => return vec![format!("{name}: {expression}: {reason}")],
    };
    let mut problems = Vec::new();
    for Selector { metric, labels } in selectors {
        if SYNTHETIC_METRICS.contains(&metric.as_str()) {
            continue;
        }
        let Some(known) = samples.get(&metric) else {
            problems.push(format!("{name}: no node exports {metric}"));
            continue;
        };
        for label in labels {
            if !known.contains(&label) && !TARGET_LABELS.contains(&label.as_str()) {
                problems.push(format!("{name}: {metric} has no label {label}, it has {known:?}"));
            }
        }
    }
    problems
}

#[tokio::test]
async fn alerts_and_dashboard_use_only_exported_metrics() {
    let cluster = Cluster::start(3, &["--eventual"]).await;
    for node in &cluster.nodes {
        node.put("/kv/k", "v").await.assert_ok();
        assert_eq!(node.get("/kv/k").await.status, 200);
        assert_eq!(node.get("/kv/none").await.status, 404);
    }
    cluster.nodes[0].put("/quotas?prefix=k&max_keys=9", "").await.assert_ok();
    let mut expressions = alerts();
    expressions.extend(panels());
    assert!(expressions.len() > 60, "only {} expressions were found", expressions.len());
    // The metrics of peers and of quotas appear after a short delay.
    let problems = until("all metrics", async || {
        let mut samples = Samples::new();
        for node in &cluster.nodes {
            for page in ["/metrics", "/eventual/metrics"] {
                add_samples(&node.get(page).await.text(), &mut samples);
            }
        }
        let problems: Vec<String> = expressions
            .iter()
            .flat_map(|(name, expression)| find_problems(name, expression, &samples))
            .collect();
        let is_delayed = |problem: &String| {
            ["conuredb_peer_", "_lag_", "_prefix_quota_"].iter().any(|part| problem.contains(part))
        };
        (!problems.iter().any(is_delayed)).then_some(problems)
    })
    .await;
    assert!(problems.is_empty(), "{problems:#?}");
}

#[tokio::test]
async fn metrics_cover_process_disk_and_requests() {
    let cluster = Cluster::start(3, &[]).await;
    let leader = &cluster.nodes[cluster.leader().await];
    leader.put("/kv/k", "v").await.assert_ok();
    leader.get("/kv/k").await;
    for name in [
        "process_cpu_seconds_total",
        "process_resident_memory_bytes",
        "process_open_fds",
        "process_start_time_seconds",
        "conuredb_disk_free_bytes",
        "conuredb_raft_has_leader",
        "conuredb_raft_is_leader",
        "conuredb_raft_voters",
        "conuredb_keys",
        "conuredb_commit_duration_seconds_count",
        "conuredb_apply_duration_seconds_count",
        "conuredb_log_fsync_duration_seconds_count",
        "conuredb_raft_read_index_duration_seconds_count",
        "conuredb_applied_entries_total",
        "conuredb_http_connections",
    ] {
        let value =
            until(name, async || leader.metric(name).await.filter(|value| *value > 0.0)).await;
        assert!(value.is_finite(), "{name}");
    }
    assert_eq!(leader.metric("conuredb_keys").await, Some(1.0));
    assert_eq!(leader.metric("conuredb_raft_voters").await, Some(3.0));
}

#[tokio::test]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), ignore = "needs Linux")]
async fn threads_are_named_by_role() {
    let cluster = Cluster::start(1, &[]).await;
    cluster.leader().await;
    let pid = cluster.nodes[0].pid().expect("the node is running").as_raw_nonzero();
    let thread_name = |task: std::io::Result<std::fs::DirEntry>| {
        std::fs::read_to_string(task.ok()?.path().join("comm")).ok()
    };
    let tasks = || std::fs::read_dir(format!("/proc/{pid}/task")).expect("the node is running");
    let expected = ["checkpoint", "consensus", "http", "log", "scrub", "storage", "watch"];
    until("threads with names", async || {
        let names: BTreeSet<String> =
            tasks().filter_map(thread_name).map(|name| name.trim_end().to_owned()).collect();
        expected.iter().all(|name| names.contains(*name)).then_some(())
    })
    .await;
}
