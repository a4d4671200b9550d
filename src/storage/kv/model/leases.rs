//! The model of expiry and leases. It finds the keys of a lease by scanning the records.

use std::collections::BTreeMap;

use super::Model;
use crate::storage::kv::ChangeKind;
use crate::storage::kv::leases::candidate_id;
use crate::storage::migrate::Rules;
use crate::types::*;

/// The existing leases, and their clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    rows: BTreeMap<LeaseId, Row>,
    /// The lag of the lease clock behind the log clock.
    paused_ms: u64,
    is_stopped: bool,
}

#[derive(Clone, Debug)]
struct Row {
    ttl_ms: u64,
    /// By the lease clock.
    deadline_ms: u64,
    owner: Option<String>,
    /// Whether the deadline was set before the lease clock existed. It is then ordered as a time of the log clock.
    predates_lease_clock: bool,
}

/// Something that expires, in the order that breaks ties.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Record(Key),
    Lease(LeaseId),
}

impl Model {
    /// Returns the leases in id order.
    pub fn leases(&self) -> Vec<Lease> {
        self.leases.rows.keys().map(|id| self.lease(*id)).collect()
    }

    pub fn lease_keys(&self, id: LeaseId) -> Vec<Key> {
        self.keys_where(|_, record| record.lease() == Some(id))
    }

    pub fn lease_clock_ms(&self) -> u64 {
        self.clock_ms - self.leases.paused_ms
    }

    pub(super) fn is_owner(&self, user: &str, id: LeaseId) -> bool {
        self.leases.rows[&id].owner.as_deref() == Some(user)
    }

    /// Checks that a lease exists, and that the caller may use it.
    pub(super) fn check_lease(&self, id: LeaseId) -> Result<(), Outcome> {
        self.leases.rows.get(&id).ok_or(Outcome::NoLease(id))?;
        let Some(Caller { user, is_admin: false }) = &self.caller else { return Ok(()) };
        let may_write_keys = self.access.permissions_of(user).is_some_and(|permissions| {
            self.lease_keys(id).iter().all(|key| permissions.may_write_key(key))
        });
        let is_allowed = self.is_owner(user, id) || self.level >= 8 && may_write_keys;
        if is_allowed { Ok(()) } else { Err(Outcome::NotOwner(NotOwner(id))) }
    }

    pub(super) fn new_lease_id(&self, index: u64) -> LeaseId {
        let mut ids =
            (candidate_id(Rules::at(self.level), self.clock_ms, index)..).filter_map(LeaseId::new);
        ids.find(|id| !self.leases.rows.contains_key(id)).expect("few ids are in use")
    }

    pub(super) fn grant(&mut self, id: LeaseId, ttl_ms: u64) -> Result<Outcome, Outcome> {
        if self.leases.rows.contains_key(&id) {
            return Err(self.condition_failed(None));
        }
        let owner = self.caller.as_ref().map(|caller| caller.user.to_string());
        self.leases
            .rows
            .insert(id, Row { ttl_ms, deadline_ms: 0, owner, predates_lease_clock: false });
        self.renew(id)
    }

    pub(super) fn renew(&mut self, id: LeaseId) -> Result<Outcome, Outcome> {
        self.check_lease(id)?;
        let now_ms = self.lease_clock_ms();
        self.leases.rows.entry(id).and_modify(|row| row.renew(now_ms, self.level));
        Ok(Outcome::Lease(self.lease(id)))
    }

    pub(super) fn revoke(&mut self, id: LeaseId) -> Result<Outcome, Outcome> {
        self.check_lease(id)?;
        let count = self.remove_lease(id, ChangeKind::Delete);
        Ok(Outcome::Deleted { count, revision: self.end_revision() })
    }

    pub(super) fn expire(&mut self, grace_ms: u64) -> Outcome {
        let mut due = Vec::new();
        for key in self.keys_where(|_, record| self.is_overdue(record)) {
            due.push((self.get(&key).and_then(Record::expires_at_ms), Due::Record(key)));
        }
        for (id, row) in &mut self.leases.rows {
            let expires_ms = row.deadline_ms + self.leases.paused_ms + grace_ms;
            let order_ms = if row.predates_lease_clock { row.deadline_ms } else { expires_ms };
            row.predates_lease_clock &= order_ms > self.clock_ms;
            if expires_ms <= self.clock_ms {
                due.push((Some(order_ms), Due::Lease(*id)));
            }
        }
        due.sort();
        let (mut keys, leases_before) = (0, self.leases.rows.len());
        for (_, subject) in due {
            keys += match subject {
                Due::Record(key) => self.remove(vec![key], ChangeKind::Expire),
                Due::Lease(id) => self.remove_lease(id, ChangeKind::Expire),
            };
        }
        let leases = (leases_before - self.leases.rows.len()) as u64;
        Outcome::Expired { keys, leases, revision: self.end_revision() }
    }

    /// Changes users or roles. The leases of a removed user lose their owner.
    pub(super) fn change_access(&mut self, change: &AccessChange) -> Result<Outcome, Outcome> {
        let before = self.access.users.clone();
        self.access
            .change_at(change, self.clock_ms, &Rules::at(self.level).access)
            .map_err(Outcome::AccessRefused)?;
        for row in self.leases.rows.values_mut() {
            row.owner
                .take_if(|user| before.contains_key(user) && !self.access.users.contains_key(user));
        }
        Ok(Outcome::None)
    }

    pub(super) fn advance_clocks(&mut self, time_ms: u64) {
        let step_ms = time_ms.saturating_sub(self.clock_ms);
        self.clock_ms += step_ms;
        if step_ms > 0 && self.can_pause() {
            let was_stopped = std::mem::take(&mut self.leases.is_stopped);
            self.leases.paused_ms +=
                step_ms.saturating_sub(if was_stopped { 0 } else { 2 * LEASE_TICK_MS });
        }
    }

    pub(super) fn stop_lease_clock(&mut self) -> Outcome {
        self.leases.is_stopped |= self.can_pause();
        Outcome::None
    }

    pub(super) fn rewind_lease_clock(&mut self, lease_ms: u64) -> Outcome {
        if self.can_pause() {
            self.leases.paused_ms += self.lease_clock_ms().saturating_sub(lease_ms);
        }
        let now_ms = self.lease_clock_ms();
        for row in self.leases.rows.values_mut() {
            if self.level >= 10 && row.deadline_ms > now_ms + row.ttl_ms {
                row.renew(now_ms, self.level);
            }
        }
        Outcome::None
    }

    fn can_pause(&self) -> bool {
        self.level >= 8 && !self.leases.rows.is_empty()
    }

    fn lease(&self, id: LeaseId) -> Lease {
        let Row { ttl_ms, deadline_ms, .. } = self.leases.rows[&id];
        let keys = self.lease_keys(id).len() as u64;
        Lease { id, ttl_ms, expires_at_ms: deadline_ms + self.leases.paused_ms, keys }
    }

    fn remove_lease(&mut self, id: LeaseId, kind: ChangeKind) -> u64 {
        self.leases.rows.remove(&id);
        self.remove(self.lease_keys(id), kind)
    }
}

impl Row {
    fn renew(&mut self, now_ms: u64, level: Level) {
        if self.deadline_ms != now_ms + self.ttl_ms {
            self.deadline_ms = now_ms + self.ttl_ms;
            self.predates_lease_clock = level < 8;
        }
    }
}
