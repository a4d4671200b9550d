//! Users, roles and tokens in the replicated state.
//!
//! * While there are no users, the store is *open*: every request is allowed. The first user makes authentication
//!   mandatory. etcd clients expect a different sequence, which [`AccountChange`] supports.
//! * From then on at least one admin must exist, or access could not be repaired through the API. The last admin
//!   therefore cannot be removed, and removing users never opens the store.
//! * `epoch` increases with every change that may revoke a permission. A write carries the epoch under which it was
//!   authorized, and is applied only if that epoch is still current ([`AuthorizedOperation`]).

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use smol_str::SmolStr;

use super::{LeaseId, Operation};
use crate::api::access::Role;
use crate::codec;

mod accounts;
mod names;
mod permissions;
mod tokens;

pub(crate) use self::accounts::AccessBuilder;
pub use self::accounts::{AccountChange, ROOT};
pub use self::names::{ACCOUNT_NAME_RULE, MAX_ACCOUNT_NAME_BYTES, is_account_name};
pub use self::permissions::{RangePermission, RolePermissions};
pub use self::tokens::{MAX_EXTENDED_TOKENS, MAX_PERMANENT_TOKENS, TokenExtension, TokenKind};

/// The built-in admin role, which always exists and cannot be changed.
pub const ADMIN: &str = "admin";

/// The user that unauthenticated clients act as, if a user with this name exists.
pub const ANONYMOUS: &str = "anonymous";

pub const MAX_USERS: usize = 16_384;
pub const MAX_ROLES: usize = 16_384;

/// The rules under which a change applies. Old log entries have other ones than the current (`storage::migrate`).
#[derive(Clone, Copy)]
pub(crate) struct AccessRules {
    pub max_users: usize,
    pub max_roles: usize,
    pub max_prefixes: usize,
    /// Whether a token beyond the limit of its user evicts the oldest, instead of being refused.
    pub evicts_stored_tokens: bool,
    /// Whether a revocation also purges the expired entries of other kinds.
    pub revocation_purges_tokens: bool,
    /// Whether a user other than an admin may hold only a share of the extended tokens.
    pub shares_extended_tokens: bool,
}

impl AccessRules {
    pub(crate) const CURRENT: AccessRules = AccessRules {
        max_users: MAX_USERS,
        max_roles: MAX_ROLES,
        max_prefixes: MAX_PREFIXES,
        evicts_stored_tokens: false,
        revocation_purges_tokens: false,
        shares_extended_tokens: true,
    };
}

/// The maximum encoded size of all users and roles. Together with a full token table they must stay within the limit of
/// `codec`; a larger table would stop every node that applies the entry.
const MAX_RULES_MIB: usize = 8;

/// The maximum number of stored tokens with an expiry time per user. Further logins get signed tokens, which are not
/// stored.
pub const MAX_TOKENS_OF_USER: usize = 64;

/// The maximum length and number of a role's prefixes. The same limits apply to its key ranges.
pub const MAX_PREFIX_BYTES: usize = 1_024;
pub const MAX_PREFIXES: usize = 8_192;

/// The SHA-256 of a token. The token itself is never stored.
pub type TokenHash = [u8; 32];

/// Returns the hash under which a token is stored.
pub fn hash_of(token: &str) -> TokenHash {
    Sha256::digest(token.as_bytes()).into()
}

/// Returns the id of a token: the first eight bytes of its hash, in hex.
pub fn token_id(hash: &TokenHash) -> String {
    data_encoding::HEXLOWER.encode(&hash[..8])
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub roles: Vec<String>,
    /// The Argon2 hash, or a bcrypt hash that was imported from etcd, including salt and cost parameters.
    pub password: Option<String>,
    /// The rate limit in requests per second on each node, if any.
    pub rate: Option<NonZeroU32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub user: String,
    /// The expiry time by the log clock; 0 if the token never expires.
    pub expires_at_ms: u64,
    /// A sequence number in order of creation, which identifies the oldest token.
    pub number: u64,
}

impl Token {
    pub(crate) fn is_valid_at(&self, now_ms: u64) -> bool {
        self.expires_at_ms == 0 || now_ms < self.expires_at_ms
    }
}

