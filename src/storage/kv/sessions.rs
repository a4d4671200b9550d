//! Client sessions, which deduplicate retried requests (Raft dissertation, section 6.3).
//!
//! For each client, the store keeps the sequence number and the outcome of its last write. A retry with that number
//! gets the same outcome. A lower number is refused, because its outcome is no longer known, and a higher one is
//! applied. The table is part of the replicated state, so it survives leader changes.
//!
//! A session also has a checksum of its write, which distinguishes a retry from a different write with the same number.
//! Below [`DIGEST_LEVEL`] there is no checksum, and any write with that number counts as a retry.
//!
//! Beyond [`MAX_SESSIONS`] clients, the one that wrote least recently is evicted, and a retry of its last write would
//! be applied again. Age is measured in log indexes, so every node evicts the same session.

use std::cmp::Ordering;

use super::bad_value;
use super::layout::{self, BadBytes};
use super::outcome::{self, Session};
use super::view::KvSnapshot;
use crate::codec;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::TreeId;
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;
use crate::storage::store::cursor::Bounds;
use crate::types::{Level, Operation, Outcome, RequestId};

pub(crate) const SESSIONS: TreeId = TreeId::new(2);
pub(crate) const AGES: TreeId = TreeId::new(3);

/// Maximum sessions: about 4 MiB of tree with client names of typical length.
pub const MAX_SESSIONS: u64 = 16_384;

/// The protocol level from which sessions store a checksum of their write.
const DIGEST_LEVEL: Level = 7;

/// Returns the checksum that a session stores for `operation`, if `level` has checksums.
pub(super) fn digest(level: Level, operation: &Operation) -> Result<Option<u32>, StorageError> {
    let checksum = (level >= DIGEST_LEVEL).then(|| codec::checksum(operation)).transpose();
    checksum.map_err(|_| bad_value(BadBytes("a write cannot be encoded for its checksum")))
}

fn load(txn: &WriteTxn<'_>, client: &str) -> Result<Option<Session>, StorageError> {
    let stored = txn.get(SESSIONS, client.as_bytes())?;
    stored.map(|bytes| outcome::decode_session(&bytes).map_err(bad_value)).transpose()
}

/// Returns the outcome to report instead of applying the request, or `None` if the request is new.
pub(super) fn replay(
    txn: &WriteTxn<'_>,
    request_id: &RequestId,
    digest: Option<u32>,
) -> Result<Option<Outcome>, StorageError> {
    if planted(PlantedBug::RetryAppliedAgain) {
        return Ok(None);
    }
    Ok(load(txn, &request_id.client)?
        .and_then(|session| stored_outcome(session, request_id, digest)))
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

impl KvSnapshot {
    /// Returns the outcome that repeating a request would have in this state, or `None` if the request is new. Without
    /// `operation`, any write with that id counts as a repetition.
    #[doc(hidden)]
    pub fn session_outcome(
        &self,
        request_id: &RequestId,
        operation: Option<&Operation>,
    ) -> Result<Option<Outcome>, StorageError> {
        let stored = self.snapshot.get(SESSIONS, request_id.client.as_bytes())?;
        let Some(stored) = stored else { return Ok(None) };
        let digest = operation.map_or(Ok(None), |operation| digest(self.level(), operation))?;
        Ok(stored_outcome(outcome::decode_session(&stored).map_err(bad_value)?, request_id, digest))
    }
}

/// Records the outcome of a request that was applied at log index `used_at`.
pub(super) fn record_outcome(
    txn: &mut WriteTxn<'_>,
    count: &mut u64,
    request_id: &RequestId,
    used_at: u64,
    digest: Option<u32>,
    outcome: &Outcome,
) -> Result<(), StorageError> {
    let client = request_id.client.as_str();
    match load(txn, client)? {
        Some(before) => {
            txn.delete(AGES, &layout::age_key(before.used_at, client))?;
        }
        None => add_or_evict(txn, count)?,
    }
    let (sequence, outcome) = (request_id.sequence, outcome.clone());
    let session = Session { sequence, used_at, digest, outcome };
    txn.put(SESSIONS, client.as_bytes(), &outcome::encode_session(&session))?;
    txn.put(AGES, &layout::age_key(used_at, client), &[])?;
    Ok(())
}

/// Counts a new session, or evicts the oldest one if the table is full.
fn add_or_evict(txn: &mut WriteTxn<'_>, count: &mut u64) -> Result<(), StorageError> {
    if *count < MAX_SESSIONS {
        *count += 1;
        return Ok(());
    }
    let oldest = txn.range(AGES, Bounds::ALL)?.keys().next();
    if let Some(key) = oldest.transpose()? {
        txn.delete(SESSIONS, layout::age_client(&key).map_err(bad_value)?)?;
        txn.delete(AGES, &key)?;
    }
    Ok(())
}
