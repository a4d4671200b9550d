//! The API contract as data: resources, their operations and their responses.
//!
//! The router looks up handlers here ([`find`]), handlers parse their parameters with the lists defined here, and
//! `GET /openapi.json` is generated from the same table ([`openapi`]). A route or parameter therefore cannot exist in
//! one and be missing from the other. Responses cannot be derived from handlers, so the contract tests validate every
//! response against the document, and provoke every response that it lists.
//!
//! To add a request, add an [`Operation`] to [`table`] with its handler, parameters ([`parameters`]), responses and
//! schemas ([`schemas`]). An operation that has a body, or is so frequent that its future should not be boxed, needs a
//! variant of [`Endpoint`] and an arm in `route::dispatch`, which the compiler enforces.
//!
//! | file | contents |
//! |---|---|
//! | `contract` | the types, and the lookup of a request's operation |
//! | `table` | the resources and their operations |
//! | `parameters` | query parameters and headers |
//! | `schemas` | the JSON schemas of bodies |
//! | `openapi` | the contract as OpenAPI 3.1 |

pub(crate) mod openapi;
pub(crate) mod parameters;
mod schemas;
mod table;

use actix_web::HttpRequest;
use actix_web::http::Method;
use futures_util::future::LocalBoxFuture;

use self::parameters::{Header, Parameter};
use super::State;
use super::access_control::RequiredPermission;
use super::error::{Code, HandlerResult};
use super::protocol::target::Params;

/// The handler that the router calls for an operation.
#[derive(Clone, Copy)]
pub(crate) enum Endpoint {
    /// An endpoint without a request body. Its entry in `table` gives the required permission and the handler.
    Plain(RequiredPermission, Handler),
    Read,
    Put,
    Modify,
    Delete,
    Txn,
    ListLeases,
    GrantLease,
    GetLease,
    RevokeLease,
    KeepAlive,
    Watch,
    Join,
    Remove,
    Transfer,
    SetLogLevel,
    Login,
    ChangeAccess,
}

/// A function that handles a request, given its query parsed with the operation's parameter lists.
pub(crate) type Handler =
    for<'a> fn(Params, &'a HttpRequest, &'a State) -> LocalBoxFuture<'a, HandlerResult>;

impl Endpoint {
    /// Returns the required permission. The match has no `_` arm, so that a new endpoint must declare one.
    pub(crate) fn required_permission(self) -> RequiredPermission {
        match self {
            Endpoint::Plain(required, _) => required,
            Endpoint::Login
            | Endpoint::ChangeAccess
            | Endpoint::ListLeases
            | Endpoint::GetLease => RequiredPermission::Login,
            Endpoint::Read
            | Endpoint::Put
            | Endpoint::Modify
            | Endpoint::Delete
            | Endpoint::Txn
            | Endpoint::GrantLease
            | Endpoint::RevokeLease
            | Endpoint::KeepAlive
            | Endpoint::Watch => RequiredPermission::Keys,
            Endpoint::Join => RequiredPermission::Join,
            Endpoint::Remove | Endpoint::Transfer | Endpoint::SetLogLevel => {
                RequiredPermission::Operate
            }
        }
    }
}

/// The path pattern of a resource, matched against the raw path of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    Exact(&'static str),
    /// Everything between `prefix` and `suffix` is the parameter, including slashes.
    Parameterized {
        prefix: &'static str,
        parameter: &'static Parameter,
        suffix: &'static str,
    },
}

impl Path {
    /// Returns `Some` if `path` matches, containing the value of the path parameter if there is one.
    fn matches(self, path: &str) -> Option<Option<&str>> {
        match self {
            Path::Exact(exact) => (path == exact).then_some(None),
            Path::Parameterized { prefix, suffix, .. } => {
                path.strip_prefix(prefix)?.strip_suffix(suffix).map(Some)
            }
        }
    }

    /// Returns the name under which the access log records what a request addresses: the name of the path parameter, or
    /// `key` if the path has none.
    pub(crate) fn key_field(self) -> &'static str {
        match self {
            Path::Exact(_) => "key",
            Path::Parameterized { parameter, .. } => parameter.name,
        }
    }

    /// Returns the OpenAPI path template.
    fn template(self) -> String {
        match self {
            Path::Exact(exact) => exact.to_owned(),
            Path::Parameterized { prefix, parameter, suffix } => {
                format!("{prefix}{{{}}}{suffix}", parameter.name)
            }
        }
    }
}

/// A resource and its operations.
pub(crate) struct Resource {
    pub path: Path,
    /// The route label in metrics.
    pub label: &'static str,
    pub operations: &'static [Operation],
}

/// The HTTP methods of the contract. HEAD is supported wherever GET is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Verb {
    Get,
    Put,
    Post,
    Delete,
}

