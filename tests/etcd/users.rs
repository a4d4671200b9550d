//! Password authentication as etcd clients use it, and authorization bypasses known from other stores.

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conuredb::api::access::{Change, Role};
use conuredb::etcd::proto::*;
use serde_json::json;
use tonic::Code;

use crate::etcd::client::{Client, code_and_message, delete, get, put};
use crate::etcd::etcdctl::Etcdctl;
use crate::etcd::json::Gateway;
use crate::etcd::lease::{grant, time_to_live};
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::test_users::Admin;
use crate::etcd::txn::{nested_txn, read, remove, txn_of, write};

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn password_login_returns_token() {
    let node = start_node("node1", &[]).await;
    let mut gateway = Gateway::new(&node.etcd_addr().unwrap());
    let ada = Change::SetUser {
        name: "ada".to_owned(),
        roles: Some(vec!["admin".to_owned()]),
        password: Some("correct-horse".to_owned()),
    };
    let auth_disabled = "etcdserver: authentication is not enabled";
    gateway.assert_fails("/v3/auth/authenticate", "{}", 400, 9, auth_disabled).await;
    http_client(&node).change_access(&ada).await.unwrap();
    let (put, no_user) = (r#"{"key":"YQ=="}"#, "etcdserver: user name is empty");
    gateway.assert_fails("/v3/kv/put", put, 400, 3, no_user).await;
    let (status, body) = gateway.post_text("/v3/lease/keepalive", r#"{"ID":1}"#).await;
    assert!(status == 400 && body.starts_with(r#"{"error":{"code":3,"#), "{body}");
    gateway.headers = vec![("authorization", "conure_wrong".to_owned())];
    gateway.assert_fails("/v3/kv/put", put, 401, 16, "etcdserver: invalid auth token").await;

    gateway.headers.clear();
    let login_path = "/v3/auth/authenticate";
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    gateway.assert_fails(login_path, r#"{"name":"ada","password":"horse"}"#, 400, 3, wrong).await;
    let credentials = json!({ "name": "ada", "password": "correct-horse" });
    let token =
        gateway.post_json(login_path, credentials).await["token"].as_str().unwrap().to_owned();
    let is_audited = || {
        let lines = node.log_lines("conuredb::audit");
        lines.iter().any(|line| {
            line.contains("route=/etcdserverpb.Auth/Authenticate key= key_bytes=0 status=200")
                && line.ends_with("user=ada about=ada")
        })
    };
    let audited =
        until("the login to be audited", DEFAULT_TIMEOUT, async || is_audited().then_some(()));
    audited.await.unwrap_or_else(|error| panic!("{error}: {}", node.log()));
    gateway.headers = vec![("authorization", token)];
    let (status, body) = gateway.post_text("/v3/kv/put", put).await;
    assert_eq!(status, 200, "{body}");

    let ctl = Etcdctl { endpoint: node.etcd_addr().unwrap() };
    ctl.assert_output("get a --keys-only --user ada:correct-horse", "a\n\n").await;
}

/// Returns clients for an admin and for bob, who may read `mine` and write `mine` and `box`.
async fn root_and_bob(node: &NodeProcess) -> (Client, Client) {
    let ada = Admin::create(node).await;
    let (read, write) = (vec!["mine".to_owned()], vec!["mine".to_owned(), "box".to_owned()]);
    ada.set_role("app", Role { read, write, ..Role::default() }).await;
    let (mut root, mut bob) = (grpc_client(node).await, grpc_client(node).await);
    root.metadata = vec![("token", ada.add_user("root", &["admin"]).await)];
    bob.metadata = vec![("token", ada.add_user("bob", &["app"]).await)];
    (root, bob)
}

#[tokio::test]
async fn nested_txn_and_prev_kv_do_not_bypass_permissions() {
    let node = start_node("node1", &[]).await;
    let (mut root, mut bob) = root_and_bob(&node).await;
    let lease = grant(&mut root).await;
    root.put(PutRequest { lease, ..put("other", "v") }).await;
    let nest =
        |operation| txn_of(vec![nested_txn(txn_of(vec![nested_txn(txn_of(vec![operation]))]))]);
    bob.txn(nest(write(put("box", "v")))).await;
    for operation in [
        read(get("other")),
        write(put("other", "v")),
        remove(delete("other")),
        write(PutRequest { prev_kv: true, ..put("box", "v") }),
        remove(DeleteRangeRequest { prev_kv: true, ..delete("box") }),
        write(PutRequest { lease, ..put("mine", "v") }),
    ] {
        let (code, _) = code_and_message(bob.try_txn(nest(operation.clone())).await);
        assert_eq!(code, Code::PermissionDenied, "{operation:?}");
    }
}

#[tokio::test]
async fn lease_lists_only_readable_keys() {
    let node = start_node("node1", &[]).await;
    let (mut root, mut bob) = root_and_bob(&node).await;
    let lease = grant(&mut root).await;
    for key in ["mine", "other"] {
        root.put(PutRequest { lease, ..put(key, "v") }).await;
    }
    assert_eq!(time_to_live(&mut root, lease).await.keys, ["mine", "other"]);
    assert_eq!(time_to_live(&mut bob, lease).await.keys, ["mine"]);

    let own = grant(&mut bob).await;
    bob.put(PutRequest { lease: own, ..put("mine", "v") }).await;
    for (client, count) in [(&mut root, 2), (&mut bob, 1)] {
        let list: LeaseLeasesResponse =
            client.unary("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {}).await.unwrap();
        assert!(list.leases.len() == count && list.leases.contains(&LeaseStatus { id: own }));
        let request = conure_harness::http().build().unwrap().get(format!("{}/leases", node.url()));
        let page =
            request.bearer_auth(&client.metadata[0].1).send().await.unwrap().text().await.unwrap();
        assert_eq!(page.matches("expires_at_ms").count(), count, "{page}");
    }
}

#[tokio::test]
async fn permissions_apply_under_nospace_alarm() {
    let node = start_node("node1", &[]).await;
    let (mut root, mut bob) = root_and_bob(&node).await;
    let member_id = root.range(get("k")).await.header.unwrap().member_id;
    let no_space = AlarmRequest { action: 1, member_id, alarm: 1 };
    let set: Result<AlarmResponse, _> =
        root.unary("/etcdserverpb.Maintenance/Alarm", no_space).await;
    set.unwrap();
    assert_eq!(code_and_message(bob.try_put(put("mine", "v")).await).0, Code::ResourceExhausted);
    assert_eq!(code_and_message(bob.try_delete(delete("other")).await).0, Code::PermissionDenied);
    let disable = "/etcdserverpb.Auth/AuthDisable";
    let disabled: Result<AuthResponse, _> = bob.unary(disable, AuthRequest::default()).await;
    assert_eq!(code_and_message(disabled).0, Code::PermissionDenied);
}

#[tokio::test]
async fn audit_log_names_the_keys_of_a_transaction() {
    let node = start_node("node1", &["--audit=all"]).await;
    let txn = json!({ "compare": [{ "key": "YQ==" }], "success": [{ "request_put": { "key": "Yg==" } }] });
    Gateway::new(&node.etcd_addr().unwrap()).post_json("/v3/kv/txn", txn).await;
    let line = until("the audit line", DEFAULT_TIMEOUT, async || node.log_lines("KV/Txn").pop());
    let line = line.await.unwrap();
    assert!(line.contains(" key=b ") && line.ends_with(" action=txn reads=a writes=b"), "{line}");
}
