//! The entry of the token table on which the validity of a token depends.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::types::{Access, Token, TokenHash};

/// The value of `seen_in_epoch` for an entry that was purged after its expiry, as opposed to being revoked.
const PURGED: u64 = u64::MAX;

/// A stored token's own entry, or the signing key of a signed token, as it was when the token was verified.
#[derive(Debug)]
pub(super) struct Origin {
    /// The key whose removal from [`Access::tokens`] revokes the token. For an extended token, it is still the signing key.
    pub key: TokenHash,
    /// The entry under that key. An extended token may outlive it.
    pub entry: Option<Token>,
    /// For a signed token, the key under which that table would hold its revocation entry.
    pub revocation_key: Option<TokenHash>,
    /// The newest auth epoch in which `entry` was seen in the table, or [`PURGED`].
    seen_in_epoch: AtomicU64,
}

impl Origin {
    pub(crate) fn find(
        key: TokenHash,
        revocation_key: Option<TokenHash>,
        access: &Access,
    ) -> Origin {
        let entry = access.tokens.get(&key).cloned();
        let seen_in_epoch = AtomicU64::new(if entry.is_some() { access.epoch } else { PURGED });
        Origin { key, entry, revocation_key, seen_in_epoch }
    }

    /// Returns whether the token has been revoked, as opposed to having expired.
    ///
    /// In both cases the token's entry disappears from the table. But every revocation starts a new auth epoch, and
    /// purging an expired entry does not. So the entry was purged if it is missing in the same epoch in which an
    /// earlier call saw it. If the entry was purged and the epoch also changed between two calls, the token counts as
    /// revoked.
    pub(crate) fn is_revoked(&self, access: &Access) -> bool {
        if self.revocation_key.is_some_and(|key| access.tokens.contains_key(&key)) {
            return true;
        }
        let (seen, relaxed) = (&self.seen_in_epoch, Ordering::Relaxed);
        match access.tokens.get(&self.key) {
            Some(entry) => {
                seen.fetch_max(access.epoch, relaxed);
                Some(entry) != self.entry.as_ref()
            }
            None if self.entry.as_ref().is_some_and(|entry| entry.expires_at_ms == 0) => true,
            None => seen
                .compare_exchange(access.epoch, PURGED, relaxed, relaxed)
                .is_err_and(|epoch| epoch != PURGED),
        }
    }
}
