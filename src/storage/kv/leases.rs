//! Leases: sets of keys that expire together unless the holder renews the lease.
//!
//! The `LEASES` tree holds the leases, `LEASE_KEYS` their keys and `DEADLINES` their deadlines (`deadlines`). Stored
//! deadlines are times of the lease clock (`lease_clock`). A record holds the id of its lease; a put without a lease,
//! or with another one, detaches the key.
//!
//! ```text
//! grant      creates a lease without keys, due one TTL from now
//! keepalive  makes it due one TTL from now
//! revoke     removes it and deletes its keys
//! expire     does the same when the leader finds it due
//! ```
//!
//! A lease and all its keys are removed by one log entry, in one revision; `MAX_LEASE_KEYS` bounds the work of that
//! entry. Granting or renewing a lease takes no revision, nor does removing one without keys.
//!
//! A generated id is positive as an `i64` and has 16 hexadecimal digits without a
//! leading zero. The key of a lock contains the lease id, and with this form it is the same in the HTTP API and the
//! etcd API.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::batch::Batch;
use super::change::ChangeKind;
use super::layout::{self, BadBytes};
use super::lease_clock::LeaseClock;
use super::view::KvSnapshot;
use super::{LEASE_KEYS, LEASES, bad_value};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::error::StorageError;
use crate::storage::migrate::Rules;
use crate::storage::store::cursor::Bounds;
use crate::types::{Key, KeyRange, Lease, LeaseId, LeaseLimit, Lifetime, Outcome, Renewal};

/// Keys that the removal of a lease holds in memory at a time: 1 MiB with the longest keys.
const REMOVE_BATCH_KEYS: usize = 256;

impl KvSnapshot {
    pub fn lease(&self, id: LeaseId) -> Result<Option<Lease>, StorageError> {
        let key = layout::encode_lease_id(id);
        let Some(stored) = self.snapshot.get(LEASES, &key)? else { return Ok(None) };
        Ok(Some(
            self.lease_clock()?
                .with_log_clock_deadline(layout::decode_lease(&key, &stored).map_err(bad_value)?),
        ))
    }

    /// Returns the number of leases.
    pub fn lease_count(&self) -> u64 {
        self.snapshot.len(LEASES)
    }

    /// Returns the leases in id order, starting after `after` if it is given.
    pub fn leases(
        &self,
        after: Option<LeaseId>,
    ) -> impl Iterator<Item = Result<Lease, StorageError>> + use<> {
        let start = after.map_or(Bound::Unbounded, |id| {
            Bound::Excluded(Bytes::copy_from_slice(&layout::encode_lease_id(id)))
        });
        let range = self.snapshot.range(LEASES, Bounds { start, end: Bound::Unbounded });
        let (state, mut cached_clock) = (self.clone(), None);
        range.map(move |entry| {
            let (id, lease) = entry?;
            let clock = cached_clock.map_or_else(|| state.lease_clock(), Ok)?;
            cached_clock = Some(clock);
            Ok(clock.with_log_clock_deadline(layout::decode_lease(&id, &lease).map_err(bad_value)?))
        })
    }

    /// Returns the keys of a lease in key order, starting after `after` if it is given.
    pub fn lease_keys(
        &self,
        id: LeaseId,
        after: Option<&Key>,
    ) -> impl Iterator<Item = Result<Key, StorageError>> + use<> {
        let mut bounds = lease_key_bounds(id);
        if let Some(after) = after {
            bounds.start = Bound::Excluded(layout::lease_key(id, after.as_bytes()).into());
        }
        self.snapshot.range(LEASE_KEYS, bounds).keys().map(|entry| attached_key(&entry?))
    }
}

/// Returns the client's key in an entry of the `LEASE_KEYS` tree.
pub(super) fn attached_key(entry: &Bytes) -> Result<Key, StorageError> {
    let key = Key::new(entry.slice_ref(layout::key_of_lease(entry).map_err(bad_value)?));
    key.map_err(|_| bad_value(BadBytes("a key attached to a lease has an invalid length")))
}

/// Returns the part of the `LEASE_KEYS` tree that holds the keys of a lease.
pub(super) fn lease_key_bounds(id: LeaseId) -> Bounds {
    KeyRange::prefix(layout::encode_lease_id(id).to_vec()).into()
}

