//! The label, the creation time and the last use of each stored token: `"token/" hash → details` in the system tree.
//!
//! They are apart from the access table, which is written as a whole, and which requests would have to resolve again after each change.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::Batch;
use super::{BadBytes, KvSnapshot, SYSTEM, bad_value};
use crate::codec;
use crate::storage::error::StorageError;
use crate::types::{Access, AccessChange, KeyRange, Outcome, TokenDetails, TokenHash, TokenKind};

const KEY_PREFIX: &[u8] = b"token/";

impl KvSnapshot {
    /// Returns the details of the tokens that have any.
    pub fn token_details(&self) -> Result<BTreeMap<TokenHash, TokenDetails>, StorageError> {
        let entries = self.snapshot.range(SYSTEM, KeyRange::prefix(KEY_PREFIX)).map(|entry| {
            let (key, details) = entry?;
            let hash = key[KEY_PREFIX.len()..].try_into();
            let hash =
                hash.map_err(|_| bad_value(BadBytes("a token's hash has an invalid length")));
            Ok((hash?, decode(&details)?))
        });
        entries.collect()
    }
}

impl Batch<'_> {
    /// Follows a change that was applied to the access table `before`.
    pub(super) fn update_token_details(
        &mut self,
        before: &Access,
        change: &AccessChange,
    ) -> Result<(), StorageError> {
        if !self.metadata.rules().records_authorship {
            return Ok(());
        }
        for hash in before.tokens.keys().filter(|hash| is_stored(hash)) {
            if !self.access.tokens.contains_key(hash) {
                self.txn.delete(SYSTEM, &key_of(hash))?;
            }
        }
        let (hash, label) = match change {
            AccessChange::AddToken { hash, .. } if is_stored(hash) => (hash, None),
            AccessChange::AddLabeledToken { hash, label, .. } => (hash, Some(label.clone())),
            _ => return Ok(()),
        };
        let created_at_ms = Some(self.wall_ms()?);
        self.store_details(hash, &TokenDetails { label, created_at_ms, last_used_at_ms: None })
    }

    /// Records the use of those of these tokens that still exist.
    pub(super) fn record_token_use(
        &mut self,
        hashes: &[TokenHash],
    ) -> Result<Outcome, StorageError> {
        let last_used_at_ms = Some(self.wall_ms()?);
        for hash in hashes {
            if is_stored(hash) && self.access.tokens.contains_key(hash) {
                let stored = self.txn.get(SYSTEM, &key_of(hash))?;
                let details = stored.as_ref().map(decode).transpose()?.unwrap_or_default();
                self.store_details(hash, &TokenDetails { last_used_at_ms, ..details })?;
            }
        }
        Ok(Outcome::None)
    }

    fn store_details(
        &mut self,
        hash: &TokenHash,
        details: &TokenDetails,
    ) -> Result<(), StorageError> {
        let encoded = codec::encode(details)
            .map_err(|_| bad_value(BadBytes("the details of a token cannot be encoded")))?;
        self.txn.put(SYSTEM, &key_of(hash), &encoded).map(drop)
    }
}

fn is_stored(hash: &TokenHash) -> bool {
    TokenKind::from_key(hash) == TokenKind::Stored
}

fn key_of(hash: &TokenHash) -> Vec<u8> {
    [KEY_PREFIX, hash].concat()
}

fn decode(stored: &Bytes) -> Result<TokenDetails, StorageError> {
    codec::decode(stored)
        .map_err(|_| bad_value(BadBytes("the details of a token cannot be decoded")))
}
