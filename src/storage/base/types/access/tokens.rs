//! The kinds of entries in [`Access::tokens`], and their quotas.
//!
//! A *stored* token has an entry of its own. A *signed* token has none: it is valid while the table holds the public
//! key that verifies it and does not hold its revocation, so any number of logins take a single entry. Every entry
//! belongs to a user, may expire, and is deleted when the user is removed or gets a new password.
//!
//! A signed token that is *extended* gets an entry of its own, which outlives its signing key. It has the `number` of that
//! key, so that revoking the key still finds it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{
    Access, AccessChange, AccessRefusal, AccessRules, MAX_TOKENS_OF_USER, Token, TokenHash,
};
use crate::types::{MAX_NODE_NAME_BYTES, is_within_share};

/// The maximum number of non-expiring tokens per user. They do not count toward [`MAX_TOKENS_OF_USER`].
pub const MAX_PERMANENT_TOKENS: usize = 1_024;

/// The maximum number of signing keys per user. A node registers one every 12 hours and one after each restart.
const MAX_SIGNING_KEYS: usize = 256;

/// The maximum number of revoked signed tokens per user.
const MAX_REVOCATIONS: usize = 4_096;

/// The maximum number of entries of all users: a full table must stay within the size that `codec` decodes. An entry
/// with a long user name counts several times ([`weight`]).
const MAX_ENTRIES: usize = 262_144;

/// The part of these that extended tokens may take. The rest remains for logins.
pub const MAX_EXTENDED_TOKENS: usize = MAX_ENTRIES / 2;

/// The time for which an extended token stays in the table after its expiry. A node that had no quorum may still extend it.
const EXTENSION_GRACE_MS: u64 = 3_600 * 1_000;

/// Tags that end the table key of the other kinds, and distinguish it from that of a stored token.
const SIGNING_KEY_TAG: &[u8; 8] = b"\0signkey";
const REVOCATION_TAG: &[u8; 8] = b"\0revoked";
const EXTENDED_TAG: &[u8; 8] = b"\0sliding";

/// The meaning of an entry, which is encoded in its table key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// The key is the SHA-256 of a token.
    Stored,
    /// The key is derived from a public key that verifies signed tokens.
    SigningKey,
    /// The key is derived from the claims of a signed token that was revoked.
    Revocation,
    /// The key is derived from the claims of a signed token that was extended.
    Extended,
}

/// A later expiry for a signed token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TokenExtension {
    /// The table keys of the token's own entry, which may not exist yet, and of its signing key, which may be gone.
    pub key: TokenHash,
    pub signing_key: TokenHash,
    pub expires_at_ms: u64,
}

impl TokenExtension {
    pub fn new(key: TokenHash, signing_key: TokenHash, expires_at_ms: u64) -> TokenExtension {
        TokenExtension { key, signing_key, expires_at_ms }
    }
}

/// Returns how many times an entry counts toward [`MAX_ENTRIES`].
fn weight(token: &Token) -> usize {
    token.user.len().div_ceil(MAX_NODE_NAME_BYTES).max(1)
}

impl TokenKind {
    pub fn from_key(key: &TokenHash) -> TokenKind {
        match key.last_chunk::<8>() {
            Some(SIGNING_KEY_TAG) => TokenKind::SigningKey,
            Some(REVOCATION_TAG) => TokenKind::Revocation,
            Some(EXTENDED_TAG) => TokenKind::Extended,
            _ => TokenKind::Stored,
        }
    }

    /// Returns the table key of an entry of this kind. Because of the tag, no token hashes to the key of another kind.
    pub fn key(self, bytes: &[u8]) -> TokenHash {
        self.tag(Sha256::digest(bytes).into())
    }

    /// Gives a key the tag of this kind. The keys of a token's extension and revocation differ only in that.
    pub fn tag(self, mut key: TokenHash) -> TokenHash {
        match self {
            TokenKind::Stored => {}
            TokenKind::SigningKey => key[24..].copy_from_slice(SIGNING_KEY_TAG),
            TokenKind::Revocation => key[24..].copy_from_slice(REVOCATION_TAG),
            TokenKind::Extended => key[24..].copy_from_slice(EXTENDED_TAG),
        }
        key
    }
}

