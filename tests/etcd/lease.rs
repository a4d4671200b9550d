//! Leases: ID assignment, TTLs, and the deletion of attached keys.

use std::time::Duration;

use conuredb::api::access::Role;
use conuredb::etcd::proto::*;
use tonic::{Code, Status};

use crate::etcd::client::{BidiStream, Client, code_and_message, put, revision};
use crate::etcd::etcdctl::{Etcdctl, text};
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::server::Server;
use crate::etcd::test_users::Admin;

type KeepAliveStream = BidiStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>;

pub async fn try_grant(client: &mut Client, id: i64, ttl: i64) -> Result<i64, Status> {
    let request = LeaseGrantRequest { id, ttl };
    let granted: LeaseGrantResponse =
        client.unary("/etcdserverpb.Lease/LeaseGrant", request).await?;
    assert!(granted.ttl >= ttl && granted.error.is_empty(), "{granted:?}");
    assert!(revision(&granted.header) > 0 && (id == 0 || granted.id == id), "{granted:?}");
    Ok(granted.id)
}

/// Grants a lease that outlives the test.
pub async fn grant(client: &mut Client) -> i64 {
    try_grant(client, 0, 600).await.unwrap()
}

pub async fn revoke(client: &mut Client, id: i64) -> Result<LeaseRevokeResponse, Status> {
    client.unary("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id }).await
}

pub async fn time_to_live(client: &mut Client, id: i64) -> LeaseTimeToLiveResponse {
    let request = LeaseTimeToLiveRequest { id, keys: true };
    let response = client.unary("/etcdserverpb.Lease/LeaseTimeToLive", request).await;
    let response: LeaseTimeToLiveResponse = response.expect("TimeToLive succeeds for any lease ID");
    assert!(response.id == id && response.header.is_some(), "{response:?}");
    response
}

pub async fn lease_ids(client: &mut Client) -> Vec<i64> {
    let listed = client.unary("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {}).await;
    let listed: LeaseLeasesResponse = listed.unwrap();
    listed.leases.into_iter().map(|lease| lease.id).collect()
}

async fn attach(client: &mut Client, key: &'static str, lease: i64) {
    client.put(PutRequest { lease, ..put(key, "v") }).await;
}

#[tokio::test]
async fn lease_uses_requested_id_and_ttl_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    // Use random IDs, because an external etcd may still have the leases of an earlier run.
    let [chosen, negative] = [1, -1].map(|sign| sign * i64::from(rand::random::<u32>() | 1 << 31));
    for id in [chosen, negative] {
        assert_eq!(try_grant(&mut client, id, 500).await.unwrap(), id);
        let already_exists =
            (Code::FailedPrecondition, "etcdserver: lease already exists".to_owned());
        assert_eq!(code_and_message(try_grant(&mut client, id, 7).await), already_exists);
        assert_eq!(time_to_live(&mut client, id).await.granted_ttl, 500);
    }
    let generated = grant(&mut client).await;
    assert!(generated > 0);
    let listed = lease_ids(&mut client).await;
    assert!([chosen, negative, generated].iter().all(|id| listed.contains(id)), "{listed:?}");

    for ttl in [i64::MIN, 0, 1] {
        let request = LeaseGrantRequest { id: 0, ttl };
        let granted = client.unary("/etcdserverpb.Lease/LeaseGrant", request).await;
        let granted: LeaseGrantResponse = granted.unwrap();
        assert_eq!(granted.ttl, 2, "the TTL is raised to the minimum");
    }
    let longest = 9_000_000_000;
    let id = try_grant(&mut client, 0, longest).await.unwrap();
    assert_eq!(time_to_live(&mut client, id).await.granted_ttl, longest);
    let too_long = (Code::OutOfRange, "etcdserver: too large lease TTL".to_owned());
    assert_eq!(code_and_message(try_grant(&mut client, 0, longest + 1).await), too_long);
}

#[tokio::test]
async fn revocation_deletes_attached_keys_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let id = grant(&mut client).await;
    attach(&mut client, "lease/b", id).await;
    attach(&mut client, "lease/a", id).await;
    assert_eq!(client.get("lease/a").await.expect("the key exists").lease, id);
    let live_lease = time_to_live(&mut client, id).await;
    assert!(
        live_lease.granted_ttl == 600 && (500..=600).contains(&live_lease.ttl),
        "{live_lease:?}"
    );
    let mut keys = live_lease.keys;
    keys.sort();
    assert_eq!(keys, ["lease/a", "lease/b"]);

    let before = client.get("lease/a").await.expect("the key exists").mod_revision;
    let revoked = revoke(&mut client, id).await.expect("the lease is revoked");
    assert_eq!(revision(&revoked.header), before + 1, "both keys are deleted in one revision");
    assert_eq!((client.get("lease/a").await, client.get("lease/b").await), (None, None));

    let revoked_lease = time_to_live(&mut client, id).await;
    assert_eq!((revoked_lease.ttl, revoked_lease.granted_ttl, revoked_lease.keys), (-1, 0, vec![]));
    assert!(!lease_ids(&mut client).await.contains(&id));
    let not_found = (Code::NotFound, "etcdserver: requested lease not found".to_owned());
    for id in [id, 0] {
        assert_eq!(code_and_message(revoke(&mut client, id).await), not_found);
    }
}

