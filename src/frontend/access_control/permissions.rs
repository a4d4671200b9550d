//! Authorization of keys, ranges and operations against one caller's permissions.

use std::sync::Arc;

use super::super::{Frontend, trace};
use super::caller::Credential;
use super::{AuthenticatedCaller, Principal, RequiredPermission, is_unrestricted};
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{
    ANONYMOUS, Access, AccessChange, Key, KeyRange, KeyUse, Keys, Operation, Plan, RolePermissions,
};
use conure_node::actors::messages::RequestError;

self_cell::self_cell!(
    /// The access rules, a caller, whether its credential is revoked, and its resolved permissions.
    struct Resolved {
        owner: (Arc<Access>, Arc<AuthenticatedCaller>, bool),
        #[covariant]
        dependent: RolePermissions,
    }
);

/// A caller's permissions under one version of the access rules.
#[derive(Clone)]
pub struct Permissions(Arc<Resolved>);

impl Permissions {
    /// Resolves a caller's permissions. A caller whose credential is revoked in `access` gets no permissions.
    pub(super) fn new(access: Arc<Access>, caller: Arc<AuthenticatedCaller>) -> Permissions {
        let is_revoked =
            caller.is_revoked(&access) && !planted(PlantedBug::RevokedCredentialAccepted);
        Permissions(Arc::new(Resolved::new((access, caller, is_revoked), |(access, caller, _)| {
            match &caller.who {
                _ if is_revoked => RolePermissions::default(),
                Principal::Unauthenticated | Principal::Node => RolePermissions::default(),
                Principal::AdminToken => RolePermissions::of_admin(),
                Principal::User(name) => access.permissions_of(name).unwrap_or_default(),
            }
        })))
    }

    /// Returns the current caller's permissions under the current rules, or `None` if authentication is off.
    pub fn current(state: &Frontend) -> Option<Permissions> {
        let access = state.security.access.borrow();
        (!is_unrestricted(&access, state)).then(|| {
            let initial = trace::permissions()
                .filter(|permissions| Arc::ptr_eq(permissions.access(), &access));
            initial.unwrap_or_else(|| Permissions::new(access.clone(), trace::caller()))
        })
    }

    pub(super) fn access(&self) -> &Arc<Access> {
        &self.0.borrow_owner().0
    }

    pub fn caller(&self) -> &Arc<AuthenticatedCaller> {
        &self.0.borrow_owner().1
    }

