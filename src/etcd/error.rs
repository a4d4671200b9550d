//! The errors of the etcd API. Clients compare code and text byte for byte, so etcd's texts are reproduced without
//! additions.

use std::error::Error;
use std::sync::Arc;

use tonic::{Code, Status};

use crate::frontend::refusal::Refusal;
use crate::metrics::{Limit, Metrics};
use crate::types::{AccessRefusal, Outcome, PartRefusal};
use conure_node::actors::messages::{NotKept, RequestError};

/// The errors for which etcd defines a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EtcdError {
    EmptyKey,
    KeyNotFound,
    ValueProvided,
    LeaseProvided,
    TooManyOps,
    DuplicateKey,
    InvalidSortOption,
    TooLarge,
    UserEmpty,
    AuthFailed,
    /// Authentication is off.
    AuthNotEnabled,
    InvalidAuthToken,
    PermissionDenied,
    UserExists,
    UserNotFound,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGiven,
    PermissionNotGranted,
    NoRootUser,
    NoRootRole,
    /// The change would leave no user who can manage users.
    InvalidAuthManagement,
    Compacted,
    FutureRevision,
    LeaseNotFound,
    LeaseExists,
    LeaseTtlTooLarge,
    NoSpace,
    TooManyRequests,
    NoLeader,
    TimedOut,
    /// A write whose outcome is unknown. If the leader has not changed, the call reports `TimedOut` instead.
    LeaderFailed,
    Corrupt,
    Stopped,
    BadMemberUrls,
    MemberNotFound,
    PeerUrlExists,
    TooFewMembers,
    /// The member to promote is already a voter.
    NotLearner,
    LearnerNotReady,
    NotLeader,
    BadTransferee,
    Canceled,
}

/// The typed cause of a status. It is attached as the status's source, and is not sent.
#[derive(Debug, Clone, Copy, Default, thiserror::Error)]
#[error("{self:?}")]
struct Cause {
    error: Option<EtcdError>,
    limit: Option<Limit>,
}

impl Cause {
    fn of(status: &Status) -> Cause {
        status.source().and_then(|source| source.downcast_ref().copied()).unwrap_or_default()
    }

    fn attach_to(self, mut status: Status) -> Status {
        status.set_source(Arc::new(self));
        status
    }
}

impl EtcdError {
    /// Returns the error from which this node built `status`.
    pub(crate) fn of(status: &Status) -> Option<EtcdError> {
        Cause::of(status).error
    }

