//! Logins and tokens in both APIs: many logins, expiry, and revocation while a request is in flight.

use std::time::{Duration, Instant};

use conure_harness::{
    DEFAULT_TIMEOUT, NodeProcess, TooSlow, too_slow_if, until, with_growing_timeout,
};
use conuredb::api::access::Change;
use conuredb::client::{Client as HttpClient, Credentials};
use conuredb::etcd::proto::*;
use conuredb::types::{MAX_TOKENS_OF_USER, hash_of, token_id};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::{Code, Status};

use crate::etcd::client::{BidiStream, Client, code_and_message, get, put};
use crate::etcd::lease::grant;
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::test_users::Admin;
use crate::etcd::watch::{create, key_watch, try_watch, watch};

const PASSWORD: &str = "correct horse";
const SECRET: &str = "--cluster-secret=open sesame";

/// Starts a node with the admins ada and bob, and returns it with a client that authenticates as ada.
async fn node_with_users() -> (NodeProcess, HttpClient) {
    let node = start_node("node1", &[SECRET]).await;
    Admin::create(&node).await.add_user("bob", &["admin"]).await;
    let ada = with_password(&node, "ada");
    (node, ada)
}

fn with_password(node: &NodeProcess, user: &str) -> HttpClient {
    http_client(node)
        .with_credentials(&Credentials::Password { user: user.into(), password: PASSWORD.into() })
}

fn with_token(node: &NodeProcess, token: &str) -> HttpClient {
    http_client(node).with_credentials(&Credentials::Token(token.to_owned()))
}

async fn grpc_with_token(node: &NodeProcess, token: &str) -> Client {
    let mut client = grpc_client(node).await;
    client.metadata = vec![("token", token.to_owned())];
    client
}

async fn authenticate(client: &Client, user: &str) -> Result<String, Status> {
    let request = AuthenticateRequest { name: user.into(), password: PASSWORD.into() };
    let mut client = client.clone();
    let response = client.unary("/etcdserverpb.Auth/Authenticate", request).await;
    response.map(|response: AuthenticateResponse| response.token)
}

async fn change_password(admin: &HttpClient, user: &str) {
    let password = Some("another password".to_owned());
    let change = Change::SetUser { name: user.to_owned(), roles: None, password };
    admin.change_access(&change).await.unwrap();
}

async fn remove_token(client: &HttpClient, token: &str) {
    let change = Change::RemoveToken { id: token_id(&hash_of(token)) };
    client.change_access(&change).await.unwrap();
}

#[tokio::test]
async fn burst_of_logins_succeeds_evicts_nothing_and_stores_one_entry() {
    let (node, ada) = node_with_users().await;
    let user = Change::SetUser {
        name: "joe".into(),
        roles: Some(vec!["admin".into()]),
        password: Some(PASSWORD.into()),
    };
    ada.change_access(&user).await.unwrap();
    let client = grpc_client(&node).await;
    let tokens = join_all((0..300).map(|_| authenticate(&client, "joe"))).await;
    let clients = tokens.into_iter().map(|token| {
        let mut client = client.clone();
        client.metadata = vec![("token", token.unwrap())];
        client
    });
    let mut clients: Vec<Client> = clients.collect();
    join_all(clients.iter_mut().map(|client| client.range(get("k")))).await;
    let mut client = clients.swap_remove(0);
    let listed = ada.access().await.unwrap().tokens;
    let listed: Vec<_> = listed.into_iter().filter(|token| token.user == "joe").collect();
    assert_eq!(listed.len(), 1);

    ada.change_access(&Change::RemoveToken { id: listed[0].id.clone() }).await.unwrap();
    assert_eq!(code_and_message(client.try_range(get("k")).await).0, Code::Unauthenticated);
    let again = authenticate(&client, "joe").await.unwrap();
    grpc_with_token(&node, &again).await.range(get("k")).await;
    assert_eq!(code_and_message(client.try_range(get("k")).await).0, Code::Unauthenticated);
}

#[tokio::test]
async fn http_logins_beyond_the_quota_evict_nothing_and_log_out_individually() {
    let (node, _) = node_with_users().await;
    let bob = with_password(&node, "bob");
    let logins = join_all((0..MAX_TOKENS_OF_USER + 8).map(|_| bob.login(None, None))).await;
    let mut tokens: Vec<String> = logins.into_iter().map(|login| login.unwrap().token).collect();
    let last = bob.login(None, None).await.unwrap().token;
    let mut watch_stream = watch(&mut grpc_with_token(&node, &last).await, key_watch("k")).await;
    remove_token(&with_token(&node, &last), &last).await;
    assert!(watch_stream.next().await.canceled);

    let mut client = grpc_with_token(&node, &last).await;
    assert_eq!(code_and_message(client.try_range(get("k")).await).0, Code::Unauthenticated);
    tokens.push(bob.login(None, None).await.unwrap().token);
    for token in tokens {
        client.metadata = vec![("token", token)];
        client.range(get("k")).await;
    }
}