    pub(super) fn granted(&self) -> &RolePermissions<'_> {
        self.0.borrow_dependent()
    }

    pub(super) fn check_not_revoked(&self) -> Result<(), RequestError> {
        let (_, caller, is_revoked) = self.0.borrow_owner();
        if !is_revoked {
            return Ok(());
        }
        let name = caller.who.name();
        let detail = format!("the credentials of {name} have been revoked; log in again");
        Err(RequestError::Forbidden { detail })
    }

    /// Fails if the credential is revoked or `is_allowed` is false. `action` completes the message "user NAME cannot
    /// …".
    pub(super) fn require(
        &self,
        is_allowed: bool,
        action: impl FnOnce() -> String,
    ) -> Result<(), RequestError> {
        self.check_not_revoked()?;
        let forbidden = || RequestError::Forbidden {
            detail: format!(
                "permission denied: user \"{}\" cannot {}",
                self.caller().who.name(),
                action()
            ),
        };
        is_allowed.ok_or_else(forbidden)
    }

    /// Checks that the caller has the permission that a request requires.
    pub(super) fn check_required(&self, required: RequiredPermission) -> Result<(), RequestError> {
        self.check_not_revoked()?;
        let (granted, principal) = (self.granted(), &self.caller().who);
        let (is_allowed, permission) = match required {
            RequiredPermission::Nothing | RequiredPermission::Login | RequiredPermission::Keys => {
                return Ok(());
            }
            RequiredPermission::Monitor => {
                (granted.may_monitor() || *principal == Principal::Node, "monitor")
            }
            RequiredPermission::Join => {
                (granted.may_operate() || *principal == Principal::Node, "operate")
            }
            RequiredPermission::Operate => (granted.may_operate(), "operate"),
            RequiredPermission::Backup => (granted.may_back_up(), "backup"),
            RequiredPermission::Admin => (granted.is_admin, "admin"),
        };
        is_allowed.ok_or_else(|| RequestError::Forbidden {
            detail: format!(
                "permission denied: user \"{}\" has no role with the {permission} permission",
                principal.name()
            ),
        })
    }

    /// Checks that the caller may read all keys of `range`.
    pub fn read(&self, range: &KeyRange) -> Result<(), RequestError> {
        let is_allowed = self.granted().may_read(range);
        self.require(is_allowed, || format!("read {}", describe_range(range)))
    }

    /// Checks that the caller may read `key`.
    pub fn read_key(&self, key: &Key) -> Result<(), RequestError> {
        let is_allowed = self.granted().may_read_key(key);
        self.require(is_allowed, || format!("read \"{key}\""))
    }

    /// Authorizes an operation, including all comparisons and both branches of a transaction. The match has no wildcard
    /// arm, so a new operation does not compile until it has a rule.
    pub fn check(&self, operation: &Operation) -> Result<(), RequestError> {
        match operation {
            Operation::Put { .. }
            | Operation::PutKeepingExpiry { .. }
            | Operation::Delete { .. }
            | Operation::DeleteRange { .. }
            | Operation::DeleteRangeUpTo { .. }
            | Operation::Modify { .. }
            | Operation::Txn(_)
            | Operation::TxnKeepingExpiry { .. }
            | Operation::ExtendedTxn(_)
            | Operation::Nested(_) => {
                self.check_plan(&operation.plan().expect("an operation that names keys has a plan"))
            }
            // Leases are useful only to writers, and their number is limited. The state machine checks ownership.
            Operation::LeaseGrant { .. }
            | Operation::LeaseGrantAs { .. }
            | Operation::LeaseKeepAlive { .. }
            | Operation::LeaseKeepAliveBatch { .. }
            | Operation::LeaseRevoke { .. } => {
                let is_allowed = self.granted().may_write_any();
                self.require(is_allowed, || {
                    "use leases: this requires write permission on at least one key".to_owned()
                })
            }
            Operation::Access(change) => self.check_change(change),
            Operation::SetQuota { .. } => {
                self.require(self.granted().is_admin, || "change quotas".to_owned())
            }
            Operation::Compact { .. } => {
                let is_allowed = self.granted().may_operate();
                self.require(is_allowed, || "compact the history".to_owned())
            }
            Operation::SetAlarm { .. } | Operation::SetMemberAttribute { .. } => {
                let is_allowed = self.granted().may_operate();
                self.require(is_allowed, || "set or clear alarms, or update members".to_owned())
            }
            Operation::Expire
            | Operation::Retain(_)
            | Operation::BoundHistory(_)
            | Operation::Raise { .. }
            | Operation::ClockAhead { .. }
            | Operation::ClockBound { .. }
            | Operation::DecideRecovery { .. }
            | Operation::RecordFork { .. }
            | Operation::SetMemberQuota { .. }
            | Operation::RecordTokenUse { .. }
            | Operation::ClockStep { .. }
            | Operation::Tick
            | Operation::ExpireWithGrace { .. }
            | Operation::RewindLeaseClock { .. }
            | Operation::RetireName { .. }
            | Operation::Replica(_)
            | Operation::Judged(_)
            | Operation::EtcdUrl { .. } => Err(RequestError::Refused {
                detail: "this operation is internal and cannot be requested by clients".to_owned(),
            }),
        }
    }

    /// Authorizes the footprint of a plan. The error names the first use of keys that is denied.
    pub(super) fn check_plan(&self, plan: &Plan<'_>) -> Result<(), RequestError> {
        let mut result = Ok(());
        plan.visit_footprint(|used| {
            if result.is_ok() {
                result = self.check_use(used);
            }
        });
        result
    }

    fn check_use(&self, used: KeyUse<'_>) -> Result<(), RequestError> {
        if let Keys::One(key) = used.keys {
            if used.reads {
                self.read_key(key)?;
            }
            let is_allowed = !used.writes || self.granted().may_write_key(key);
            return self.require(is_allowed, || format!("write \"{key}\""));
        }
        let range = used.keys.to_range();
        if used.reads {
            self.read(&range)?;
        }
        let is_allowed = !used.writes || self.granted().may_write(&range);
        self.require(is_allowed, || format!("write {}", describe_range(&range)))
    }

    /// Authorizes a change of users, roles or tokens. Users may manage their own password and tokens. The exception is
    /// the user `anonymous`, which all unauthenticated clients share.
    pub(super) fn check_change(&self, change: &AccessChange) -> Result<(), RequestError> {
        let is_own = match (change, &self.caller().who) {
            (_, Principal::User(user_name)) if user_name == ANONYMOUS => false,
            (
                AccessChange::AddToken { user, .. } | AccessChange::AddLabeledToken { user, .. },
                Principal::User(user_name),
            ) => user == user_name,
            (AccessChange::RemoveToken { hash }, Principal::User(user_name)) => {
                self.access().tokens.get(hash).is_some_and(|token| token.user == *user_name)
            }
            (
                AccessChange::SetUser { name, roles: None, password: Some(_) },
                Principal::User(user_name),
            ) => name == user_name,
            _ => false,
        };
        let is_admin = self.granted().is_admin;
        self.require(is_own || is_admin, || "change users and roles".to_owned())?;
        // Otherwise a stolen token could be exchanged for a credential that outlives it.
        let lacks_password = matches!(change, AccessChange::SetUser { .. })
            && !matches!(self.caller().by, Credential::Password(_));
        self.require(is_admin || !lacks_password, || {
            "set a password without the current one; send that instead of a token or certificate, or ask an admin".to_owned()
        })
    }
}

/// Describes a range for an error message.
fn describe_range(range: &KeyRange) -> String {
    let start = range.start.escape_ascii();
    match range.end.as_deref() {
        Some([key @ .., 0]) if *key == *range.start => format!("\"{start}\""),
        Some(end) => format!("the key range from \"{start}\" to \"{}\"", end.escape_ascii()),
        None if range.start.is_empty() => "the whole key space".to_owned(),
        None => format!("all keys from \"{start}\" onward"),
    }
}