    fn code_and_text(self) -> (Code, &'static str) {
        match self {
            EtcdError::EmptyKey => (Code::InvalidArgument, "key is not provided"),
            EtcdError::KeyNotFound => (Code::InvalidArgument, "key not found"),
            EtcdError::ValueProvided => (Code::InvalidArgument, "value is provided"),
            EtcdError::LeaseProvided => (Code::InvalidArgument, "lease is provided"),
            EtcdError::TooManyOps => (Code::InvalidArgument, "too many operations in txn request"),
            EtcdError::DuplicateKey => {
                (Code::InvalidArgument, "duplicate key given in txn request")
            }
            EtcdError::InvalidSortOption => (Code::InvalidArgument, "invalid sort option"),
            EtcdError::TooLarge => (Code::InvalidArgument, "request is too large"),
            EtcdError::UserEmpty => (Code::InvalidArgument, "user name is empty"),
            EtcdError::AuthFailed => {
                (Code::InvalidArgument, "authentication failed, invalid user ID or password")
            }
            EtcdError::AuthNotEnabled => {
                (Code::FailedPrecondition, "authentication is not enabled")
            }
            EtcdError::InvalidAuthToken => (Code::Unauthenticated, "invalid auth token"),
            EtcdError::PermissionDenied => (Code::PermissionDenied, "permission denied"),
            EtcdError::UserExists => (Code::FailedPrecondition, "user name already exists"),
            EtcdError::UserNotFound => (Code::FailedPrecondition, "user name not found"),
            EtcdError::RoleEmpty => (Code::InvalidArgument, "role name is empty"),
            EtcdError::RoleExists => (Code::FailedPrecondition, "role name already exists"),
            EtcdError::RoleNotFound => (Code::FailedPrecondition, "role name not found"),
            EtcdError::RoleNotGranted => {
                (Code::FailedPrecondition, "role is not granted to the user")
            }
            EtcdError::PermissionNotGiven => (Code::InvalidArgument, "permission not given"),
            EtcdError::PermissionNotGranted => {
                (Code::FailedPrecondition, "permission is not granted to the role")
            }
            EtcdError::NoRootUser => (Code::FailedPrecondition, "root user does not exist"),
            EtcdError::NoRootRole => {
                (Code::FailedPrecondition, "root user does not have root role")
            }
            EtcdError::InvalidAuthManagement => (Code::InvalidArgument, "invalid auth management"),
            EtcdError::Compacted => {
                (Code::OutOfRange, "mvcc: required revision has been compacted")
            }
            EtcdError::FutureRevision => {
                (Code::OutOfRange, "mvcc: required revision is a future revision")
            }
            EtcdError::LeaseNotFound => (Code::NotFound, "requested lease not found"),
            EtcdError::LeaseExists => (Code::FailedPrecondition, "lease already exists"),
            EtcdError::LeaseTtlTooLarge => (Code::OutOfRange, "too large lease TTL"),
            EtcdError::NoSpace => (Code::ResourceExhausted, "mvcc: database space exceeded"),
            EtcdError::TooManyRequests => (Code::ResourceExhausted, "too many requests"),
            EtcdError::NoLeader => (Code::Unavailable, "no leader"),
            EtcdError::TimedOut => (Code::Unavailable, "request timed out"),
            EtcdError::LeaderFailed => {
                (Code::Unavailable, "request timed out, possibly due to previous leader failure")
            }
            EtcdError::Corrupt => (Code::DataLoss, "corrupt cluster"),
            EtcdError::Stopped => (Code::Unavailable, "server stopped"),
            EtcdError::BadMemberUrls => (Code::InvalidArgument, "given member URLs are invalid"),
            EtcdError::MemberNotFound => (Code::NotFound, "member not found"),
            EtcdError::PeerUrlExists => (Code::FailedPrecondition, "Peer URLs already exists"),
            EtcdError::TooFewMembers => (
                Code::FailedPrecondition,
                "re-configuration failed due to not enough started members",
            ),
            EtcdError::LearnerNotReady => (
                Code::FailedPrecondition,
                "can only promote a learner member which is in sync with leader",
            ),
            EtcdError::NotLearner => {
                (Code::FailedPrecondition, "can only promote a learner member")
            }
            EtcdError::NotLeader => (Code::FailedPrecondition, "not leader"),
            EtcdError::BadTransferee => (Code::FailedPrecondition, "bad leader transferee"),
            EtcdError::Canceled => (Code::Cancelled, "watch canceled"),
        }
    }
}

/// Builds a status with etcd's prefix and a free-form text.
fn prefixed_status(code: Code, message: impl std::fmt::Display) -> Status {
    Status::new(code, format!("etcdserver: {message}"))
}

/// Reports an invalid argument for which etcd has no error.
pub(crate) fn invalid(message: impl std::fmt::Display) -> Status {
    prefixed_status(Code::InvalidArgument, message)
}

/// Reports a failed precondition for which etcd has no error.
pub(crate) fn failed_precondition(message: impl std::fmt::Display) -> Status {
    prefixed_status(Code::FailedPrecondition, message)
}

/// Reports a response that exceeds `max_bytes`. Repeating the request cannot help.
pub(crate) fn response_too_large(max_bytes: usize) -> Status {
    let status = prefixed_status(
        Code::ResourceExhausted,
        format_args!(
            "the response is too large: this node sends at most {} MiB for such a request; \
             request fewer keys at a time",
            max_bytes >> 20
        ),
    );
    caused_by(Limit::ResponseSize, status)
}

/// Reports a result that is too large to be sorted in this node's memory.
pub(crate) fn too_large_to_sort(max_bytes: u64) -> Status {
    let status = prefixed_status(
        Code::ResourceExhausted,
        format_args!(
            "the response is too large to sort: with its memory, this node sorts at most {} MiB; set a limit, read in \
             key order, or give the node more memory",
            max_bytes >> 20
        ),
    );
    caused_by(Limit::ResponseSize, status)
}

