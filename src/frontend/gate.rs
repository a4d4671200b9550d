//! Who asks, and what they may: decided here and nowhere else.
//!
//! 1. [`enter`] comes before every handler. It finds out who asks (`credentials`), and whether they may ask for this at all
//!    ([`Needs`], which the contract says of each endpoint).
//! 2. All that reads or writes keys goes through [`super::node`], which has operations judged by [`judged`], and lends states
//!    that show nobody what they may not read (`view`). So no handler can forget to ask.
//!
//! A write carries the epoch of the rules that it was judged by. The state machine applies it under those alone, and else it is
//! judged anew: after a right was taken away nothing happens that was judged before.

mod attempts;
mod credentials;
pub mod passwords;
mod signed;
pub mod tokens;
mod view;

use std::sync::Arc;

use super::refusal::Refusal;
use super::{Frontend, trace};
use crate::actors::messages::{ReadView, RequestError};
use crate::types::{
    ANONYMOUS, Access, AccessChange, Caller, Condition, Judged, KeyRange, NestedTxn, Operation,
    RequestId, Rights, TxnOp, TxnPart,
};

pub use self::credentials::Credentials;
pub use self::signed::{ClientCertificate, MayStill, Signed, backup_revocation, revocation};

/// What one has to have for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Anybody may ask, signed in or not.
    Nothing,
    Login,
    /// Rights to the keys that it is about, which are judged where they are known.
    Keys,
    Monitor,
    Operate,
    Backup,
    Admin,
}

/// Who asks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Who {
    /// Nobody has signed in.
    #[default]
    Anyone,
    User(String),
    /// A node that has proven the cluster secret.
    Node,
    /// Whoever holds the token of `admin_token_file`.
    Operator,
}

impl Who {
    /// What logs call it. No user has such a name as those that are none.
    pub fn name(&self) -> &str {
        match self {
            Who::Anyone => "-",
            Who::User(name) => name,
            Who::Node => "@node",
            Who::Operator => "@admin-token",
        }
    }
}

/// Whether everybody may do everything: no user guards the store, and this node has no admin token.
pub fn is_open(state: &Frontend) -> bool {
    state.options.admin_token.is_none() && state.security.access.borrow().is_open()
}

/// Finds out who asks, and refuses those who may not ask for this.
pub async fn enter<'a>(
    shown: impl FnOnce() -> Credentials<'a>,
    needs: Needs,
    state: &Frontend,
) -> Result<(), Refusal> {
    if needs == Needs::Nothing || is_open(state) {
        return Ok(());
    }
    let signed = Arc::new(Box::pin(credentials::who(shown(), state)).await?);
    trace::note_caller(signed.clone());
    let may = May { access: state.security.access(), signed };
    let (is_allowed, right) = match needs {
        Needs::Nothing | Needs::Login | Needs::Keys => (true, ""),
        Needs::Monitor => {
            (may.has(|rights| rights.may_monitor()) || may.signed.who == Who::Node, "monitor")
        }
        Needs::Operate => {
            (may.has(|rights| rights.may_operate()) || may.signed.who == Who::Node, "operate")
        }
        Needs::Backup => (may.has(|rights| rights.may_back_up()), "backup"),
        Needs::Admin => (may.has(|rights| rights.is_admin), "admin"),
    };
    match is_allowed {
        true => Ok(()),
        false => {
            let who = may.signed.who.name();
            let detail = format!("{who} has no role that allows this: it needs {right}");
            Err(RequestError::Forbidden { detail }.into())
        }
    }
}

/// What the caller of the present request may do, by the rules of now.
#[derive(Clone)]
pub struct May {
    access: Arc<Access>,
    signed: Arc<Signed>,
}

impl May {
    /// `None` where everybody may do everything.
    pub fn of(state: &Frontend) -> Option<May> {
        let may = || May { access: state.security.access(), signed: trace::caller() };
        (!is_open(state)).then(may)
    }

