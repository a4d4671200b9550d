//! The error codes, with their statuses and headers.

use actix_web::http::StatusCode;

use crate::http::contract::parameters::{ETAG, Header, OPTIONAL_STORE_REVISION, TTL};

/// A stable, machine-readable error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    MissingKey,
    KeyTooLong,
    BadParameter,
    BadBody,
    TooManyOps,
    RevisionInFuture,
    Unauthorized,
    Forbidden,
    ReadOnly,
    CrossOrigin,
    UnknownHost,
    KeyNotFound,
    UnknownNode,
    /// A relayed request got no answer. The status is not 502, which load balancers and alerts would count against the
    /// healthy node that relayed it.
    NodeUnreachable,
    NotFound,
    MethodNotAllowed,
    RequestTimeout,
    ValueTooLarge,
    HeadTooLarge,
    NodeConflict,
    Refused,
    /// A later write of the same client has been applied, so this write's outcome is no longer stored.
    Superseded,
    /// The `Idempotency-Key` was already used for a different write.
    KeyReused,
    RevisionTrimmed,
    SlowWatcher,
    LeaseNotFound,
    LeaseLimit,
    ConditionFailed,
    OutOfBounds,
    NotAnInteger,
    Overflow,
    KeyHasLease,
    Overloaded,
    NotLeader,
    NoLeader,
    NotReady,
    TooStale,
    Timeout,
    StorageFull,
    StorageFailed,
    Internal,
}

impl Code {
    /// Returns the code's HTTP status, wire name and title.
    pub(super) fn definition(self) -> (u16, &'static str, &'static str) {
        match self {
            Code::MissingKey => (400, "missing_key", "Missing key"),
            Code::KeyTooLong => (400, "key_too_long", "Key too long"),
            Code::BadParameter => (400, "bad_parameter", "Invalid parameter or header"),
            Code::BadBody => (400, "bad_body", "Invalid request body"),
            Code::TooManyOps => (400, "too_many_ops", "Too many operations in transaction"),
            Code::RevisionInFuture => (400, "revision_in_future", "Revision is in the future"),
            Code::Unauthorized => (401, "unauthorized", "Authentication failed"),
            Code::Forbidden => (403, "forbidden", "Permission denied"),
            Code::ReadOnly => (403, "read_only", "Node is read-only"),
            Code::CrossOrigin => (403, "cross_origin", "Cross-origin request not allowed"),
            Code::UnknownHost => (421, "unknown_host", "Unknown host name"),
            Code::KeyNotFound => (404, "key_not_found", "Key not found"),
            Code::UnknownNode => (404, "unknown_node", "Cluster member not found"),
            Code::NodeUnreachable => (424, "node_unreachable", "Cluster member unreachable"),
            Code::NotFound => (404, "not_found", "Resource not found"),
            Code::MethodNotAllowed => (405, "method_not_allowed", "Method not allowed"),
            Code::RequestTimeout => (408, "request_timeout", "Timed out reading the request"),
            Code::ValueTooLarge => (413, "value_too_large", "Value too large"),
            Code::HeadTooLarge => (431, "head_too_large", "Request headers too large"),
            Code::NodeConflict => (409, "node_conflict", "Conflict with another node"),
            Code::Refused => (409, "refused", "Request refused by the cluster"),
            Code::Superseded => (409, "superseded", "Write superseded by a later one"),
            Code::KeyReused => (409, "key_reused", "Idempotency key reused for another write"),
            Code::RevisionTrimmed => (410, "revision_trimmed", "Revision no longer in history"),
            Code::SlowWatcher => (429, "slow_watcher", "Watcher too slow"),
            Code::LeaseNotFound => (404, "lease_not_found", "Lease not found"),
            Code::LeaseLimit => (409, "lease_limit", "Lease limit reached"),
            Code::ConditionFailed => (412, "condition_failed", "Precondition failed"),
            Code::OutOfBounds => (412, "out_of_bounds", "Sum out of bounds"),
            Code::NotAnInteger => (409, "not_an_integer", "Value is not an integer"),
            Code::Overflow => (409, "overflow", "Integer overflow"),
            Code::KeyHasLease => (409, "key_has_lease", "Key is attached to a lease"),
            Code::Overloaded => (429, "overloaded", "Node overloaded"),
            Code::NotLeader => (307, "not_leader", "Node is not the leader"),
            Code::NoLeader => (503, "no_leader", "No leader available"),
            Code::NotReady => (503, "not_ready", "Node not ready"),
            Code::TooStale => (503, "too_stale", "Local state too stale"),
            Code::Timeout => (504, "timeout", "Request timed out"),
            Code::StorageFull => (507, "storage_full", "Disk full"),
            Code::StorageFailed => (500, "storage_failed", "Storage failure"),
            Code::Internal => (500, "internal", "Internal error"),
        }
    }

    pub fn status_number(self) -> u16 {
        self.definition().0
    }

    pub fn name(self) -> &'static str {
        self.definition().1
    }

    pub fn title(self) -> &'static str {
        self.definition().2
    }

    /// Returns the headers that are specific to this code. They exclude the headers of every response, and those that
    /// follow from the HTTP status, such as `Retry-After`.
    pub fn headers(self) -> &'static [Header] {
        match self {
            Code::KeyNotFound => &[OPTIONAL_STORE_REVISION],
            Code::ConditionFailed => &[ETAG, OPTIONAL_STORE_REVISION],
            Code::OutOfBounds => &[TTL],
            _ => &[],
        }
    }

    pub(super) fn status(self) -> StatusCode {
        StatusCode::from_u16(self.status_number()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub(super) fn is_retryable(self) -> bool {
        matches!(
            self,
            Code::RequestTimeout
                | Code::Overloaded
                | Code::SlowWatcher
                | Code::NodeUnreachable
                | Code::NotLeader
                | Code::NoLeader
                | Code::NotReady
                | Code::TooStale
                | Code::Timeout
                | Code::StorageFull
        )
    }
}
