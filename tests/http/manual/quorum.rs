//! Responses of a follower that has lost its quorum: the other follower is dead and the leader hangs.

use serde_json::json;

use crate::harness::process::until;
use crate::http::manual::cases;
use crate::http::manual::fixture::Fixture;

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "| 504 | `timeout` |" => timed_out_write_has_unknown_outcome,
    "| 503 | `no_leader`, `not_ready`, `too_stale` |" => leaderless_node_serves_only_stale_reads,
}

async fn timed_out_write_has_unknown_outcome(fixture: &Fixture) {
    // The write is forwarded to a leader that never responds.
    let put = fixture.send("PUT", "/kv/lost", &["Idempotency-Key: lost:1"], Some(b"v")).await;
    let problem = put.assert_problem(504, "timeout");
    assert_eq!((&problem["applied"], &problem["retryable"]), (&json!("unknown"), &json!(true)));
}

async fn leaderless_node_serves_only_stale_reads(fixture: &Fixture) {
    let refused = until("the follower to notice the loss of its leader", async || {
        let reply = fixture.put("/kv/lost", "v").await;
        (reply.status == 503).then_some(reply)
    })
    .await;
    assert_eq!(refused.assert_problem(503, "no_leader")["applied"], "no");
    let ready = fixture.get_until(503, "/readyz").await;
    assert!(ready.assert_problem(503, "not_ready")["reasons"].is_array());
    let stale = fixture.get("/kv/get?stale=true&max_stale=1ms").await;
    assert!(stale.assert_problem(503, "too_stale")["age_ms"].as_u64() > Some(1));
    assert_eq!(fixture.get("/kv/get?stale=true").await.status, 200);
    assert_eq!(fixture.get("/backup?stale=true").await.status, 200);
    assert_eq!(fixture.get("/livez").await.status, 200);
    until("the status to report no leader", async || {
        (fixture.get_json("/status").await["leader"] == "").then_some(())
    })
    .await;
    until("the metrics to report no leader", async || {
        let metrics = fixture.get("/metrics").await;
        metrics.text().contains("\nconuredb_raft_has_leader 0\n").then_some(())
    })
    .await;
}