impl AccessChange {
    /// Returns whether the change may take a permission away, and so starts a new epoch.
    pub(super) fn may_revoke(&self) -> bool {
        match self {
            AccessChange::AddToken { hash, .. } | AccessChange::AddLabeledToken { hash, .. } => {
                TokenKind::from_key(hash) == TokenKind::Revocation
            }
            AccessChange::ExtendTokens(_) => false,
            _ => true,
        }
    }
}

impl Access {
    /// Returns whether the user can have another stored token that expires.
    pub fn has_token_quota(&self, user: &str, now_ms: u64) -> bool {
        let expiring = self.entries_of(user, TokenKind::Stored);
        expiring.filter(|(_, token)| now_ms < token.expires_at_ms).count() < MAX_TOKENS_OF_USER
    }

    /// Adds an entry of any kind, and purges those that have expired.
    pub(super) fn add_token(
        &mut self,
        (key, user, ttl_ms): (&TokenHash, &str, u64),
        now_ms: u64,
        rules: &AccessRules,
    ) -> Result<(), AccessRefusal> {
        let kind = TokenKind::from_key(key);
        if kind == TokenKind::Revocation && !rules.revocation_purges_tokens {
            // This starts an epoch, so a stream would take the purge of its token's entry for a revocation.
            self.tokens
                .retain(|key, token| TokenKind::from_key(key) != kind || token.is_valid_at(now_ms));
        } else {
            self.purge_tokens(now_ms);
        }
        let is_full = self.tokens.values().map(weight).sum::<usize>() >= MAX_ENTRIES;
        let count = self.entries_of(user, kind).count();
        match kind {
            _ if rules.evicts_stored_tokens => self.evict_oldest(user, kind, MAX_TOKENS_OF_USER),
            TokenKind::Revocation if is_full || count >= MAX_REVOCATIONS => {
                // A logout must not fail. There is no room for its revocation, so remove the user's signing keys and
                // revocations, which invalidates all of the user's signed tokens.
                let is_kept = |key: &TokenHash| TokenKind::from_key(key) == TokenKind::Stored;
                self.tokens.retain(|key, token| token.user != user || is_kept(key));
                return Ok(());
            }
            TokenKind::Revocation => drop(self.tokens.remove(&TokenKind::Extended.tag(*key))),
            TokenKind::Extended => return Err(AccessRefusal::NoToken),
            _ if is_full => return Err(AccessRefusal::TooMany),
            TokenKind::SigningKey => self.evict_oldest(user, kind, MAX_SIGNING_KEYS),
            TokenKind::Stored => {
                let stored = self.entries_of(user, kind);
                let permanent = stored.filter(|(_, token)| token.expires_at_ms == 0).count();
                let is_within_quota = if ttl_ms == 0 {
                    permanent < MAX_PERMANENT_TOKENS
                } else {
                    count - permanent < MAX_TOKENS_OF_USER
                };
                if !is_within_quota {
                    return Err(AccessRefusal::TooMany);
                }
            }
        }
        let number = self.tokens.values().map(|token| token.number).max().unwrap_or_default() + 1;
        let expires_at_ms = if ttl_ms == 0 { 0 } else { now_ms.saturating_add(ttl_ms) };
        self.tokens.insert(*key, Token { user: user.to_owned(), expires_at_ms, number });
        Ok(())
    }

    /// Removes an entry. A signing key takes its extended tokens with it.
    pub(super) fn remove_token(&mut self, key: &TokenHash) -> Result<(), AccessRefusal> {
        let removed = self.tokens.remove(key).ok_or(AccessRefusal::NoToken)?;
        if TokenKind::from_key(key) == TokenKind::SigningKey {
            self.tokens.retain(|key, token| {
                TokenKind::from_key(key) != TokenKind::Extended || token.number != removed.number
            });
        }
        Ok(())
    }

    /// Returns how much of [`MAX_EXTENDED_TOKENS`] is used.
    pub fn extended_token_count(&self) -> usize {
        self.extended_tokens_by_user().values().sum()
    }

    fn extended_tokens_by_user(&self) -> BTreeMap<String, usize> {
        let mut held = BTreeMap::<&str, usize>::new();
        for (key, token) in &self.tokens {
            if TokenKind::from_key(key) == TokenKind::Extended {
                *held.entry(&token.user).or_default() += weight(token);
            }
        }
        held.into_iter().map(|(user, count)| (user.to_owned(), count)).collect()
    }