#[tokio::test]
async fn signed_token_is_valid_at_every_node_and_cannot_be_altered() {
    let (first, ada) = node_with_users().await;
    let seeds = format!("--seeds={}", first.url());
    let second = start_node("node2", &["--bootstrap=false", SECRET, &seeds]).await;
    let second_client = grpc_client(&second).await;
    let joined = until("node2 to join", DEFAULT_TIMEOUT, async || {
        authenticate(&second_client, "ada").await.ok()
    });
    grpc_with_token(&first, &joined.await.unwrap()).await.range(get("k")).await;

    let token = authenticate(&grpc_client(&first).await, "bob").await.unwrap();
    let mut client = grpc_with_token(&second, &token).await;
    client.put(put("k", "v")).await;
    for position in (7..token.len()).step_by(10) {
        let mut altered = token.clone();
        let other = if &token[position..=position] == "A" { "B" } else { "A" };
        altered.replace_range(position..=position, other);
        client.metadata = vec![("token", altered)];
        assert_eq!(
            code_and_message(client.try_range(get("k")).await).0,
            Code::Unauthenticated,
            "{position}"
        );
    }
    change_password(&ada, "bob").await;
    client.metadata = vec![("token", token)];
    assert!(client.try_range(get("k")).await.is_err());
}

#[tokio::test]
async fn streams_survive_token_expiry_but_not_a_later_password_change() {
    with_growing_timeout(Duration::from_secs(2), assert_streams_survive_token_expiry).await;
}

async fn assert_streams_survive_token_expiry(token_ttl: Duration) -> Result<(), TooSlow> {
    let (node, ada) = node_with_users().await;
    let mut writer = grpc_with_token(&node, &ada.login(None, None).await.unwrap().token).await;
    let (lease, waiter_lease) = (grant(&mut writer).await, grant(&mut writer).await);
    let lock = |lease| LockRequest { name: "lock".into(), lease };
    let held: LockResponse = writer.unary("/v3lockpb.Lock/Lock", lock(lease)).await.unwrap();

    let started = Instant::now();
    let check_token_is_valid =
        || too_slow_if(started.elapsed() >= token_ttl / 2, "opening the streams");
    let token = ada.login(Some("bob"), Some(token_ttl)).await.unwrap().token;
    let mut bob = grpc_with_token(&node, &token).await;
    let watch_stream = try_watch(&mut bob, create(key_watch("k"))).await;
    check_token_is_valid()?;
    let mut watch_stream = watch_stream.unwrap();
    let created = watch_stream.try_next().await;
    check_token_is_valid()?;
    assert!(created.is_ok(), "{created:?}");
    let renew = LeaseKeepAliveRequest { id: lease };
    let keep_alives = bob.open_stream("/etcdserverpb.Lease/LeaseKeepAlive", renew.clone()).await;
    check_token_is_valid()?;
    let mut keep_alives: BidiStream<_, LeaseKeepAliveResponse> = keep_alives.unwrap();
    let renewed = keep_alives.try_next().await;
    check_token_is_valid()?;
    assert!(renewed.is_ok(), "{renewed:?}");
    let mut lock_client = bob.clone();
    let lock_task = tokio::spawn(async move {
        lock_client.unary::<_, LockResponse>("/v3lockpb.Lock/Lock", lock(waiter_lease)).await
    });
    let queue = RangeRequest { range_end: "lock0".into(), ..get("lock/") };
    let is_queued = async || {
        (lock_task.is_finished() || writer.range(queue.clone()).await.count == 2).then_some(())
    };
    until("the lock request to be queued", DEFAULT_TIMEOUT, is_queued).await.unwrap();
    check_token_is_valid()?;
    let expired =
        until("expiry", DEFAULT_TIMEOUT, async || bob.try_range(get("k")).await.err()).await;
    assert_eq!(expired.unwrap().message(), "etcdserver: invalid auth token");

    // Log in once more: storing a new token purges the expired ones, including bob's.
    ada.login(None, None).await.unwrap();
    writer.put(put("k", "v")).await;
    assert_eq!(watch_stream.next().await.events.len(), 1);
    keep_alives.send(renew);
    assert!(keep_alives.next().await.ttl > 0);
    writer.delete(DeleteRangeRequest { key: held.key, ..DeleteRangeRequest::default() }).await;
    lock_task.await.unwrap().unwrap();

    change_password(&ada, "bob").await;
    assert!(watch_stream.next().await.canceled);
    assert_eq!(code_and_message(keep_alives.try_next().await).0, Code::PermissionDenied);
    Ok(())
}

