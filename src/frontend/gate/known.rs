//! What the holders of tokens may do, kept by each thread so that a request resolves no roles and counts no reference that
//! other threads count too.
//!
//! All of it derives from one [`Access`], and is dropped when a request finds another. So a thread keeps at most one entry
//! for each token that there is, and none outlives its token or its rights.
//!
//! Entries are found by the token's BLAKE3, so that a request computes no SHA-256, and no token stays in memory.

use std::cell::RefCell;
use std::sync::Arc;

use super::signed::{Shown, Signed};
use super::{May, Who};
use crate::types::{Access, Token, hash_of};

thread_local! {
    static KNOWN: RefCell<Known> = RefCell::default();
}

#[derive(Default)]
struct Known {
    by: Arc<Access>,
    holders: foldhash::HashMap<blake3::Hash, (Token, May)>,
}

impl May {
    /// What the holder of a token may do, if it counts by these rules at this time of the log.
    pub fn of_token(access: &Arc<Access>, shown: &[u8], now_ms: u64) -> Option<May> {
        KNOWN.with_borrow_mut(|known| {
            if !Arc::ptr_eq(&known.by, access) {
                known.by = access.clone();
                known.holders.clear();
            }
            let sum = blake3::hash(shown);
            let (token, may) = match known.holders.get(&sum) {
                Some(holder) => holder,
                None => {
                    let hash = hash_of(std::str::from_utf8(shown).ok()?);
                    let token = access.tokens.get(&hash)?.clone();
                    let who = Who::User(token.user.clone());
                    let signed = Arc::new(Signed { who, by: Shown::Token(hash) });
                    known.holders.entry(sum).or_insert((token, May::new(access.clone(), signed)))
                }
            };
            token.counts_at(now_ms).then(|| may.clone())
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
        let token = Token { user: "ada".to_owned(), expires_at_ms: 10, number: 1 };
        let (users, tokens) = (user(vec![ADMIN.to_owned()]), [(hash, token)].into());
        let first = Arc::new(Access { users, tokens, ..Access::default() });
        let reads = |access: &Arc<Access>, now_ms| {
            May::of_token(access, b"secret", now_ms)
                .map(|may| may.read(&KeyRange::prefix("a")).is_ok())
        };
        assert_eq!([9, 9, 10].map(|now_ms| reads(&first, now_ms)), [Some(true), Some(true), None]);
        assert!(May::of_token(&first, b"other", 0).is_none());

        let without_role = Arc::new(Access { users: user(Vec::new()), ..Access::clone(&first) });
        assert_eq!(reads(&without_role, 0), Some(false));
        assert_eq!(Arc::strong_count(&first), 1);
        let without_token = Arc::new(Access { tokens: [].into(), ..Access::clone(&first) });
        assert_eq!(reads(&without_token, 0), None);
    }
}
