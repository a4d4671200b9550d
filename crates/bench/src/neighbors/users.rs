//! The two users, each with the keys that begin with its name, and an admin.

use base64::Engine;
use conuredb::api::item::BASE64;
use conuredb::etcd::proto::{
    AuthNameRequest, AuthRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse, Permission,
};
use serde_json::{Value, json};

use crate::cluster::error::ClientError;
use crate::cluster::grpc::{Connection, SCHEME};
use crate::cluster::http::HttpClient;

pub const QUIET: &str = "quiet";
pub const NOISY: &str = "noisy";
const ADMIN: &str = "root";
const PASSWORD: &str = "correct horse";

/// etcd's permission type `READWRITE`.
const READ_AND_WRITE: i32 = 2;

/// Creates the users at the leader's `address`, and enables authentication.
pub async fn create(address: &str) -> Result<(), ClientError> {
    match address.starts_with(SCHEME) {
        true => create_via_grpc(Connection::open(address).await?).await,
        false => create_via_http(address).await,
    }
}

async fn create_via_grpc(connection: Connection) -> Result<(), ClientError> {
    for name in [ADMIN, QUIET, NOISY] {
        let user =
            AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), options: None };
        connection.call::<()>("/etcdserverpb.Auth/UserAdd", &user).await?;
        if name != ADMIN {
            let role = AuthNameRequest { name: name.into() };
            connection.call::<()>("/etcdserverpb.Auth/RoleAdd", &role).await?;
            let (key, range_end) = (name.into(), format!("{name}~").into());
            let perm = Some(Permission { perm_type: READ_AND_WRITE, key, range_end });
            let grant = AuthRoleGrantPermissionRequest { name: name.into(), perm };
            connection.call::<()>("/etcdserverpb.Auth/RoleGrantPermission", &grant).await?;
        }
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        connection.call::<()>("/etcdserverpb.Auth/UserGrantRole", &grant).await?;
    }
    connection.call("/etcdserverpb.Auth/AuthEnable", &AuthRequest {}).await
}

async fn create_via_http(address: &str) -> Result<(), ClientError> {
    let user =
        |name, role| json!({ "set_user": { "name": name, "roles": [role], "password": PASSWORD } });
    let mut client = HttpClient::connect(address).await?;
    client.send("POST", "/access", user(ADMIN, "admin").to_string().as_bytes()).await?;
    let mut client = admin_client(address).await?;
    for name in [QUIET, NOISY] {
        let role = json!({ "set_role": { "name": name, "read": [name], "write": [name] } });
        for change in [role, user(name, name)] {
            client.send("POST", "/access", change.to_string().as_bytes()).await?;
        }
    }
    Ok(())
}

/// Returns `address` with a token of the user `name`.
pub async fn log_in(address: &str, name: &str) -> Result<String, ClientError> {
    if let Some(host) = address.strip_prefix(SCHEME) {
        let request = AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
        let connection = Connection::open(address).await?;
        let response: AuthenticateResponse =
            connection.call("/etcdserverpb.Auth/Authenticate", &request).await?;
        return Ok(format!("{SCHEME}{}@{host}", response.token));
    }
    let login = json!({ "user": name }).to_string();
    let response = admin_client(address).await?.send("POST", "/login", login.as_bytes()).await?;
    let response: Value = serde_json::from_slice(&response).unwrap_or_default();
    Ok(format!("{}@{address}", response["token"].as_str().unwrap_or_default()))
}

/// Connects to a port of either API, with the admin's password.
pub async fn admin_client(address: &str) -> Result<HttpClient, ClientError> {
    let mut client = HttpClient::connect(address.trim_start_matches(SCHEME)).await?;
    client.authorize(&format!("Basic {}", BASE64.encode(format!("{ADMIN}:{PASSWORD}"))));
    Ok(client)
}
