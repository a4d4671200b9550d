//! The routes for granting, renewing, revoking and listing leases.

use super::{BODY_ERRORS, COMMON_ERRORS, JSON, READ_ERRORS, WRITE_ERRORS, content};
use crate::http::contract::parameters::{
    self as p, DELETED, Header, IDEMPOTENCY_KEY, Parameter, STALE_MS, STORE_REVISION,
};
use crate::http::contract::{Body, Endpoint, Operation, Path, Resource, Success, Verb};
use crate::http::error::Code;

const LEASE_NOT_FOUND: &[Code] = &[Code::LeaseNotFound];

const READ_HEADERS: &[Header] = &[STORE_REVISION, STALE_MS];

const GRANTED: &[Success] = &[Success {
    status: 200,
    description: "The lease, which is now valid for its full TTL.",
    headers: &[],
    content: &[content(JSON, "Granted")],
}];

/// Describes an operation on leases.
const fn operation(
    endpoint: Endpoint,
    verb: Verb,
    id: &'static str,
    summary: &'static str,
) -> Operation {
    Operation {
        endpoint,
        verb,
        id,
        tag: "leases",
        summary,
        parameters: &[p::CHANGE_LEASE],
        headers: &[IDEMPOTENCY_KEY],
        body: None,
        responses: GRANTED,
        problems: &[COMMON_ERRORS, LEASE_NOT_FOUND, WRITE_ERRORS],
    }
}

const READ: &[&[Parameter]] = &[p::READ_LEASES];

pub(crate) static RESOURCES: &[Resource] = &[
    Resource {
        path: Path::Exact("/leases"),
        label: "leases",
        operations: &[
            Operation {
                parameters: READ,
                headers: &[],
                responses: &[Success {
                    status: 200,
                    description: "A page of leases, ordered by ID.",
                    headers: READ_HEADERS,
                    content: &[content(JSON, "Leases")],
                }],
                problems: &[COMMON_ERRORS, READ_ERRORS],
                ..operation(Endpoint::ListLeases, Verb::Get, "leases", "List the leases")
            },
            Operation {
                parameters: &[p::GRANT],
                body: Some(Body {
                    description: "The TTL, if it is not in the query. Parsed as JSON regardless of the media type.",
                    is_required: false,
                    content: &[(JSON, "Grant")],
                }),
                problems: &[COMMON_ERRORS, BODY_ERRORS, &[Code::LeaseLimit], WRITE_ERRORS],
                ..operation(Endpoint::GrantLease, Verb::Post, "grantLease", "Grant a lease")
            },
        ],
    },
    Resource {
        path: Path::Parameterized {
            prefix: "/leases/",
            parameter: &p::LEASE_IN_PATH,
            suffix: "/keepalive",
        },
        label: "lease_keepalive",
        operations: &[operation(
            Endpoint::KeepAlive,
            Verb::Post,
            "keepLeaseAlive",
            "Renew a lease for its full TTL",
        )],
    },
    Resource {
        path: Path::Parameterized { prefix: "/leases/", parameter: &p::LEASE_IN_PATH, suffix: "" },
        label: "leases",
        operations: &[
            Operation {
                parameters: READ,
                headers: &[],
                responses: &[Success {
                    status: 200,
                    description: "The lease, and a page of its keys.",
                    headers: READ_HEADERS,
                    content: &[content(JSON, "LeaseKeys")],
                }],
                problems: &[COMMON_ERRORS, LEASE_NOT_FOUND, READ_ERRORS],
                ..operation(Endpoint::GetLease, Verb::Get, "lease", "Read a lease and its keys")
            },
            Operation {
                responses: &[Success {
                    status: 200,
                    description: "The lease was revoked and its keys were deleted.",
                    headers: &[DELETED, STORE_REVISION],
                    content: &[content(JSON, "Deleted")],
                }],
                ..operation(
                    Endpoint::RevokeLease,
                    Verb::Delete,
                    "revokeLease",
                    "Revoke a lease and delete its keys",
                )
            },
        ],
    },
];
