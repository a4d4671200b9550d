//! Cluster status and membership changes; backups, file compaction and probes.

use serde_json::{Value, json};

use crate::harness::process::{Node, conure_db, conuresh, run, until};
use crate::http::manual::cases;
use crate::http::manual::fixture::{Fixture, revision};
use crate::http::manual::logs::wait_for_log_line;

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "| `GET /status` |" => status_reports_node_and_leader,
    "| `GET /raft/config` |" => members_are_listed,
    "| `GET /raft/stats` |" => leader_reports_follower_progress,
    "| `POST /join` `" => node_joins_and_leaves,
    "| `conuredb::actors::membership` |" => leader_logs_joins,
    "| `POST /remove` `" => removing_unknown_or_last_node_fails,
    "| `POST /transfer` `" => transfer_moves_leadership,
    "| `GET /backup` |" => backup_passes_verification,
    "| `POST /compact` |" => compact_runs_on_receiving_node,
    "| `conuredb::actors::raft::pinned`, `conuredb::actors::storage::compaction` |" => backups_and_compactions_are_logged,
    "| `GET /livez` |" => livez_reports_ok,
    "| `GET /readyz` |" => readyz_reports_ready,
    "| `GET /health` |" => health_identifies_node,
    "| `GET /cluster/health` |" => cluster_health_gives_a_verdict,
    "| `GET /cluster/top?by=user&duration=1s` |" => top_includes_all_members,
    "| `GET /metrics` |" => metrics_use_openmetrics_format,
}

async fn status_reports_node_and_leader(fixture: &Fixture) {
    let write = fixture.store("status", "v").await;
    let status = until("the write to be applied", async || {
        let status = fixture.get_json("/status").await;
        (status["revision"].as_u64() >= Some(write)).then_some(status)
    })
    .await;
    let leader = fixture.leader();
    for (field, value) in [
        ("node_id", json!(fixture.name())),
        ("is_leader", json!(fixture.is_single_node())),
        ("role", json!(if fixture.is_single_node() { "leader" } else { "follower" })),
        ("leader", json!(leader.raft_addr())),
        ("leader_id", json!(leader.name)),
        ("leader_http", json!(leader.url())),
        ("oldest_revision", json!(0)),
    ] {
        assert_eq!(status[field], value, "{field} of {status}");
    }
    // The shell prints every field, and the health of the cluster.
    let shell_status = run(conuresh(fixture.node(), &["-o", "json", "status"])).await;
    let mut shell_status: Value = serde_json::from_slice(&shell_status.stdout).unwrap();
    assert!(shell_status.as_object_mut().unwrap().remove("health").is_some());
    let fields = |document: &Value| -> Vec<String> {
        document.as_object().unwrap().keys().cloned().collect()
    };
    assert_eq!(fields(&shell_status), fields(&status));
}

async fn top_includes_all_members(fixture: &Fixture) {
    until("a sample with a read", async || {
        let read = async {
            loop {
                fixture.get_json("/kv?prefix=top+sample/").await;
            }
        };
        let top = tokio::select! {
            top = fixture.get_json("/cluster/top?by=prefix&duration=100ms") => top,
            () = read => unreachable!(),
        };
        let has_read = top["entries"].as_array()?.iter().any(|it| it["name"] == "top sample/");
        (has_read && top["missing"] == json!([])).then_some(())
    })
    .await;
}

async fn cluster_health_gives_a_verdict(fixture: &Fixture) {
    let health = until("a healthy cluster", async || {
        Some(fixture.get_json("/cluster/health").await).filter(|it| it["verdict"] == "healthy")
    })
    .await;
    assert_eq!(health["node_id"], fixture.name());
    assert!(
        health["members"].as_array().unwrap().iter().all(|it| it["in_service"] == true),
        "{health}"
    );
}

