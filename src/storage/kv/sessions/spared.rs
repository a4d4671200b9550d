//! Sessions that another user's writes have evicted, and that are kept for the time in which they may still be retried.
//!
//! One user could otherwise evict all sessions within seconds, and the retries of the others would be applied twice. A spared
//! session stays in its tree, but no longer counts toward the limits. It moves to a third section of the age index, which is ordered
//! by the time of the eviction. Each user has a share of that section.

use super::{AGES, OPAQUE_AGES, SESSIONS, load, oldest_from};
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;
use crate::storage::kv::holdings::Holdings;
use crate::storage::kv::{layout, outcome};
use crate::types::{RequestId, is_within_share};

/// The number that is added to the log clock to give the age of a spared session.
const SPARED_AGES: u64 = 1 << 62;

/// The least time for which a session is spared. It is several times as long as clients retry.
const SPARED_MS: u64 = 5 * 60 * 1_000;

const MAX_SPARED: u64 = 65_536;

/// The expired sessions that each addition removes. With more than one, the section shrinks.
const REMOVALS_PER_ADDITION: usize = 2;

/// The name under which the sessions of all users are counted. No user has it.
const ALL_USERS: &[u8] = b"";

pub(super) fn is_spared(used_at: u64) -> bool {
    (SPARED_AGES..OPAQUE_AGES).contains(&used_at)
}

pub(super) fn count(txn: &WriteTxn<'_>) -> Result<u64, StorageError> {
    Holdings::SparedSessions.get(txn, ALL_USERS)
}

/// Spares a session that has just left the age index. Returns `false` if it has no user, or the user's share is used up.
pub(super) fn try_add(
    txn: &mut WriteTxn<'_>,
    client: &str,
    now_ms: u64,
) -> Result<bool, StorageError> {
    let Some(user) = RequestId::user_of(client) else { return Ok(false) };
    let used_at = SPARED_AGES + now_ms;
    for _ in 0..REMOVALS_PER_ADDITION {
        let is_expired = |(age, _): &(u64, String)| is_spared(*age) && age + SPARED_MS <= used_at;
        let Some((age, expired)) = oldest_from(txn, SPARED_AGES)?.filter(is_expired) else { break };
        remove(txn, age, &expired)?;
    }
    let held = Holdings::SparedSessions.get(txn, user.as_bytes())?;
    if !is_within_share(held, MAX_SPARED.saturating_sub(count(txn)?)) {
        return Ok(false);
    }
    let Some(mut session) = load(txn, client)? else { return Ok(false) };
    session.used_at = used_at;
    txn.put(SESSIONS, client.as_bytes(), &outcome::encode_session(&session))?;
    txn.put(AGES, &layout::age_key(used_at, client), &[])?;
    add_to_counts(txn, client, 1).map(|()| true)
}

/// Removes a spared session.
pub(super) fn remove(
    txn: &mut WriteTxn<'_>,
    used_at: u64,
    client: &str,
) -> Result<(), StorageError> {
    txn.delete(AGES, &layout::age_key(used_at, client))?;
    txn.delete(SESSIONS, client.as_bytes())?;
    add_to_counts(txn, client, -1)
}

fn add_to_counts(
    txn: &mut WriteTxn<'_>,
    client: &str,
    difference: i64,
) -> Result<(), StorageError> {
    let user = RequestId::user_of(client).map(str::as_bytes);
    let mut names = user.into_iter().chain([ALL_USERS]);
    names.try_for_each(|name| Holdings::SparedSessions.add(txn, name, difference))
}
