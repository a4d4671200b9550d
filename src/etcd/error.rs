//! What clients of etcd are told when something goes wrong. They compare the code and the text byte for byte, so no text here
//! says more than etcd's does.

use tonic::{Code, Status};

use crate::actors::messages::{NotKept, RequestError};
use crate::frontend::refusal::Refusal;
use crate::types::{AccessRefusal, Outcome, PartRefusal};

/// The errors that have a text of etcd's.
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
    /// Nobody has to sign in.
    NoUsers,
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
    /// Of what would leave nobody who can manage users.
    InvalidAuthManagement,
    Compacted,
    Future,
    LeaseNotFound,
    LeaseExists,
    LeaseTooLong,
    NoSpace,
    TooManyRequests,
    NoLeader,
    TimedOut,
    /// Also of a write whose outcome is not known.
    LeaderFailed,
    Corrupt,
    Stopped,
    BadMemberUrls,
    MemberNotFound,
    PeerUrlExists,
    TooFewMembers,
    /// Of a member that votes already.
    NoLearner,
    LearnerBehind,
    NotLeader,
    BadTransferee,
    Canceled,
}

impl EtcdError {
    fn row(self) -> (Code, &'static str) {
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
            EtcdError::NoUsers => (Code::FailedPrecondition, "authentication is not enabled"),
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
            EtcdError::Future => (Code::OutOfRange, "mvcc: required revision is a future revision"),
            EtcdError::LeaseNotFound => (Code::NotFound, "requested lease not found"),
            EtcdError::LeaseExists => (Code::FailedPrecondition, "lease already exists"),
            EtcdError::LeaseTooLong => (Code::OutOfRange, "too large lease TTL"),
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
            EtcdError::NoLearner => (Code::FailedPrecondition, "can only promote a learner member"),
            EtcdError::LearnerBehind => (
                Code::FailedPrecondition,
                "can only promote a learner member which is in sync with leader",
            ),
            EtcdError::NotLeader => (Code::FailedPrecondition, "not leader"),
            EtcdError::BadTransferee => (Code::FailedPrecondition, "bad leader transferee"),
            EtcdError::Canceled => (Code::Cancelled, "watch canceled"),
        }
    }
}

/// A text of ConureDB's own, where etcd has none.
fn own(code: Code, why: impl std::fmt::Display) -> Status {
    Status::new(code, format!("etcdserver: {why}"))
}

/// What was asked for wrongly, in a way that etcd would take.
pub fn invalid(why: impl std::fmt::Display) -> Status {
    own(Code::InvalidArgument, why)
}

/// What cannot be done, for a reason that etcd does not have.
pub fn impossible(why: impl std::fmt::Display) -> Status {
    own(Code::FailedPrecondition, why)
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Status {
        let (code, text) = error.row();
        own(code, text)
    }
}

/// What an error of the node is to clients of etcd.
pub fn of_node(error: RequestError) -> Status {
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
        RequestError::TooStale { .. } | RequestError::SlowWatcher => own(Code::Unavailable, error),
        RequestError::NodeConflict { .. }
        | RequestError::UnknownNode { .. }
        | RequestError::Refused { .. } => own(Code::FailedPrecondition, error),
    }
}

pub fn of_refusal(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Unauthorized(_) => EtcdError::InvalidAuthToken.into(),
        Refusal::Overloaded(_) => EtcdError::TooManyRequests.into(),
        Refusal::CrossOrigin(why) | Refusal::UnknownHost(why) => own(Code::PermissionDenied, why),
        Refusal::Internal(why) => own(Code::Internal, why),
        Refusal::Node(error) => of_node(error),
    }
}

/// The same of a stream that cannot go on. By this code clients open another one, here or elsewhere.
pub fn of_overload(refusal: Refusal) -> Status {
    own(Code::Unavailable, of_refusal(refusal).message().trim_start_matches("etcdserver: "))
}

/// The same of somebody who has to sign in, by what was shown as `Authorization`. Clients sign in again by these texts.
pub fn of_gate(refusal: Refusal, shown: Option<&[u8]>) -> Status {
    let is_password = |shown: &[u8]| shown.len() > 6 && shown[..6].eq_ignore_ascii_case(b"basic ");
    match (refusal, shown) {
        (Refusal::Unauthorized(_), None) => EtcdError::UserEmpty.into(),
        (Refusal::Unauthorized(_), Some(shown)) if is_password(shown) => {
            EtcdError::AuthFailed.into()
        }
        (refusal, _) => of_refusal(refusal),
    }
}

pub fn of_past(error: NotKept) -> Status {
    match error {
        NotKept::Trimmed { .. } => EtcdError::Compacted.into(),
        NotKept::Future { .. } => EtcdError::Future.into(),
    }
}

/// Why a write that went through the log wrote nothing.
pub fn not_written(outcome: Outcome) -> Status {
    match outcome {
        Outcome::NoLease(_) => EtcdError::LeaseNotFound.into(),
        Outcome::LeaseLimit(limit) => own(Code::ResourceExhausted, limit),
        Outcome::AccessRefused(refusal) => of_access(refusal),
        Outcome::NotOwner(_) => EtcdError::PermissionDenied.into(),
        Outcome::PartRefused(PartRefusal::NoKey) => EtcdError::KeyNotFound.into(),
        Outcome::PartRefused(PartRefusal::Trimmed) => EtcdError::Compacted.into(),
        Outcome::PartRefused(PartRefusal::Future) => EtcdError::Future.into(),
        Outcome::PartRefused(PartRefusal::TooLarge) => EtcdError::TooLarge.into(),
        Outcome::AlreadyCompacted => EtcdError::Compacted.into(),
        Outcome::RevisionToCome => EtcdError::Future.into(),
        outcome => own(Code::Internal, format!("the write was answered with {outcome:?}")),
    }
}

/// Why who may do what was left as it is.
fn of_access(refusal: AccessRefusal) -> Status {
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
        AccessRefusal::Disabled => EtcdError::NoUsers.into(),
        AccessRefusal::NoToken
        | AccessRefusal::AdminStays
        | AccessRefusal::TooMany
        | AccessRefusal::TooManyRanges
        | AccessRefusal::TooLarge
        | AccessRefusal::NoRootPassword => impossible(refusal),
    }
}

/// The status of HTTP that stands for one of gRPC, as etcd's gateway has it.
pub fn gateway_status(code: Code) -> u16 {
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

/// The same for metrics and the log. But who has not signed in is told apart here, as whoever reads the log looks for that.
pub fn http_status(status: &Status) -> u16 {
    let is = |error: EtcdError| status.message() == Status::from(error).message();
    match status.code() {
        Code::InvalidArgument if is(EtcdError::UserEmpty) || is(EtcdError::AuthFailed) => 401,
        code => gateway_status(code),
    }
}