async fn members_are_listed(fixture: &Fixture) {
    let members = fixture.get_json("/raft/config").await;
    let leader = fixture.leader();
    assert_eq!(members["leader"], leader.raft_addr());
    let servers = members["servers"].as_array().unwrap();
    assert_eq!(servers.len(), if fixture.is_single_node() { 1 } else { 3 });
    let first = json!({
        "id": leader.name, "address": leader.raft_addr(), "suffrage": "voter", "http_address": leader.url()
    });
    assert_eq!(servers[0], first);
}

async fn leader_reports_follower_progress(fixture: &Fixture) {
    let stats = fixture.get_json("/raft/stats").await;
    assert_eq!(stats["num_peers"], if fixture.is_single_node() { 0 } else { 2 });
    assert_eq!(stats["peers"], json!({}), "only a leader with followers reports peers");
    if !fixture.is_single_node() {
        let stats = fixture.leader().get("/raft/stats").await.json();
        assert!(stats["peers"][fixture.name()]["match_index"].is_u64(), "{stats}");
    }
}

/// Returns the entry of `node` in the member list.
async fn member(fixture: &Fixture, node: &Node) -> Option<Value> {
    let members = fixture.get_json("/raft/config").await;
    members["servers"].as_array().unwrap().iter().find(|it| it["id"] == node.name).cloned()
}

async fn node_joins_and_leaves(fixture: &Fixture) {
    let guest = fixture.start_unjoined_node("guest").await;
    let join = json!({
        "ID": "guest", "RaftAddr": guest.raft_addr(), "HttpAddr": guest.url(), "Suffrage": "nonvoter"
    });
    // Joining is idempotent.
    for id in ["X-Request-Id: join-1", "X-Request-Id: join-2"] {
        let reply = fixture.send("POST", "/join", &[id], Some(join.to_string().as_bytes())).await;
        assert_eq!((reply.status, reply.text()), (200, "OK\n"));
    }
    let joined = until("the guest to be listed", async || member(fixture, &guest).await).await;
    assert_eq!(joined["suffrage"], "nonvoter");
    assert_nonvoter_restrictions(fixture, &guest).await;
    assert_unreachable_join_fails(fixture).await;
    let remove = json!({ "ID": "guest" }).to_string();
    assert_eq!(fixture.post("/remove", &remove).await.text(), "OK\n");
    until("the guest to be removed", async || {
        member(fixture, &guest).await.is_none().then_some(())
    })
    .await;
}

/// Checks that a join fails if no node listens at its address.
async fn assert_unreachable_join_fails(fixture: &Fixture) {
    let join = json!({ "ID": "nobody", "RaftAddr": "127.0.0.1:1" }).to_string();
    let problem = fixture.post("/join", &join).await.assert_problem(503, "not_ready");
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.starts_with("cannot reach a node at 127.0.0.1:1"), "{detail}");
}

/// Checks the leader's log for the join of the previous case.
async fn leader_logs_joins(fixture: &Fixture) {
    wait_for_log_line(fixture.leader(), &["actors::membership", "request_id=join-1"]).await;
}

/// Checks that a nonvoter cannot be made leader, and that its address cannot join under another name.
async fn assert_nonvoter_restrictions(fixture: &Fixture, nonvoter: &Node) {
    let transfer = json!({ "ID": nonvoter.name }).to_string();
    fixture.post("/transfer", &transfer).await.assert_problem(409, "refused");
    let other = json!({ "ID": "another", "RaftAddr": nonvoter.raft_addr() }).to_string();
    fixture.post("/join", &other).await.assert_problem(409, "node_conflict");
}

async fn removing_unknown_or_last_node_fails(fixture: &Fixture) {
    let unknown = json!({ "ID": "nobody" }).to_string();
    fixture.post("/remove", &unknown).await.assert_problem(404, "unknown_node");
    if fixture.is_single_node() {
        let last = json!({ "ID": fixture.name() }).to_string();
        fixture.post("/remove", &last).await.assert_problem(409, "refused");
    }
}

