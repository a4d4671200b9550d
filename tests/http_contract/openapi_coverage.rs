//! Checks that everything documented in `/openapi.json` is implemented: for every operation, each parameter and header
//! is read, and each response and error code is provoked. Undocumented responses are caught by `document`.

use std::time::Duration;

use conuredb::actors::messages::RequestError;
use conuredb::api::access::Role;
use conuredb::config::{Limits, Timeouts};
use conuredb::http::HttpOptions;
use conuredb::types::{LeaseId, LeaseLimit, NotOwner, Outcome};
use serde_json::Value;

use crate::authorization;
use crate::document::DOCUMENT;
use crate::server::{Reply, Server, request};

/// A request to one operation. It is valid until a test modifies it.
#[derive(Clone, Debug)]
struct TestRequest {
    method: String,
    target: String,
    headers: Vec<String>,
    body: Option<Vec<u8>>,
}

impl TestRequest {
    /// Returns a valid request for the operation `id`. Operations that need parameters or a body must be listed here.
    fn for_operation(id: &str, method: &str, path: &str) -> TestRequest {
        let (target, body) = match id {
            "readKey" | "deleteKey" => ("/kv/k", None),
            "putKey" => ("/kv/k", Some("v")),
            "read" | "delete" => ("/kv?key=k", None),
            "put" => ("/kv?key=k", Some("v")),
            "txn" => ("/txn", Some(r#"{"success":[{"op":"put","key":"k","value":"v"}]}"#)),
            "grantLease" => ("/leases", Some(r#"{"ttl":"30s"}"#)),
            "lease" | "revokeLease" => ("/leases/a0", None),
            "keepLeaseAlive" => ("/leases/a0/keepalive", None),
            "watch" => ("/watch?key=k", None),
            "pastKeys" => ("/backups/keys?revision=2", None),
            "login" => ("/login", Some(r#"{"user":"ada"}"#)),
            "changeAccess" => {
                (path, Some(r#"{"set_user":{"name":"eve","password":"open sesame"}}"#))
            }
            "join" => ("/join", Some(r#"{"ID":"node2","RaftAddr":"h:1"}"#)),
            "setLogLevel" => (path, Some("info")),
            "remove" | "transfer" => (path, Some(r#"{"ID":"node2"}"#)),
            _ => (path, None),
        };
        let body = body.map(|body| body.as_bytes().to_vec());
        TestRequest {
            method: method.to_uppercase(),
            target: target.to_owned(),
            headers: vec![],
            body,
        }
    }

    fn with_query(mut self, query: &str) -> TestRequest {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target.push_str(&format!("{separator}{query}"));
        self
    }

    fn header(mut self, header: &str) -> TestRequest {
        self.headers.push(header.to_owned());
        self
    }

    fn body(mut self, body: impl Into<Vec<u8>>) -> TestRequest {
        self.body = Some(body.into());
        self
    }

    fn target(mut self, target: &str) -> TestRequest {
        self.target = target.to_owned();
        self
    }

    fn bytes(&self) -> Vec<u8> {
        let headers: Vec<&str> = self.headers.iter().map(String::as_str).collect();
        request(&self.method, &self.target, &headers, self.body.as_deref())
    }

    async fn send(&self, server: &Server) -> Reply {
        let mut client = server.connect().await;
        client.send(&self.bytes()).await;
        client.reply_to(&self.method).await
    }
}

/// Starts a server with one key, and the first lease that the fake node grants.
async fn populated_server() -> Server {
    let server = Server::start();
    server.put("/kv/k", b"v").await;
    let granted = server.call("POST", "/leases?ttl=30s").await.json();
    assert_eq!(granted["id"], "00000000000000a0");
    server
}

/// Returns every operation except HEAD: its ID, a valid request, and its part of the document.
fn operations() -> impl Iterator<Item = (&'static str, TestRequest, &'static Value)> {
    let paths = DOCUMENT["paths"].as_object().unwrap().iter();
    paths.flat_map(|(path, resource)| {
        let methods = resource.as_object().unwrap().iter();
        methods.filter(|(name, _)| !matches!(name.as_str(), "head" | "parameters")).map(
            move |(method, operation)| {
                let id = operation["operationId"].as_str().unwrap();
                (id, TestRequest::for_operation(id, method, path), operation)
            },
        )
    })
}

#[actix_web::test]
async fn served_document_equals_validated_document() {
    let server = Server::start();
    assert_eq!(server.get("/openapi.json").await.json(), *DOCUMENT);
    assert_eq!(DOCUMENT["openapi"], "3.1.0");
}

#[actix_web::test]
async fn every_documented_parameter_and_header_is_read() {
    let server = populated_server().await;
    for (id, valid, operation) in operations() {
        let parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
        for parameter in parameters {
            let name = parameter["name"].as_str().unwrap();
            let is_unsupported = match parameter["in"].as_str() {
                Some("query") => {
                    let value = match parameter["schema"]["type"].as_str() {
                        Some("integer") => "1",
                        _ if parameter["schema"]["enum"].is_array() => "false",
                        _ => "1s",
                    };
                    let unknown = format!("{name}: unknown parameter");
                    let mut is_unknown = true;
                    // Also try without `key`: such a request selects a range, and has other parameters than one for a
                    // single key.
                    for target in [valid.target.replace("key=k", ""), valid.target.clone()] {
                        let probe =
                            valid.clone().target(&target).with_query(&format!("{name}={value}"));
                        let reply = probe.send(&server).await;
                        is_unknown &= reply.status == 400
                            && reply.json()["detail"].as_str().unwrap().starts_with(&unknown);
                    }
                    is_unknown
                }
                _ if parameter["schema"].get("pattern").is_some() => {
                    let probe = valid.clone().header(&format!("{name}: no such thing"));
                    probe.send(&server).await.status != 400
                }
                // These headers accept any value, so an invalid one cannot show that they are read. The documented
                // response to `If-None-Match` is provoked below.
                _ => !["If-None-Match", "X-Request-Id"].contains(&name),
            };
            assert!(!is_unsupported, "{id} does not read {name}");
        }
    }
}

#[actix_web::test]
async fn every_documented_success_is_reachable() {
    for (id, valid, operation) in operations() {
        let responses = operation["responses"].as_object().unwrap();
        for (status, response) in responses.iter().filter(|(status, _)| status.as_str() < "307") {
            let no_body = serde_json::Map::new();
            let content = response["content"].as_object().unwrap_or(&no_body);
            if status == "304" {
                let server = populated_server().await;
                let reply = valid.clone().header("If-None-Match: \"2\"").send(&server).await;
                assert_eq!(reply.status, 304, "{id}");
                continue;
            }
            assert!(!content.is_empty(), "{id}: {status} has no body");
            for media_type in content.keys() {
                let server = populated_server().await;
                let valid = match (id, media_type.as_str()) {
                    ("readyz", "application/json") => valid.clone().with_query("verbose"),
                    ("read", "application/x-ndjson") => {
                        valid.clone().target("/kv?prefix=").header("Accept: application/x-ndjson")
                    }
                    (_, "application/json") | ("metrics", _) => {
                        valid.clone().header(&format!("Accept: {media_type}"))
                    }
                    _ => valid.clone(),
                };
                let reply = valid.send(&server).await;
                let actual = (reply.status.to_string(), reply.header("content-type"));
                assert_eq!(actual, (status.clone(), Some(media_type.as_str())), "{id}");
            }
        }
    }
}

#[actix_web::test]
async fn every_documented_error_can_be_provoked() {
    for (id, valid, operation) in operations() {
        for (status, response) in operation["responses"].as_object().unwrap() {
            let schema = &response["content"]["application/problem+json"]["schema"];
            let codes = schema["allOf"][1]["properties"]["code"]["enum"].as_array();
            for code in codes.into_iter().flatten().filter_map(Value::as_str) {
                let Some(reply) = provoke(id, &valid, code).await else { continue };
                assert_eq!(reply.status.to_string(), *status, "{id}: {code}: {reply:?}");
                assert_eq!(reply.json()["code"], code, "{id}: {reply:?}");
            }
        }
    }
}

/// Makes the server respond with the error `code`. Returns `None` for `internal`, which only a bug can cause.
async fn provoke(id: &str, valid: &TestRequest, code: &str) -> Option<Reply> {
    if id == "backups" && ["not_ready", "refused"].contains(&code) {
        // Only a location causes these, and the fake node has none.
        return None;
    }
    let is_relayed = crate::relay::PATHS.contains(&&*valid.target);
    if is_relayed && ["unknown_node", "node_unreachable", "not_ready"].contains(&code) {
        return Some(
            valid.clone().with_query(&format!("node={code}")).send(&Server::start()).await,
        );
    }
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
