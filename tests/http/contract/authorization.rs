//! Authorization: every request of the HTTP API, tried with each permission in turn.

use std::collections::BTreeMap;
use std::future::ready;
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use conure_base::proof;
use conuredb::api::access::Role;
use conuredb::http::HttpOptions;
use conuredb::types::{ADMIN, Access, Operation, Token, User, hash_of};
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::io::AsyncReadExt;

use crate::http::contract::server::{Reply, Server, request};

/// Returns access rules with the admin ada and one user per role. Each user's token is the user name.
pub fn users(roles: &[(&str, Role)]) -> Arc<Access> {
    let admin = [("ada", ADMIN)].into_iter();
    let all = admin.chain(roles.iter().map(|(name, _)| (*name, *name)));
    let user = |role: &str| User { roles: vec![role.to_owned()], ..User::default() };
    let token = |name: &str| Token { user: name.to_owned(), expires_at_ms: 0, number: 1 };
    Arc::new(Access {
        epoch: 1,
        users: all.clone().map(|(name, role)| (name.to_owned(), user(role))).collect(),
        roles: roles.iter().map(|(name, role)| (name.to_string(), role.clone())).collect(),
        tokens: all.map(|(name, _)| (hash_of(name), token(name))).collect(),
        ..Access::default()
    })
}

/// Starts a server with some keys, and users with these roles.
async fn server_with_users(roles: &[(&str, Role)]) -> Server {
    let server = Server::start();
    for key in ["app/1", "app/2", "b"] {
        server.put(&format!("/kv/{key}"), b"secret").await;
    }
    server.fake.access.send_replace(users(roles));
    server
}

async fn request_as(server: &Server, user: &str, request: &str, body: Option<&str>) -> Reply {
    let (method, target) = request.split_once(' ').expect("a method and a target");
    let auth_header = format!("Authorization: Bearer {user}");
    server.request(method, target, &[&auth_header], body.map(str::as_bytes)).await
}

fn app_role() -> Role {
    Role { read: vec!["app/".to_owned()], write: vec!["app/".to_owned()], ..Role::default() }
}

