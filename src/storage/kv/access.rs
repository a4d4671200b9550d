//! Users, roles, tokens and lease ownership.
//!
//! The access table is small and rarely changes, so it is cached in memory and written as a single entry of the system
//! tree. The owner of a lease is a separate entry, written when an authenticated user is granted the lease.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::batch::Batch;
use super::holdings::Holdings;
use super::layout::{self, BadBytes};
use super::{Kv, KvSnapshot, LEASE_KEYS, SYSTEM, bad_value, leases};
use crate::codec;
use crate::storage::engine::{Snapshot, WriteTxn};
use crate::storage::error::StorageError;
use crate::types::{Access, AccessChange, KeyRange, LeaseId, NotOwner, Outcome, is_within_share};

const ACCESS_KEY: &[u8] = b"access";

/// The key prefix of owner entries. The lease id follows it.
const OWNER_PREFIX: &[u8] = b"lease-owner/";

pub(super) fn load(state: &Snapshot) -> Result<Arc<Access>, StorageError> {
    let Some(bytes) = state.get(SYSTEM, ACCESS_KEY)? else { return Ok(Arc::default()) };
    let decoded = codec::decode(&bytes);
    decoded
        .map(Arc::new)
        .map_err(|_| bad_value(BadBytes("the access table (users and roles) cannot be decoded")))
}

pub(in crate::storage) fn store_access(
    txn: &mut WriteTxn<'_>,
    access: &Access,
) -> Result<(), StorageError> {
    let encoded = codec::encode(access)
        .map_err(|_| bad_value(BadBytes("the access table (users and roles) cannot be encoded")))?;
    txn.put(SYSTEM, ACCESS_KEY, &encoded).map(drop)
}

fn owner_key(id: LeaseId) -> Vec<u8> {
    [OWNER_PREFIX, &layout::encode_lease_id(id)].concat()
}

impl KvSnapshot {
    pub fn access(&self) -> Result<Arc<Access>, StorageError> {
        load(&self.snapshot)
    }
}

impl Kv {
    /// Returns the current users and permissions.
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }
}

impl Batch<'_> {
    pub(super) fn change_access(&mut self, change: &AccessChange) -> Result<Outcome, StorageError> {
        let (now_ms, rules) = (self.metadata.clock_ms, &self.metadata.rules().access);
        let before = self.access.clone();
        if let Err(refusal) = Arc::make_mut(&mut self.access).change_at(change, now_ms, rules) {
            return Ok(Outcome::AccessRefused(refusal));
        }
        store_access(&mut self.txn, &self.access)?;
        self.update_token_details(&before, change)?;
        if let Some(removed) =
            before.users.keys().find(|name| !self.access.users.contains_key(*name))
        {
            self.clear_leases_owned_by(removed)?;
        }
        Ok(Outcome::None)
    }

    /// Clears the ownership of a removed user's leases, so that a later user of the same name does not inherit them.
    fn clear_leases_owned_by(&mut self, user: &str) -> Result<(), StorageError> {
        let mut keys = Vec::new();
        for entry in self.txn.range(SYSTEM, KeyRange::prefix(OWNER_PREFIX))? {
            let (key, owner) = entry?;
            if owner == user.as_bytes() {
                keys.push(key);
            }
        }
        keys.iter().try_for_each(|key| self.txn.delete(SYSTEM, key).map(drop))?;
        self.count_leases_of(user.as_bytes(), -(keys.len() as i64))
    }

    /// Records the caller as the owner of a new lease.
    pub(super) fn set_lease_owner(&mut self, id: LeaseId) -> Result<(), StorageError> {
        let Some(caller) = self.caller else { return Ok(()) };
        self.txn.put(SYSTEM, &owner_key(id), caller.user.as_bytes())?;
        self.count_leases_of(caller.user.as_bytes(), 1)
    }

    /// Removes the owner entry of a lease that is being removed.
    pub(super) fn clear_lease_owner(&mut self, id: LeaseId) -> Result<(), StorageError> {
        if self.access.epoch > 0
            && let Some(owner) = self.txn.get(SYSTEM, &owner_key(id))?
        {
            self.txn.delete(SYSTEM, &owner_key(id))?;
            self.count_leases_of(&owner, -1)?;
        }
        Ok(())
    }

    /// Returns whether the caller may take one of the `free` leases. An admin may take them all.
    pub(super) fn has_lease_share(&self, free: u64) -> Result<bool, StorageError> {
        let Some(caller) = self.caller.filter(|caller| !caller.is_admin) else { return Ok(true) };
        Ok(is_within_share(Holdings::Leases.get(&self.txn, caller.user.as_bytes())?, free))
    }

    /// Counts the leases that were granted before the rule `limits_shares`.
    pub(super) fn count_owned_leases(&mut self) -> Result<(), StorageError> {
        let mut counts = BTreeMap::<Bytes, i64>::new();
        for entry in self.txn.range(SYSTEM, KeyRange::prefix(OWNER_PREFIX))? {
            *counts.entry(entry?.1).or_default() += 1;
        }
        counts.into_iter().try_for_each(|(user, count)| self.count_leases_of(&user, count))
    }

    fn count_leases_of(&mut self, user: &[u8], difference: i64) -> Result<(), StorageError> {
        if !self.metadata.rules().limits_shares {
            return Ok(());
        }
        Holdings::Leases.add(&mut self.txn, user, difference)
    }

    /// Returns the refusal if the caller may not renew or revoke a lease, or attach keys to it.
    ///
    /// These operations are allowed to admins, to the user who was granted the lease and to every
    /// user who may write all its keys.
    pub(super) fn check_lease_access(&self, id: LeaseId) -> Result<Option<Outcome>, StorageError> {
        let Some(caller) = self.caller.filter(|caller| !caller.is_admin) else {
            return Ok(None);
        };
        let owner = self.txn.get(SYSTEM, &owner_key(id))?;
        let is_allowed = owner.is_some_and(|owner| owner == caller.user.as_bytes())
            || self.metadata.rules().shares_leases && self.may_write_keys(&caller.user, id)?;
        Ok((!is_allowed).then_some(Outcome::NotOwner(NotOwner(id))))
    }

    fn may_write_keys(&self, user: &str, id: LeaseId) -> Result<bool, StorageError> {
        let Some(permissions) = self.access.permissions_of(user) else { return Ok(false) };
        let mut ranges = permissions.writable_ranges().into_iter();
        let mut bounds = leases::lease_key_bounds(id);
        // Each step skips all keys that one permission covers, so the cost does not grow with the lease.
        while let Some(entry) = self.txn.range(LEASE_KEYS, bounds.clone())?.keys().next() {
            let key = leases::attached_key(&entry?)?;
            match ranges.find(|range| range.contains(key.as_bytes())) {
                None => return Ok(false),
                Some(KeyRange { end: None, .. }) => break,
                Some(KeyRange { end: Some(end), .. }) => {
                    bounds.start = Bound::Included(layout::lease_key(id, &end).into())
                }
            }
        }
        Ok(true)
    }
}