async fn transfer_moves_leadership(fixture: &Fixture) {
    // Transfer leadership, then move it back to where the other cases expect it.
    for name in [fixture.name(), &fixture.leader().name] {
        let reply = fixture.post("/transfer", &json!({ "ID": name }).to_string()).await;
        assert_eq!((reply.status, reply.text()), (200, "OK\n"), "to {name}");
        until("the node to report the new leader", async || {
            let status = fixture.get_json("/status").await;
            (status["leader_id"] == name).then_some(())
        })
        .await;
    }
    fixture.post("/transfer", r#"{"ID":"nobody"}"#).await.assert_problem(404, "unknown_node");
}

async fn backup_passes_verification(fixture: &Fixture) {
    let before = fixture.store("backup", "v").await;
    let reply = fixture.get("/backup").await;
    assert_eq!(reply.header("content-type"), Some("application/octet-stream"));
    assert!(revision(&reply) >= before);
    let cluster_id = fixture.get_json("/status").await["cluster_id"].clone();
    assert_eq!(reply.header("x-conure-cluster-id"), cluster_id.as_str());
    let head = fixture.send("HEAD", "/backup?stale=true&max_stale=1h", &[], None).await;
    assert_eq!(head.header("x-conure-cluster-id"), cluster_id.as_str());
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    std::fs::write(&file, &reply.body).unwrap();
    let mut verify = conure_db();
    verify.arg("verify-backup").arg(&file);
    let output = run(verify).await;
    assert!(output.status.success(), "{output:?}");
}

/// Starts a compaction with request ID `id`.
async fn compact(fixture: &Fixture, id: &str) -> Value {
    let header = format!("X-Request-Id: {id}");
    until("a compaction to begin", async || {
        let reply = fixture.send("POST", "/compact", &[&header], None).await;
        assert_eq!(reply.status, 202, "{reply:?}");
        Some(reply.json()).filter(|body| body["begun"] == true)
    })
    .await
}

async fn compact_runs_on_receiving_node(fixture: &Fixture) {
    let body = compact(fixture, "compact-1").await;
    assert_eq!(body["node_id"], fixture.name());
    assert!(body["db_bytes"].as_u64() >= body["db_bytes_live"].as_u64(), "{body}");
    until("the compaction to finish", async || {
        (fixture.get_json("/status").await["compacting"] == false).then_some(())
    })
    .await;
}

async fn backups_and_compactions_are_logged(fixture: &Fixture) {
    fixture.send("GET", "/backup", &["X-Request-Id: backup-2"], None).await;
    compact(fixture, "compact-2").await;
    wait_for_log_line(fixture.node(), &["raft::pinned", "request_id=backup-2"]).await;
    wait_for_log_line(fixture.node(), &["storage::compaction", "request_id=compact-2"]).await;
}

async fn livez_reports_ok(fixture: &Fixture) {
    assert_eq!(fixture.get("/livez").await.text(), "OK\n");
}

async fn readyz_reports_ready(fixture: &Fixture) {
    assert_eq!(fixture.get_until(200, "/readyz").await.text(), "OK\n");
    let verbose = fixture.get_until(200, "/readyz?verbose").await.json();
    assert_eq!((&verbose["status"], &verbose["leader_id"]), (&json!("ready"), &json!("node1")));
}

async fn health_identifies_node(fixture: &Fixture) {
    let health = json!({
        "status": "ok", "mode": "cluster", "member_count": if fixture.is_single_node() { 1 } else { 3 },
        "node_id": fixture.name(),
    });
    assert_eq!(fixture.get_json("/health").await, health);
}

async fn metrics_use_openmetrics_format(fixture: &Fixture) {
    let reply = fixture.get("/metrics").await;
    assert!(reply.text().ends_with("# EOF\n") && reply.text().contains("\nconuredb_raft_term "));
}