/// What a listing shows of a stored token. The times are by the wall clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenDetails {
    pub label: Option<String>,
    pub created_at_ms: Option<u64>,
    pub last_used_at_ms: Option<u64>,
}

/// The access control state of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub epoch: u64,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Role>,
    /// Stored tokens, and the keys and revocations of signed tokens.
    pub tokens: BTreeMap<TokenHash, Token>,
    /// The permissions of each role on key ranges that are not prefixes.
    pub ranges: BTreeMap<String, Vec<RangePermission>>,
    /// Whether authentication is disabled even though users exist.
    pub is_disabled: bool,
}

/// A change to the access control state, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Creates or updates a user. A field that is `None` stays unchanged.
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
    /// A change requested through the etcd API.
    Account(AccountChange),
    SetRate {
        name: String,
        rate: Option<NonZeroU32>,
    },
    /// Extends those of these tokens that have not been revoked. Proposed by the node at which they were used.
    ExtendTokens(Vec<TokenExtension>),
    /// Like `AddToken`, and records a label for the token.
    AddLabeledToken {
        hash: TokenHash,
        user: String,
        ttl_ms: u64,
        label: String,
    },
}

/// The reason why a change was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum AccessRefusal {
    #[error("user {0} does not exist")]
    NoUser(String),
    #[error("role {0} does not exist")]
    NoRole(String),
    #[error("token not found")]
    NoToken,
    #[error("the built-in roles admin and root grant every permission and cannot be changed")]
    AdminStays,
    #[error(
        "this change would leave no admin: at least one user must have a role that can manage users, such as admin"
    )]
    NoAdminLeft,
    #[error(
        "the limit of {MAX_USERS} users, of {MAX_ROLES} roles or of stored tokens is reached; remove one that is no longer needed"
    )]
    TooMany,
    #[error(
        "authentication is disabled, so no tokens are issued: enable it with `etcdctl auth enable`"
    )]
    Disabled,
    #[error("user {0} already exists")]
    UserExists(String),
    #[error("role {0} already exists")]
    RoleExists(String),
    #[error("the user does not have the role {0}")]
    RoleNotGranted(String),
    #[error("role {0} has no permission on exactly this key range")]
    KeysNotGranted(String),
    #[error("a role can have at most {MAX_PREFIXES} key ranges")]
    TooManyRanges,
    #[error("user root does not exist")]
    NoRootUser,
    #[error("the user root does not have the role root")]
    NoRootRole,
    #[error(
        "user root has no password, so no admin could log in: set one with `etcdctl user passwd root`, or \
         enable authentication over a connection with a client certificate"
    )]
    NoRootPassword,
    #[error("the user root and its role root cannot be removed while authentication is enabled")]
    RootStays,
    #[error(
        "users and roles would exceed {MAX_RULES_MIB} MiB: remove some, or give roles fewer and shorter prefixes"
    )]
    TooLarge,
}

/// A user's operation, with the auth epoch under which it was authorized.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorizedOperation {
    pub epoch: u64,
    pub caller: Caller,
    pub operation: Operation,
}

/// The user who requested an operation, for checks of lease ownership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub user: SmolStr,
    pub is_admin: bool,
}

/// The error for a lease that belongs to another user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotOwner(pub LeaseId);

impl Access {
    /// Returns whether every request is allowed without authentication.
    pub fn is_open(&self) -> bool {
        self.is_disabled || self.users.is_empty()
    }

    /// Returns whether there are users, but authentication has been turned off or has not been turned on yet.
    pub fn is_turned_off(&self) -> bool {
        self.is_disabled && !self.users.is_empty()
    }