    /// Extends the tokens that have not been revoked and have room, and purges the entries that have expired.
    pub(super) fn extend_tokens(
        &mut self,
        extensions: &[TokenExtension],
        now_ms: u64,
        rules: &AccessRules,
    ) {
        let free = MAX_ENTRIES.saturating_sub(self.tokens.values().map(weight).sum());
        let mut room = free.min(MAX_EXTENDED_TOKENS.saturating_sub(self.extended_token_count()));
        let mut held = self.extended_tokens_by_user();
        for &TokenExtension { key, signing_key, expires_at_ms } in extensions {
            if let Some(entry) = self.tokens.get_mut(&key) {
                entry.expires_at_ms = entry.expires_at_ms.max(expires_at_ms);
            } else if let Some(signer) = self.tokens.get(&signing_key)
                && !self.tokens.contains_key(&TokenKind::Revocation.tag(key))
                && room > 0
            {
                let held = held.entry(signer.user.clone()).or_default();
                if rules.shares_extended_tokens
                    && !is_within_share(*held as u64, room as u64)
                    && !self.permissions_of(&signer.user).is_some_and(|it| it.is_admin)
                {
                    continue;
                }
                *held += weight(signer);
                room = room.saturating_sub(weight(signer));
                self.tokens.insert(key, Token { expires_at_ms, ..signer.clone() });
            }
        }
        self.purge_tokens(now_ms);
    }

    fn purge_tokens(&mut self, now_ms: u64) {
        self.tokens.retain(|key, token| match TokenKind::from_key(key) {
            TokenKind::Extended => token.is_valid_at(now_ms.saturating_sub(EXTENSION_GRACE_MS)),
            _ => token.is_valid_at(now_ms),
        });
    }

    /// Removes the user's oldest entry of a kind if the quota is used up. Entries that never expire go last.
    fn evict_oldest(&mut self, user: &str, kind: TokenKind, quota: usize) {
        if self.entries_of(user, kind).count() < quota {
            return;
        }
        let entries = self.entries_of(user, kind);
        let oldest = entries.min_by_key(|(_, token)| (token.expires_at_ms == 0, token.number));
        if let Some(key) = oldest.map(|(key, _)| *key) {
            self.tokens.remove(&key);
        }
    }

