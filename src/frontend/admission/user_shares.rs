//! The watches and the memory of streams that each user holds, so that one user leaves some to the others.

use std::sync::Arc;

use crate::sync::Mutex;
use crate::types::is_within_share;

/// An amount of what a user may hold, or of what is still free.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub watches: u64,
    pub bytes: u64,
}

/// The amounts of the users who hold anything.
#[derive(Clone, Default)]
pub(super) struct UserShares(Arc<Mutex<foldhash::HashMap<Arc<str>, Amount>>>);

/// A part of a user's share, released on drop.
pub(super) struct UserShare {
    shares: UserShares,
    user: Arc<str>,
    amount: Amount,
}

impl UserShares {
    /// Adds `amount` to what a user holds, unless that is too much of what is `free`.
    pub(super) fn take(&self, user: &str, amount: Amount, free: Amount) -> Option<UserShare> {
        let mut users = self.0.lock();
        let known = users.get_key_value(user).map(|(name, held)| (name.clone(), *held));
        let (user, held) = known.unwrap_or_else(|| (user.into(), Amount::default()));
        // The limits themselves refuse a user who holds nothing.
        let fits = |held, wanted, free| held == 0 || wanted == 0 || is_within_share(held, free);
        if !fits(held.watches, amount.watches, free.watches)
            || !fits(held.bytes, amount.bytes, free.bytes)
        {
            return None;
        }
        let (watches, bytes) = (held.watches + amount.watches, held.bytes + amount.bytes);
        users.insert(user.clone(), Amount { watches, bytes });
        Some(UserShare { shares: self.clone(), user, amount })
    }
}

impl Drop for UserShare {
    fn drop(&mut self) {
        let mut users = self.shares.0.lock();
        let Some(held) = users.get_mut(&self.user) else { return };
        held.watches -= self.amount.watches;
        held.bytes -= self.amount.bytes;
        if *held == Amount::default() {
            users.remove(&self.user);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_leaves_a_ninth_of_what_it_found() {
        let (shares, mut held) = (UserShares::default(), Vec::new());
        let mut take_all = |user| {
            let before = held.len();
            while let Some(share) = shares.take(
                user,
                Amount { watches: 1, bytes: 1 },
                Amount { watches: 900 - held.len() as u64, bytes: 1 << 20 },
            ) {
                held.push(share);
            }
            held.len() - before
        };
        assert_eq!(["flood", "other", "flood"].map(&mut take_all), [800, 89, 0]);
        held.clear();
        assert!(shares.0.lock().is_empty());
    }
}
