//! Client sessions, which deduplicate retried requests (Raft dissertation, section 6.3).
//!
//! For each client, the store keeps the sequence number and the outcome of its last write. A retry with that number
//! gets the same outcome. A lower number is refused, because its outcome is no longer known, and a higher one is
//! applied. The table is part of the replicated state, so it survives leader changes.
//!
//! A session also has a checksum of its write, which distinguishes a retry from a different write with the same number.
//!
//! Beyond [`MAX_SESSIONS`] clients, the one that wrote least recently is evicted, and a retry of its last write would
//! be applied again. Age is measured in log indexes, so every node evicts the same session.
//!
//! An opaque key ([`RequestId::opaque`]) is a session with one write. These sessions have their own limit and their own
//! section of the age index, so neither kind evicts the other. Nor does one user evict the sessions of another at once
//! (`spared`).

mod spared;

use std::cmp::Ordering;

use bytes::Bytes;

use super::layout::{self, BadBytes, KvMetadata};
use super::outcome::{self, Session};
use super::view::KvSnapshot;
use super::{Kv, bad_value};
use crate::codec;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::TreeId;
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;
use crate::storage::migrate::Rules;
use crate::types::{KeyRange, Operation, Outcome, RequestId};

pub(crate) const SESSIONS: TreeId = TreeId::new(2);
pub(crate) const AGES: TreeId = TreeId::new(3);

/// Maximum sessions: about 4 MiB of tree with client names of typical length.
pub(crate) const MAX_SESSIONS: u64 = 16_384;

/// Maximum opaque keys. The last 100,000 are promised. The margin exceeds the commands of one log entry, which have the
/// same age and are evicted in the order of their hashes.
pub(super) const MAX_OPAQUE_KEYS: u64 = 110_000;

/// The number that is added to the age of an opaque key. It is above every log index.
const OPAQUE_AGES: u64 = 1 << 63;

/// Returns the checksum that a session stores for `operation`, if the rules have checksums.
pub(super) fn digest(rules: &Rules, operation: &Operation) -> Result<Option<u32>, StorageError> {
    let checksum = (rules.has_session_checksums).then(|| codec::checksum(operation)).transpose();
    checksum.map_err(|_| bad_value(BadBytes("a write cannot be encoded for its checksum")))
}

fn load(txn: &WriteTxn<'_>, client: &str) -> Result<Option<Session>, StorageError> {
    decode(txn.get(SESSIONS, client.as_bytes())?)
}

fn decode(stored: Option<Bytes>) -> Result<Option<Session>, StorageError> {
    stored.map(|bytes| outcome::decode_session(&bytes).map_err(bad_value)).transpose()
}

/// Returns the outcome to report instead of applying the request, or `None` if the request is new.
pub(super) fn replay(
    txn: &WriteTxn<'_>,
    rules: &Rules,
    request_id: &RequestId,
    digest: Option<u32>,
) -> Result<Option<Outcome>, StorageError> {
    if planted(PlantedBug::RetryAppliedAgain) {
        return Ok(None);
    }
    find_outcome(|client| load(txn, client), rules, request_id, digest)
}

/// Looks for a request in its own session, and then in a newer one that its client had while authentication was off.
///
/// Any user may have had that one, so a different write with its number is new. Its outcome is no secret: the store was
/// open then.
fn find_outcome(
    load: impl Fn(&str) -> Result<Option<Session>, StorageError>,
    rules: &Rules,
    request_id: &RequestId,
    digest: Option<u32>,
) -> Result<Option<Outcome>, StorageError> {
    let own = load(&request_id.client)?;
    let own_used_at =
        own.as_ref().map(|session| session.used_at).filter(|age| !spared::is_spared(*age));
    if let Some(outcome) = own.and_then(|session| stored_outcome(session, request_id, digest)) {
        return Ok(Some(outcome));
    }
    let client = request_id.client_without_user().filter(|_| rules.finds_anonymous_retries);
    let Some(anonymous) = client.map_or(Ok(None), load)? else { return Ok(None) };
    let is_different_write =
        anonymous.sequence == request_id.sequence && digest.is_some() && anonymous.digest != digest;
    if is_different_write || Some(anonymous.used_at) <= own_used_at {
        return Ok(None);
    }
    Ok(stored_outcome(anonymous, request_id, digest))
}

