//! The number of entries that each user holds of a shared table, from which its share follows (`types::is_within_share`).
//!
//! Each number above zero is an entry of the system tree: `"held/" table u8 · user → u64`, little-endian.

use super::{BadBytes, SYSTEM, bad_value};
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;

const KEY_PREFIX: &[u8] = b"held/";

/// A table that users share.
#[derive(Clone, Copy)]
pub(super) enum Holdings {
    Leases = 0,
    SparedSessions = 1,
}

impl Holdings {
    pub(super) fn get(self, txn: &WriteTxn<'_>, user: &[u8]) -> Result<u64, StorageError> {
        let stored = txn.get(SYSTEM, &self.key(user))?;
        let count = stored.map_or(Ok(0), |bytes| bytes[..].try_into().map(u64::from_le_bytes));
        count
            .map_err(|_| bad_value(BadBytes("the count of a user's entries has an invalid length")))
    }

    pub(super) fn add(
        self,
        txn: &mut WriteTxn<'_>,
        user: &[u8],
        difference: i64,
    ) -> Result<(), StorageError> {
        match self.get(txn, user)?.saturating_add_signed(difference) {
            0 => txn.delete(SYSTEM, &self.key(user)).map(drop),
            count => txn.put(SYSTEM, &self.key(user), &count.to_le_bytes()).map(drop),
        }
    }

    fn key(self, user: &[u8]) -> Vec<u8> {
        [KEY_PREFIX, &[self as u8], user].concat()
    }
}
