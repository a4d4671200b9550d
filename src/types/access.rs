//! Who may do what, as the replicated state has it.
//!
//! * While there is no user, everybody may do everything. As soon as there is one, everybody signs in. Clients of etcd are used
//!   to another order, for which [`AccountChange`] has the rule.
//! * From then on there is always one who may change users, or the store could not be mended from within. So the last
//!   one stays: removing users never opens the store.
//! * `epoch` goes up with every change that may take a right away. A write carries the epoch that it was judged by, and is
//!   applied only while that is the present one ([`Judged`]).

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use smol_str::SmolStr;

use super::{LeaseId, Operation};
use crate::api::access::Role;
use crate::codec;

mod accounts;
mod rights;

pub use self::accounts::{AccountChange, ROOT};
pub use self::rights::{RangeRight, Rights};

/// The role that there always is, and that cannot be changed.
pub const ADMIN: &str = "admin";

/// Who does not sign in, if there is a user of this name.
pub const ANONYMOUS: &str = "anonymous";

pub const MAX_USERS: usize = 4_096;
pub const MAX_ROLES: usize = 1_024;

/// Users and roles together, as they are stored. With the most tokens beside them they still fit into what `codec` takes; a table
/// that does not would stop every node that applies its entry.
const MAX_RULES_MIB: usize = 8;

/// Tokens of one user. Then the oldest makes room for the next, but those that last until they are removed.
pub const MAX_TOKENS_OF_USER: usize = 64;

/// Longest prefix of a role, and the most of them. A range that it names has the same bounds.
pub const MAX_PREFIX_BYTES: usize = 1_024;
pub const MAX_PREFIXES: usize = 256;

/// SHA-256 of a token. The token itself is nowhere.
pub type TokenHash = [u8; 32];

/// The sum by which a token is known.
pub fn hash_of(token: &str) -> TokenHash {
    Sha256::digest(token.as_bytes()).into()
}

/// How a token is called: by the beginning of its sum.
pub fn token_id(hash: &TokenHash) -> String {
    hash[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub roles: Vec<String>,
    /// As Argon2 has it, salt and costs included.
    pub password: Option<String>,
    /// Requests a second at each node, where that has a limit.
    pub rate: Option<NonZeroU32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub user: String,
    /// By the clock of the log; 0 for one that does not end by itself.
    pub expires_at_ms: u64,
    /// Counts the tokens that were made, so that the oldest is known.
    pub number: u64,
}

impl Token {
    pub fn counts_at(&self, now_ms: u64) -> bool {
        self.expires_at_ms == 0 || now_ms < self.expires_at_ms
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub epoch: u64,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Role>,
    pub tokens: BTreeMap<TokenHash, Token>,
    /// What roles allow of keys that no prefix names.
    pub ranges: BTreeMap<String, Vec<RangeRight>>,
    /// Whether nobody has to sign in although there are users.
    pub is_disabled: bool,
}

/// A change of it, as the log carries it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// What is `None` stays as it is.
    SetUser {
        name: String,
        roles: Option<Vec<String>>,
        password: Option<String>,
    },
    RemoveUser {
        name: String,
    },
    SetRole {
        name: String,
        role: Role,
    },
    RemoveRole {
        name: String,
    },
    AddToken {
        hash: TokenHash,
        user: String,
        ttl_ms: u64,
    },
    RemoveToken {
        hash: TokenHash,
    },
    /// What clients of etcd ask for.
    Account(AccountChange),
    SetRate {
        name: String,
        rate: Option<NonZeroU32>,
    },
}

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum AccessRefusal {
    #[error("there is no user {0}")]
    NoUser(String),
    #[error("there is no role {0}: make it first")]
    NoRole(String),
    #[error("there is no such token")]
    NoToken,
    #[error("the roles admin and root allow everything, and stay as they are")]
    AdminStays,
    #[error(
        "nobody could change users any more: one of them has to keep a role that allows that, such as admin"
    )]
    NoAdminLeft,
    #[error("there are {MAX_USERS} users or {MAX_ROLES} roles, which is the most")]
    TooMany,
    #[error(
        "nobody has to sign in here, so there are no tokens: `etcdctl auth enable` changes that"
    )]
    Disabled,
    #[error("there is a user {0} already")]
    UserExists(String),
    #[error("there is a role {0} already")]
    RoleExists(String),
    #[error("the user does not have the role {0}")]
    RoleNotGranted(String),
    #[error("the role {0} has no right to just these keys")]
    KeysNotGranted(String),
    #[error("a role names up to {MAX_PREFIXES} ranges of keys")]
    TooManyRanges,
    #[error("there is no user root")]
    NoRootUser,
    #[error("the user root does not have the role root")]
    NoRootRole,
    #[error("root has no password, so nobody could sign in: `etcdctl user passwd root` gives one")]
    NoRootPassword,
    #[error("root stays while everybody has to sign in")]
    RootStays,
    #[error(
        "users and roles would take more than {MAX_RULES_MIB} MiB: remove some, or give roles fewer and shorter prefixes"
    )]
    TooLarge,
}

