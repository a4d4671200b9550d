//! The messages of the `Auth` service.

use bytes::Bytes;
use prost::Message;

use super::ResponseHeader;
use crate::etcd::encoding::json::messages;

messages! {
    #[derive(Clone, PartialEq, Message)]
    pub struct AuthenticateRequest {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(string, tag = "2")]
        pub password: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthenticateResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(string, tag = "2")]
        pub token: String,
    }

    /// The empty request of the calls that list users or roles, and that enable, disable or query authentication.
    #[derive(Clone, PartialEq, Message)]
    pub struct AuthRequest {}

    /// The response to any change.
    #[derive(Clone, PartialEq, Message)]
    pub struct AuthResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthStatusResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(bool, tag = "2")]
        pub enabled: bool,
        #[prost(uint64, tag = "3")]
        pub auth_revision: u64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct UserAddOptions {
        #[prost(bool, tag = "1")]
        pub no_password: bool,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthUserAddRequest {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(string, tag = "2")]
        pub password: String,
        #[prost(message, optional, tag = "3")]
        pub options: Option<UserAddOptions>,
    }

    /// A request with the name of a user, or of a role to add.
    #[derive(Clone, PartialEq, Message)]
    pub struct AuthNameRequest {
        #[prost(string, tag = "1")]
        pub name: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthUserGetResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(string, repeated, tag = "2")]
        pub roles: Vec<String>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthUserListResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(string, repeated, tag = "2")]
        pub users: Vec<String>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthUserChangePasswordRequest {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(string, tag = "2")]
        pub password: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthUserGrantRoleRequest {
        #[prost(string, tag = "1")]
        pub user: String,
        #[prost(string, tag = "2")]
        pub role: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthUserRevokeRoleRequest {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(string, tag = "2")]
        pub role: String,
    }

    /// A request with the name of a role.
    #[derive(Clone, PartialEq, Message)]
    pub struct AuthRoleRequest {
        #[prost(string, tag = "1")]
        pub role: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthRoleListResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(string, repeated, tag = "2")]
        pub roles: Vec<String>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct Permission {
        #[prost(int32, tag = "1")]
        pub perm_type: i32,
        #[prost(bytes = "bytes", tag = "2")]
        pub key: Bytes,
        #[prost(bytes = "bytes", tag = "3")]
        pub range_end: Bytes,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthRoleGetResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(message, repeated, tag = "2")]
        pub perm: Vec<Permission>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthRoleGrantPermissionRequest {
        #[prost(string, tag = "1")]
        pub name: String,
        #[prost(message, optional, tag = "2")]
        pub perm: Option<Permission>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AuthRoleRevokePermissionRequest {
        #[prost(string, tag = "1")]
        pub role: String,
        #[prost(bytes = "bytes", tag = "2")]
        pub key: Bytes,
        #[prost(bytes = "bytes", tag = "3")]
        pub range_end: Bytes,
    }
}