/// Reports that a response was abandoned because its client had stopped reading.
pub(crate) fn client_stalled() -> Status {
    let message =
        "timed out waiting for the client to read the response; retry with a smaller range";
    prefixed_status(Code::Aborted, message)
}

/// Reports a gRPC message that exceeds the limit.
pub(crate) fn message_too_large(text: String) -> Status {
    caused_by(Limit::RequestSize, Status::resource_exhausted(text))
}

/// Marks an error for [`report_limit`].
pub(crate) fn caused_by(limit: Limit, status: Status) -> Status {
    Cause { limit: Some(limit), ..Cause::of(&status) }.attach_to(status)
}

/// Reports the limit that caused the final error of a call, if one did.
pub(crate) fn report_limit(status: &Status, metrics: &Metrics) {
    if let Some(limit) = Cause::of(status).limit {
        metrics.limit_reached(limit);
    }
}

/// Converts an error that occurred while building the response to a write that was already applied. The returned status
/// never suggests that the write was refused.
pub(crate) fn from_error_after_write(error: &Status) -> Status {
    if error.code() != Code::ResourceExhausted {
        return EtcdError::LeaderFailed.into();
    }
    let message = error.message().trim_start_matches("etcdserver: ");
    prefixed_status(
        Code::Unknown,
        format_args!("the write was applied, but its result cannot be sent: {message}"),
    )
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Status {
        let (code, text) = error.code_and_text();
        let limit = match error {
            EtcdError::TooLarge => Some(Limit::RequestSize),
            EtcdError::TooManyOps => Some(Limit::TxnOps),
            _ => None,
        };
        Cause { error: Some(error), limit }.attach_to(prefixed_status(code, text))
    }
}

/// Converts an error of the node to its etcd equivalent.
pub(crate) fn from_node_error(error: RequestError) -> Status {
    match error {
        RequestError::NoLeader { .. }
        | RequestError::NotReady { .. }
        | RequestError::NotLeader { .. } => EtcdError::NoLeader.into(),
        RequestError::TimedOut { .. } => EtcdError::TimedOut.into(),
        RequestError::OutcomeUnknown { .. } => EtcdError::LeaderFailed.into(),
        RequestError::StorageFull { .. } => EtcdError::NoSpace.into(),
        RequestError::RevisionTrimmed { .. } => EtcdError::Compacted.into(),
        RequestError::Storage { .. } => EtcdError::Corrupt.into(),
        RequestError::Forbidden { .. } => EtcdError::PermissionDenied.into(),
        RequestError::TooStale { .. } | RequestError::SlowWatcher => {
            prefixed_status(Code::Unavailable, error)
        }
        RequestError::NodeConflict { .. }
        | RequestError::UnknownNode { .. }
        | RequestError::Refused { .. } => prefixed_status(Code::FailedPrecondition, error),
    }
}

pub(crate) fn from_refusal(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Unauthorized(_) => EtcdError::InvalidAuthToken.into(),
        Refusal::Overloaded(_) => EtcdError::TooManyRequests.into(),
        Refusal::CrossOrigin(message)
        | Refusal::UnknownHost(message)
        | Refusal::LocalOnly(message) => prefixed_status(Code::PermissionDenied, message),
        Refusal::Internal(message) => prefixed_status(Code::Internal, message),
        Refusal::Node(error) => from_node_error(error),
    }
}

/// Converts a refusal that ends a stream. The code `Unavailable` makes clients open a new stream, here or at another
/// member.
pub(crate) fn from_stream_refusal(refusal: Refusal) -> Status {
    prefixed_status(
        Code::Unavailable,
        from_refusal(refusal).message().trim_start_matches("etcdserver: "),
    )
}

/// Returns whether a refusal says that the caller has no token, or one that is not valid.
pub(crate) fn asks_for_login(refusal: &Status) -> bool {
    [EtcdError::UserEmpty, EtcdError::InvalidAuthToken]
        .into_iter()
        .any(|error| Status::from(error).message() == refusal.message())
}