#[tokio::test]
async fn keep_alive_resets_ttl_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let (id, other) = (grant(&mut client).await, grant(&mut client).await);
    let request = |id| LeaseKeepAliveRequest { id };
    let path = "/etcdserverpb.Lease/LeaseKeepAlive";
    let mut stream: KeepAliveStream = client.open_stream(path, request(id)).await.unwrap();
    let response = stream.next().await;
    assert_eq!((response.id, response.ttl, response.header.is_some()), (id, 600, true));
    revoke(&mut client, other).await.expect("the lease is revoked");
    // A keep-alive for a revoked lease is not an error, and does not affect the other leases.
    for (id, ttl) in [(other, 0), (id, 600)] {
        stream.send(request(id));
        let response = stream.next().await;
        assert_eq!((response.id, response.ttl), (id, ttl));
    }
    stream.send(request(id));
    stream.half_close();
    assert_eq!(
        stream.next().await.ttl,
        600,
        "a request sent before the half-close gets its response"
    );
}

#[tokio::test]
async fn keep_alive_stream_closes_when_token_is_revoked() {
    let node = start_node("node1", &[]).await;
    let ada = Admin::create(&node).await;
    let mut client = grpc_client(&node).await;
    let token = ada.add_user("bob", &["admin"]).await;
    client.metadata = vec![("token", token.clone())];
    let request = LeaseKeepAliveRequest { id: grant(&mut client).await };
    let path = "/etcdserverpb.Lease/LeaseKeepAlive";
    let mut stream: KeepAliveStream = client.open_stream(path, request).await.unwrap();
    assert_eq!(stream.next().await.ttl, 600);
    ada.revoke_token(&token).await;
    assert_eq!(code_and_message(stream.try_next().await).0, Code::PermissionDenied);
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn lease_commands_print_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    let granted = text(&ctl.run("lease grant 60").await.stdout);
    let id = granted.strip_prefix("lease ").and_then(|rest| rest.split(' ').next());
    let id = id.unwrap().to_owned();
    assert_eq!(granted, format!("lease {id} granted with TTL(60s)\n"));
    assert!(id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");

    ctl.assert_output(&format!("put leased v --lease={id}"), "OK\n").await;
    let ttl_output = text(&ctl.run(&format!("lease timetolive --keys {id}")).await.stdout);
    let prefix = format!("lease {id} granted with TTL(60s), remaining(");
    assert!(
        ttl_output.starts_with(&prefix) && ttl_output.ends_with("s), attached keys([leased])\n"),
        "{ttl_output}"
    );
    let listed = text(&ctl.run("lease list").await.stdout);
    assert!(listed.lines().any(|line| line == id), "{listed}");

    let expected = format!("lease {id} keepalived with TTL(60)\n");
    ctl.assert_output(&format!("lease keep-alive --once {id}"), &expected).await;
    ctl.assert_output(&format!("lease revoke {id}"), &format!("lease {id} revoked\n")).await;
    ctl.assert_output("get leased", "").await;
    let expired = format!("lease {id} already expired\n");
    ctl.assert_output(&format!("lease timetolive {id}"), &expired).await;
    let stderr = text(&ctl.run(&format!("lease revoke {id}")).await.stderr);
    assert!(stderr.contains("etcdserver: requested lease not found"), "{stderr}");
}

#[tokio::test]
async fn both_apis_have_the_same_leases() {
    let node = start_node("node1", &[]).await;
    let http = http_client(&node);
    let mut client = grpc_client(&node).await;
    let mut granted = Vec::new();
    for _ in 0..16 {
        let id = http.lease_grant(Duration::from_mins(10)).await.unwrap().number() as i64;
        assert!(id > 0, "the ID must be positive as a signed number: {id}");
        granted.push(id);
    }
    granted.sort_unstable();
    assert_eq!(lease_ids(&mut client).await, granted);
}

#[tokio::test]
async fn lease_permissions_follow_attached_keys() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    ada.set_role("app", Role { write: vec!["app/".to_owned()], ..Role::default() }).await;
    ada.set_role("web", Role { write: vec!["web/".to_owned()], ..Role::default() }).await;
    let mut clients = Vec::new();
    for (name, roles) in [("bob", &["app"][..]), ("eve", &["web"]), ("joe", &[])] {
        let mut client = grpc_client(&node).await;
        client.metadata = vec![("token", ada.add_user(name, roles).await)];
        clients.push(client);
    }
    let [bob, eve, joe] = &mut clients[..] else { unreachable!("there are three") };
    let forbidden = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    for id in [0, 7] {
        let granted = try_grant(bob, id, 600).await.unwrap();
        attach(bob, "app/a", granted).await;
        assert_eq!(code_and_message(revoke(eve, granted).await), forbidden);
        revoke(bob, granted).await.expect("the lease is revoked");
        assert_eq!(
            code_and_message(try_grant(joe, id, 600).await),
            forbidden,
            "joe has no write permission"
        );
    }
}
