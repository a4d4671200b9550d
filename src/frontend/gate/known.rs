//! What the holders of tokens may do, kept by each thread so that a request resolves no roles and counts no reference that
//! other threads count too.
//!
//! All of it derives from one [`Access`], and is dropped when a request finds another. So a thread keeps at most one entry
//! for each token that there is, and none outlives its token or its rights.
//!
//! An entry has the token itself, so that a request computes no cryptographic sum. The buffers of its connections have it as
//! well; files, backups and other nodes have its SHA-256 alone.

use std::cell::RefCell;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use constant_time_eq::constant_time_eq;
use tokio::time::Instant;

use super::signed::{Shown, Signed};
use super::{May, Who};
use crate::types::{Access, Token, hash_of};

/// For so long a token that has time left counts without a look at the clock of the log, which may be set forward meanwhile.
const SURE_FOR: Duration = Duration::from_millis(100);

thread_local! {
    static KNOWN: RefCell<Known> = RefCell::default();
}

#[derive(Default)]
struct Known {
    by: Arc<Access>,
    /// By a hash of the token, so that the map compares no tokens: how long that took would tell of them.
    holders: foldhash::HashMap<u64, Holder>,
}

struct Holder {
    shown: Box<[u8]>,
    token: Token,
    sure_until: Option<Instant>,
    may: May,
}

impl Holder {
    fn find(access: &Arc<Access>, shown: &[u8]) -> Option<Holder> {
        let hash = hash_of(std::str::from_utf8(shown).ok()?);
        let token = access.tokens.get(&hash)?.clone();
        let signed = Signed { who: Who::User(token.user.clone()), by: Shown::Token(hash) };
        let may = May::new(access.clone(), Arc::new(signed));
        Some(Holder { shown: shown.into(), token, sure_until: None, may })
    }

    fn may_at(&mut self, now: Instant, log_ms: impl FnOnce() -> u64) -> Option<May> {
        if self.sure_until.is_none_or(|until| until <= now) {
            let now_ms = log_ms();
            let lasts = self.token.counts_at(now_ms + SURE_FOR.as_millis() as u64);
            self.sure_until = lasts.then(|| now + SURE_FOR);
            self.token.counts_at(now_ms).then_some(())?;
        }
        Some(self.may.clone())
    }
}

impl May {
    /// What the holder of a token may do, if it counts by these rules now. `log_ms` reads the clock of the log.
    pub fn of_token(
        access: &Arc<Access>,
        shown: &[u8],
        now: Instant,
        log_ms: impl FnOnce() -> u64,
    ) -> Option<May> {
        KNOWN.with_borrow_mut(|Known { by, holders }| {
            if !Arc::ptr_eq(by, access) {
                *by = access.clone();
                holders.clear();
            }
            let place = holders.hasher().hash_one(shown);
            let holder = match holders.get_mut(&place) {
                Some(holder) if constant_time_eq(&holder.shown, shown) => holder,
                _ => holders.entry(place).insert_entry(Holder::find(access, shown)?).into_mut(),
            };
            holder.may_at(now, log_ms)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ADMIN, KeyRange, User};

    #[test]
    fn a_token_that_was_seen_counts_only_while_it_lasts_and_by_the_present_rules() {
        let hash = hash_of("secret");
        let user = |roles| [("ada".to_owned(), User { roles, ..User::default() })].into();
        let token = Token { user: "ada".to_owned(), expires_at_ms: 1_000, number: 1 };
        let (users, tokens) = (user(vec![ADMIN.to_owned()]), [(hash, token)].into());
        let first = Arc::new(Access { users, tokens, ..Access::default() });
        let begun = Instant::now();
        let may = |access: &Arc<Access>, shown, ms| {
            May::of_token(access, shown, begun + Duration::from_millis(ms), || ms)
        };
        let reads = |access: &Arc<Access>, ms| {
            may(access, b"secret", ms).map(|may| may.read(&KeyRange::prefix("a")).is_ok())
        };
        assert_eq!([0, 99, 899, 999].map(|ms| reads(&first, ms)), [Some(true); 4]);
        assert_eq!([1_000, 1_001].map(|ms| reads(&first, ms)), [None; 2]);
        assert!(may(&first, b"secreT", 0).is_none());

        let without_role = Arc::new(Access { users: user(Vec::new()), ..Access::clone(&first) });
        assert_eq!(reads(&without_role, 0), Some(false));
        assert_eq!(Arc::strong_count(&first), 1);
        let without_token = Arc::new(Access { tokens: [].into(), ..Access::clone(&first) });
        assert_eq!(reads(&without_token, 0), None);
    }
}