/// An operation of a user, judged by the rules of an epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judged {
    pub epoch: u64,
    pub caller: Caller,
    pub operation: Operation,
}

/// Whose operation it is, for what only the owner of a lease may do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub user: SmolStr,
    pub is_admin: bool,
}

/// A lease of somebody else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotOwner(pub LeaseId);

impl Access {
    /// Whether everybody may do everything.
    pub fn is_open(&self) -> bool {
        self.is_disabled || self.users.is_empty()
    }

    /// What the roles of a user allow together; nothing of one who is none.
    pub fn rights_of(&self, user: &str) -> Option<Rights<'_>> {
        let User { roles: names, rate, .. } = self.users.get(user)?;
        let roles: Vec<&Role> = names.iter().filter_map(|name| self.roles.get(name)).collect();
        let is_admin = names.iter().any(|name| [ADMIN, ROOT].contains(&&**name))
            || roles.iter().any(|role| role.admin);
        let ranges = names.iter().filter_map(|name| self.ranges.get(name)).flatten().collect();
        Some(Rights { is_admin, rate: *rate, roles, ranges })
    }

    /// Who shows this token, at this time.
    pub fn user_of(&self, hash: &TokenHash, now_ms: u64) -> Option<&str> {
        let token = self.tokens.get(hash)?;
        token.counts_at(now_ms).then_some(token.user.as_str())
    }

    /// Makes a change, or says why not; then all is as before.
    pub fn change(&mut self, change: &AccessChange, now_ms: u64) -> Result<(), AccessRefusal> {
        let mut next = self.clone();
        next.carry_out(change, now_ms)?;
        if !next.is_manageable_after(self, change) {
            return Err(AccessRefusal::NoAdminLeft);
        }
        if next.users.len() > MAX_USERS || next.roles.len() > MAX_ROLES {
            return Err(AccessRefusal::TooMany);
        }
        if !matches!(change, AccessChange::AddToken { .. }) {
            let rules = codec::encode(&(&next.users, &next.roles, &next.ranges));
            if !rules.is_ok_and(|rules| rules.len() <= MAX_RULES_MIB << 20) {
                return Err(AccessRefusal::TooLarge);
            }
            next.epoch += 1;
        }
        *self = next;
        Ok(())
    }

    /// Whether everybody may still do everything, or somebody can change users. Only one who disables it opens a store again,
    /// and it closes for those alone who can sign in: by a password, or by what the change was asked with.
    fn is_manageable_after(&self, before: &Access, change: &AccessChange) -> bool {
        let (was_open, is_open) = (before.is_open(), self.is_open());
        let can_sign_in = |name: &String, user: &User| {
            let is_set = matches!(change, AccessChange::SetUser { name: set, .. } if set == name);
            !was_open || user.password.is_some() || is_set
        };
        is_open && (was_open || self.is_disabled)
            || self.users.iter().any(|(name, user)| {
                can_sign_in(name, user) && self.rights_of(name).is_some_and(|it| it.is_admin)
            })
    }

    fn carry_out(&mut self, change: &AccessChange, now_ms: u64) -> Result<(), AccessRefusal> {
        match change {
            AccessChange::SetUser { name, roles, password } => {
                let no_role = |role: &&String| {
                    ![ADMIN, ROOT].contains(&&***role) && !self.roles.contains_key(*role)
                };
                if let Some(missing) = roles.iter().flatten().find(no_role) {
                    return Err(AccessRefusal::NoRole(missing.clone()));
                }
                if roles.is_none() && !self.users.contains_key(name) {
                    return Err(AccessRefusal::NoUser(name.clone()));
                }
                let user = self.users.entry(name.clone()).or_default();
                if let Some(roles) = roles {
                    user.roles = roles.clone();
                }
                if password.is_some() {
                    user.password = password.clone();
                    // Whoever had the former one may have made them.
                    self.tokens.retain(|_, token| token.user != *name);
                }
                self.is_disabled = false;
            }
            AccessChange::RemoveUser { name } => {
                self.users.remove(name).ok_or_else(|| AccessRefusal::NoUser(name.clone()))?;
                self.tokens.retain(|_, token| token.user != *name);
            }
            AccessChange::SetRole { name, .. } | AccessChange::RemoveRole { name }
                if [ADMIN, ROOT].contains(&&**name) =>
            {
                return Err(AccessRefusal::AdminStays);
            }
            AccessChange::SetRole { name, role } => {
                self.roles.insert(name.clone(), role.clone());
                self.ranges.remove(name);
            }
            AccessChange::RemoveRole { name } => self.remove_role(name)?,
            AccessChange::AddToken { hash, user, ttl_ms } => {
                if !self.users.contains_key(user) {
                    return Err(AccessRefusal::NoUser(user.clone()));
                }
                // Whoever asks now may be anybody, and would keep it.
                if self.is_open() {
                    return Err(AccessRefusal::Disabled);
                }
                self.tokens.retain(|_, it| it.expires_at_ms == 0 || now_ms < it.expires_at_ms);
                self.make_room(user);
                let number = self.tokens.values().map(|it| it.number).max().unwrap_or_default() + 1;
                let expires_at_ms = if *ttl_ms == 0 { 0 } else { now_ms.saturating_add(*ttl_ms) };
                self.tokens.insert(*hash, Token { user: user.clone(), expires_at_ms, number });
            }
            AccessChange::RemoveToken { hash } => {
                self.tokens.remove(hash).ok_or(AccessRefusal::NoToken)?;
            }
            AccessChange::Account(change) => self.change_account(change)?,
            AccessChange::SetRate { name, rate } => {
                let user = self.users.get_mut(name);
                user.ok_or_else(|| AccessRefusal::NoUser(name.clone()))?.rate = *rate;
            }
        }
        Ok(())
    }

    /// Removes a role, from all users too.
    fn remove_role(&mut self, name: &str) -> Result<(), AccessRefusal> {
        self.roles.remove(name).ok_or_else(|| AccessRefusal::NoRole(name.to_owned()))?;
        self.ranges.remove(name);
        self.users.values_mut().for_each(|user| user.roles.retain(|role| role != name));
        Ok(())
    }

    /// Takes a token of a user who has as many as one may have: of those that end by themselves the oldest, if there is one.
    fn make_room(&mut self, user: &str) {
        let of_user = || self.tokens.iter().filter(|(_, it)| it.user == user);
        let oldest = of_user().min_by_key(|(_, it)| (it.expires_at_ms == 0, it.number));
        if let (MAX_TOKENS_OF_USER.., Some((hash, _))) = (of_user().count(), oldest) {
            let hash = *hash;
            self.tokens.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests;