    /// Returns the combined permissions of a user's roles, or `None` if the user does not exist.
    pub fn permissions_of(&self, user: &str) -> Option<RolePermissions<'_>> {
        let User { roles: names, rate, .. } = self.users.get(user)?;
        let roles: Vec<&Role> = names.iter().filter_map(|name| self.roles.get(name)).collect();
        let is_admin = names.iter().any(|name| [ADMIN, ROOT].contains(&&**name))
            || roles.iter().any(|role| role.admin);
        let ranges = names.iter().filter_map(|name| self.ranges.get(name)).flatten().collect();
        Some(RolePermissions { is_admin, rate: *rate, roles, ranges })
    }

    /// Applies a change. A refused change has no effect.
    pub(crate) fn change_at(
        &mut self,
        change: &AccessChange,
        now_ms: u64,
        rules: &AccessRules,
    ) -> Result<(), AccessRefusal> {
        let mut next = self.clone();
        next.apply(change, now_ms, rules)?;
        if !next.is_manageable_after(self, change) {
            return Err(AccessRefusal::NoAdminLeft);
        }
        if next.users.len() > rules.max_users || next.roles.len() > rules.max_roles {
            return Err(AccessRefusal::TooMany);
        }
        if change.may_revoke() {
            next.check_size()?;
            next.epoch += 1;
        }
        *self = next;
        Ok(())
    }

    /// Checks the limit on the total size of the users and roles.
    pub fn check_size(&self) -> Result<(), AccessRefusal> {
        let rules = codec::encode(&(&self.users, &self.roles, &self.ranges));
        let fits = rules.is_ok_and(|rules| rules.len() <= MAX_RULES_MIB << 20);
        fits.ok_or(AccessRefusal::TooLarge)
    }

    /// Returns whether the store can still be administered after `change`: authentication is not required, or an admin
    /// exists. Once required, authentication ends only by being disabled explicitly. A change that makes it required
    /// needs an admin who can log in: one who has a password, or whom this `SetUser` change names, and who is assumed
    /// to have a client certificate.
    fn is_manageable_after(&self, before: &Access, change: &AccessChange) -> bool {
        let (was_open, is_open) = (before.is_open(), self.is_open());
        let can_log_in = |name: &String, user: &User| {
            let is_changed_user =
                matches!(change, AccessChange::SetUser { name: set, .. } if set == name);
            !was_open || user.password.is_some() || is_changed_user
        };
        is_open && (was_open || self.is_disabled)
            || self.users.iter().any(|(name, user)| {
                can_log_in(name, user)
                    && self.permissions_of(name).is_some_and(|permissions| permissions.is_admin)
            })
    }

    fn apply(
        &mut self,
        change: &AccessChange,
        now_ms: u64,
        rules: &AccessRules,
    ) -> Result<(), AccessRefusal> {
        match change {
            AccessChange::SetUser { name, roles, password } => {
                let is_unknown_role = |role: &&String| {
                    ![ADMIN, ROOT].contains(&&***role) && !self.roles.contains_key(*role)
                };
                if let Some(missing) = roles.iter().flatten().find(is_unknown_role) {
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
                    // Anyone who knew the previous password may have created these tokens.
                    self.tokens.retain(|_, token| token.user != *name);
                }
                self.is_disabled = false;
            }
            AccessChange::RemoveUser { name } => self.remove_user(name)?,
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
            AccessChange::AddToken { hash, user, ttl_ms }
            | AccessChange::AddLabeledToken { hash, user, ttl_ms, .. } => {
                if !self.users.contains_key(user) {
                    return Err(AccessRefusal::NoUser(user.clone()));
                }
                // In an open store the caller is unauthenticated, and could still use the token after authentication
                // is enabled.
                if self.is_open() {
                    return Err(AccessRefusal::Disabled);
                }
                self.add_token((hash, user, *ttl_ms), now_ms, rules)?;
            }
            AccessChange::RemoveToken { hash } => self.remove_token(hash)?,
            AccessChange::Account(change) => self.change_account(change, rules)?,
            AccessChange::ExtendTokens(extensions) => self.extend_tokens(extensions, now_ms, rules),
            AccessChange::SetRate { name, rate } => {
                let user = self.users.get_mut(name);
                user.ok_or_else(|| AccessRefusal::NoUser(name.clone()))?.rate = *rate;
            }
        }
        Ok(())
    }

    fn remove_user(&mut self, name: &str) -> Result<(), AccessRefusal> {
        self.users.remove(name).ok_or_else(|| AccessRefusal::NoUser(name.to_owned()))?;
        self.tokens.retain(|_, token| token.user != name);
        Ok(())
    }

    /// Removes a role and revokes it from all users.
    fn remove_role(&mut self, name: &str) -> Result<(), AccessRefusal> {
        self.roles.remove(name).ok_or_else(|| AccessRefusal::NoRole(name.to_owned()))?;
        self.ranges.remove(name);
        self.users.values_mut().for_each(|user| user.roles.retain(|role| role != name));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
