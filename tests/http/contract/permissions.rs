//! `GET /permissions`, and the loss of all permissions during a request.

use std::sync::Arc;

use conure_node::actors::messages::RequestError;
use conuredb::api::access::Role;
use conuredb::types::{Access, Modified, Outcome, Record};
use serde_json::json;

use crate::http::contract::authorization;
use crate::http::contract::server::{Reply, Server};

#[actix_web::test]
async fn everything_is_permitted_without_users() {
    let expected = json!({
        "read": [""], "write": [""], "ranges": [], "monitor": true, "operate": true, "backup": true, "admin": true,
    });
    assert_eq!(Server::start().get("/permissions").await.json(), expected);
}

#[actix_web::test]
async fn user_and_admin_see_the_same_outermost_prefixes() {
    let server = Server::start();
    let read = ["b/", "app/x", "app/", "app/y"].map(String::from).to_vec();
    let limited = Role { read, backup: true, ..Role::default() };
    let admin = Role { admin: true, ..Role::default() };
    server.fake.access.send_replace(authorization::users(&[("bob", limited), ("eve", admin)]));
    let get = async |user: &str, target| {
        server.request("GET", target, &[&format!("Authorization: Bearer {user}")], None).await
    };
    let expected = json!({
        "read": ["app/", "b/"], "write": [], "ranges": [],
        "monitor": false, "operate": false, "backup": true, "admin": false,
    });
    assert_eq!(get("bob", "/permissions").await.json(), expected);
    assert_eq!(get("eve", "/permissions?user=bob").await.json(), expected);
    assert_eq!(get("bob", "/permissions?user=eve").await.status, 403);
    assert_eq!(get("eve", "/permissions?user=joe").await.status, 400);
}

#[actix_web::test]
async fn modifications_need_permission_for_all_that_they_reveal_and_change() {
    let server = Server::start();
    for key in ["r", "w", "both"] {
        server.put(&format!("/kv/{key}"), b"1").await;
    }
    let role = Role {
        read: vec!["r".into(), "both".into()],
        write: vec!["w".into(), "both".into()],
        ..Role::default()
    };
    server.fake.access.send_replace(authorization::users(&[("bob", role)]));
    let post = async |target: &str, body: &str| {
        server
            .request("POST", target, &["Authorization: Bearer bob"], Some(body.as_bytes()))
            .await
            .status
    };
    for (key, status) in [("r", 403), ("w", 403), ("both", 200)] {
        for query in ["add=1", "ttl=1s", "rename_to=both2"] {
            assert_eq!(post(&format!("/kv/{key}?{query}"), "").await, status, "{key} {query}");
        }
        assert_eq!(post(&format!("/kv/r?copy_to={key}2"), "").await, status, "{key}");
        assert_eq!(
            post("/txn", &format!(r#"{{"failure":[{{"op":"add","key":"{key}","delta":1}}]}}"#))
                .await,
            status,
            "{key}"
        );
    }
    assert_eq!(post("/kv/r?copy_to=w&overwrite", "").await, 200);
    assert_eq!(post("/kv/w?copy_to=both&overwrite", "").await, 403);
    assert_eq!(
        server
            .request("GET", "/watch?prefix=w&initial", &["Authorization: Bearer bob"], None)
            .await
            .status,
        403
    );
}

#[actix_web::test]
async fn revocation_during_a_request_is_marked() {
    let server = Server::start();
    let admin = Role { admin: true, ..Role::default() };
    server.fake.access.send_replace(authorization::users(&[("eve", admin)]));
    let get = || server.request("GET", "/kv/a", &["Authorization: Bearer eve"], None);
    // The first request waits for the node before it is authenticated.
    assert_eq!(get().await.status, 404);
    let earlier_requests = *server.fake.request_count.borrow();
    server.fake.fail_with(RequestError::Forbidden { detail: "the rules have changed".into() });
    server.fake.gate.send_replace(false);
    let revoke = async {
        server.fake.wait_for_requests(earlier_requests + 1).await;
        server.fake.access.send_modify(|access| {
            let access = Arc::make_mut(access);
            access.users.remove("eve");
            access.epoch += 1;
        });
        server.fake.gate.send_replace(true);
    };
    let (reply, ()) = tokio::join!(get(), revoke);
    assert_eq!(reply.assert_problem(401, "unauthorized")["revoked"], true);
}

/// Sends a touch whose value must be read back, and replaces the access rules while the node applies it.
async fn touch_during_change(server: &Server, headers: &[&str], rules: Arc<Access>) -> Reply {
    let value = bytes::Bytes::new();
    let record =
        Record { create_revision: 1, mod_revision: 1, version: 1, value, ..Record::default() };
    let mut modified = Modified::from(record);
    modified.has_value = false;
    server.fake.respond_with(Outcome::Modified(Box::new(modified)));
    *server.fake.access_after_write.lock().unwrap() = Some(rules);
    server.request("POST", "/kv/a?ttl=1m", headers, None).await
}

#[actix_web::test]
async fn applied_touch_is_not_reported_as_refused_when_the_rules_change() {
    let admin = [("eve", Role { admin: true, ..Role::default() })];
    let powerless = [("eve", Role::default())];
    let eve = &["Authorization: Bearer eve"][..];
    for (has_users, headers, roles_after, status, code) in [
        (true, eve, &[][..], 401, "unauthorized"),
        (true, eve, &powerless[..], 403, "forbidden"),
        (false, &[][..], &admin[..], 401, "unauthorized"),
        (false, eve, &admin[..], 503, "not_ready"),
    ] {
        let server = Server::start();
        if has_users {
            server.fake.access.send_replace(authorization::users(&admin));
        }
        let mut rules = authorization::users(roles_after);
        Arc::make_mut(&mut rules).epoch += 1;
        let reply = touch_during_change(&server, headers, rules).await;
        let problem = reply.assert_problem(status, code);
        assert_eq!(problem["applied"], "unknown", "{problem}");
        assert_eq!(problem["retryable"], false, "{problem}");
    }
}