#[actix_web::test]
async fn each_permission_allows_only_its_requests() {
    let roles = [
        ("nothing", Role::default()),
        ("monitor", Role { monitor: true, ..Role::default() }),
        ("operate", Role { operate: true, ..Role::default() }),
        ("backup", Role { backup: true, ..Role::default() }),
    ];
    let server = server_with_users(&roles).await;
    let cases = [
        ("GET /status", None, &["monitor"][..]),
        ("GET /raft/stats", None, &["monitor"]),
        ("GET /metrics", None, &["monitor"]),
        ("GET /health", None, &["monitor"]),
        ("GET /log-level", None, &["monitor"]),
        ("PUT /log-level", Some("info"), &["operate"]),
        ("POST /join", Some(r#"{"ID":"node2","RaftAddr":"h:1"}"#), &["operate"]),
        ("POST /remove", Some(r#"{"ID":"node2"}"#), &["operate"]),
        ("POST /transfer", Some(r#"{"ID":"node2"}"#), &["operate"]),
        ("POST /compact", None, &["operate"]),
        ("GET /backup", None, &["backup"]),
        ("GET /backups", None, &["backup"]),
        ("GET /backups/keys?revision=1", None, &["backup"]),
        ("GET /cluster/top", None, &[]),
        ("GET /access", None, &[]),
        ("POST /access", Some(r#"{"remove_user":{"name":"ada"}}"#), &[]),
        ("POST /login", Some(r#"{"user":"ada"}"#), &[]),
        ("GET /kv/b", None, &[]),
        ("GET /kv/b?history", None, &[]),
        ("GET /kv?prefix=", None, &[]),
        ("GET /kv?prefix=&count_only", None, &[]),
        ("PUT /kv/b", Some("v"), &[]),
        ("DELETE /kv/b", None, &[]),
        ("DELETE /kv?prefix=b", None, &[]),
        ("POST /txn", Some(r#"{"compare":[{"key":"b","version":1}]}"#), &[]),
        ("GET /watch?key=b", None, &[]),
        ("POST /leases?ttl=30s", None, &[]),
        ("POST /leases/0000000000000001/keepalive", None, &[]),
        ("DELETE /leases/0000000000000001", None, &[]),
        ("POST /access", Some(r#"{"remove_token":{"id":"of nobody"}}"#), &[]),
        // Refused before the password is validated.
        ("POST /access", Some(r#"{"set_user":{"name":"ada","password":"short"}}"#), &[]),
    ];
    for (request, body, allowed) in cases {
        assert_eq!(server.get("/livez").await.status, 200, "probes need no credentials");
        let (method, target) = request.split_once(' ').expect("a method and a target");
        let reply = server.request(method, target, &[], body.map(str::as_bytes)).await;
        reply.assert_problem(401, "unauthorized");
        for (user, _) in &roles {
            let reply = request_as(&server, user, request, body).await;
            match allowed.contains(user) {
                true => assert!(reply.status < 300, "{user} {request}: {reply:?}"),
                false => drop(reply.assert_problem(403, "forbidden")),
            }
        }
    }
}

#[actix_web::test]
async fn only_probes_and_openapi_are_unauthenticated() {
    let server = server_with_users(&[]).await;
    let contract = server.get("/openapi.json").await.json();
    let (mut open, mut closed) = (Vec::new(), 0);
    for (path, operations) in contract["paths"].as_object().unwrap() {
        let target: String = path.replace(['{', '}'], "");
        let methods = ["get", "put", "post", "delete"].into_iter();
        for method in methods.filter(|method| operations.get(method).is_some()) {
            match server.request(&method.to_uppercase(), &target, &[], None).await.status {
                401 => closed += 1,
                _ => open.push(format!("{method} {path}")),
            }
        }
    }
    open.sort();
    assert_eq!(open, ["get /livez", "get /openapi.json", "get /readyz"]);
    assert!(closed > 25, "only {closed} requests were found");
}

#[actix_web::test]
async fn rate_limit_is_per_user_and_changed_only_by_admin() {
    let server = server_with_users(&[("app", app_role()), ("other", app_role())]).await;
    server.fake.access.send_modify(|access| {
        Arc::make_mut(access).users.get_mut("app").unwrap().rate = Some(NonZeroU32::MIN);
    });
    // Repeat until a request is refused: each time the machine stalls for a second, the rate limit admits one more.
    let replies = stream::iter(0..20).then(|_| request_as(&server, "app", "GET /kv/app/1", None));
    let refusals = replies.filter(|reply| ready(reply.status != 200));
    let refused = pin!(refusals).next().await.unwrap();
    assert_eq!(refused.header("retry-after"), Some("1"));
    let detail = refused.assert_problem(429, "overloaded")["detail"].to_string();
    assert!(detail.contains("app exceeded the rate limit of 1 request"), "{detail}");
    assert!(server.metrics.encode().unwrap().contains("http_rejected_total{limit=\"rate\"} 1"));
    assert_eq!(request_as(&server, "other", "GET /kv/app/1", None).await.status, 200);
    assert_eq!(request_as(&server, "app", "GET /whoami", None).await.status, 200);
    let remove_limit = Some(r#"{"set_rate":{"name":"app","per_second":0}}"#);
    request_as(&server, "app", "POST /access", remove_limit).await.assert_problem(403, "forbidden");
    assert_eq!(request_as(&server, "ada", "POST /access", remove_limit).await.status, 200);
    let replies = stream::iter(0..20).then(|_| request_as(&server, "app", "POST /login", None));
    assert!(
        replies.any(|reply| ready(reply.status == 429)).await,
        "logins count towards the rate limit"
    );
}

#[actix_web::test]
async fn node_proof_allows_only_monitoring_and_join() {
    let node_secrets = vec![Bytes::from_static(b"open sesame")];
    let server = Server::with_options(HttpOptions { node_secrets, ..HttpOptions::default() });
    server.fake.access.send_replace(users(&[]));
    let now_ms = server.fake.gateway().security.wall.unix_ms();
    let auth_header = format!("Authorization: {}", proof::header(b"open sesame", now_ms));
    let member = Some(&br#"{"ID":"node2","RaftAddr":"h:1"}"#[..]);
    for (method, target, body, status) in [
        ("GET", "/status", None, 200),
        ("POST", "/join", member, 200),
        ("POST", "/remove", member, 403),
        ("POST", "/transfer", member, 403),
        ("POST", "/compact", None, 403),
        ("PUT", "/log-level", Some(b"trace"), 403),
        ("GET", "/kv/k", None, 403),
    ] {
        assert_eq!(
            server.request(method, target, &[&auth_header], body).await.status,
            status,
            "{target}"
        );
    }
}

#[actix_web::test]
async fn unauthenticated_requests_take_no_read_permit() {
    let mut options = HttpOptions::default();
    options.limits.max_inflight_reads = 0;
    let server = Server::with_options(options);
    server.fake.access.send_replace(users(&[]));
    request_as(&server, "ada", "GET /kv/k", None).await.assert_problem(429, "overloaded");
    request_as(&server, "nobody", "GET /kv/k", None).await.assert_problem(401, "unauthorized");
}

#[actix_web::test]
async fn replies_have_browser_security_headers() {
    let server = server_with_users(&[]).await;
    for (user, request) in [("ada", "GET /kv/b"), ("nobody", "GET /kv/b"), ("ada", "GET /livez")] {
        let reply = request_as(&server, user, request, None).await;
        for (name, value) in [
            ("x-content-type-options", "nosniff"),
            ("cross-origin-resource-policy", "same-origin"),
            ("content-security-policy", "sandbox; default-src 'none'"),
            ("cache-control", "private, no-cache"),
        ] {
            assert_eq!(reply.header(name), Some(value), "{user} {request}");
        }
    }
}

#[actix_web::test]
async fn prefix_permission_covers_only_contained_ranges() {
    let server = server_with_users(&[("app", app_role())]).await;
    let compare = |key: &str| format!(r#"{{"compare":[{{"key":"{key}","version":1}}]}}"#);
    let get = |branch: &str, key: &str| format!(r#"{{"{branch}":[{{"op":"get","key":"{key}"}}]}}"#);
    for (request, body, is_allowed) in [
        ("GET /kv/app/1", None, true),
        ("GET /kv?prefix=app/", None, true),
        ("GET /kv?start=app/1&end=app/2", None, true),
        ("PUT /kv/app/3", Some("v".to_owned()), true),
        ("DELETE /kv?prefix=app/3", None, true),
        ("POST /txn", Some(compare("app/1")), true),
        ("POST /txn", Some(get("failure", "app/1")), true),
        ("GET /kv?prefix=ap", None, false),
        ("DELETE /kv?prefix=ap&limit=1", None, false),
        ("GET /kv?start=app/1", None, false),
        ("GET /kv?start=app/1&end=b", None, false),
        ("DELETE /kv?start=app/1", None, false),
        ("GET /watch?start=app/1", None, false),
        ("POST /txn", Some(compare("b")), false),
        // Refused even though that branch would not run.
        ("POST /txn", Some(get("failure", "b")), false),
    ] {
        let reply = request_as(&server, "app", request, body.as_deref()).await;
        match is_allowed {
            true => assert_eq!(reply.status, 200, "{request}: {reply:?}"),
            false => {
                reply.assert_problem(403, "forbidden");
                assert!(
                    !reply.body.windows(6).any(|window| window == b"secret"),
                    "{request}: {reply:?}"
                );
            }
        }
    }
    let lines = ["Authorization: Bearer app", "Accept: application/x-ndjson"];
    server.request("GET", "/kv?prefix=", &lines, None).await.assert_problem(403, "forbidden");
}

#[actix_web::test]
async fn cursor_range_is_authorized() {
    let server = server_with_users(&[("app", app_role())]).await;
    let page = request_as(&server, "ada", "GET /kv?prefix=&limit=1", None).await.json();
    let cursor = page["next"].as_str().unwrap().to_owned();
    let request = format!("GET /kv?cursor={cursor}");
    assert_eq!(request_as(&server, "ada", &request, None).await.status, 200);
    request_as(&server, "app", &request, None).await.assert_problem(403, "forbidden");
}

#[actix_web::test]
async fn pinned_scans_are_authorized_per_caller() {
    let role = |prefix: &str| Role { read: vec![prefix.to_owned()], ..Role::default() };
    let server = Server::start();
    for key in ["app/1", "app/2", "web/1", "web/2"] {
        server.put(&format!("/kv/{key}"), b"secret").await;
    }
    server.fake.access.send_replace(users(&[("app", role("app/")), ("web", role("web/"))]));
    let mut scans = Vec::new();
    for user in ["app", "web"] {
        let page = request_as(&server, user, &format!("GET /kv?prefix={user}/&limit=1"), None)
            .await
            .json();
        let next = page["next"].as_str().unwrap();
        scans.push((user, format!("GET /kv?cursor={next}")));
    }
    for (owner, next_page) in &scans {
        for user in ["app", "web", "ada"] {
            let reply = request_as(&server, user, next_page, None).await;
            if user == *owner || user == "ada" {
                assert_eq!(reply.status, 200, "{user}, a scan of {owner}: {reply:?}");
                assert_eq!(reply.json()["items"][0]["key"], format!("{owner}/2"));
            } else {
                reply.assert_problem(403, "forbidden");
            }
        }
    }
}

#[actix_web::test]
async fn condition_requires_read_permission() {
    let write_only = Role { write: vec!["app/".to_owned()], ..Role::default() };
    let server = server_with_users(&[("writer", write_only)]).await;
    let auth_header = "Authorization: Bearer writer";
    let put =
        async |headers: &[&str]| server.request("PUT", "/kv/app/1", headers, Some(b"v")).await;
    assert_eq!(put(&[auth_header]).await.status, 200);
    put(&[auth_header, "If-None-Match: *"]).await.assert_problem(403, "forbidden");
    put(&[auth_header, "If-Match: \"1\""]).await.assert_problem(403, "forbidden");
}

#[actix_web::test]
async fn idempotency_keys_are_scoped_per_user() {
    let server = server_with_users(&[("app", app_role()), ("other", app_role())]).await;
    let mut clients = Vec::new();
    for user in ["app", "other"] {
        let auth_header = format!("Authorization: Bearer {user}");
        let headers = [auth_header.as_str(), "Idempotency-Key: c:1"];
        assert_eq!(server.request("PUT", "/kv/app/1", &headers, Some(b"v")).await.status, 200);
        let writes = server.fake.writes.lock().unwrap();
        let write = writes.last().unwrap();
        std::assert_matches!(&write.operation, Operation::Judged(authorized) if authorized.caller.user == user);
        clients.push(write.request_id.as_ref().unwrap().client.clone());
    }
    assert_eq!(clients, ["app c", "other c"]);
}

#[actix_web::test]
async fn watch_closes_when_credentials_become_invalid() {
    let remove_user: fn(&mut Access) = |access| drop(access.users.remove("app"));
    let remove_token: fn(&mut Access) = |access| drop(access.tokens.remove(&hash_of("app")));
    let expire_token: fn(&mut Access) = |access| {
        access.tokens.get_mut(&hash_of("app")).unwrap().expires_at_ms = 1;
    };
    for change in [remove_user, remove_token, expire_token] {
        let server = server_with_users(&[("app", app_role())]).await;
        let mut client = server.connect().await;
        let auth_header = "Authorization: Bearer app";
        client.send(&request("GET", "/watch?prefix=app/", &[auth_header], None)).await;
        assert_eq!(client.reply().await.status, 200);
        server.fake.access.send_modify(|access| change(Arc::make_mut(access)));
        let mut received = String::new();
        while let Some(block) = client.next_block().await {
            received.push_str(&block.join("\n"));
        }
        for expected in ["event: error", r#""unauthorized""#, r#""revoked":true"#] {
            assert!(received.contains(expected), "{received}");
        }
    }
}

#[actix_web::test]
async fn streamed_range_aborts_when_user_is_removed() {
    let server = Server::start();
    // Store more than the socket buffers hold, so that most of the response is still unsent.
    server.fake.fill(64, 1024 * 1024);
    let role = Role { read: vec!["key".to_owned()], ..Role::default() };
    server.fake.access.send_replace(users(&[("app", role)]));
    let mut client = server.connect().await;
    let headers =
        ["Authorization: Bearer app", "Accept: application/x-ndjson", "Connection: close"];
    client.send(&request("GET", "/kv?prefix=key", &headers, None)).await;
    assert_eq!(client.reply().await.status, 200);
    server.fake.access.send_modify(|access| drop(Arc::make_mut(access).users.remove("app")));
    let mut received = Vec::new();
    client.stream.read_to_end(&mut received).await.unwrap();
    let end = String::from_utf8_lossy(&received[received.len().saturating_sub(500)..]);
    assert!(end.contains("\"error\"") && end.contains("\"unauthorized\""), "{end}");
    assert!(!end.ends_with("\r\n0\r\n\r\n"), "the body must be incomplete: {end}");
}

#[actix_web::test]
async fn backup_aborts_when_user_is_removed() {
    let server = Server::start();
    // More than the socket buffers hold.
    let chunk = Bytes::from(vec![b'x'; 1024 * 1024]);
    *server.fake.backup.lock().unwrap() = vec![Ok(chunk); 64];
    let backup_role = Role { backup: true, ..Role::default() };
    server.fake.access.send_replace(users(&[("keeper", backup_role)]));
    let mut client = server.connect().await;
    let headers = ["Authorization: Bearer keeper", "Connection: close"];
    client.send(&request("GET", "/backup", &headers, None)).await;
    assert_eq!(client.reply().await.status, 200);
    server.fake.access.send_modify(|access| drop(Arc::make_mut(access).users.remove("keeper")));
    let mut received = Vec::new();
    // The connection may be reset.
    let _ = client.stream.read_to_end(&mut received).await;
    assert!(
        received.len() < 64 * 1024 * 1024 && !received.ends_with(b"\r\n0\r\n\r\n"),
        "the body must be incomplete"
    );
}

#[actix_web::test]
async fn first_user_is_refused_without_password() {
    let server = Server::start();
    let first = |extra_fields: &str| {
        format!(r#"{{"set_user":{{"name":"ada","roles":["admin"]{extra_fields}}}}}"#)
    };
    let refused = request_as(&server, "", "POST /access", Some(&first(""))).await;
    refused.assert_problem(400, "bad_body");
    let with_password = first(r#","password":"open sesame""#);
    assert_eq!(request_as(&server, "", "POST /access", Some(&with_password)).await.status, 200);
}

#[actix_web::test]
async fn invalid_credentials_do_not_fall_back_to_anonymous() {
    let server = Server::start();
    let mut access = Arc::unwrap_or_clone(users(&[("anonymous", app_role())]));
    access.tokens.remove(&hash_of("anonymous"));
    server.fake.access.send_replace(Arc::new(access));
    assert_eq!(
        server.get("/kv?prefix=app/").await.status,
        200,
        "the anonymous user may read this prefix"
    );
    for wrong in
        ["Bearer nobody", "Basic YWRhOnNlc2FtZQ==", "Basic ?", "Digest x", "Conure-Node 1.2"]
    {
        let auth_header = format!("Authorization: {wrong}");
        let reply = server.request("GET", "/kv?prefix=app/", &[&auth_header], None).await;
        reply.assert_problem(401, "unauthorized");
        assert_eq!(
            reply.header("www-authenticate"),
            Some("Bearer"),
            "a Basic challenge would make browsers prompt for a password"
        );
    }
}

#[actix_web::test]
async fn admin_token_authenticates_before_first_user() {
    let admin_token =
        conuredb::frontend::options::AdminToken::new(Some(hash_of("a long admin token")));
    let server = Server::with_options(HttpOptions { admin_token, ..HttpOptions::default() });
    server.get("/kv/k").await.assert_problem(401, "unauthorized");
    let reply = request_as(&server, "a long admin token", "GET /whoami", None).await;
    assert_eq!(reply.json(), json!({ "user": "@admin-token", "roles": [] }));
    let added = r#"{"set_user":{"name":"ada","roles":["admin"],"password":"open sesame"}}"#;
    let reply = request_as(&server, "a long admin token", "POST /access", Some(added)).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let writes = server.fake.writes.lock().unwrap();
    let operation = format!("{:?}", writes.last().unwrap().operation);
    assert!(operation.contains("$argon2id$") && !operation.contains("open sesame"), "{operation}");
}

#[actix_web::test]
async fn user_list_omits_secrets() {
    let server = server_with_users(&[("app", app_role())]).await;
    let listing = request_as(&server, "ada", "GET /access", None).await.json();
    let roles: BTreeMap<String, Role> = serde_json::from_value(listing["roles"].clone()).unwrap();
    assert_eq!(roles["app"], app_role());
    assert_eq!(
        listing["users"][1],
        json!({ "name": "app", "roles": ["app"], "has_password": false })
    );
    assert_eq!(listing["tokens"].as_array().unwrap().len(), 2);
    assert!(!listing.to_string().contains("hash"));
}
