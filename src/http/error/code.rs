//! The error codes, with their statuses and headers.

use actix_web::http::StatusCode;

use crate::http::contract::parameters::{ETAG, Header, OPTIONAL_STORE_REVISION, TTL};

/// Declares the codes, each with its HTTP status, its wire name and its title.
macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident($status:literal, $name:literal, $title:literal),)*) => {
        /// A stable, machine-readable error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Code {
            $($(#[$doc])* $code,)*
        }

        impl Code {
            /// Returns the code's HTTP status, wire name and title.
            pub(super) fn definition(self) -> (u16, &'static str, &'static str) {
                match self { $(Code::$code => ($status, $name, $title),)* }
            }
        }
    };
}

codes! {
    MissingKey(400, "missing_key", "Missing key"),
    KeyTooLong(400, "key_too_long", "Key too long"),
    BadParameter(400, "bad_parameter", "Invalid parameter or header"),
    BadBody(400, "bad_body", "Invalid request body"),
    TooManyOps(400, "too_many_ops", "Too many operations in transaction"),
    RevisionInFuture(400, "revision_in_future", "Revision is in the future"),
    Unauthorized(401, "unauthorized", "Authentication failed"),
    Forbidden(403, "forbidden", "Permission denied"),
    ReadOnly(403, "read_only", "Node is read-only"),
    CrossOrigin(403, "cross_origin", "Cross-origin request not allowed"),
    /// The client is on another machine, and the store has no credentials or the port no TLS.
    LocalOnly(403, "local_only", "Port serves only its own machine"),
    UnknownHost(421, "unknown_host", "Unknown host name"),
    KeyNotFound(404, "key_not_found", "Key not found"),
    UnknownNode(404, "unknown_node", "Cluster member not found"),
    /// A relayed request got no answer. The status is not 502, which load balancers and alerts would count against the
    /// healthy node that relayed it.
    NodeUnreachable(424, "node_unreachable", "Cluster member unreachable"),
    NotFound(404, "not_found", "Resource not found"),
    MethodNotAllowed(405, "method_not_allowed", "Method not allowed"),
    RequestTimeout(408, "request_timeout", "Timed out reading the request"),
    ValueTooLarge(413, "value_too_large", "Value too large"),
    HeadTooLarge(431, "head_too_large", "Request headers too large"),
    NodeConflict(409, "node_conflict", "Conflict with another node"),
    Refused(409, "refused", "Request refused by the cluster"),
    /// A later write of the same client has been applied, so this write's outcome is no longer stored.
    Superseded(409, "superseded", "Write superseded by a later one"),
    /// The `Idempotency-Key` was already used for a different write.
    KeyReused(409, "key_reused", "Idempotency key reused for another write"),
    RevisionTrimmed(410, "revision_trimmed", "Revision no longer in history"),
    SlowWatcher(429, "slow_watcher", "Watcher too slow"),
    LeaseNotFound(404, "lease_not_found", "Lease not found"),
    LeaseLimit(409, "lease_limit", "Lease limit reached"),
    QuotaExceeded(409, "quota_exceeded", "Quota of a prefix exceeded"),
    ConditionFailed(412, "condition_failed", "Precondition failed"),
    OutOfBounds(412, "out_of_bounds", "Sum out of bounds"),
    NotAnInteger(409, "not_an_integer", "Value is not an integer"),
    Overflow(409, "overflow", "Integer overflow"),
    KeyHasLease(409, "key_has_lease", "Key is attached to a lease"),
    Overloaded(429, "overloaded", "Node overloaded"),
    NotLeader(307, "not_leader", "Node is not the leader"),
    NoLeader(503, "no_leader", "No leader available"),
    NotReady(503, "not_ready", "Node not ready"),
    TooStale(503, "too_stale", "Local state too stale"),
    Timeout(504, "timeout", "Request timed out"),
    StorageFull(507, "storage_full", "Disk full"),
    StorageFailed(500, "storage_failed", "Storage failure"),
    Internal(500, "internal", "Internal error"),
}

impl Code {
    pub(crate) fn status_number(self) -> u16 {
        self.definition().0
    }

    pub(crate) fn name(self) -> &'static str {
        self.definition().1
    }

    pub(crate) fn title(self) -> &'static str {
        self.definition().2
    }

    /// Returns the headers that are specific to this code. They exclude the headers of every response, and those that
    /// follow from the HTTP status, such as `Retry-After`.
    pub(crate) fn headers(self) -> &'static [Header] {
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