/// Converts an authentication failure. The error depends on whether `authorization` is absent, a password or a token.
/// Clients recognize the texts of these errors and authenticate again.
pub(crate) fn from_auth_failure(refusal: Refusal, authorization: Option<&[u8]>) -> Status {
    let is_password = |authorization: &[u8]| {
        authorization.len() > 6 && authorization[..6].eq_ignore_ascii_case(b"basic ")
    };
    match (refusal, authorization) {
        (Refusal::Unauthorized(_), None) => EtcdError::UserEmpty.into(),
        (Refusal::Unauthorized(_), Some(authorization)) if is_password(authorization) => {
            EtcdError::AuthFailed.into()
        }
        (refusal, _) => from_refusal(refusal),
    }
}

pub(crate) fn from_history_error(error: NotKept) -> Status {
    match error {
        NotKept::Trimmed { .. } => EtcdError::Compacted.into(),
        NotKept::Future { .. } => EtcdError::FutureRevision.into(),
    }
}

/// Converts the outcome of a write that was committed but rejected by the state machine.
pub(crate) fn from_rejected_write(outcome: Outcome) -> Status {
    match outcome {
        Outcome::NoLease(_) => EtcdError::LeaseNotFound.into(),
        Outcome::LeaseLimit(limit) => prefixed_status(Code::ResourceExhausted, limit),
        // Some clients retry `ResourceExhausted`, and others take it for the alarm NOSPACE.
        Outcome::QuotaExceeded(exceeded) => failed_precondition(exceeded),
        Outcome::AccessRefused(refusal) => from_access_refusal(refusal),
        Outcome::NotOwner(_) => EtcdError::PermissionDenied.into(),
        Outcome::PartRefused(PartRefusal::NoKey) => EtcdError::KeyNotFound.into(),
        Outcome::PartRefused(PartRefusal::Trimmed) => EtcdError::Compacted.into(),
        Outcome::PartRefused(PartRefusal::Future) => EtcdError::FutureRevision.into(),
        Outcome::PartRefused(PartRefusal::TooLarge) => EtcdError::TooLarge.into(),
        Outcome::AlreadyCompacted => EtcdError::Compacted.into(),
        Outcome::RevisionToCome => EtcdError::FutureRevision.into(),
        outcome => {
            prefixed_status(Code::Internal, format!("unexpected outcome of a write: {outcome:?}"))
        }
    }
}

/// Converts the refusal of a change of users or roles.
fn from_access_refusal(refusal: AccessRefusal) -> Status {
    match refusal {
        AccessRefusal::NoUser(_) => EtcdError::UserNotFound.into(),
        AccessRefusal::NoRole(_) => EtcdError::RoleNotFound.into(),
        AccessRefusal::UserExists(_) => EtcdError::UserExists.into(),
        AccessRefusal::RoleExists(_) => EtcdError::RoleExists.into(),
        AccessRefusal::RoleNotGranted(_) => EtcdError::RoleNotGranted.into(),
        AccessRefusal::KeysNotGranted(_) => EtcdError::PermissionNotGranted.into(),
        AccessRefusal::NoRootUser => EtcdError::NoRootUser.into(),
        AccessRefusal::NoRootRole => EtcdError::NoRootRole.into(),
        AccessRefusal::RootStays | AccessRefusal::NoAdminLeft => {
            EtcdError::InvalidAuthManagement.into()
        }
        AccessRefusal::Disabled => EtcdError::AuthNotEnabled.into(),
        AccessRefusal::NoToken
        | AccessRefusal::AdminStays
        | AccessRefusal::TooMany
        | AccessRefusal::TooManyRanges
        | AccessRefusal::TooLarge
        | AccessRefusal::NoRootPassword => failed_precondition(refusal),
    }
}

/// Maps a gRPC code to an HTTP status, as etcd's gateway does.
pub(crate) fn gateway_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::ResourceExhausted => 429,
        Code::Cancelled => 499,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    }
}

/// Maps a status to an HTTP status for metrics and logs. Unlike in the gateway, authentication failures become 401,
/// which operators search for.
pub(crate) fn http_status(status: &Status) -> u16 {
    match EtcdError::of(status) {
        Some(EtcdError::UserEmpty | EtcdError::AuthFailed) => 401,
        _ => gateway_status(status.code()),
    }
}
