//! A per-thread cache of verified tokens and their permissions, so that a request resolves no roles, computes no hash
//! or signature, and touches no reference count that other threads share.
//!
//! The cache is valid for one version of the access rules ([`Access`]) and is cleared when a request finds another
//! version, so no entry outlives its token or its permissions. The cache holds tokens in plaintext, as the buffers of
//! connections do. Plaintext tokens never reach files, backups or other nodes.

use std::cell::RefCell;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use constant_time_eq::constant_time_eq;
use tokio::time::Instant;

use super::caller::{AuthenticatedCaller, Credential};
use super::tokens::PresentedToken;
use super::{Permissions, Principal};
use crate::types::Access;

/// The time for which a token far from expiry is accepted without reading the log clock again. It is short because that
/// clock may jump forward.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of entries, of about 700 bytes each, which the threads' caches share equally. The number of signed
/// tokens has no other limit.
const MAX_ENTRIES: usize = 131_072;

/// The number of threads that have a cache.
static CACHE_COUNT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static TOKEN_CACHE: RefCell<TokenCache> = RefCell::new(TokenCache::new());
}

struct TokenCache {
    rules: Arc<Access>,
    /// Keyed by a hash of the token, because the map's comparison of keys does not take constant time.
    entries: foldhash::HashMap<u64, CachedToken>,
}

impl TokenCache {
    fn new() -> TokenCache {
        CACHE_COUNT.fetch_add(1, Ordering::Relaxed);
        TokenCache { rules: Arc::default(), entries: foldhash::HashMap::default() }
    }
}

impl Drop for TokenCache {
    fn drop(&mut self) {
        CACHE_COUNT.fetch_sub(1, Ordering::Relaxed);
    }
}

struct CachedToken {
    presented: Box<[u8]>,
    expires_at_ms: u64,
    next_expiry_check: Option<Instant>,
    permissions: Permissions,
}

impl CachedToken {
    fn find(access: &Arc<Access>, presented: &[u8]) -> Option<CachedToken> {
        let token = PresentedToken::find(std::str::from_utf8(presented).ok()?, access)?;
        let (principal, expires_at_ms) =
            (Principal::User(token.entry.user.clone()), token.expires_at_ms);
        let caller = AuthenticatedCaller { who: principal, by: Credential::Token(Arc::new(token)) };
        let permissions = Permissions::new(access.clone(), Arc::new(caller));
        Some(CachedToken {
            presented: presented.into(),
            expires_at_ms,
            next_expiry_check: None,
            permissions,
        })
    }

    fn permissions_at(
        &mut self,
        now: Instant,
        log_ms: impl FnOnce() -> u64,
    ) -> Option<Permissions> {
        if self.next_expiry_check.is_none_or(|until| until <= now) {
            let remaining_ms = self.expires_at_ms.saturating_sub(log_ms());
            self.next_expiry_check = (remaining_ms > EXPIRY_CHECK_INTERVAL.as_millis() as u64)
                .then(|| now + EXPIRY_CHECK_INTERVAL);
            (remaining_ms > 0).then_some(())?;
        }
        Some(self.permissions.clone())
    }
}

impl Permissions {
    /// Returns the permissions of a token's holder, if the token is valid under `access`. `log_ms` reads the log clock.
    pub fn of_token(
        access: &Arc<Access>,
        presented: &[u8],
        now: Instant,
        log_ms: impl FnOnce() -> u64,
    ) -> Option<Permissions> {
        TOKEN_CACHE.with_borrow_mut(|TokenCache { rules, entries }| {
            let is_full = entries.len() * CACHE_COUNT.load(Ordering::Relaxed) >= MAX_ENTRIES;
            if !Arc::ptr_eq(rules, access) || is_full {
                *rules = access.clone();
                entries.clear();
            }
            let key = entries.hasher().hash_one(presented);
            let entry = match entries.get_mut(&key) {
                Some(entry) if constant_time_eq(&entry.presented, presented) => entry,
                _ => entries
                    .entry(key)
                    .insert_entry(CachedToken::find(access, presented)?)
                    .into_mut(),
            };
            entry.permissions_at(now, log_ms)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ADMIN, KeyRange, Token, User, hash_of};

    #[test]
    fn cached_token_honors_expiry_and_current_rules() {
        let hash = hash_of("secret");
        let user = |roles| [("ada".to_owned(), User { roles, ..User::default() })].into();
        let token = Token { user: "ada".to_owned(), expires_at_ms: 1_000, number: 1 };
        let (users, tokens) = (user(vec![ADMIN.to_owned()]), [(hash, token)].into());
        let first = Arc::new(Access { users, tokens, ..Access::default() });
        let started = Instant::now();
        let lookup = |access: &Arc<Access>, presented, ms| {
            Permissions::of_token(access, presented, started + Duration::from_millis(ms), || ms)
        };
        let can_read = |access: &Arc<Access>, ms| {
            lookup(access, b"secret", ms)
                .map(|permissions| permissions.read(&KeyRange::prefix("a")).is_ok())
        };
        assert_eq!([0, 99, 899, 999].map(|ms| can_read(&first, ms)), [Some(true); 4]);
        assert_eq!([1_000, 1_001].map(|ms| can_read(&first, ms)), [None; 2]);
        assert!(lookup(&first, b"secreT", 0).is_none());

        let without_role = Arc::new(Access { users: user(Vec::new()), ..Access::clone(&first) });
        assert_eq!(can_read(&without_role, 0), Some(false));
        assert_eq!(Arc::strong_count(&first), 1);
        let without_token = Arc::new(Access { tokens: [].into(), ..Access::clone(&first) });
        assert_eq!(can_read(&without_token, 0), None);
    }
}
