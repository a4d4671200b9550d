//! Changes to users and roles through the etcd API.
//!
//! In etcd, users are created first and authentication starts with `auth enable`. In the HTTP API, the first user
//! enables authentication. A store is *closed* if it requires authentication, and *open* otherwise. One set of users
//! serves both APIs under these rules:
//!
//! * **The API that creates the first user decides.** HTTP closes the store immediately. The etcd API leaves it open
//!   until authentication is enabled.
//! * **Closing must not lock everyone out.** An admin must have a password, or the caller a client certificate.
//! * **Only an admin reopens the store**, by disabling authentication. Users, roles and tokens are kept. The store
//!   closes again on `auth enable`, or when a user is next set over HTTP.
//! * **While the store is closed**, the etcd API cannot remove the user `root` or the role `root`, as in etcd. Neither
//!   API can remove the last admin.
//! * **While the store is open**, no tokens are issued, since any client could keep one for later.
//!
//! A permission on a range that equals a prefix is stored as that prefix, so that both APIs change the same permission.

use serde::{Deserialize, Serialize};

use super::super::KeyRange;
use super::{
    ADMIN, Access, AccessRefusal, AccessRules, MAX_PREFIX_BYTES, MAX_ROLES, MAX_RULES_MIB,
    MAX_USERS, RangePermission, User,
};
use crate::api::access::Role;
use crate::codec;

/// The name of both the user that etcd requires for enabling authentication and etcd's superuser role.
pub const ROOT: &str = "root";

/// A change to users, roles or the authentication mode, requested through the etcd API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountChange {
    Enable,
    Disable,
    /// Adds a user. A user without a password authenticates with a certificate.
    AddUser {
        user: String,
        password: Option<String>,
    },
    RemoveUser {
        user: String,
    },
    SetPassword {
        user: String,
        password: String,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole {
        role: String,
    },
    RemoveRole {
        role: String,
    },
    /// Grants a role a permission, replacing any that it had on the same range.
    GrantKeys {
        role: String,
        right: RangePermission,
    },
    RevokeKeys {
        role: String,
        range: KeyRange,
    },
}

impl Access {
    pub(super) fn change_account(
        &mut self,
        change: &AccountChange,
        rules: &AccessRules,
    ) -> Result<(), AccessRefusal> {
        let is_auth_enabled = !self.is_open();
        match change {
            AccountChange::Enable => self.enable()?,
            AccountChange::Disable => self.is_disabled = true,
            AccountChange::AddUser { user, .. } if self.users.contains_key(user) => {
                return Err(AccessRefusal::UserExists(user.clone()));
            }
            AccountChange::AddUser { user, password } => {
                self.is_disabled |= self.users.is_empty();
                let added = User { password: password.clone(), ..User::default() };
                self.users.insert(user.clone(), added);
            }
            AccountChange::RemoveUser { user } if is_auth_enabled && user == ROOT => {
                return Err(AccessRefusal::RootStays);
            }
            AccountChange::RemoveUser { user } => self.remove_user(user)?,
            AccountChange::SetPassword { user, password } => {
                self.user(user)?.password = Some(password.clone());
                self.tokens.retain(|_, token| token.user != *user);
            }
            AccountChange::GrantRole { user, role } => {
                let role_exists = role == ROOT || self.roles.contains_key(role);
                let roles = &mut self.user(user)?.roles;
                if !role_exists {
                    return Err(AccessRefusal::NoRole(role.clone()));
                }
                if !roles.contains(role) {
                    roles.push(role.clone());
                }
            }
            AccountChange::RevokeRole { user, role }
                if is_auth_enabled && user == ROOT && role == ROOT =>
            {
                return Err(AccessRefusal::RootStays);
            }
            AccountChange::RevokeRole { user, role } => {
                let roles = &mut self.user(user)?.roles;
                let before = roles.len();
                roles.retain(|existing| existing != role);
                if roles.len() == before {
                    return Err(AccessRefusal::RoleNotGranted(role.clone()));
                }
            }
            AccountChange::AddRole { role } if self.roles.contains_key(role) => {
                return Err(AccessRefusal::RoleExists(role.clone()));
            }
            AccountChange::AddRole { role } => {
                let added = Role { admin: role == ROOT, ..Role::default() };
                self.roles.insert(role.clone(), added);
            }
            AccountChange::RemoveRole { role } if is_auth_enabled && role == ROOT => {
                return Err(AccessRefusal::RootStays);
            }
            AccountChange::RemoveRole { role } => self.remove_role(role)?,
            AccountChange::GrantKeys { role, right: permission } => {
                self.revoke_range(role, &permission.range)?;
                self.grant_range(role, permission, rules.max_prefixes)?;
            }
            AccountChange::RevokeKeys { role, range } => {
                if !self.revoke_range(role, range)? {
                    return Err(AccessRefusal::KeysNotGranted(role.clone()));
                }
            }
        }
        Ok(())
    }

    fn user(&mut self, name: &str) -> Result<&mut User, AccessRefusal> {
        self.users.get_mut(name).ok_or_else(|| AccessRefusal::NoUser(name.to_owned()))
    }