    fn entries_of(
        &self,
        user: &str,
        kind: TokenKind,
    ) -> impl Iterator<Item = (&TokenHash, &Token)> {
        let entries = self.tokens.iter();
        entries.filter(move |(key, token)| token.user == user && TokenKind::from_key(key) == kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ADMIN, User};

    fn with_ada() -> Access {
        let ada = User { roles: vec![ADMIN.to_owned()], ..User::default() };
        Access { users: [("ada".to_owned(), ada)].into(), ..Access::default() }
    }

    fn entry(kind: TokenKind, number: usize, ttl_ms: u64) -> AccessChange {
        let hash = kind.key(&number.to_be_bytes());
        AccessChange::AddToken { hash, user: "ada".to_owned(), ttl_ms }
    }

    fn extend(access: &mut Access, now_ms: u64, expires_at_ms: u64) -> Option<u64> {
        let [key, signing_key] =
            [TokenKind::Extended, TokenKind::SigningKey].map(|it| it.key(&[0; 8]));
        let change =
            AccessChange::ExtendTokens(vec![TokenExtension { key, signing_key, expires_at_ms }]);
        access.change_at(&change, now_ms, &AccessRules::CURRENT).unwrap();
        access.tokens.get(&key).map(|token| token.expires_at_ms)
    }

    fn with_extended_token() -> Access {
        let mut access = with_ada();
        access.change_at(&entry(TokenKind::SigningKey, 0, 100), 0, &AccessRules::CURRENT).unwrap();
        assert_eq!(extend(&mut access, 1, 150), Some(150));
        access
    }

    #[test]
    fn revocation_purges_no_entry_that_a_stream_may_depend_on() {
        let mut access = with_extended_token();
        access
            .change_at(
                &entry(TokenKind::Revocation, 1, 9),
                2 * EXTENSION_GRACE_MS,
                &AccessRules::CURRENT,
            )
            .unwrap();
        assert_eq!(access.tokens.len(), 3);
    }

    #[test]
    fn extended_token_outlives_its_signing_key_and_is_never_shortened() {
        let mut access = with_extended_token();
        assert_eq!(extend(&mut access, 120, 300), Some(300));
        assert_eq!(extend(&mut access, 130, 200), Some(300));
        assert_eq!((access.epoch, access.tokens.len()), (0, 1));
        assert_eq!(extend(&mut access, 400, 200), Some(300));
        assert_eq!(extend(&mut access, 300 + EXTENSION_GRACE_MS, 200), None);
    }

    #[test]
    fn one_user_leaves_room_for_the_extended_tokens_of_others() {
        let mut access = with_ada();
        let mut extend_many = |user: &str, count: usize| {
            let signing_key = TokenKind::SigningKey.key(user.as_bytes());
            let signer = Token { user: user.to_owned(), expires_at_ms: 9, number: 1 };
            access.tokens.insert(signing_key, signer);
            let extensions = Vec::from_iter((0..count).map(|number| {
                let key = TokenKind::Extended.key(format!("{user} {number}").as_bytes());
                TokenExtension { key, signing_key, expires_at_ms: 9 }
            }));
            access.extend_tokens(&extensions, 0, &AccessRules::CURRENT);
            access.extended_tokens_by_user().get(user).copied()
        };
        assert_eq!(extend_many("flood", MAX_EXTENDED_TOKENS), Some(116_509));
        assert_eq!(extend_many("quiet", 1_000), Some(1_000));
        assert_eq!(extend_many("ada", 20_000), Some(MAX_EXTENDED_TOKENS - 117_509));
    }

    #[test]
    fn late_extension_does_not_undo_a_revocation() {
        for revocation in [
            entry(TokenKind::Revocation, 0, 200),
            AccessChange::RemoveToken { hash: TokenKind::SigningKey.key(&[0; 8]) },
            AccessChange::SetUser { name: "ada".into(), roles: None, password: Some("new".into()) },
        ] {
            let mut access = with_extended_token();
            access.change_at(&revocation, 2, &AccessRules::CURRENT).unwrap();
            assert_eq!(extend(&mut access, 3, 300), None, "{revocation:?}");
        }
    }

    #[test]
    fn stored_tokens_are_evicted_only_under_the_old_rule() {
        let cases = [(true, Ok(())), (false, Err(AccessRefusal::TooMany))];
        for (evicts_stored_tokens, expected) in cases {
            let rules = &AccessRules { evicts_stored_tokens, ..AccessRules::CURRENT };
            let mut access = with_ada();
            let mut add = |number| access.change_at(&entry(TokenKind::Stored, number, 9), 0, rules);
            (0..MAX_TOKENS_OF_USER).try_for_each(&mut add).expect("within the quota");
            assert_eq!(add(MAX_TOKENS_OF_USER), expected);
            let has_first = access.tokens.contains_key(&TokenKind::Stored.key(&[0; 8]));
            assert_eq!(has_first, !evicts_stored_tokens);
        }
    }

    #[test]
    fn revocation_starts_an_epoch_and_overflow_removes_the_signing_keys() {
        let mut access = with_ada();
        let add = |access: &mut Access, kind, number| {
            access.change_at(&entry(kind, number, 9), 0, &AccessRules::CURRENT).unwrap();
        };
        add(&mut access, TokenKind::Stored, 0);
        add(&mut access, TokenKind::SigningKey, 0);
        assert_eq!(access.epoch, 0);
        add(&mut access, TokenKind::Revocation, 0);
        assert_eq!((access.epoch, access.tokens.len()), (1, 3));
        for number in 1..MAX_REVOCATIONS {
            let token = Token { user: "ada".to_owned(), expires_at_ms: 9, number: 4 };
            access.tokens.insert(TokenKind::Revocation.key(&number.to_be_bytes()), token);
        }
        add(&mut access, TokenKind::Revocation, MAX_REVOCATIONS);
        assert_eq!(
            Vec::from_iter(access.tokens.keys().map(TokenKind::from_key)),
            [TokenKind::Stored]
        );
    }
}