/// Returns the outcome that a session prescribes for a request, or `None` if the request is new.
fn stored_outcome(
    session: Session,
    request_id: &RequestId,
    digest: Option<u32>,
) -> Option<Outcome> {
    match request_id.sequence.cmp(&session.sequence) {
        Ordering::Greater => None,
        Ordering::Equal => Some(match (session.digest, digest) {
            (Some(applied), Some(requested)) if applied != requested => Outcome::KeyReused,
            _ => session.outcome,
        }),
        Ordering::Less => Some(Outcome::Superseded { last_sequence: session.sequence }),
    }
}

impl Kv {
    /// Returns the size of the pages that sessions and opaque keys use. The first call on a file reads those pages.
    pub fn session_bytes(&self) -> u64 {
        self.store.tree_bytes(SESSIONS) + self.store.tree_bytes(AGES)
    }
}

impl KvSnapshot {
    /// Returns the outcome that repeating a request would have in this state, or `None` if the request is new. Without
    /// `operation`, any write with that id counts as a repetition.
    pub fn session_outcome(
        &self,
        request_id: &RequestId,
        operation: Option<&Operation>,
    ) -> Result<Option<Outcome>, StorageError> {
        let load = |client: &str| decode(self.snapshot.get(SESSIONS, client.as_bytes())?);
        let digest =
            operation.map_or(Ok(None), |operation| digest(self.metadata.rules(), operation))?;
        find_outcome(load, self.metadata.rules(), request_id, digest)
    }
}

/// Records the outcome of a request that was applied at log index `index`.
pub(super) fn record_outcome(
    txn: &mut WriteTxn<'_>,
    metadata: &mut KvMetadata,
    request_id: &RequestId,
    index: u64,
    digest: Option<u32>,
    outcome: &Outcome,
) -> Result<(), StorageError> {
    let client = request_id.client.as_str();
    let is_opaque = request_id.is_opaque() && metadata.rules().separates_opaque_keys;
    let first_age = if is_opaque { OPAQUE_AGES } else { 0 };
    let used_at = first_age + index;
    match load(txn, client)? {
        Some(before) if spared::is_spared(before.used_at) => {
            spared::remove(txn, before.used_at, client)?;
            make_room(txn, metadata, first_age, client)?;
        }
        Some(before) => {
            txn.delete(AGES, &layout::age_key(before.used_at, client))?;
        }
        None => make_room(txn, metadata, first_age, client)?,
    }
    let (sequence, outcome) = (request_id.sequence, outcome.clone());
    let session = Session { sequence, used_at, digest, outcome };
    txn.put(SESSIONS, client.as_bytes(), &outcome::encode_session(&session))?;
    txn.put(AGES, &layout::age_key(used_at, client), &[])?;
    Ok(())
}

/// Makes room for a session of `client` in the section of the age index that starts at `first_age`.
fn make_room(
    txn: &mut WriteTxn<'_>,
    metadata: &mut KvMetadata,
    first_age: u64,
    client: &str,
) -> Result<(), StorageError> {
    // The metadata counts only the sessions of clients.
    if first_age == OPAQUE_AGES {
        let others = txn.len(SESSIONS)?.saturating_sub(metadata.sessions);
        if others < MAX_OPAQUE_KEYS || others < MAX_OPAQUE_KEYS + spared::count(txn)? {
            return Ok(());
        }
    } else if metadata.sessions < MAX_SESSIONS {
        metadata.sessions += 1;
        return Ok(());
    }
    let Some((used_at, oldest)) = oldest_from(txn, first_age)? else { return Ok(()) };
    txn.delete(AGES, &layout::age_key(used_at, &oldest))?;
    let is_of_other_user = RequestId::user_of(&oldest) != RequestId::user_of(client);
    if !(is_of_other_user
        && metadata.rules().limits_shares
        && spared::try_add(txn, &oldest, metadata.clock_ms)?)
    {
        txn.delete(SESSIONS, oldest.as_bytes())?;
    }
    Ok(())
}

/// Returns the age and the client of the first entry of the age index from `first_age` on.
fn oldest_from(txn: &WriteTxn<'_>, first_age: u64) -> Result<Option<(u64, String)>, StorageError> {
    let section = KeyRange { start: layout::age_key(first_age, "").into(), end: None };
    let first = txn.range(AGES, section)?.keys().next().transpose()?;
    first.map(|key| layout::split_age_key(&key).map_err(bad_value)).transpose()
}
