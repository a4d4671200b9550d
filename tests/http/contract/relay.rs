//! The parameter `node`.

use conuredb::api::access::Role;

use crate::http::contract::authorization;
use crate::http::contract::server::Server;

pub const PATHS: [&str; 6] =
    ["/status", "/raft/stats", "/health", "/metrics", "/compact", "/log-level"];

#[actix_web::test]
async fn only_the_named_node_changes_its_log_filter() {
    let server = Server::start();
    let relayed = server.put("/log-level?node=node2", b"debug").await;
    assert_eq!(relayed.text(), "SetLogFilter(\"debug\")\n");
    assert_eq!(server.get("/log-level?node=node1").await.text(), "info\n");
    assert_eq!(server.put("/log-level?node=node2", b"a=b=c").await.status, 400);
}

#[actix_web::test]
async fn unanswered_change_has_an_unknown_outcome() {
    let server = Server::start();
    let compact = server.call("POST", "/compact?node=node_unreachable").await;
    assert_eq!(compact.json()["applied"], "unknown");
    assert_eq!(server.get("/status?node=node_unreachable").await.json()["applied"], "no");
}

#[actix_web::test]
async fn relayed_requests_need_the_same_permission() {
    let server = Server::start();
    let monitor = Role { monitor: true, ..Role::default() };
    server.fake.access.send_replace(authorization::users(&[("bob", monitor)]));
    let bob = ["Authorization: Bearer bob"];
    assert_eq!(server.get("/log-level?node=node2").await.status, 401);
    assert_eq!(server.request("GET", "/log-level?node=node2", &bob, None).await.status, 200);
    assert_eq!(server.request("POST", "/compact?node=node2", &bob, None).await.status, 403);
}
