//! Who may ask for what: the whole contract, walked with one right after the other.

use std::collections::BTreeMap;
use std::future::ready;
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use conuredb::api::access::Role;
use conuredb::http::HttpOptions;
use conuredb::proof;
use conuredb::types::{ADMIN, Access, Operation, Token, User, hash_of};
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::io::AsyncReadExt;

use crate::wire::{Reply, Server};

/// Users, each of whom signs in by their own name as a token.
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

/// A server with keys, and users with these roles.
async fn guarded(roles: &[(&str, Role)]) -> Server {
    let server = Server::start();
    for key in ["app/1", "app/2", "b"] {
        server.put(&format!("/kv/{key}"), b"secret").await;
    }
    server.fake.access.send_replace(users(roles));
    server
}

async fn ask(server: &Server, who: &str, request: &str, body: Option<&str>) -> Reply {
    let (method, target) = request.split_once(' ').expect("a method and a target");
    let by = format!("Authorization: Bearer {who}");
    server.request(method, target, &[&by], body.map(str::as_bytes)).await
}

fn app() -> Role {
    Role { read: vec!["app/".to_owned()], write: vec!["app/".to_owned()], ..Role::default() }
}

#[actix_web::test]
async fn each_right_opens_its_requests_and_no_others() {
    let rights = [
        ("nothing", Role::default()),
        ("monitor", Role { monitor: true, ..Role::default() }),
        ("operate", Role { operate: true, ..Role::default() }),
        ("backup", Role { backup: true, ..Role::default() }),
    ];
    let server = guarded(&rights).await;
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
        // Refused before its password is looked at.
        ("POST /access", Some(r#"{"set_user":{"name":"ada","password":"short"}}"#), &[]),
    ];
    for (request, body, allowed) in cases {
        let status = server.request("GET", "/livez", &[], None).await.status;
        assert_eq!(status, 200, "probes need nothing");
        let (method, target) = request.split_once(' ').expect("a method and a target");
        let reply = server.request(method, target, &[], body.map(str::as_bytes)).await;
        reply.is_problem(401, "unauthorized");
        for (who, _) in &rights {
            let reply = ask(&server, who, request, body).await;
            match allowed.contains(who) {
                true => assert!(reply.status < 300, "{who} {request}: {reply:?}"),
                false => drop(reply.is_problem(403, "forbidden")),
            }
        }
    }
}

#[actix_web::test]
async fn no_request_of_the_contract_is_open_but_the_probes_and_the_contract() {
    let server = guarded(&[]).await;
    let contract = server.get("/openapi.json").await.json();
    let (mut open, mut closed) = (Vec::new(), 0);
    for (path, operations) in contract["paths"].as_object().expect("paths") {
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
async fn a_rate_bounds_requests_about_keys_of_its_user_and_only_an_admin_changes_it() {
    let server = guarded(&[("app", app()), ("other", app())]).await;
    server.fake.access.send_modify(|access| {
        Arc::make_mut(access).users.get_mut("app").expect("a user").rate = Some(NonZeroU32::MIN);
    });
    // A machine that stands still for a second lets one more pass.
    let asked = stream::iter(0..20).then(|_| ask(&server, "app", "GET /kv/app/1", None));
    let refusals = asked.filter(|reply| ready(reply.status != 200));
    let refused = pin!(refusals).next().await.expect("one too many");
    assert_eq!(refused.header("retry-after"), Some("1"));
    let problem = refused.is_problem(429, "overloaded");
    assert!(problem["detail"].to_string().contains("app has a rate of 1 a second"), "{problem}");
    assert!(server.metrics.encode().unwrap().contains("http_rejected_total{limit=\"rate\"} 1"));
    assert_eq!(ask(&server, "other", "GET /kv/app/1", None).await.status, 200);
    assert_eq!(ask(&server, "app", "GET /whoami", None).await.status, 200);
    let lifted = Some(r#"{"set_rate":{"name":"app","per_second":0}}"#);
    ask(&server, "app", "POST /access", lifted).await.is_problem(403, "forbidden");
    assert_eq!(ask(&server, "ada", "POST /access", lifted).await.status, 200);
    let asked = stream::iter(0..20).then(|_| ask(&server, "app", "POST /login", None));
    assert!(asked.any(|reply| ready(reply.status == 429)).await, "tokens count, too");
}

#[actix_web::test]
async fn the_proof_of_a_node_opens_what_nodes_ask_and_no_more() {
    let node_secrets = vec![Bytes::from_static(b"open sesame")];
    let server = Server::with(HttpOptions { node_secrets, ..HttpOptions::default() });
    server.fake.access.send_replace(users(&[]));
    let now_ms = server.fake.gateway().security.wall.unix_ms();
    let by = format!("Authorization: {}", proof::header(b"open sesame", now_ms));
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
        assert_eq!(server.request(method, target, &[&by], body).await.status, status, "{target}");
    }
}

#[actix_web::test]
async fn strangers_take_no_place_among_the_reads() {
    let mut options = HttpOptions::default();
    options.limits.max_inflight_reads = 0;
    let server = Server::with(options);
    server.fake.access.send_replace(users(&[]));
    ask(&server, "ada", "GET /kv/k", None).await.is_problem(429, "overloaded");
    ask(&server, "nobody", "GET /kv/k", None).await.is_problem(401, "unauthorized");
}

#[actix_web::test]
async fn no_reply_is_a_page_or_a_script_to_a_browser() {
    let server = guarded(&[]).await;
    for (who, request) in [("ada", "GET /kv/b"), ("nobody", "GET /kv/b"), ("ada", "GET /livez")] {
        let reply = ask(&server, who, request, None).await;
        for (name, value) in [
            ("x-content-type-options", "nosniff"),
            ("cross-origin-resource-policy", "same-origin"),
            ("content-security-policy", "sandbox; default-src 'none'"),
            ("cache-control", "private, no-cache"),
        ] {
            assert_eq!(reply.header(name), Some(value), "{who} {request}");
        }
    }
}

#[actix_web::test]
async fn a_prefix_opens_what_lies_below_it_and_never_a_part_of_more() {
    let server = guarded(&[("app", app())]).await;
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
        ("GET /kv?prefix=", None, false),
        ("GET /kv?start=app/1", None, false),
        ("GET /kv?start=app/1&end=b", None, false),
        ("DELETE /kv?start=app/1", None, false),
        ("GET /watch?start=app/1", None, false),
        ("POST /txn", Some(compare("b")), false),
        // Though that branch is not carried out.
        ("POST /txn", Some(get("failure", "b")), false),
    ] {
        let reply = ask(&server, "app", request, body.as_deref()).await;
        match is_allowed {
            true => assert_eq!(reply.status, 200, "{request}: {reply:?}"),
            false => {
                reply.is_problem(403, "forbidden");
                assert!(!reply.body.windows(6).any(|it| it == b"secret"), "{request}: {reply:?}");
            }
        }
    }
    let lines = ["Authorization: Bearer app", "Accept: application/x-ndjson"];
    server.request("GET", "/kv?prefix=", &lines, None).await.is_problem(403, "forbidden");
}

#[actix_web::test]
async fn the_range_in_a_cursor_is_judged_like_any_other() {
    let server = guarded(&[("app", app())]).await;
    let page = ask(&server, "ada", "GET /kv?prefix=&limit=1", None).await.json();
    let cursor = page["next"].as_str().expect("a second page").to_owned();
    let request = format!("GET /kv?cursor={cursor}");
    assert_eq!(ask(&server, "ada", &request, None).await.status, 200);
    ask(&server, "app", &request, None).await.is_problem(403, "forbidden");
}

#[actix_web::test]
async fn scans_at_one_revision_are_each_judged_by_the_rights_of_their_caller() {
    let role = |prefix: &str| Role { read: vec![prefix.to_owned()], ..Role::default() };
    let server = Server::start();
    for key in ["app/1", "app/2", "web/1", "web/2"] {
        server.put(&format!("/kv/{key}"), b"secret").await;
    }
    server.fake.access.send_replace(users(&[("app", role("app/")), ("web", role("web/"))]));
    let mut scans = Vec::new();
    for who in ["app", "web"] {
        let page = ask(&server, who, &format!("GET /kv?prefix={who}/&limit=1"), None).await.json();
        let next = page["next"].as_str().expect("a second page");
        scans.push((who, format!("GET /kv?cursor={next}")));
    }
    for (of, next_page) in &scans {
        for who in ["app", "web", "ada"] {
            let reply = ask(&server, who, next_page, None).await;
            if who == *of || who == "ada" {
                assert_eq!(reply.status, 200, "{who}, a scan of {of}: {reply:?}");
                assert_eq!(reply.json()["items"][0]["key"], format!("{of}/2"));
            } else {
                reply.is_problem(403, "forbidden");
            }
        }
    }
}

#[actix_web::test]
async fn a_condition_needs_the_right_to_read() {
    let write_only = Role { write: vec!["app/".to_owned()], ..Role::default() };
    let server = guarded(&[("writer", write_only)]).await;
    let by = "Authorization: Bearer writer";
    let put =
        async |headers: &[&str]| server.request("PUT", "/kv/app/1", headers, Some(b"v")).await;
    assert_eq!(put(&[by]).await.status, 200);
    put(&[by, "If-None-Match: *"]).await.is_problem(403, "forbidden");
    put(&[by, "If-Match: \"1\""]).await.is_problem(403, "forbidden");
}

#[actix_web::test]
async fn what_was_written_is_remembered_for_whoever_wrote_it() {
    let server = guarded(&[("app", app()), ("other", app())]).await;
    let mut clients = Vec::new();
    for who in ["app", "other"] {
        let by = format!("Authorization: Bearer {who}");
        let headers = [by.as_str(), "Idempotency-Key: c:1"];
        assert_eq!(server.request("PUT", "/kv/app/1", &headers, Some(b"v")).await.status, 200);
        let writes = server.fake.writes.lock().unwrap();
        let write = writes.last().expect("a write");
        assert!(matches!(&write.operation, Operation::Judged(it) if it.caller.user == who));
        clients.push(write.request_id.as_ref().expect("an id").client.clone());
    }
    assert_eq!(clients, ["app c", "other c"]);
}

#[actix_web::test]
async fn a_watch_ends_with_the_right_to_it_and_with_what_its_caller_signed_in_by() {
    let nobody: fn(&mut Access) = |access| drop(access.users.remove("app"));
    let no_token: fn(&mut Access) = |access| drop(access.tokens.remove(&hash_of("app")));
    let past: fn(&mut Access) = |access| {
        access.tokens.get_mut(&hash_of("app")).expect("a token").expires_at_ms = 1;
    };
    for change in [nobody, no_token, past] {
        let server = guarded(&[("app", app())]).await;
        let mut client = server.connect().await;
        let by = "Authorization: Bearer app";
        client.send(&crate::wire::request("GET", "/watch?prefix=app/", &[by], None)).await;
        assert_eq!(client.reply().await.status, 200);
        server.fake.access.send_modify(|access| change(Arc::make_mut(access)));
        let mut said = String::new();
        while let Some(block) = client.block().await {
            said.push_str(&block.join("\n"));
        }
        assert!(said.contains("event: error") && said.contains("\"forbidden\""), "{said}");
    }
}

#[actix_web::test]
async fn a_range_in_lines_ends_with_the_right_to_it() {
    let server = Server::start();
    // More than the sockets hold, so that most of it is still to come.
    server.fake.fill(64, 1024 * 1024);
    let role = Role { read: vec!["key".to_owned()], ..Role::default() };
    server.fake.access.send_replace(users(&[("app", role)]));
    let mut client = server.connect().await;
    let headers =
        ["Authorization: Bearer app", "Accept: application/x-ndjson", "Connection: close"];
    client.send(&crate::wire::request("GET", "/kv?prefix=key", &headers, None)).await;
    assert_eq!(client.reply().await.status, 200);
    server.fake.access.send_modify(|access| drop(Arc::make_mut(access).users.remove("app")));
    let mut said = Vec::new();
    client.stream.read_to_end(&mut said).await.expect("no reset");
    let end = String::from_utf8_lossy(&said[said.len().saturating_sub(500)..]);
    assert!(end.contains("\"error\"") && end.contains("\"forbidden\""), "{end}");
    assert!(!end.ends_with("\r\n0\r\n\r\n"), "a whole body: {end}");
}

#[actix_web::test]
async fn a_backup_ends_with_the_right_to_it() {
    let server = Server::start();
    // More than the sockets hold.
    let piece = Bytes::from(vec![b'x'; 1024 * 1024]);
    *server.fake.backup.lock().unwrap() = vec![Ok(piece); 64];
    let keeper = Role { backup: true, ..Role::default() };
    server.fake.access.send_replace(users(&[("keeper", keeper)]));
    let mut client = server.connect().await;
    let headers = ["Authorization: Bearer keeper", "Connection: close"];
    client.send(&crate::wire::request("GET", "/backup", &headers, None)).await;
    assert_eq!(client.reply().await.status, 200);
    server.fake.access.send_modify(|access| drop(Arc::make_mut(access).users.remove("keeper")));
    let mut said = Vec::new();
    // It may end by a reset.
    let _ = client.stream.read_to_end(&mut said).await;
    assert!(said.len() < 64 * 1024 * 1024 && !said.ends_with(b"\r\n0\r\n\r\n"), "a whole body");
}

#[actix_web::test]
async fn the_first_user_has_to_have_a_way_in() {
    let server = Server::start();
    let first = |more: &str| format!(r#"{{"set_user":{{"name":"ada","roles":["admin"]{more}}}}}"#);
    let refused = ask(&server, "", "POST /access", Some(&first(""))).await;
    refused.is_problem(400, "bad_body");
    let with_password = first(r#","password":"open sesame""#);
    assert_eq!(ask(&server, "", "POST /access", Some(&with_password)).await.status, 200);
}

#[actix_web::test]
async fn wrong_credentials_are_refused_and_never_taken_for_none() {
    let server = Server::start();
    let mut access = Arc::unwrap_or_clone(users(&[("anonymous", app())]));
    access.tokens.remove(&hash_of("anonymous"));
    server.fake.access.send_replace(Arc::new(access));
    assert_eq!(server.get("/kv?prefix=app/").await.status, 200, "anonymous may read that");
    for wrong in
        ["Bearer nobody", "Basic YWRhOnNlc2FtZQ==", "Basic ?", "Digest x", "Conure-Node 1.2"]
    {
        let by = format!("Authorization: {wrong}");
        let reply = server.request("GET", "/kv?prefix=app/", &[&by], None).await;
        reply.is_problem(401, "unauthorized");
        assert_eq!(
            reply.header("www-authenticate"),
            Some("Bearer"),
            "no browser asks for passwords"
        );
    }
}

#[actix_web::test]
async fn the_admin_token_opens_a_node_that_has_no_users_yet() {
    let admin_token = Some(hash_of("a long admin token"));
    let server = Server::with(HttpOptions { admin_token, ..HttpOptions::default() });
    server.get("/kv/k").await.is_problem(401, "unauthorized");
    let reply = ask(&server, "a long admin token", "GET /whoami", None).await;
    assert_eq!(reply.json(), json!({ "user": "@admin-token", "roles": [] }));
    let added = r#"{"set_user":{"name":"ada","roles":["admin"],"password":"open sesame"}}"#;
    let reply = ask(&server, "a long admin token", "POST /access", Some(added)).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let writes = server.fake.writes.lock().unwrap();
    let told = format!("{:?}", writes.last().expect("a write").operation);
    assert!(told.contains("$argon2id$") && !told.contains("open sesame"), "{told}");
}

#[actix_web::test]
async fn users_are_listed_without_what_one_could_sign_in_with() {
    let server = guarded(&[("app", app())]).await;
    let listed = ask(&server, "ada", "GET /access", None).await.json();
    let roles: BTreeMap<String, Role> =
        serde_json::from_value(listed["roles"].clone()).expect("roles");
    assert_eq!(roles["app"], app());
    assert_eq!(
        listed["users"][1],
        json!({ "name": "app", "roles": ["app"], "has_password": false })
    );
    assert_eq!(listed["tokens"].as_array().expect("tokens").len(), 2);
    assert!(!listed.to_string().contains("hash"));
}
