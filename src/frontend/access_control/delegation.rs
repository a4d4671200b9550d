//! Delegation: a token that was created with another token expires and is revoked with it, unless that was an admin's.
//!
//! Such a token names its parent in a suffix, which its hash or signature covers:
//!
//! ```text
//! TOKEN + ~ + base64url(the parent's expiry: 8 bytes, its entry's key: 32, its revocation key if it is signed: 32)
//! ```
//!
//! The suffix holds hashes only, so it is no credential. A token that has one creates no further tokens.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::super::Frontend;
use super::super::refusal::Refusal;
use super::Permissions;
use super::caller::Credential;
use super::token_origin::Origin;
use crate::types::{Access, TokenHash};
use conure_node::actors::messages::RequestError;

const SEPARATOR: char = '~';

/// The token with which another one is created.
pub(crate) struct Parent {
    /// The expiry on the log clock; `u64::MAX` if the token never expires.
    pub expires_at_ms: u64,
    key: TokenHash,
    revocation_key: Option<TokenHash>,
}

impl Parent {
    /// Returns the token of the current request, if it limits the tokens that the request creates.
    ///
    /// # Errors
    ///
    /// Fails if that token cannot create tokens.
    pub(crate) fn of_request(state: &Frontend) -> Result<Option<Parent>, Refusal> {
        let permissions = Permissions::current(state).filter(|it| !it.granted().is_admin);
        let Some(Credential::Token(token)) = permissions.as_ref().map(|it| &it.caller().by) else {
            return Ok(None);
        };
        let Origin { key, entry, revocation_key, .. } = &token.origin;
        let Some(entry) = entry.as_ref().filter(|_| token.parent.is_none()) else {
            let detail = "permission denied: this token was itself created or extended with a token, so it cannot create \
                          another; log in with the password or a certificate";
            return Err(RequestError::Forbidden { detail: detail.to_owned() }.into());
        };
        let expires_at_ms = match entry.expires_at_ms {
            0 => token.expires_at_ms,
            entry_expiry_ms => token.expires_at_ms.min(entry_expiry_ms),
        };
        Ok(Some(Parent { expires_at_ms, key: *key, revocation_key: *revocation_key }))
    }

    /// Returns the TTL of a child, where 0 is unlimited. `default_ms` is shortened to fit, but a requested TTL is not.
    ///
    /// # Errors
    ///
    /// Fails if a token with the requested TTL would outlive this one.
    pub(crate) fn limit_ttl(
        &self,
        requested_ms: Option<u64>,
        default_ms: u64,
        now_ms: u64,
    ) -> Result<u64, Refusal> {
        let left_ms = self.expires_at_ms.saturating_sub(now_ms).max(1);
        match requested_ms {
            None => Ok(default_ms.min(left_ms)),
            Some(ttl_ms) if self.expires_at_ms == u64::MAX || (1..=left_ms).contains(&ttl_ms) => {
                Ok(ttl_ms)
            }
            Some(_) => {
                let left = humantime::format_duration(Duration::from_secs(left_ms / 1_000));
                let detail = format!(
                    "permission denied: only an admin's token may create a token that outlives it, and this one expires in \
                     {left}; ask for a shorter ttl, or send the password instead of a token"
                );
                Err(RequestError::Forbidden { detail }.into())
            }
        }
    }

    /// Returns the suffix of a child.
    pub(crate) fn suffix(&self) -> String {
        let mut bytes = [&self.expires_at_ms.to_be_bytes()[..], &self.key].concat();
        bytes.extend(self.revocation_key.iter().flatten());
        format!("{SEPARATOR}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Splits a token before its suffix, which is empty if it has no parent.
    pub(super) fn split(token: &str) -> (&str, &str) {
        token.split_at(token.find(SEPARATOR).unwrap_or(token.len()))
    }

    pub(super) fn from_suffix(suffix: &str) -> Option<Parent> {
        let bytes = URL_SAFE_NO_PAD.decode(suffix.strip_prefix(SEPARATOR)?).ok()?;
        let (expiry, keys) = bytes.split_first_chunk()?;
        let (key, revocation_key) = keys.split_first_chunk()?;
        Some(Parent {
            expires_at_ms: u64::from_be_bytes(*expiry),
            key: *key,
            revocation_key: revocation_key.try_into().ok(),
        })
    }

    /// Returns the parent's entry, unless that has been removed.
    pub(super) fn origin(&self, access: &Access) -> Option<Origin> {
        Some(Origin::find(self.key, self.revocation_key, access)).filter(|it| it.entry.is_some())
    }
}