impl Batch<'_> {
    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, StorageError> {
        let key = layout::encode_lease_id(id);
        let stored = self.txn.get(LEASES, &key)?;
        stored.map(|bytes| layout::decode_lease(&key, &bytes).map_err(bad_value)).transpose()
    }

    /// Returns a lease that the deadline index refers to.
    pub(super) fn indexed_lease(&self, id: LeaseId) -> Result<Lease, StorageError> {
        self.lease(id)?.ok_or(bad_value(BadBytes("a deadline refers to a missing lease")))
    }

    /// Returns the deadline to store for a lease that is granted or renewed now.
    fn lease_deadline(&self, clock: LeaseClock, ttl_ms: u64) -> u64 {
        clock.to_lease_ms(self.metadata.clock_ms).saturating_add(ttl_ms)
    }

    fn store_lease(&mut self, lease: &Lease) -> Result<(), StorageError> {
        let key = layout::encode_lease_id(lease.id);
        self.txn.put(LEASES, &key, &layout::encode_lease(lease))?;
        Ok(())
    }

    /// Grants a lease with the given id, or with a generated one if `id` is `None`. An id that is in use yields
    /// `ConditionFailed`.
    pub(super) fn grant_lease(
        &mut self,
        id: Option<LeaseId>,
        ttl_ms: u64,
    ) -> Result<Outcome, StorageError> {
        let id = match id {
            Some(id) if self.lease(id)?.is_some() => {
                let revision = self.metadata.revision;
                return Ok(Outcome::ConditionFailed { current: None, revision });
            }
            Some(id) => id,
            None => self.new_lease_id()?,
        };
        let free = self.metadata.rules().max_leases.saturating_sub(self.txn.len(LEASES)?);
        if free == 0 {
            return Ok(Outcome::LeaseLimit(LeaseLimit::Leases));
        }
        if !self.has_lease_share(free)? {
            return Ok(Outcome::LeaseLimit(LeaseLimit::Share));
        }
        let clock = self.lease_clock()?;
        let lease =
            Lease { id, ttl_ms, expires_at_ms: self.lease_deadline(clock, ttl_ms), keys: 0 };
        self.store_lease(&lease)?;
        self.set_lease_owner(id)?;
        self.index_lease(&lease)?;
        Ok(Outcome::Lease(clock.with_log_clock_deadline(lease)))
    }

    /// Generates an id that no lease has, and that no earlier lease is likely to have had.
    ///
    /// It is a hash of the log index and the log clock. The index alone is not enough, because a restored store may
    /// restart its log indexes.
    fn new_lease_id(&self) -> Result<LeaseId, StorageError> {
        let index = self.metadata.applied.map_or(0, |id| id.index);
        let rules = self.metadata.rules();
        let mut number = candidate_id(rules, self.metadata.clock_ms, index);
        loop {
            match LeaseId::new(number) {
                Some(id) if self.lease(id)?.is_none() => return Ok(id),
                _ => number = normalize_id(rules, number.wrapping_add(1)),
            }
        }
    }

    pub(super) fn keep_lease_alive(&mut self, id: LeaseId) -> Result<Outcome, StorageError> {
        self.renew_lease(id, self.lease_clock()?)
    }

    pub(super) fn keep_leases_alive(&mut self, ids: &[LeaseId]) -> Result<Outcome, StorageError> {
        let (clock, mut renewals) = (self.lease_clock()?, Vec::with_capacity(ids.len()));
        for id in ids {
            let outcome = self.renew_lease(*id, clock)?;
            renewals.push(
                Renewal::from_outcome(&outcome)
                    .expect("renew_lease returns only keep-alive outcomes"),
            );
        }
        Ok(Outcome::Renewals(renewals))
    }

    fn renew_lease(&mut self, id: LeaseId, clock: LeaseClock) -> Result<Outcome, StorageError> {
        let Some(before) = self.lease(id)? else { return Ok(Outcome::NoLease(id)) };
        if let Some(refusal) = self.check_lease_access(id)? {
            return Ok(refusal);
        }
        let lease = Lease { expires_at_ms: self.lease_deadline(clock, before.ttl_ms), ..before };
        if lease != before && !planted(PlantedBug::LeaseKeptAliveInVain) {
            self.unindex_lease(&before)?;
            self.index_lease(&lease)?;
            self.store_lease(&lease)?;
        }
        Ok(Outcome::Lease(clock.with_log_clock_deadline(lease)))
    }

    /// Shortens each lease that has more than its TTL left, because it was granted or renewed in time that a rewind of the
    /// lease clock has taken back.
    pub(super) fn cap_leases_at_ttl(&mut self) -> Result<(), StorageError> {
        let (clock, mut extended) = (self.lease_clock()?, Vec::new());
        for entry in
            self.txn.range(LEASES, Bounds { start: Bound::Unbounded, end: Bound::Unbounded })?
        {
            let (id, stored) = entry?;
            let lease = layout::decode_lease(&id, &stored).map_err(bad_value)?;
            if lease.expires_at_ms > self.lease_deadline(clock, lease.ttl_ms) {
                extended.push(lease.id);
            }
        }
        extended.into_iter().try_for_each(|id| self.renew_lease(id, clock).map(drop))
    }

    pub(super) fn revoke_lease(&mut self, id: LeaseId) -> Result<Outcome, StorageError> {
        if self.lease(id)?.is_none() {
            return Ok(Outcome::NoLease(id));
        }
        if let Some(refusal) = self.check_lease_access(id)? {
            return Ok(refusal);
        }
        let count = self.remove_lease(id, ChangeKind::Delete)?;
        Ok(Outcome::Deleted { count, revision: self.metadata.revision })
    }

    /// Removes a lease and deletes its keys. Returns the number of keys.
    pub(super) fn remove_lease(
        &mut self,
        id: LeaseId,
        kind: ChangeKind,
    ) -> Result<u64, StorageError> {
        let lease = self.indexed_lease(id)?;
        // Remove the lease first, so that `detach_key` need not update its key count.
        self.txn.delete(LEASES, &layout::encode_lease_id(id))?;
        self.clear_lease_owner(id)?;
        self.unindex_lease(&lease)?;
        let mut count = 0;
        loop {
            let entries = self.txn.range(LEASE_KEYS, lease_key_bounds(id))?.keys();
            let entries: Vec<Bytes> = entries.take(REMOVE_BATCH_KEYS).collect::<Result<_, _>>()?;
            if entries.is_empty() {
                break;
            }
            self.read_ahead_keys(entries.iter().flat_map(|entry| layout::key_of_lease(entry)));
            for entry in &entries {
                let key = layout::key_of_lease(entry).map_err(bad_value)?;
                if planted(PlantedBug::LeaseKeysStay) && kind == ChangeKind::Expire {
                    self.txn.delete(LEASE_KEYS, entry)?;
                    continue;
                }
                if !self.replace_with_tombstone(kind, key)? {
                    return Err(bad_value(BadBytes("a lease refers to a missing key")));
                }
            }
            count += entries.len() as u64;
        }
        match count == lease.keys {
            true => Ok(count),
            false => Err(bad_value(BadBytes("a lease's key count does not match its keys"))),
        }
    }

    /// Returns the refusal of these puts if a lease is missing, may not be used by the caller, or would have too many
    /// keys. A key that the same command detaches from a lease still counts toward that limit.
    pub(super) fn check_leases<'a>(
        &self,
        puts: impl Iterator<Item = (&'a Key, Lifetime)>,
    ) -> Result<Option<Outcome>, StorageError> {
        let mut keys: BTreeMap<LeaseId, u64> = BTreeMap::new();
        for (key, lifetime) in puts {
            let Lifetime::Lease(id) = lifetime else { continue };
            let Some(lease) = self.lease(id)? else { return Ok(Some(Outcome::NoLease(id))) };
            // The permission check may read all keys of the lease, so it runs once per command.
            if !keys.contains_key(&id)
                && let Some(refusal) = self.check_lease_access(id)?
            {
                return Ok(Some(refusal));
            }
            let keys = keys.entry(id).or_insert(lease.keys);
            if self.txn.get(LEASE_KEYS, &layout::lease_key(id, key.as_bytes()))?.is_some() {
                continue;
            }
            *keys += 1;
            if *keys > self.metadata.rules().max_lease_keys {
                return Ok(Some(Outcome::LeaseLimit(LeaseLimit::Keys(id))));
            }
        }
        Ok(None)
    }

    pub(super) fn attach_key(&mut self, id: LeaseId, key: &[u8]) -> Result<(), StorageError> {
        let lease =
            self.lease(id)?.ok_or(bad_value(BadBytes("a key is attached to a missing lease")))?;
        self.txn.put(LEASE_KEYS, &layout::lease_key(id, key), &[])?;
        self.store_lease(&Lease { keys: lease.keys + 1, ..lease })
    }

    /// Detaches a key from a lease, which may already have been removed.
    pub(super) fn detach_key(&mut self, id: LeaseId, key: &[u8]) -> Result<(), StorageError> {
        self.txn.delete(LEASE_KEYS, &layout::lease_key(id, key))?;
        match self.lease(id)? {
            Some(lease) => self.store_lease(&Lease { keys: lease.keys - 1, ..lease }),
            None => Ok(()),
        }
    }
}

/// Gives `number` the form of a generated id.
fn normalize_id(rules: &Rules, number: u64) -> u64 {
    if rules.has_positive_lease_ids { number & i64::MAX as u64 | 1 << 60 } else { number }
}

/// Returns the id that a grant at log index `index` generates, unless it is in use.
pub(super) fn candidate_id(rules: &Rules, clock_ms: u64, index: u64) -> u64 {
    normalize_id(rules, mix_bits(clock_ms.rotate_left(32) ^ index))
}

/// Mixes the bits of `number` bijectively (the finalizer of splitmix64).
pub(super) fn mix_bits(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