impl Verb {
    fn from_method(method: &Method) -> Option<Verb> {
        Some(match *method {
            // HEAD is handled as GET, and the protocol layer omits the body.
            Method::GET | Method::HEAD => Verb::Get,
            Method::PUT => Verb::Put,
            Method::POST => Verb::Post,
            Method::DELETE => Verb::Delete,
            _ => return None,
        })
    }
}

/// One HTTP method on a resource: its handler, its inputs and its possible responses.
pub(crate) struct Operation {
    pub endpoint: Endpoint,
    pub verb: Verb,
    /// The OpenAPI `operationId`, used by generated clients.
    pub id: &'static str,
    pub tag: &'static str,
    pub summary: &'static str,
    /// The query parameters, grouped into the lists with which handlers parse them.
    pub parameters: &'static [&'static [Parameter]],
    /// The request headers that the operation interprets.
    pub headers: &'static [Header],
    pub body: Option<Body>,
    pub responses: &'static [Success],
    /// The error codes that the operation may produce, in groups. [`Operation::codes`] adds those of authentication.
    pub problems: &'static [&'static [Code]],
}

impl Operation {
    /// Returns all error codes that the operation may produce.
    pub(crate) fn codes(&self) -> Vec<Code> {
        let auth_codes: &[Code] = match self.endpoint.required_permission() {
            RequiredPermission::Nothing => &[],
            RequiredPermission::Login => &[Code::Unauthorized, Code::LocalOnly],
            RequiredPermission::Keys
            | RequiredPermission::Monitor
            | RequiredPermission::Join
            | RequiredPermission::Operate
            | RequiredPermission::Backup
            | RequiredPermission::Admin => &[Code::Unauthorized, Code::Forbidden, Code::LocalOnly],
        };
        [auth_codes, &self.problems.concat()].concat()
    }
}

/// The body of a request.
pub(crate) struct Body {
    pub description: &'static str,
    pub is_required: bool,
    /// Media types, each with the name of its schema.
    pub content: &'static [(&'static str, &'static str)],
}

/// A response other than a problem document.
pub(crate) struct Success {
    pub status: u16,
    pub description: &'static str,
    pub headers: &'static [Header],
    pub content: &'static [Content],
}

/// One representation of a response body.
pub(crate) struct Content {
    pub media_type: &'static str,
    pub schema: &'static str,
    /// For a stream, the schema of one line or of one event's data.
    pub item: Option<&'static str>,
}

/// Returns the resource at a raw path, and the value of its path parameter.
pub(crate) fn find(path: &str) -> Option<(&'static Resource, Option<&str>)> {
    table::resources()
        .find_map(|resource| resource.path.matches(path).map(|path_param| (resource, path_param)))
}

#[cfg(test)]
pub(crate) fn operations() -> impl Iterator<Item = &'static Operation> {
    table::resources().flat_map(|resource| resource.operations)
}

impl Resource {
    pub(crate) fn operation(&self, method: &Method) -> Option<&'static Operation> {
        let verb = Verb::from_method(method)?;
        self.operations.iter().find(|operation| operation.verb == verb)
    }

    /// Returns the value of the `Allow` header.
    pub(crate) fn allowed_methods(&self) -> String {
        let names = self.operations.iter().map(|operation| match operation.verb {
            Verb::Get => "GET, HEAD",
            Verb::Put => "PUT",
            Verb::Post => "POST",
            Verb::Delete => "DELETE",
        });
        names.collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn raw_path_after_kv_is_the_key() {
        let found = |path| find(path).map(|(resource, path_param)| (resource.label, path_param));
        assert_eq!(found("/kv"), Some(("kv", None)));
        assert_eq!(found("/kv/"), Some(("kv", Some(""))));
        assert_eq!(found("/kv/../status"), Some(("kv", Some("../status"))));
        assert_eq!(found("/kv//a%2f%0A"), Some(("kv", Some("/a%2f%0A"))));
        assert_eq!(found("/kv/leases/1"), Some(("kv", Some("leases/1"))));
        assert_eq!(found("/leases"), Some(("leases", None)));
        assert_eq!(found("/leases/1"), Some(("leases", Some("1"))));
        assert_eq!(found("/leases/1/keepalive"), Some(("lease_keepalive", Some("1"))));
        assert_eq!(found("/status"), Some(("status", None)));
        for unknown in ["/kvx", "/leasesx", "/status/", "/%73tatus", "", "*"] {
            assert_eq!(found(unknown), None, "{unknown}");
        }
    }

    #[test]
    fn operations_and_error_codes_are_unique() {
        let mut ids = BTreeSet::new();
        for resource in table::resources() {
            let mut verbs = Vec::new();
            for operation in resource.operations {
                assert!(ids.insert(operation.id), "duplicate operation ID {}", operation.id);
                assert!(!verbs.contains(&operation.verb), "{}", operation.id);
                verbs.push(operation.verb);
                let codes = operation.codes();
                let distinct: BTreeSet<&str> = codes.iter().map(|code| code.name()).collect();
                assert_eq!(distinct.len(), codes.len(), "{}: duplicate error code", operation.id);
            }
        }
    }
}
