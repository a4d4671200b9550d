//! The time and the user of each version.
//!
//! Both are in the head of the record or tombstone, and move to the history with it. The time is the log clock minus its offset
//! at that entry: wall-clock time that all nodes agree on, and that later changes of the clocks do not alter.
//!
//! A head has only the ID of its user. A name gets the next ID with its first write, and keeps it for ever, so it survives the
//! removal of the user. The system tree has both directions:
//!
//! ```text
//! "user-id/" name                   → ID u32, big-endian
//! "user-name/" ID u32, big-endian   → name
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use super::batch::Batch;
use super::change::ChangeKind;
use super::layout::{BadBytes, StoredAuthorship, StoredRecord};
use super::{KvSnapshot, SYSTEM, bad_value};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::error::StorageError;
use crate::storage::record_head::{TIME_BYTES, USER_ID_BYTES};
use crate::types::{Authorship, KeyRange, Record};

const ID_PREFIX: &[u8] = b"user-id/";
const NAME_PREFIX: &[u8; 10] = b"user-name/";

/// Further names are not recorded. Each name is that of a user whom an admin has created.
const MAX_USER_ID: u32 = (1 << (8 * USER_ID_BYTES)) - 1;

const MAX_TIME_MS: u64 = (1 << (8 * TIME_BYTES)) - 1;

/// The names that one reader remembers.
const MAX_CACHED_NAMES: usize = 64;

/// What the writes of one commit have looked up.
#[derive(Default)]
pub(super) struct AuthorshipCache<'a> {
    pub clock_offset_ms: Option<i64>,
    last_user: Option<(&'a str, u32)>,
}

impl Batch<'_> {
    /// Returns the authorship of a change that the current command makes, if the store records it.
    pub(super) fn authorship(
        &mut self,
        kind: ChangeKind,
    ) -> Result<Option<StoredAuthorship>, StorageError> {
        if !self.metadata.rules().records_authorship || self.replica.is_some() {
            return Ok(None);
        }
        // An overdue key expires because of its TTL, whichever write has found it.
        let user_id = if kind == ChangeKind::Expire { 0 } else { self.caller_id()? };
        Ok(Some(StoredAuthorship { time_ms: self.wall_ms()?, user_id }))
    }

    /// Returns the wall-clock time of the current command.
    pub(super) fn wall_ms(&mut self) -> Result<u64, StorageError> {
        let ahead_ms = self.authors.clock_offset_ms.map_or_else(|| self.clock_offset(), Ok)?;
        self.authors.clock_offset_ms = Some(ahead_ms);
        Ok(self.metadata.clock_ms.saturating_sub_signed(ahead_ms).min(MAX_TIME_MS))
    }

    fn caller_id(&mut self) -> Result<u32, StorageError> {
        let Some(name) = self.caller.map(|caller| caller.user.as_str()) else { return Ok(0) };
        if let Some((last_name, id)) = self.authors.last_user
            && (last_name == name || planted(PlantedBug::AuthorOfEarlierWrite))
        {
            return Ok(id);
        }
        let key = [ID_PREFIX, name.as_bytes()].concat();
        let known = self.txn.read_head(SYSTEM, &key, decode_id)?;
        let id = known.unwrap_or_else(|| self.assign_id(&key, name))?;
        self.authors.last_user = Some((name, id));
        Ok(id)
    }

    fn assign_id(&mut self, id_key: &[u8], name: &str) -> Result<u32, StorageError> {
        let last = self.txn.range(SYSTEM, KeyRange::prefix(&NAME_PREFIX[..]))?.keys().next_back();
        let id = last.map_or(Ok(0), |key| decode_id(&key?[NAME_PREFIX.len()..]))? + 1;
        if id > MAX_USER_ID {
            return Ok(0);
        }
        self.txn.put(SYSTEM, id_key, &id.to_be_bytes())?;
        self.txn.put(SYSTEM, &name_key(id), name.as_bytes())?;
        Ok(id)
    }
}

/// Resolves the IDs of users for a reader of one state.
#[derive(Default)]
pub(super) struct UserNames(BTreeMap<u32, Arc<str>>);

impl UserNames {
    /// Returns the record with its authorship.
    #[inline]
    pub(super) fn record(
        &mut self,
        state: &KvSnapshot,
        stored: StoredRecord,
    ) -> Result<Record, StorageError> {
        Ok(Record { authorship: self.authorship(state, stored.authorship)?, ..stored.record })
    }

    /// Works like [`UserNames::record`] for an entry that may be missing or a tombstone.
    #[inline]
    pub(super) fn live_record(
        &mut self,
        state: &KvSnapshot,
        stored: Option<StoredRecord>,
    ) -> Result<Option<Record>, StorageError> {
        stored.filter(|it| !it.is_deleted).map(|it| self.record(state, it)).transpose()
    }

    #[inline]
    pub(super) fn authorship(
        &mut self,
        state: &KvSnapshot,
        stored: Option<StoredAuthorship>,
    ) -> Result<Authorship, StorageError> {
        let user_id = stored.map(|it| it.user_id).filter(|id| *id != 0);
        Ok(Authorship {
            time_ms: stored.map(|it| it.time_ms),
            user: user_id.map(|id| self.name(state, id)).transpose()?,
        })
    }

    fn name(&mut self, state: &KvSnapshot, id: u32) -> Result<Arc<str>, StorageError> {
        if let Some(name) = self.0.get(&id) {
            return Ok(name.clone());
        }
        let stored = state.snapshot.get(SYSTEM, &name_key(id))?;
        let name = stored.and_then(|bytes| Some(Arc::<str>::from(str::from_utf8(&bytes).ok()?)));
        let name = name.ok_or(bad_value(BadBytes("the user of a version has no name")))?;
        if self.0.len() == MAX_CACHED_NAMES {
            self.0.clear();
        }
        self.0.insert(id, name.clone());
        Ok(name)
    }
}

fn name_key(id: u32) -> [u8; NAME_PREFIX.len() + 4] {
    let mut key = [0; NAME_PREFIX.len() + 4];
    let (prefix, number) = key.split_at_mut(NAME_PREFIX.len());
    prefix.copy_from_slice(NAME_PREFIX);
    number.copy_from_slice(&id.to_be_bytes());
    key
}

fn decode_id(bytes: &[u8]) -> Result<u32, StorageError> {
    let id = bytes.try_into().map(u32::from_be_bytes);
    id.map_err(|_| bad_value(BadBytes("the ID of a user has an invalid length")))
}
