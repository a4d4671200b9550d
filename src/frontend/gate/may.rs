//! Judges keys, ranges and operations by the rights of one caller.

use std::sync::Arc;

use super::super::{Frontend, trace};
use super::{Needs, Signed, Who, is_open_by};
use crate::actors::messages::RequestError;
use crate::types::{
    ANONYMOUS, Access, AccessChange, Condition, Key, KeyRange, NestedTxn, Operation, Rights, TxnOp,
    TxnPart,
};

self_cell::self_cell!(
    /// Rules and a caller, and the rights that the first give to the second.
    struct Resolved {
        owner: (Arc<Access>, Arc<Signed>),
        #[covariant]
        dependent: Rights,
    }
);

/// What a caller may do, by the rules of one moment.
#[derive(Clone)]
pub struct May(Arc<Resolved>);

impl May {
    pub(super) fn new(access: Arc<Access>, signed: Arc<Signed>) -> May {
        May(Arc::new(Resolved::new((access, signed), |(access, signed)| match &signed.who {
            Who::Anyone | Who::Node => Rights::default(),
            Who::Operator => Rights::of_admin(),
            Who::User(name) => access.rights_of(name).unwrap_or_default(),
        })))
    }

    /// That of the present request's caller, by the rules of now. `None` where everybody may do everything.
    pub fn of(state: &Frontend) -> Option<May> {
        let access = state.security.access.borrow();
        (!is_open_by(&access, state)).then(|| {
            let entered = trace::may().filter(|may| Arc::ptr_eq(may.access(), &access));
            entered.unwrap_or_else(|| May::new(access.clone(), trace::caller()))
        })
    }

    pub(super) fn access(&self) -> &Arc<Access> {
        &self.0.borrow_owner().0
    }

    pub fn signed(&self) -> &Arc<Signed> {
        &self.0.borrow_owner().1
    }

    pub(super) fn rights(&self) -> &Rights<'_> {
        self.0.borrow_dependent()
    }

    /// Refuses what is not allowed; `what` goes on after "may not".
    pub(super) fn allow(
        &self,
        is_allowed: bool,
        what: impl FnOnce() -> String,
    ) -> Result<(), RequestError> {
        let forbidden = || RequestError::Forbidden {
            detail: format!("{} may not {}", self.signed().who.name(), what()),
        };
        is_allowed.then_some(()).ok_or_else(forbidden)
    }

    /// Refuses those who lack what a request needs.
    pub(super) fn ask_for(&self, needs: Needs) -> Result<(), RequestError> {
        let (rights, who) = (self.rights(), &self.signed().who);
        let (is_allowed, right) = match needs {
            Needs::Nothing | Needs::Login | Needs::Keys => return Ok(()),
            Needs::Monitor => (rights.may_monitor() || *who == Who::Node, "monitor"),
            Needs::Join => (rights.may_operate() || *who == Who::Node, "operate"),
            Needs::Operate => (rights.may_operate(), "operate"),
            Needs::Backup => (rights.may_back_up(), "backup"),
            Needs::Admin => (rights.is_admin, "admin"),
        };
        is_allowed.then_some(()).ok_or_else(|| RequestError::Forbidden {
            detail: format!("{} has no role that allows this: it needs {right}", who.name()),
        })
    }

    pub fn read(&self, range: &KeyRange) -> Result<(), RequestError> {
        let may = self.rights().may_read(range);
        self.allow(may, || format!("read {}", keys_of(range)))
    }

    fn write(&self, range: &KeyRange) -> Result<(), RequestError> {
        let may = self.rights().may_write(range);
        self.allow(may, || format!("write {}", keys_of(range)))
    }

    pub fn read_key(&self, key: &Key) -> Result<(), RequestError> {
        let may = self.rights().may_read_key(key);
        self.allow(may, || format!("read \"{key}\""))
    }

    fn write_key(&self, key: &Key) -> Result<(), RequestError> {
        let may = self.rights().may_write_key(key);
        self.allow(may, || format!("write \"{key}\""))
    }

    /// Judges an operation with all its parts, each as if it came alone. Without `_`: a new one is judged, or does not compile.
    pub fn check(&self, operation: &Operation) -> Result<(), RequestError> {
        match operation {
            Operation::Put { key, condition, .. } | Operation::Delete { key, condition } => {
                // Whether a condition holds tells of what is there.
                match condition {
                    Condition::None => {}
                    Condition::Absent | Condition::Present | Condition::ModRevision(_) => {
                        self.read_key(key)?;
                    }
                }
                self.write_key(key)
            }
            Operation::DeleteRange { range } => self.write(range),
            Operation::Txn(txn) => {
                for compare in txn.compare() {
                    self.read_key(&compare.key)?;
                }
                txn.operations().try_for_each(|operation| match operation {
                    TxnOp::Put { key, .. } => self.write_key(key),
                    TxnOp::Get { key } => self.read_key(key),
                    TxnOp::Range { range, .. } => self.read(range),
                    TxnOp::Delete { range } => self.write(range),
                })
            }
            // A lease is of use for writes alone, and there is room for so many. Whose it is, the state machine knows.
            Operation::LeaseGrant { .. }
            | Operation::LeaseGrantAs { .. }
            | Operation::LeaseKeepAlive { .. }
            | Operation::LeaseRevoke { .. } => {
                let may = self.rights().may_write_any();
                self.allow(may, || "write any key that a lease could hold".to_owned())
            }
            Operation::Access(change) => self.check_change(change),
            Operation::Nested(part) => self.check_part(part),
            Operation::Compact { .. } => {
                let may = self.rights().may_operate();
                self.allow(may, || "give up the past".to_owned())
            }
            Operation::SetAlarm { .. } => {
                let may = self.rights().may_operate();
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

    pub(super) fn check_part(&self, part: &TxnPart) -> Result<(), RequestError> {
        match part {
            TxnPart::Put { key, value, lifetime, with_previous } => {
                // What it leaves as it is has to be there, which the answer tells.
                if *with_previous || value.is_none() || lifetime.is_none() {
                    self.read_key(key)?;
                }
                self.write_key(key)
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
    pub(super) fn check_change(&self, change: &AccessChange) -> Result<(), RequestError> {
        let is_own = match (change, &self.signed().who) {
            (_, Who::User(own)) if own == ANONYMOUS => false,
            (AccessChange::AddToken { user, .. }, Who::User(own)) => user == own,
            (AccessChange::RemoveToken { hash }, Who::User(own)) => {
                self.access().tokens.get(hash).is_some_and(|token| token.user == *own)
            }
            (AccessChange::SetUser { name, roles: None, password: Some(_) }, Who::User(own)) => {
                name == own
            }
            _ => false,
        };
        let may = is_own || self.rights().is_admin;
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