    fn has(&self, right: impl Fn(&Rights<'_>) -> bool) -> bool {
        match &self.signed.who {
            Who::Anyone | Who::Node => false,
            Who::Operator => true,
            Who::User(name) => self.access.rights_of(name).is_some_and(|rights| right(&rights)),
        }
    }

    /// Refuses what is not allowed; `what` goes on after "may not".
    fn allow(&self, is_allowed: bool, what: impl FnOnce() -> String) -> Result<(), RequestError> {
        let forbidden = || RequestError::Forbidden {
            detail: format!("{} may not {}", self.signed.who.name(), what()),
        };
        is_allowed.then_some(()).ok_or_else(forbidden)
    }

    pub fn read(&self, range: &KeyRange) -> Result<(), RequestError> {
        let may = self.has(|rights| rights.may_read(range));
        self.allow(may, || format!("read {}", keys_of(range)))
    }

    fn write(&self, range: &KeyRange) -> Result<(), RequestError> {
        let may = self.has(|rights| rights.may_write(range));
        self.allow(may, || format!("write {}", keys_of(range)))
    }

    /// Judges an operation with all its parts, each as if it came alone. Without `_`: a new one is judged, or does not compile.
    fn check(&self, operation: &Operation) -> Result<(), RequestError> {
        match operation {
            Operation::Put { key, condition, .. } | Operation::Delete { key, condition } => {
                let range = KeyRange::only(key);
                // Whether a condition holds tells of what is there.
                match condition {
                    Condition::None => {}
                    Condition::Absent | Condition::Present | Condition::ModRevision(_) => {
                        self.read(&range)?;
                    }
                }
                self.write(&range)
            }
            Operation::DeleteRange { range } => self.write(range),
            Operation::Txn(txn) => {
                for compare in txn.compare() {
                    self.read(&KeyRange::only(&compare.key))?;
                }
                txn.operations().try_for_each(|operation| match operation {
                    TxnOp::Put { key, .. } => self.write(&KeyRange::only(key)),
                    TxnOp::Get { key } => self.read(&KeyRange::only(key)),
                    TxnOp::Range { range, .. } => self.read(range),
                    TxnOp::Delete { range } => self.write(range),
                })
            }
            // It is of use for writes alone, and there is room for so many.
            Operation::LeaseGrant { .. } | Operation::LeaseGrantAs { .. } => {
                let may = self.has(|rights| rights.may_write_any());
                self.allow(may, || "write any key that a lease could hold".to_owned())
            }
            // Whose a lease is, the state machine knows.
            Operation::LeaseKeepAlive { .. } | Operation::LeaseRevoke { .. } => Ok(()),
            Operation::Access(change) => self.check_change(change),
            Operation::Nested(part) => self.check_part(part),
            Operation::Compact { .. } => {
                let may = self.has(|rights| rights.may_operate());
                self.allow(may, || "give up the past".to_owned())
            }
            Operation::SetAlarm { .. } => {
                let may = self.has(|rights| rights.may_operate());
                self.allow(may, || "set alarms or clear them".to_owned())
            }
            Operation::Expire
            | Operation::Retain(_)
            | Operation::Raise { .. }
            | Operation::ClockAhead { .. }
            | Operation::Replica(_)
            | Operation::Judged(_)
            | Operation::EtcdUrl { .. } => {
                Err(RequestError::Refused { detail: "no client may ask for this".to_owned() })
            }
        }
    }

    fn check_part(&self, part: &TxnPart) -> Result<(), RequestError> {
        match part {
            TxnPart::Put { key, value, lifetime, with_previous } => {
                let range = KeyRange::only(key);
                // What it leaves as it is has to be there, which the answer tells.
                if *with_previous || value.is_none() || lifetime.is_none() {
                    self.read(&range)?;
                }
                self.write(&range)
            }
            TxnPart::Delete { range, with_previous } => {
                if *with_previous {
                    self.read(range)?;
                }
                self.write(range)
            }
            TxnPart::Read { range, .. } => self.read(range),
            TxnPart::Txn(NestedTxn { compare, success, failure }) => {
                compare.iter().try_for_each(|compare| self.read(&compare.range))?;
                success.iter().chain(failure).try_for_each(|part| self.check_part(part))
            }
        }
    }

    /// One's own password and tokens are one's own business; nobody is `anonymous` alone.
    fn check_change(&self, change: &AccessChange) -> Result<(), RequestError> {
        let is_own = match (change, &self.signed.who) {
            (_, Who::User(own)) if own == ANONYMOUS => false,
            (AccessChange::AddToken { user, .. }, Who::User(own)) => user == own,
            (AccessChange::RemoveToken { hash }, Who::User(own)) => {
                self.access.tokens.get(hash).is_some_and(|token| token.user == *own)
            }
            (AccessChange::SetUser { name, roles: None, password: Some(_) }, Who::User(own)) => {
                name == own
            }
            _ => false,
        };
        let may = is_own || self.has(|rights| rights.is_admin);
        self.allow(may, || "change users and roles".to_owned())
    }
}

/// A range as a refusal names it.
fn keys_of(range: &KeyRange) -> String {
    let start = range.start.escape_ascii();
    match range.end.as_deref() {
        Some([key @ .., 0]) if *key == *range.start => format!("\"{start}\""),
        Some(end) => format!("all keys from \"{start}\" to \"{}\"", end.escape_ascii()),
        None => format!("all keys from \"{start}\" on"),
    }
}

/// A write that may be sent to the node.
pub struct Allowed {
    pub operation: Operation,
    pub request_id: Option<RequestId>,
    /// The epoch of the rules by which it was judged.
    pub epoch: u64,
}

/// Judges an operation of the present request.
pub fn judged(
    state: &Frontend,
    operation: Operation,
    request_id: Option<RequestId>,
) -> Result<Allowed, RequestError> {
    let Some(may) = May::of(state) else {
        return Ok(Allowed { operation, request_id, epoch: state.security.access.borrow().epoch });
    };
    may.check(&operation)?;
    let epoch = may.access.epoch;
    let caller = Caller {
        user: may.signed.who.name().to_owned(),
        is_admin: may.has(|rights| rights.is_admin),
    };
    // What came of a write may hold what it read. So it is remembered for this user alone; no client's name has a blank.
    let request_id =
        request_id.map(|id| RequestId { client: format!("{} {}", caller.user, id.client), ..id });
    let operation = match state.is_guest {
        // The store beside the cluster's has no users of its own.
        true => operation,
        false => Operation::Judged(Box::new(Judged { epoch, caller, operation })),
    };
    Ok(Allowed { operation, request_id, epoch })
}

/// Lends a state as the caller may see it.
pub fn shown(state: &Frontend, read: ReadView) -> ReadView {
    match May::of(state) {
        None => read,
        Some(may) => ReadView { view: view::Guarded::of(read.view, may), ..read },
    }
}

/// Refuses a transaction that only reads, and so is judged nowhere else, if the caller may not read all of it.
pub fn check_part(state: &Frontend, part: &TxnPart) -> Result<(), RequestError> {
    May::of(state).map_or(Ok(()), |may| may.check_part(part))
}

/// Refuses those who are no admin.
pub fn check_admin(state: &Frontend) -> Result<(), RequestError> {
    May::of(state).map_or(Ok(()), |may| {
        may.allow(may.has(|rights| rights.is_admin), || "see other users and roles".to_owned())
    })
}

/// Refuses a range that the caller may not read, before an answer begins.
pub fn check_read(state: &Frontend, range: &KeyRange) -> Result<(), RequestError> {
    May::of(state).map_or(Ok(()), |may| may.read(range))
}