    /// Enables authentication. If the user `root` exists, it must be an admin, as in etcd.
    fn enable(&mut self) -> Result<(), AccessRefusal> {
        if !self.is_open() {
            return Ok(());
        }
        let is_admin =
            |name: &str| self.permissions_of(name).is_some_and(|permissions| permissions.is_admin);
        let can_manage = |(name, user): (&String, &User)| user.password.is_some() && is_admin(name);
        let has_admin = self.users.iter().any(can_manage);
        match self.users.contains_key(ROOT) {
            true if !is_admin(ROOT) => Err(AccessRefusal::NoRootRole),
            true if !has_admin => Err(AccessRefusal::NoRootPassword),
            false if !has_admin => Err(AccessRefusal::NoRootUser),
            _ => {
                self.is_disabled = false;
                Ok(())
            }
        }
    }

    /// Returns a role's key permissions as ranges in key order, as etcd clients expect, or `None` if the role does not
    /// exist.
    pub fn keys_of(&self, role: &str) -> Option<Vec<RangePermission>> {
        let everything = RangePermission { range: KeyRange::default(), read: true, write: true };
        if role == ADMIN {
            return Some(vec![everything]);
        }
        let definition = self.roles.get(role)?;
        if definition.admin && role != ROOT {
            return Some(vec![everything]);
        }
        let mut prefixes: Vec<&String> = definition.read.iter().chain(&definition.write).collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        let mut permissions: Vec<RangePermission> = prefixes
            .into_iter()
            .map(|prefix| RangePermission {
                range: KeyRange::prefix(prefix.clone()),
                read: definition.read.contains(prefix),
                write: definition.write.contains(prefix),
            })
            .chain(self.ranges.get(role).into_iter().flatten().cloned())
            .collect();
        permissions.sort_by(|a, b| a.range.start.cmp(&b.range.start));
        Some(permissions)
    }

    /// Revokes a role's permission on exactly this range. Returns whether it had one.
    fn revoke_range(&mut self, name: &str, range: &KeyRange) -> Result<bool, AccessRefusal> {
        let role = self.roles.get_mut(name);
        let role = role.ok_or_else(|| AccessRefusal::NoRole(name.to_owned()))?;
        let ranges = self.ranges.entry(name.to_owned()).or_default();
        let count = |role: &Role, ranges: &Vec<RangePermission>| {
            role.read.len() + role.write.len() + ranges.len()
        };
        let before = count(role, ranges);
        match as_prefix(range) {
            Some(prefix) => {
                role.read.retain(|existing| existing != prefix);
                role.write.retain(|existing| existing != prefix);
            }
            None => ranges.retain(|permission| permission.range != *range),
        }
        let was_revoked = count(role, ranges) < before;
        if ranges.is_empty() {
            self.ranges.remove(name);
        }
        Ok(was_revoked)
    }

    fn grant_range(
        &mut self,
        name: &str,
        permission: &RangePermission,
        max_count: usize,
    ) -> Result<(), AccessRefusal> {
        let role = self.roles.get_mut(name);
        let role = role.ok_or_else(|| AccessRefusal::NoRole(name.to_owned()))?;
        let check = |count: usize| {
            if count > max_count { Err(AccessRefusal::TooManyRanges) } else { Ok(()) }
        };
        match as_prefix(&permission.range) {
            Some(prefix) => {
                check(role.read.len() + usize::from(permission.read))?;
                check(role.write.len() + usize::from(permission.write))?;
                role.read.extend(permission.read.then(|| prefix.to_owned()));
                role.write.extend(permission.write.then(|| prefix.to_owned()));
            }
            None => {
                let ranges = self.ranges.entry(name.to_owned()).or_default();
                check(ranges.len() + 1)?;
                ranges.push(permission.clone());
            }
        }
        Ok(())
    }
}

/// Builds the rules of an import from additions. It has the limits of [`Access::change_at`], but does not copy and encode
/// all rules for each change.
#[derive(Default)]
pub(crate) struct AccessBuilder {
    pub access: Access,
    /// An upper bound on the encoded size of the rules.
    bytes: usize,
}

impl AccessBuilder {
    /// The most by which an addition is larger in the rules than as a change.
    const OVERHEAD_BYTES: usize = 8;

    pub(crate) fn add(&mut self, change: &AccountChange) -> Result<(), AccessRefusal> {
        let encoded = codec::encode(change).map_err(|_| AccessRefusal::TooLarge)?;
        let bytes = self.bytes + encoded.len() + Self::OVERHEAD_BYTES;
        let Access { users, roles, .. } = &self.access;
        match change {
            _ if bytes > MAX_RULES_MIB << 20 => Err(AccessRefusal::TooLarge),
            AccountChange::AddUser { .. } if users.len() >= MAX_USERS => {
                Err(AccessRefusal::TooMany)
            }
            AccountChange::AddRole { .. } if roles.len() >= MAX_ROLES => {
                Err(AccessRefusal::TooMany)
            }
            _ => self.access.change_account(change, &AccessRules::CURRENT),
        }?;
        self.bytes = bytes;
        self.access.epoch += 1;
        Ok(())
    }
}

/// Returns the prefix that is equivalent to `range`, if there is one and it is valid in a role.
fn as_prefix(range: &KeyRange) -> Option<&str> {
    let start = match &range.start[..] {
        // The smallest possible key.
        [0] if range.end.is_none() => &[],
        start => start,
    };
    let prefix =
        std::str::from_utf8(start).ok().filter(|prefix| prefix.len() <= MAX_PREFIX_BYTES)?;
    (KeyRange::prefix(prefix.to_owned()).end == range.end).then_some(prefix)
}
