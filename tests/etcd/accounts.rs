//! Users and roles, as clients of etcd make them, and what they are over HTTP.

use conure_harness::{PATIENCE, until};
use conuredb::api::access::Change;
use conuredb::client::{Credentials, ReadOptions};
use conuredb::etcd::proto::*;
use conuredb::types::Condition;
use tonic::Code;

use crate::client::{Client, get, put, told};
use crate::etcdctl::Etcdctl;
use crate::node::{client_of, http, started};
use crate::server::Server;

const EMPTY: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";

#[tokio::test]
async fn the_guide_to_users_prints_what_it_prints_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    let range = "Role app\nKV Read:\n\t[a, c)\n\t[app/, app0) (prefix app/)\n\tfoo\n\t[x, <open ended>\n\
                 KV Write:\n\t[app/, app0) (prefix app/)\n";
    for (line, said) in [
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
        // It makes the role root, and gives it to the user.
        ("auth enable", "Authentication Enabled\n"),
        ("--user ada:adapw put app/x 2", "OK\n"),
        ("--user ada:adapw get --prefix app/", "app/x\n2\n"),
        ("--user ada:adapw user get ada", "User: ada\nRoles: app\n"),
        ("--user root:rootpw role list", "app\nroot\n"),
        ("--user root:rootpw user list", "ada\nroot\n"),
    ] {
        ctl.says(line, said).await;
    }
    for (line, why) in [
        ("get app/x", EMPTY),
        ("auth disable", EMPTY),
        ("--user ada:adapw put foo 1", DENIED),
        ("--user ada:adapw get --prefix ap", DENIED),
        ("--user ada:adapw user get root", DENIED),
        ("--user ada:adapw role list", DENIED),
        ("--user ada:adapw auth disable", DENIED),
        ("--user root:rootpw user delete root", "etcdserver: invalid auth management"),
        ("--user root:rootpw user revoke-role root root", "etcdserver: invalid auth management"),
        ("--user root:rootpw role delete root", "etcdserver: invalid auth management"),
    ] {
        ctl.fails(line, why).await;
    }
    for (line, said) in [
        ("--user root:rootpw role delete app", "Role app deleted\n"),
        ("--user root:rootpw user get ada", "User: ada\nRoles:\n"),
        ("--user root:rootpw auth disable", "Authentication Disabled\n"),
        ("get app/x", "app/x\n2\n"),
        ("user delete ada", "User ada deleted\n"),
        ("role delete root", "Role root deleted\n"),
        ("user delete root", "User root deleted\n"),
        ("user list", ""),
    ] {
        ctl.says(line, said).await;
    }
}

async fn change<Q>(client: &mut Client, call: &'static str, request: Q) -> (Code, String)
where
    Q: prost::Message + Default + 'static,
{
    let answer: Result<AuthResponse, _> = client.ask(call, request).await;
    answer.map_or_else(|why| (why.code(), why.message().to_owned()), |_| (Code::Ok, String::new()))
}

#[tokio::test]
async fn a_change_of_users_that_cannot_be_made_has_code_and_text_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let failed = |text: &str| (Code::FailedPrecondition, format!("etcdserver: {text}"));
    let invalid = |text: &str| (Code::InvalidArgument, format!("etcdserver: {text}"));
    let done = (Code::Ok, String::new());
    let [eve, app] = ["eve", "errors"].map(str::to_owned);
    let user = |name: &str| AuthUserAddRequest {
        name: name.to_owned(),
        password: "pw".to_owned(),
        options: None,
    };
    let named = |name: &str| AuthNameRequest { name: name.to_owned() };
    let client = &mut client;

    let add = "/etcdserverpb.Auth/UserAdd";
    assert_eq!(change(client, add, user("")).await, invalid("user name is empty"));
    assert_eq!(change(client, add, user("eve")).await, done);
    assert_eq!(change(client, add, user("eve")).await, failed("user name already exists"));
    let add = "/etcdserverpb.Auth/RoleAdd";
    assert_eq!(change(client, add, named("")).await, invalid("role name is empty"));
    assert_eq!(change(client, add, named("errors")).await, done);
    assert_eq!(change(client, add, named("errors")).await, failed("role name already exists"));

    let grant = "/etcdserverpb.Auth/UserGrantRole";
    let to = |user: &str, role: &str| AuthUserGrantRoleRequest {
        user: user.to_owned(),
        role: role.to_owned(),
    };
    assert_eq!(change(client, grant, to("none", "errors")).await, failed("user name not found"));
    assert_eq!(change(client, grant, to("eve", "none")).await, failed("role name not found"));
    let revoke = "/etcdserverpb.Auth/UserRevokeRole";
    let from = AuthUserRevokeRoleRequest { name: eve.clone(), role: app.clone() };
    let not_granted = failed("role is not granted to the user");
    assert_eq!(change(client, revoke, from).await, not_granted);
    let revoke = "/etcdserverpb.Auth/RoleRevokePermission";
    let keys = |role: &str| AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key: "a".into(),
        range_end: "".into(),
    };
    let not_granted = failed("permission is not granted to the role");
    assert_eq!(change(client, revoke, keys("errors")).await, not_granted);
    assert_eq!(change(client, revoke, keys("none")).await, failed("role name not found"));

    let enable = change(client, "/etcdserverpb.Auth/AuthEnable", AuthRequest {}).await;
    assert_eq!(enable, failed("root user does not exist"));
    let delete = "/etcdserverpb.Auth/RoleDelete";
    assert_eq!(change(client, delete, AuthRoleRequest { role: app.clone() }).await, done);
    let none = failed("role name not found");
    assert_eq!(change(client, delete, AuthRoleRequest { role: app }).await, none);
    let delete = "/etcdserverpb.Auth/UserDelete";
    assert_eq!(change(client, delete, named("eve")).await, done);
    assert_eq!(change(client, delete, named("eve")).await, failed("user name not found"));
}

