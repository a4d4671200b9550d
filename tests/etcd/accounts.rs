//! Users and roles managed through the etcd API, and how they appear in the HTTP API.

use conure_harness::{DEFAULT_TIMEOUT, until};
use conuredb::api::access::Change;
use conuredb::client::{Credentials, ReadOptions};
use conuredb::etcd::proto::*;
use conuredb::types::Condition;
use tonic::Code;

use crate::etcd::client::{Client, code_and_message, get, put};
use crate::etcd::etcdctl::Etcdctl;
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::server::Server;

const EMPTY_USER_NAME: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn user_management_commands_print_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    let range = "Role app\nKV Read:\n\t[a, c)\n\t[app/, app0) (prefix app/)\n\tfoo\n\t[x, <open ended>\n\
                 KV Write:\n\t[app/, app0) (prefix app/)\n";
    for (line, expected) in [
        ("user add root:rootpw", "User root created\n"),
        ("user add ada:adapw", "User ada created\n"),
        ("put app/x 1", "OK\n"),
        ("role add app", "Role app created\n"),
        ("role grant-permission app readwrite --prefix app/", "Role app updated\n"),
        ("role grant-permission app readwrite foo", "Role app updated\n"),
        ("role grant-permission app read foo", "Role app updated\n"),
        ("role grant-permission app read a c", "Role app updated\n"),
        ("role grant-permission app read --from-key x", "Role app updated\n"),
        ("role get app", range),
        ("role revoke-permission app a c", "Permission of range [a, c) is revoked from role app\n"),
        ("user grant-role ada app", "Role app is granted to user ada\n"),
        ("user get ada", "User: ada\nRoles: app\n"),
        // This creates the role `root` and grants it to the user `root`.
        ("auth enable", "Authentication Enabled\n"),
        ("--user ada:adapw put app/x 2", "OK\n"),
        ("--user ada:adapw get --prefix app/", "app/x\n2\n"),
        ("--user ada:adapw user get ada", "User: ada\nRoles: app\n"),
        ("--user root:rootpw role list", "app\nroot\n"),
        ("--user root:rootpw user list", "ada\nroot\n"),
    ] {
        ctl.assert_output(line, expected).await;
    }
    for (line, expected) in [
        ("get app/x", EMPTY_USER_NAME),
        ("auth disable", EMPTY_USER_NAME),
        ("--user ada:adapw put foo 1", DENIED),
        ("--user ada:adapw get --prefix ap", DENIED),
        ("--user ada:adapw user get root", DENIED),
        ("--user ada:adapw role list", DENIED),
        ("--user ada:adapw auth disable", DENIED),
        ("--user root:rootpw user delete root", "etcdserver: invalid auth management"),
        ("--user root:rootpw user revoke-role root root", "etcdserver: invalid auth management"),
        ("--user root:rootpw role delete root", "etcdserver: invalid auth management"),
    ] {
        ctl.assert_fails(line, expected).await;
    }
    for (line, expected) in [
        ("--user root:rootpw role delete app", "Role app deleted\n"),
        ("--user root:rootpw user get ada", "User: ada\nRoles:\n"),
        ("--user root:rootpw auth disable", "Authentication Disabled\n"),
        ("get app/x", "app/x\n2\n"),
        ("user delete ada", "User ada deleted\n"),
        ("role delete root", "Role root deleted\n"),
        ("user delete root", "User root deleted\n"),
        ("user list", ""),
    ] {
        ctl.assert_output(line, expected).await;
    }
}