#[tokio::test]
async fn revocation_rejects_requests_still_sending_their_body() {
    let (node, ada) = node_with_users().await;
    let bearer = format!("Bearer {}", ada.login(Some("bob"), None).await.unwrap().token);
    let mut pending = Vec::new();
    for (target, credential, body) in [
        ("POST /login", "Basic Ym9iOmNvcnJlY3QgaG9yc2U=", r#"{"ttl":"0s"}"#),
        ("POST /access", &bearer, r#"{"set_user":{"name":"bob","password":"mine again"}}"#),
        ("PUT /kv/k", &bearer, "v"),
        ("PUT /log-level", &bearer, "off"),
        ("POST /transfer", &bearer, r#"{"ID":"node1"}"#),
    ] {
        let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
        let head = format!(
            "{target} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {credential}\r\nExpect: 100-continue\r\n\
             Content-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut interim = [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()];
        stream.read_exact(&mut interim).await.unwrap();
        pending.push((target, stream, body));
    }
    change_password(&ada, "bob").await;
    for (target, mut stream, body) in pending {
        stream.write_all(body.as_bytes()).await.unwrap();
        let mut status = [0; b"HTTP/1.1 403".len()];
        stream.read_exact(&mut status).await.unwrap();
        let status = String::from_utf8_lossy(&status);
        assert!(status.ends_with("403") || status.ends_with("401"), "{target}: {status}");
    }
}

#[tokio::test]
async fn user_without_roles_reads_status_and_alarms_but_sets_none() {
    let node = start_node("node1", &[]).await;
    let mut bob =
        grpc_with_token(&node, &Admin::create(&node).await.add_user("bob", &[]).await).await;
    let status =
        bob.unary::<_, StatusResponse>("/etcdserverpb.Maintenance/Status", StatusRequest {});
    status.await.unwrap();
    let mut alarm = async |action| {
        let request = AlarmRequest { action, member_id: 1, alarm: 1 };
        bob.unary::<_, AlarmResponse>("/etcdserverpb.Maintenance/Alarm", request).await
    };
    alarm(0).await.unwrap();
    assert_eq!(code_and_message(alarm(1).await).0, Code::PermissionDenied);
    assert_eq!(code_and_message(alarm(2).await).0, Code::PermissionDenied);
}

/// Starts a node with an admin, and with the user eve, who has no permissions.
async fn node_with_plain_user() -> (NodeProcess, HttpClient) {
    let (node, ada) = node_with_users().await;
    let eve = Change::SetUser {
        name: "eve".into(),
        roles: Some(vec![]),
        password: Some(PASSWORD.into()),
    };
    ada.change_access(&eve).await.unwrap();
    (node, ada)
}

#[tokio::test]
async fn token_of_a_user_creates_none_that_outlives_it() {
    const HOUR: Duration = Duration::from_hours(1);
    let (node, ada) = node_with_plain_user().await;
    let is_valid = async |token: &str| with_token(&node, token).who_am_i().await.is_ok();
    // The first child is stored. Once the quota is used up, parent and child are signed.
    for is_signed in [false, true] {
        for _ in 0..if is_signed { MAX_TOKENS_OF_USER } else { 0 } {
            ada.login(Some("eve"), None).await.unwrap();
        }
        let parent = ada.login(Some("eve"), Some(HOUR)).await.unwrap();
        let holder = with_token(&node, &parent.token);
        for ttl in [Duration::ZERO, 2 * HOUR] {
            assert!(holder.login(None, Some(ttl)).await.unwrap_err().is_code("forbidden"));
        }
        let child = holder.login(None, None).await.unwrap();
        assert!(child.expires_at_ms <= parent.expires_at_ms);
        assert!(is_valid(&child.token).await);
        assert!(!is_valid(child.token.split('~').next().unwrap()).await);
        assert!(
            with_token(&node, &child.token)
                .login(None, None)
                .await
                .unwrap_err()
                .is_code("forbidden")
        );
        remove_token(&holder, &parent.token).await;
        assert!(!is_valid(&child.token).await, "signed: {is_signed}");
    }

    let permanent = with_password(&node, "eve").login(None, Some(Duration::ZERO)).await.unwrap();
    let child =
        with_token(&node, &permanent.token).login(None, Some(Duration::ZERO)).await.unwrap();
    remove_token(&ada, &permanent.token).await;
    assert!(!is_valid(&child.token).await);

    let short = ada.login(None, Some(HOUR)).await.unwrap();
    let child = with_token(&node, &short.token).login(None, Some(Duration::ZERO)).await.unwrap();
    remove_token(&ada, &short.token).await;
    assert!(is_valid(&child.token).await, "an admin's token may create any");
}

#[tokio::test]
async fn user_needs_the_current_password_to_set_another() {
    let (node, ada) = node_with_plain_user().await;
    let token = ada.login(Some("eve"), None).await.unwrap().token;
    let change =
        Change::SetUser { name: "eve".into(), roles: None, password: Some("mine for good".into()) };
    assert!(
        with_token(&node, &token).change_access(&change).await.unwrap_err().is_code("forbidden")
    );
    with_password(&node, "eve").change_access(&change).await.unwrap();
}
