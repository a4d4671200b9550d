//! Signing in by a name and a password, as clients of etcd do it; and the ways around a check that other stores had.

use conure_harness::{NodeProcess, PATIENCE, until};
use conuredb::api::access::{Change, Role};
use conuredb::etcd::proto::*;
use serde_json::json;
use tonic::Code;

use crate::client::{Client, delete, get, put, told};
use crate::etcdctl::Etcdctl;
use crate::json::Gateway;
use crate::lease::{grant, time_to_live};
use crate::node::{client_of, http, started};
use crate::people::Ada;
use crate::txn::{all, inner, read, remove, write};

#[tokio::test]
async fn who_signs_in_by_name_gets_a_token() {
    let node = started("node1", &[]).await;
    let mut gateway = Gateway::of(&node.etcd_addr().expect("it serves etcd's API"));
    let ada = Change::SetUser {
        name: "ada".to_owned(),
        roles: Some(vec!["admin".to_owned()]),
        password: Some("correct-horse".to_owned()),
    };
    let open = "etcdserver: authentication is not enabled";
    gateway.fails("/v3/auth/authenticate", "{}", 400, 9, open).await;
    http(&node).change_access(&ada).await.expect("the first user");
    let (put, nobody) = (r#"{"key":"YQ=="}"#, "etcdserver: user name is empty");
    gateway.fails("/v3/kv/put", put, 400, 3, nobody).await;
    gateway.fails("/v3/lease/keepalive", r#"{"ID":1}"#, 400, 3, nobody).await;
    gateway.headers = vec![("authorization", "conure_wrong".to_owned())];
    gateway.fails("/v3/kv/put", put, 401, 16, "etcdserver: invalid auth token").await;

    gateway.headers.clear();
    let sign_in = "/v3/auth/authenticate";
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    gateway.fails(sign_in, r#"{"name":"ada","password":"horse"}"#, 400, 3, wrong).await;
    let right = json!({ "name": "ada", "password": "correct-horse" });
    let token = gateway.ask(sign_in, right).await["token"].as_str().expect("a token").to_owned();
    let is_audited = || {
        let lines = node.log_lines("conuredb::audit");
        lines.iter().any(|line| {
            line.contains("route=/etcdserverpb.Auth/Authenticate key= key_bytes=0 status=200")
                && line.ends_with("user=ada about=ada")
        })
    };
    let audited = until("signing in to be audited", PATIENCE, async || is_audited().then_some(()));
    audited.await.unwrap_or_else(|error| panic!("{error}: {}", node.log()));
    gateway.headers = vec![("authorization", token)];
    let (status, said) = gateway.text("/v3/kv/put", put).await;
    assert_eq!(status, 200, "{said}");

    let ctl = Etcdctl { endpoint: node.etcd_addr().expect("it serves etcd's API") };
    ctl.says("get a --keys-only --user ada:correct-horse", "a\n\n").await;
}

/// An admin, and somebody who reads `mine` and writes that and `box`.
async fn root_and_bob(node: &NodeProcess) -> (Client, Client) {
    let ada = Ada::on(node).await;
    let (read, write) = (vec!["mine".to_owned()], vec!["mine".to_owned(), "box".to_owned()]);
    ada.set_role("app", Role { read, write, ..Role::default() }).await;
    let (mut root, mut bob) = (client_of(node).await, client_of(node).await);
    root.metadata = vec![("token", ada.add("root", &["admin"]).await)];
    bob.metadata = vec![("token", ada.add("bob", &["app"]).await)];
    (root, bob)
}

#[tokio::test]
async fn neither_an_inner_transaction_nor_a_previous_value_goes_around_the_rights() {
    let node = started("node1", &[]).await;
    let (mut root, mut bob) = root_and_bob(&node).await;
    let lease = grant(&mut root).await;
    let deep = |operation| all(vec![inner(all(vec![inner(all(vec![operation]))]))]);
    bob.txn(deep(write(put("box", "v")))).await;
    for operation in [
        read(get("other")),
        write(put("other", "v")),
        remove(delete("other")),
        write(PutRequest { prev_kv: true, ..put("box", "v") }),
        remove(DeleteRangeRequest { prev_kv: true, ..delete("box") }),
        write(PutRequest { lease, ..put("mine", "v") }),
    ] {
        let (code, _) = told(bob.try_txn(deep(operation.clone())).await);
        assert_eq!(code, Code::PermissionDenied, "{operation:?}");
    }
}

#[tokio::test]
async fn a_lease_names_only_the_keys_that_may_be_read() {
    let node = started("node1", &[]).await;
    let (mut root, mut bob) = root_and_bob(&node).await;
    let lease = grant(&mut root).await;
    for key in ["mine", "other"] {
        root.put(PutRequest { lease, ..put(key, "v") }).await;
    }
    assert_eq!(time_to_live(&mut root, lease).await.keys, ["mine", "other"]);
    assert_eq!(time_to_live(&mut bob, lease).await.keys, ["mine"]);
}

#[tokio::test]
async fn the_rights_hold_while_there_is_no_space() {
    let node = started("node1", &[]).await;
    let (mut root, mut bob) = root_and_bob(&node).await;
    let member_id = root.range(get("k")).await.header.expect("a header").member_id;
    let no_space = AlarmRequest { action: 1, member_id, alarm: 1 };
    let set: Result<AlarmResponse, _> = root.ask("/etcdserverpb.Maintenance/Alarm", no_space).await;
    set.expect("an alarm");
    assert_eq!(told(bob.try_put(put("mine", "v")).await).0, Code::ResourceExhausted);
    assert_eq!(told(bob.try_delete(delete("other")).await).0, Code::PermissionDenied);
    let disable = "/etcdserverpb.Auth/AuthDisable";
    let disabled: Result<AuthResponse, _> = bob.ask(disable, AuthRequest::default()).await;
    assert_eq!(told(disabled).0, Code::PermissionDenied);
}