async fn change<Q>(client: &mut Client, call: &'static str, request: Q) -> (Code, String)
where
    Q: prost::Message + Default + 'static,
{
    let response: Result<AuthResponse, _> = client.unary(call, request).await;
    response.map_or_else(
        |status| (status.code(), status.message().to_owned()),
        |_| (Code::Ok, String::new()),
    )
}

#[tokio::test]
async fn invalid_user_changes_fail_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let failed = |text: &str| (Code::FailedPrecondition, format!("etcdserver: {text}"));
    let invalid = |text: &str| (Code::InvalidArgument, format!("etcdserver: {text}"));
    let ok = (Code::Ok, String::new());
    let [eve, app] = ["eve", "errors"].map(str::to_owned);
    let user = |name: &str| AuthUserAddRequest {
        name: name.to_owned(),
        password: "pw".to_owned(),
        options: None,
    };
    let name_request = |name: &str| AuthNameRequest { name: name.to_owned() };
    let client = &mut client;

    let add = "/etcdserverpb.Auth/UserAdd";
    assert_eq!(change(client, add, user("")).await, invalid("user name is empty"));
    assert_eq!(change(client, add, user("eve")).await, ok);
    assert_eq!(change(client, add, user("eve")).await, failed("user name already exists"));
    let add = "/etcdserverpb.Auth/RoleAdd";
    assert_eq!(change(client, add, name_request("")).await, invalid("role name is empty"));
    assert_eq!(change(client, add, name_request("errors")).await, ok);
    assert_eq!(
        change(client, add, name_request("errors")).await,
        failed("role name already exists")
    );

    let grant = "/etcdserverpb.Auth/UserGrantRole";
    let grant_request = |user: &str, role: &str| AuthUserGrantRoleRequest {
        user: user.to_owned(),
        role: role.to_owned(),
    };
    assert_eq!(
        change(client, grant, grant_request("none", "errors")).await,
        failed("user name not found")
    );
    assert_eq!(
        change(client, grant, grant_request("eve", "none")).await,
        failed("role name not found")
    );
    let revoke = "/etcdserverpb.Auth/UserRevokeRole";
    let revoke_request = AuthUserRevokeRoleRequest { name: eve.clone(), role: app.clone() };
    let not_granted = failed("role is not granted to the user");
    assert_eq!(change(client, revoke, revoke_request).await, not_granted);
    let revoke = "/etcdserverpb.Auth/RoleRevokePermission";
    let revoke_permission_request = |role: &str| AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key: "a".into(),
        range_end: "".into(),
    };
    let not_granted = failed("permission is not granted to the role");
    assert_eq!(change(client, revoke, revoke_permission_request("errors")).await, not_granted);
    assert_eq!(
        change(client, revoke, revoke_permission_request("none")).await,
        failed("role name not found")
    );

    let enable = change(client, "/etcdserverpb.Auth/AuthEnable", AuthRequest {}).await;
    assert_eq!(enable, failed("root user does not exist"));
    let delete = "/etcdserverpb.Auth/RoleDelete";
    assert_eq!(change(client, delete, AuthRoleRequest { role: app.clone() }).await, ok);
    let role_not_found = failed("role name not found");
    assert_eq!(change(client, delete, AuthRoleRequest { role: app }).await, role_not_found);
    let delete = "/etcdserverpb.Auth/UserDelete";
    assert_eq!(change(client, delete, name_request("eve")).await, ok);
    assert_eq!(change(client, delete, name_request("eve")).await, failed("user name not found"));
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn both_apis_share_users() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ctl = Etcdctl { endpoint: node.etcd_addr().unwrap() };
    let as_user = |user: &str, password: &str| {
        let (user, password) = (user.to_owned(), password.to_owned());
        http_client(&node).with_credentials(&Credentials::Password { user, password })
    };
    ctl.assert_output("user add root:rootpw", "User root created\n").await;
    ctl.assert_output("user grant-role root root", "Role root is granted to user root\n").await;
    http_client(&node)
        .put(b"app/a", "1", Condition::None)
        .await
        .expect("authentication is disabled");
    assert!(
        as_user("root", "rootpw").login(None, None).await.is_err(),
        "login must fail while authentication is disabled"
    );
    ctl.assert_output("auth enable", "Authentication Enabled\n").await;
    let refused = http_client(&node).get(b"app/a", ReadOptions::default()).await;
    assert!(refused.is_err(), "{refused:?}");
    let root = as_user("root", "rootpw");
    root.put(b"app/a", "2", Condition::None).await.expect("root may write");

    // Create the user over HTTP, and use it from an etcd client.
    let bob = |roles: Vec<String>| Change::SetUser {
        name: "bob".to_owned(),
        roles: Some(roles),
        password: Some("correct-horse".to_owned()),
    };
    root.change_access(&bob(Vec::new())).await.unwrap();
    ctl.assert_fails("--user bob:correct-horse get app/a", DENIED).await;
    for line in ["role add app", "role grant-permission app read app/a", "user grant-role bob app"]
    {
        let output = ctl.run(&format!("--user root:rootpw {line}")).await;
        assert!(output.status.success(), "{line}: {output:?}");
    }
    ctl.assert_output("--user bob:correct-horse get app/a", "app/a\n2\n").await;
    let bob_http = as_user("bob", "correct-horse");
    let found = bob_http.get(b"app/a", ReadOptions::default()).await.unwrap();
    assert_eq!(&found.unwrap().bytes[..], b"2");
    assert!(bob_http.put(b"app/a", "3", Condition::None).await.is_err());
    let ranges = root.access().await.unwrap().ranges;
    assert_eq!((&*ranges[0].role, ranges[0].start.as_deref()), ("app", Some("app/a")));

    // A token survives a permission change, but not a password change.
    let mut client = grpc_client(&node).await;
    let login_request =
        AuthenticateRequest { name: "bob".into(), password: "correct-horse".into() };
    let login: AuthenticateResponse =
        client.unary("/etcdserverpb.Auth/Authenticate", login_request).await.unwrap();
    client.metadata = vec![("token", login.token)];
    client.get("app/a").await.unwrap();
    let revoked = "Role app is revoked from user bob\n";
    ctl.assert_output("--user root:rootpw user revoke-role bob app", revoked).await;
    let denied = (Code::PermissionDenied, DENIED.to_owned());
    assert_eq!(code_and_message(client.try_range(get("app/a")).await), denied);
    root.change_access(&bob(Vec::new())).await.unwrap();
    let invalid_token = (Code::Unauthenticated, "etcdserver: invalid auth token".to_owned());
    assert_eq!(code_and_message(client.try_put(put("app/a", "3")).await), invalid_token);

    let is_audited = || {
        let lines = node.log_lines("conuredb::audit");
        assert!(!lines.iter().any(|line| line.contains("rootpw") || line.contains("horse")));
        lines.iter().any(|line| {
            line.contains("Auth/UserRevokeRole") && line.ends_with("user=root about=bob")
        })
    };
    let audited =
        until("the change to be audited", DEFAULT_TIMEOUT, async || is_audited().then_some(()));
    audited.await.unwrap_or_else(|error| panic!("{error}: {}", node.log()));

    // After authentication has been disabled, setting a user over HTTP enables it again.
    ctl.assert_output("--user root:rootpw auth disable", "Authentication Disabled\n").await;
    ctl.assert_output("get app/a", "app/a\n2\n").await;
    http_client(&node).change_access(&bob(Vec::new())).await.expect("authentication is disabled");
    ctl.assert_fails("get app/a", EMPTY_USER_NAME).await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn reserved_and_invalid_names_are_refused() {
    let node = start_node("node1", &[]).await;
    let ctl = Etcdctl { endpoint: node.etcd_addr().unwrap() };
    ctl.assert_output("user add ada:pw", "User ada created\n").await;
    for (line, expected) in [
        ("role add admin", "the role admin is reserved and has all permissions"),
        ("user grant-role ada admin", "the role admin is reserved and has all permissions"),
        ("user add anonymous:pw", "anonymous is reserved for unauthenticated clients"),
        ("user add eve:", "the password is empty"),
        ("user add @node:pw", "must be 1 to 256 bytes of text"),
    ] {
        let refused = ctl.run(line).await;
        let stderr = crate::etcd::etcdctl::text(&refused.stderr);
        assert!(stderr.contains(expected) && !refused.status.success(), "{line}: {stderr}");
    }
    ctl.assert_output("user list", "ada\n").await;
}
