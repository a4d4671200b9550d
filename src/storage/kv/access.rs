//! Users, roles and tokens, under one name in the system's tree; and whose leases are.
//!
//! The table is small and changes seldom, so it is kept in memory and written as a whole. The owner of a lease stands beside it,
//! written when somebody who has signed in is granted one.

use std::sync::Arc;

use super::batch::Batch;
use super::layout::{self, BadBytes};
use super::{Kv, SYSTEM, bad};
use crate::codec;
use crate::storage::engine::Snapshot;
use crate::storage::error::StorageError;
use crate::types::{Access, AccessChange, KeyRange, LeaseId, NotOwner, Outcome};

const ACCESS: &[u8] = b"access";

/// Stands before the id of a lease.
const OWNER: &[u8] = b"lease-owner/";

pub(super) fn stored(state: &Snapshot) -> Result<Arc<Access>, StorageError> {
    let Some(bytes) = state.get(SYSTEM, ACCESS)? else { return Ok(Arc::default()) };
    let decoded = codec::decode(&bytes);
    decoded.map(Arc::new).map_err(|_| bad(BadBytes("the users and their rights cannot be read")))
}

fn owner_key(id: LeaseId) -> Vec<u8> {
    [OWNER, &layout::encode_lease_id(id)].concat()
}

impl Kv {
    /// Who may do what in the present state.
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }
}

impl Batch<'_> {
    pub(super) fn change_access(&mut self, change: &AccessChange) -> Result<Outcome, StorageError> {
        let now_ms = self.metadata.clock_ms;
        let before = self.access.clone();
        if let Err(refusal) = Arc::make_mut(&mut self.access).change(change, now_ms) {
            return Ok(Outcome::AccessRefused(refusal));
        }
        let encoded = codec::encode(&*self.access);
        let encoded = encoded.map_err(|_| bad(BadBytes("the users cannot be encoded")))?;
        self.txn.put(SYSTEM, ACCESS, &encoded)?;
        if let Some(removed) = before.users.keys().find(|it| !self.access.users.contains_key(*it)) {
            self.disown_all_of(removed)?;
        }
        Ok(Outcome::None)
    }

    /// The leases of a user who was removed are nobody's: a later user of that name is somebody else.
    fn disown_all_of(&mut self, user: &str) -> Result<(), StorageError> {
        let mut keys = Vec::new();
        for entry in self.txn.range(SYSTEM, KeyRange::prefix(OWNER))? {
            let (key, owner) = entry?;
            if owner == user.as_bytes() {
                keys.push(key);
            }
        }
        keys.iter().try_for_each(|key| self.txn.delete(SYSTEM, key).map(drop))
    }

    /// Notes whose a new lease is.
    pub(super) fn own(&mut self, id: LeaseId) -> Result<(), StorageError> {
        if let Some(caller) = self.caller {
            self.txn.put(SYSTEM, &owner_key(id), caller.user.as_bytes())?;
        }
        Ok(())
    }

    /// Forgets it with the lease.
    pub(super) fn disown(&mut self, id: LeaseId) -> Result<(), StorageError> {
        if self.access.epoch > 0 {
            self.txn.delete(SYSTEM, &owner_key(id))?;
        }
        Ok(())
    }

    /// Why the caller may not use a lease: it is somebody else's.
    pub(super) fn refuses_lease(&self, id: LeaseId) -> Result<Option<Outcome>, StorageError> {
        let Some(caller) = self.caller.filter(|caller| !caller.is_admin) else {
            return Ok(None);
        };
        let owner = self.txn.get(SYSTEM, &owner_key(id))?;
        let is_owner = owner.is_some_and(|owner| owner == caller.user.as_bytes());
        Ok((!is_owner).then_some(Outcome::NotOwner(NotOwner(id))))
    }
}
