//! The routes for authentication and access control.

use std::future::ready;

use super::{BODY_ERRORS, COMMON_ERRORS, JSON, OK, content, document, get_operation, json_body};
use crate::http::access_control::RequiredPermission;
use crate::http::admin::{permissions, users};
use crate::http::contract::parameters as p;
use crate::http::contract::{Body, Endpoint, Operation, Path, Resource, Verb};
use crate::http::error::Code;

/// The error of a request whose required permission depends on its body.
const FORBIDDEN: &[Code] = &[Code::Forbidden];

/// The errors of a change of users, roles, tokens or quotas: those of a write that fails or has an unknown outcome.
pub(super) const CHANGE_ERRORS: &[Code] = &[
    Code::NotLeader,
    Code::Refused,
    Code::Overloaded,
    Code::NoLeader,
    Code::NotReady,
    Code::Timeout,
    Code::StorageFull,
    Code::StorageFailed,
    Code::Internal,
];

pub(crate) static RESOURCES: &[Resource] = &[
    Resource {
        path: Path::Exact("/login"),
        label: "login",
        operations: &[Operation {
            verb: Verb::Post,
            tag: "access",
            body: Some(Body {
                description: "Optional: the user, the TTL and the label of the token. Parsed as JSON regardless of the media type.",
                is_required: false,
                content: &[(JSON, "Login")],
            }),
            ..get_operation(
                Endpoint::Login,
                "login",
                "Exchange a password or client certificate for a token",
                &[document(
                    "The token. It cannot be retrieved again.",
                    &[content(JSON, "LoggedIn")],
                )],
                &[COMMON_ERRORS, BODY_ERRORS, FORBIDDEN, CHANGE_ERRORS],
            )
        }],
    },
    Resource {
        path: Path::Exact("/whoami"),
        label: "whoami",
        operations: &[Operation {
            tag: "access",
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Login, |_, _, state| {
                    Box::pin(ready(Ok(users::who_am_i(state))))
                }),
                "whoAmI",
                "Get the authenticated user and their roles",
                &[document(
                    "The caller. `user` is null if authentication is disabled.",
                    &[content(JSON, "WhoAmI")],
                )],
                &[COMMON_ERRORS],
            )
        }],
    },
    Resource {
        path: Path::Exact("/permissions"),
        label: "permissions",
        operations: &[Operation {
            tag: "access",
            parameters: &[p::PERMISSIONS],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Login, |params, _, state| {
                    Box::pin(ready(permissions::get(&params, state)))
                }),
                "permissions",
                "Get the effective permissions of the caller or of another user",
                &[document("The union of the user's roles.", &[content(JSON, "Permissions")])],
                &[COMMON_ERRORS, &[Code::Forbidden]],
            )
        }],
    },
    Resource {
        path: Path::Exact("/access"),
        label: "access",
        operations: &[
            Operation {
                tag: "access",
                ..get_operation(
                    Endpoint::Plain(RequiredPermission::Admin, |_, _, state| {
                        Box::pin(ready(users::list(state)))
                    }),
                    "access",
                    "List users, roles and tokens",
                    &[document(
                        "The users, roles and tokens as applied on this node.",
                        &[content(JSON, "Access")],
                    )],
                    &[COMMON_ERRORS, &[Code::StorageFailed]],
                )
            },
            Operation {
                verb: Verb::Post,
                tag: "access",
                body: json_body(&[(JSON, "AccessChange")]),
                ..get_operation(
                    Endpoint::ChangeAccess,
                    "changeAccess",
                    "Change a user, a role or a token",
                    &[document("The change was applied.", &[OK])],
                    &[COMMON_ERRORS, BODY_ERRORS, FORBIDDEN, CHANGE_ERRORS],
                )
            },
        ],
    },
];