#[tokio::test]
async fn one_set_of_users_guards_both_apis() {
    let node = started("node1", &["--cluster-secret=open sesame"]).await;
    let ctl = Etcdctl { endpoint: node.etcd_addr().expect("it serves etcd's API") };
    let as_user = |user: &str, password: &str| {
        let (user, password) = (user.to_owned(), password.to_owned());
        http(&node).signed_in(&Credentials::Password { user, password })
    };
    ctl.says("user add root:rootpw", "User root created\n").await;
    ctl.says("user grant-role root root", "Role root is granted to user root\n").await;
    http(&node).put(b"app/a", "1", Condition::None).await.expect("nobody has to sign in");
    assert!(as_user("root", "rootpw").login(None, None).await.is_err(), "no token for later");
    ctl.says("auth enable", "Authentication Enabled\n").await;
    let refused = http(&node).get(b"app/a", ReadOptions::default()).await;
    assert!(refused.is_err(), "{refused:?}");
    let root = as_user("root", "rootpw");
    root.put(b"app/a", "2", Condition::None).await.expect("root may");

    // Made over HTTP, and used by a client of etcd.
    let bob = |roles: Vec<String>| Change::SetUser {
        name: "bob".to_owned(),
        roles: Some(roles),
        password: Some("correct-horse".to_owned()),
    };
    root.change_access(&bob(Vec::new())).await.expect("a user");
    ctl.fails("--user bob:correct-horse get app/a", DENIED).await;
    for line in ["role add app", "role grant-permission app read app/a", "user grant-role bob app"]
    {
        let done = ctl.run(&format!("--user root:rootpw {line}")).await;
        assert!(done.status.success(), "{line}: {done:?}");
    }
    ctl.says("--user bob:correct-horse get app/a", "app/a\n2\n").await;
    let bob_http = as_user("bob", "correct-horse");
    let found = bob_http.get(b"app/a", ReadOptions::default()).await.expect("a read");
    assert_eq!(&found.expect("a value").bytes[..], b"2");
    assert!(bob_http.put(b"app/a", "3", Condition::None).await.is_err());
    let ranges = root.access().await.expect("all of it").ranges;
    assert_eq!((&*ranges[0].role, ranges[0].start.as_deref()), ("app", Some("app/a")));

    // A token outlasts a change of rights, and ends with the password.
    let mut client = client_of(&node).await;
    let sign_in = AuthenticateRequest { name: "bob".into(), password: "correct-horse".into() };
    let signed: AuthenticateResponse =
        client.ask("/etcdserverpb.Auth/Authenticate", sign_in).await.expect("a token");
    client.metadata = vec![("token", signed.token)];
    client.get("app/a").await.expect("a key");
    let revoked = "Role app is revoked from user bob\n";
    ctl.says("--user root:rootpw user revoke-role bob app", revoked).await;
    let denied = (Code::PermissionDenied, DENIED.to_owned());
    assert_eq!(told(client.try_range(get("app/a")).await), denied);
    root.change_access(&bob(Vec::new())).await.expect("a password");
    let ended = (Code::Unauthenticated, "etcdserver: invalid auth token".to_owned());
    assert_eq!(told(client.try_put(put("app/a", "3")).await), ended);

    let is_audited = || {
        let lines = node.log_lines("conuredb::audit");
        assert!(!lines.iter().any(|line| line.contains("rootpw") || line.contains("horse")));
        lines.iter().any(|line| {
            line.contains("Auth/UserRevokeRole") && line.ends_with("user=root about=bob")
        })
    };
    let audited = until("the change to be audited", PATIENCE, async || is_audited().then_some(()));
    audited.await.unwrap_or_else(|error| panic!("{error}: {}", node.log()));

    // What is open again closes with the next user over HTTP.
    ctl.says("--user root:rootpw auth disable", "Authentication Disabled\n").await;
    ctl.says("get app/a", "app/a\n2\n").await;
    http(&node).change_access(&bob(Vec::new())).await.expect("nobody has to sign in");
    ctl.fails("get app/a", EMPTY).await;
}

#[tokio::test]
async fn a_name_that_means_more_here_than_in_etcd_is_refused() {
    let node = started("node1", &[]).await;
    let ctl = Etcdctl { endpoint: node.etcd_addr().expect("it serves etcd's API") };
    ctl.says("user add ada:pw", "User ada created\n").await;
    for (line, why) in [
        ("role add admin", "the role admin allows everything here"),
        ("user grant-role ada admin", "the role admin allows everything here"),
        ("user add anonymous:pw", "anonymous is whoever does not sign in"),
        ("user add eve:", "the password is empty"),
        ("user add a/b:pw", "a name is 1 to 64 of A-Z a-z 0-9 . _ -"),
    ] {
        let refused = ctl.run(line).await;
        let said = crate::etcdctl::text(&refused.stderr);
        assert!(said.contains(why) && !refused.status.success(), "{line}: {said}");
    }
    ctl.says("user list", "ada\n").await;
}
