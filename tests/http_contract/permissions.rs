//! `GET /permissions`.

use conuredb::api::access::Role;
use serde_json::json;

use crate::authorization;
use crate::server::Server;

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
