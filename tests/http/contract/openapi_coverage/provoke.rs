//! A way to cause each documented error.

use super::{TestRequest, populated_server};
use crate::http::contract::authorization;
use crate::http::contract::server::{Reply, Server};
use conure_base::config::{Limits, Timeouts};
use conure_node::actors::messages::RequestError;
use conuredb::api::access::Role;
use conuredb::env::{Locality, Machine};
use conuredb::http::HttpOptions;
use conuredb::types::{
    LeaseId, LeaseLimit, ModifyRefusal, NotOwner, Outcome, QuotaExceeded, QuotaRefusal,
    QuotaResource,
};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// A machine to which no client belongs.
#[derive(Debug)]
struct RemoteClients;

impl Machine for RemoteClients {
    fn locate(&self, _: IpAddr) -> Locality {
        Locality::OtherMachine
    }
}

/// Makes the server respond with the error `code`. Returns `None` for `internal`, which only a bug can cause.
pub async fn provoke(id: &str, valid: &TestRequest, code: &str) -> Option<Reply> {
    if id == "backups" && ["not_ready", "refused"].contains(&code) {
        // Only a location causes these, and the fake node has none.
        return None;
    }
    if (id, code) == ("access", "storage_failed") {
        // The fake node reads no details of tokens.
        return None;
    }
    if (id, code) == ("quotas", "forbidden") {
        // Only a revocation during the request causes this.
        return None;
    }
    let is_relayed = crate::http::contract::relay::PATHS.contains(&&*valid.target);
    if is_relayed && ["unknown_node", "node_unreachable", "not_ready"].contains(&code) {
        return Some(
            valid.clone().with_query(&format!("node={code}")).send(&Server::start()).await,
        );
    }
    if let Some(reply) = provoke_modification(id, valid, code).await {
        return Some(reply);
    }
    let valid = if id == "watch" && ["no_leader", "timeout"].contains(&code) {
        &valid.clone().with_query("initial")
    } else {
        valid
    };
    if let Some(error) = node_error_for(code, id) {
        let server = populated_server().await;
        server.fake.fail_with(error);
        return Some(valid.send(&server).await);
    }
    let long = "k".repeat(4_097);
    let has_key_in_path = matches!(id, "readKey" | "putKey" | "deleteKey");
    let invalid = match code {
        "internal" => return None,
        "overloaded" => return Some(overload(valid).await),
        "request_timeout" => return Some(send_stalled_request(valid).await),
        "superseded" => {
            let server = populated_server().await;
            valid.clone().header("Idempotency-Key: c:2").send(&server).await;
            return Some(valid.clone().header("Idempotency-Key: c:1").send(&server).await);
        }
        "key_reused" => {
            let server = populated_server().await;
            let other = if valid.method == "DELETE" { "PUT" } else { "DELETE" };
            let body = (other == "PUT").then_some(&b"v"[..]);
            server.request(other, "/kv/k", &["Idempotency-Key: c:1"], body).await;
            return Some(valid.clone().header("Idempotency-Key: c:1").send(&server).await);
        }
        "revision_trimmed" => {
            let server = populated_server().await;
            *server.fake.oldest.lock().unwrap() = 1;
            return Some(valid.clone().with_query("revision=0").send(&server).await);
        }
        "lease_limit" => {
            let server = populated_server().await;
            server.fake.respond_with(Outcome::LeaseLimit(LeaseLimit::Leases));
            return Some(valid.send(&server).await);
        }
        "quota_exceeded" | "not_found" => {
            let (server, resource) = (populated_server().await, QuotaResource::Keys);
            let exceeded =
                QuotaExceeded { prefix: "k".into(), resource, used: 1, limit: 1, growth: 1 };
            server.fake.respond_with(match code {
                "not_found" => Outcome::QuotaRefused(QuotaRefusal::NotFound),
                _ => Outcome::QuotaExceeded(exceeded.into()),
            });
            return Some(valid.send(&server).await);
        }
        // `node_error_for` covers this code for most operations. The rest send only messages that the node cannot
        // refuse, so stop the node.
        "not_ready" => {
            let server = Server::start();
            server.fake.stop().await;
            return Some(valid.send(&server).await);
        }
        "bad_parameter" => valid.clone().with_query("no_such_parameter=1"),
        "unauthorized" => {
            let server = populated_server().await;
            server.fake.access.send_replace(authorization::users(&[]));
            return Some(valid.send(&server).await);
        }
        "forbidden" => {
            let server = populated_server().await;
            server.fake.access.send_replace(authorization::users(&[("bob", Role::default())]));
            if matches!(id, "revokeLease" | "keepLeaseAlive") {
                let id = LeaseId::new(0xa0).unwrap();
                server.fake.respond_with(Outcome::NotOwner(NotOwner(id)));
            }
            let valid =
                if id == "permissions" { &valid.clone().with_query("user=bob") } else { valid };
            return Some(valid.clone().header("Authorization: Bearer bob").send(&server).await);
        }
        "local_only" => {
            let options =
                HttpOptions { machine: Arc::new(RemoteClients), ..HttpOptions::default() };
            return Some(valid.send(&Server::with_options(options)).await);
        }
        "cross_origin" => valid.clone().header("Sec-Fetch-Site: cross-site"),
        "unknown_host" => {
            let probe = String::from_utf8(valid.bytes()).expect("valid UTF-8");
            let mut client = Server::start().connect().await;
            client.send(probe.replace("Host: test", "Host: evil.com").as_bytes()).await;
            return Some(client.reply_to(&valid.method).await);
        }
        "head_too_large" => valid.clone().header(&format!("X-Long: {}", "x".repeat(70_000))),
        "missing_key" if has_key_in_path => valid.clone().target("/kv/"),
        "missing_key" if id == "txn" => valid.clone().body(r#"{"success":[{"op":"get"}]}"#),
        "missing_key" => valid.clone().target(valid.target.split('?').next()?),
        "key_too_long" if has_key_in_path => valid.clone().target(&format!("/kv/{long}")),
        "key_too_long" if id == "txn" => {
            valid.clone().body(format!(r#"{{"success":[{{"op":"get","key":"{long}"}}]}}"#))
        }
        "key_too_long" => {
            let path = valid.target.split('?').next()?;
            valid.clone().target(&format!("{path}?key={long}"))
        }
        "key_not_found" => valid.clone(),
        "lease_not_found" if valid.method == "PUT" => valid.clone().with_query("lease=a0"),
        "lease_not_found" if id == "txn" => {
            let put = r#"{"op":"put","key":"k","value":"v","lease":"a0"}"#;
            valid.clone().body(format!(r#"{{"success":[{put}]}}"#))
        }
        // No lease was granted.
        "lease_not_found" => valid.clone(),
        "condition_failed" => {
            let server = populated_server().await;
            return Some(valid.clone().header("If-Match: \"99\"").send(&server).await);
        }
        "revision_in_future" if id == "pastKeys" => {
            valid.clone().target("/backups/keys?revision=99")
        }
        "revision_in_future" => valid.clone().with_query("revision=99"),
        "bad_body" if valid.method == "PUT" => TestRequest { body: None, ..valid.clone() },
        "bad_body" => valid.clone().body("no JSON"),
        "value_too_large" => valid.clone().body(vec![b' '; 8 * 1024 * 1024 + 1]),
        "too_many_ops" => {
            let operations = vec![r#"{"op":"get","key":"k"}"#; 129].join(",");
            valid.clone().body(format!(r#"{{"success":[{operations}]}}"#))
        }
        other => panic!("{id} documents the error {other}: add a case that provokes it"),
    };
    Some(invalid.send(&Server::start()).await)
}

/// Provokes the errors that are specific to adds, touches and copies.
async fn provoke_modification(id: &str, valid: &TestRequest, code: &str) -> Option<Reply> {
    let with_key = |key: &str| {
        valid.target.replace("k?", &format!("{key}?")).replace("k&", &format!("{key}&"))
    };
    let (target, cause) = match (code, id.starts_with("modify")) {
        ("method_not_allowed", true) => (Some(valid.target.replace("add=1", "")), None),
        ("missing_key", true) => (Some(with_key("")), None),
        ("key_too_long", true) => (Some(with_key(&"k".repeat(4_097))), None),
        ("key_has_lease", _) => (None, LeaseId::new(1).map(ModifyRefusal::Leased)),
        ("not_an_integer", _) => (None, Some(ModifyRefusal::NotAnInteger)),
        ("overflow", _) => (None, Some(ModifyRefusal::Overflow { current: 1 })),
        ("out_of_bounds", _) => {
            (None, Some(ModifyRefusal::OutOfBounds { current: 1, ttl_ms: Some(1) }))
        }
        _ => return None,
    };
    let server = Server::start();
    if let Some(cause) = cause {
        server.fake.respond_with(Outcome::NotModified { cause, index: 0, revision: 1 });
    }
    let body = (id == "txn").then(|| br#"{"success":[{"op":"add","key":"k","delta":1}]}"#.to_vec());
    Some(
        TestRequest { target: target.unwrap_or(valid.target.clone()), body, ..valid.clone() }
            .send(&server)
            .await,
    )
}

/// Returns the error that the fake node must return for the operation `id` to fail with `code`, or `None` if the code
/// has to be provoked in another way.
fn node_error_for(code: &str, id: &str) -> Option<RequestError> {
    let reason = || "a reason".to_owned();
    Some(match code {
        "not_leader" => RequestError::NotLeader {
            leader_name: "node2".to_owned(),
            leader_raft: "10.0.0.2:7001".to_owned(),
            leader_http: "http://10.0.0.2:8081".to_owned(),
        },
        "no_leader" => RequestError::NoLeader { reason: reason() },
        "not_ready" if !matches!(id, "members" | "readyz") => {
            RequestError::NotReady { reason: reason() }
        }
        "forbidden" => return None,
        "too_stale" => RequestError::TooStale { age_ms: 2, max_ms: 1 },
        "timeout" => RequestError::TimedOut { waiting_for: reason() },
        "refused" => RequestError::Refused { detail: reason() },
        "node_conflict" => RequestError::NodeConflict { detail: reason() },
        "unknown_node" => RequestError::UnknownNode { name: reason(), members: reason() },
        "storage_full" => RequestError::StorageFull { detail: reason() },
        "storage_failed" => RequestError::Storage { detail: reason() },
        "revision_trimmed" if id == "watch" => {
            RequestError::RevisionTrimmed { oldest: 1, revision: 2 }
        }
        _ => return None,
    })
}

/// Sends the request while the limit on requests in flight is reached.
async fn overload(valid: &TestRequest) -> Reply {
    const ADMIN_PERMITS: usize = 16;
    const BACKUP_PERMITS: usize = 2;
    let options = HttpOptions {
        limits: Limits {
            max_inflight_reads: 0,
            max_inflight_writes: 0,
            max_watchers: 0,
            ..Limits::default()
        },
        ..HttpOptions::default()
    };
    let server = Server::with_options(options);
    let blocking =
        if valid.target.starts_with("/backup") { &valid.clone().target("/backup") } else { valid };
    let permits = match blocking.target.as_str() {
        "/join" | "/remove" | "/transfer" | "/compact" => ADMIN_PERMITS,
        "/backup" => BACKUP_PERMITS,
        _ => 0,
    };
    let mut waiting = Vec::new();
    server.fake.gate.send_replace(false);
    for nth in 1..=permits {
        let mut client = server.connect().await;
        client.send(&blocking.bytes()).await;
        server.fake.wait_for_requests(nth).await;
        waiting.push(client);
    }
    valid.send(&server).await
}

/// Announces a body and never sends it.
async fn send_stalled_request(valid: &TestRequest) -> Reply {
    // The timeout also applies to the request headers, so it must be long enough for them to arrive.
    let options = HttpOptions {
        timeouts: Timeouts { request: Duration::from_secs(2), ..Timeouts::default() },
        ..HttpOptions::default()
    };
    let server = Server::with_options(options);
    let mut client = server.connect().await;
    let headers_only = TestRequest { body: None, ..valid.clone() }.header("Content-Length: 10");
    client.send(&headers_only.bytes()).await;
    client.reply_to(&valid.method).await
}
