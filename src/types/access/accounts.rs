//! Users and roles as clients of etcd change them.
//!
//! In etcd users are made first, and nobody has to sign in before `auth enable`. Over HTTP the first user closes the store. One
//! set of users serves both by this rule:
//!
//! * **Who makes the first user decides.** Made over HTTP it closes the store at once. Made by a client of etcd it leaves the
//!   store open until somebody enables the login.
//! * **A store closes only for those who can come in.** Somebody who may change users has to have a password then.
//! * **Only one who may change users opens it again**, by disabling the login. Users, roles and tokens stay. It closes by
//!   `auth enable`, and with the next user that is set over HTTP.
//! * **While it is closed** the user `root` and the role `root` stay, as in etcd, and so does the last one who may change users.
//! * **While it is open** nobody is given a token, or a passer-by could keep one for later.
//!
//! A right to the keys behind a prefix is stored as that prefix, so that both APIs change the same right.

use serde::{Deserialize, Serialize};

use super::super::KeyRange;
use super::{
    ADMIN, Access, AccessChange, AccessRefusal, MAX_PREFIX_BYTES, MAX_PREFIXES, RangeRight, User,
};
use crate::api::access::Role;

/// The user without whom etcd enables no login, and the role that allows everything there.
pub const ROOT: &str = "root";

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountChange {
    Enable,
    Disable,
    /// Without a password the user signs in by a certificate.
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
    /// Gives a role a right in place of what it had to the same keys.
    GrantKeys {
        role: String,
        right: RangeRight,
    },
    RevokeKeys {
        role: String,
        range: KeyRange,
    },
}

impl Access {
    pub(super) fn change_account(&mut self, change: &AccountChange) -> Result<(), AccessRefusal> {
        let is_closed = !self.is_open();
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
            AccountChange::RemoveUser { user } if is_closed && user == ROOT => {
                return Err(AccessRefusal::RootStays);
            }
            AccountChange::RemoveUser { user } => {
                self.carry_out(&AccessChange::RemoveUser { name: user.clone() }, 0)?;
            }
            AccountChange::SetPassword { user, password } => {
                self.user(user)?.password = Some(password.clone());
                self.tokens.retain(|_, token| token.user != *user);
            }
            AccountChange::GrantRole { user, role } => {
                let is_role = role == ROOT || self.roles.contains_key(role);
                let roles = &mut self.user(user)?.roles;
                if !is_role {
                    return Err(AccessRefusal::NoRole(role.clone()));
                }
                if !roles.contains(role) {
                    roles.push(role.clone());
                }
            }
            AccountChange::RevokeRole { user, role }
                if is_closed && user == ROOT && role == ROOT =>
            {
                return Err(AccessRefusal::RootStays);
            }
            AccountChange::RevokeRole { user, role } => {
                let roles = &mut self.user(user)?.roles;
                let before = roles.len();
                roles.retain(|its| its != role);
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
            AccountChange::RemoveRole { role } if is_closed && role == ROOT => {
                return Err(AccessRefusal::RootStays);
            }
            AccountChange::RemoveRole { role } => self.remove_role(role)?,
            AccountChange::GrantKeys { role, right } => {
                self.take_keys(role, &right.range)?;
                self.give_keys(role, right)?;
            }
            AccountChange::RevokeKeys { role, range } => {
                if !self.take_keys(role, range)? {
                    return Err(AccessRefusal::KeysNotGranted(role.clone()));
                }
            }
        }
        Ok(())
    }

    fn user(&mut self, name: &str) -> Result<&mut User, AccessRefusal> {
        self.users.get_mut(name).ok_or_else(|| AccessRefusal::NoUser(name.to_owned()))
    }

    /// Closes the store. Whoever prepared `root` expects to be able to do everything by that name.
    fn enable(&mut self) -> Result<(), AccessRefusal> {
        if !self.is_open() {
            return Ok(());
        }
        let is_admin = |name: &str| self.rights_of(name).is_some_and(|it| it.is_admin);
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

    /// The rights of a role to keys in their order, as clients of etcd know them; `None` where there is no such role.
    pub fn keys_of(&self, role: &str) -> Option<Vec<RangeRight>> {
        let everything = RangeRight { range: KeyRange::default(), read: true, write: true };
        if role == ADMIN {
            return Some(vec![everything]);
        }
        let known = self.roles.get(role)?;
        if known.admin && role != ROOT {
            return Some(vec![everything]);
        }
        let mut prefixes: Vec<&String> = known.read.iter().chain(&known.write).collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        let mut rights: Vec<RangeRight> = prefixes
            .into_iter()
            .map(|prefix| RangeRight {
                range: KeyRange::prefix(prefix.clone()),
                read: known.read.contains(prefix),
                write: known.write.contains(prefix),
            })
            .chain(self.ranges.get(role).into_iter().flatten().cloned())
            .collect();
        rights.sort_by(|a, b| a.range.start.cmp(&b.range.start));
        Some(rights)
    }

    /// Takes the right to just these keys from a role; says whether there was one.
    fn take_keys(&mut self, name: &str, range: &KeyRange) -> Result<bool, AccessRefusal> {
        let role = self.roles.get_mut(name);
        let role = role.ok_or_else(|| AccessRefusal::NoRole(name.to_owned()))?;
        let ranges = self.ranges.entry(name.to_owned()).or_default();
        let count = |role: &Role, ranges: &Vec<RangeRight>| {
            role.read.len() + role.write.len() + ranges.len()
        };
        let before = count(role, ranges);
        match prefix_of(range) {
            Some(prefix) => {
                role.read.retain(|its| its != prefix);
                role.write.retain(|its| its != prefix);
            }
            None => ranges.retain(|right| right.range != *range),
        }
        let is_taken = count(role, ranges) < before;
        if ranges.is_empty() {
            self.ranges.remove(name);
        }
        Ok(is_taken)
    }

    fn give_keys(&mut self, name: &str, right: &RangeRight) -> Result<(), AccessRefusal> {
        let role = self.roles.get_mut(name);
        let role = role.ok_or_else(|| AccessRefusal::NoRole(name.to_owned()))?;
        let most = match prefix_of(&right.range) {
            Some(prefix) => {
                role.read.extend(right.read.then(|| prefix.to_owned()));
                role.write.extend(right.write.then(|| prefix.to_owned()));
                role.read.len().max(role.write.len())
            }
            None => {
                let ranges = self.ranges.entry(name.to_owned()).or_default();
                ranges.push(right.clone());
                ranges.len()
            }
        };
        if most > MAX_PREFIXES { Err(AccessRefusal::TooManyRanges) } else { Ok(()) }
    }
}

/// The prefix that all keys of a range have and no others, if it is one that a role can name.
fn prefix_of(range: &KeyRange) -> Option<&str> {
    let start = match &range.start[..] {
        // The first key that there can be.
        [0] if range.end.is_none() => &[],
        start => start,
    };
    let prefix = std::str::from_utf8(start).ok().filter(|it| it.len() <= MAX_PREFIX_BYTES)?;
    (KeyRange::prefix(prefix.to_owned()).end == range.end).then_some(prefix)
}
