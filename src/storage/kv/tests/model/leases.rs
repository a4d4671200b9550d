//! The model of expiry and leases. It stores only the TTL and deadline of a lease, and finds its keys by scanning the
//! records.

use std::collections::{BTreeMap, BTreeSet};

use super::nested::map_lifetimes;
use super::{KvSnapshot, Model, State};
use crate::storage::kv::deadlines::LEASE_SECTION;
use crate::storage::kv::leases::candidate_id;
use crate::storage::kv::{ChangeKind, DEADLINES, LEASE_KEYS, LEASES};
use crate::types::*;

/// The existing leases, and all ids that were granted.
#[derive(Clone, Debug, Default)]
pub struct Leases {
    rows: BTreeMap<LeaseId, Row>,
    granted: Vec<LeaseId>,
}

#[derive(Clone, Debug)]
struct Row {
    ttl_ms: u64,
    expires_at_ms: u64,
}

/// The reason why records were removed.
pub enum RemovalCause {
    /// A delete of a key or a range.
    Deleted,
    /// The revocation of their lease.
    Revoked,
    /// These deadlines and leases expired, in this order.
    Expired { due: Vec<Expiry> },
}

impl RemovalCause {
    pub fn kind(&self) -> ChangeKind {
        match self {
            RemovalCause::Deleted | RemovalCause::Revoked => ChangeKind::Delete,
            RemovalCause::Expired { .. } => ChangeKind::Expire,
        }
    }
}

pub fn expiry_for(lifetime: Lifetime, clock_ms: u64) -> Expiry {
    match lifetime {
        Lifetime::Unbounded => Expiry::Never,
        Lifetime::Ttl { ms } => Expiry::At { ms: clock_ms + ms },
        Lifetime::Lease(id) => Expiry::WithLease(id),
    }
}

impl Leases {
    /// Resolves the relative lease references in an operation to granted ids.
    pub fn resolve_ids(&self, operation: Operation) -> Operation {
        let resolve = |ago: LeaseId| {
            let at = self.granted.len().checked_sub(ago.number() as usize);
            at.map_or(ago, |at| self.granted[at])
        };
        let resolve_lifetime = |lifetime: Lifetime| match lifetime {
            Lifetime::Lease(ago) => Lifetime::Lease(resolve(ago)),
            other => other,
        };
        match operation {
            Operation::Put { key, value, condition, lifetime } => {
                Operation::Put { key, value, condition, lifetime: resolve_lifetime(lifetime) }
            }
            Operation::LeaseKeepAlive { id } => Operation::LeaseKeepAlive { id: resolve(id) },
            Operation::LeaseRevoke { id } => Operation::LeaseRevoke { id: resolve(id) },
            Operation::LeaseGrantAs { id, ttl_ms } => {
                Operation::LeaseGrantAs { id: resolve(id), ttl_ms }
            }
            Operation::Txn(txn) => {
                let branch = |succeeded| {
                    let operations = txn.branch(succeeded).iter().cloned();
                    let resolved = operations.map(|operation| match operation {
                        TxnOp::Put { key, value, lifetime } => {
                            TxnOp::Put { key, value, lifetime: resolve_lifetime(lifetime) }
                        }
                        other => other,
                    });
                    resolved.collect()
                };
                let resolved = Txn::new(txn.compare().to_vec(), branch(true), branch(false));
                Operation::Txn(resolved.expect("the keys are the same"))
            }
            Operation::Nested(part) => {
                Operation::Nested(Box::new(map_lifetimes(*part, &resolve_lifetime)))
            }
            other => other,
        }
    }

    /// Returns the refusal for the first missing lease, if any.
    pub fn check_leases(&self, lifetimes: impl IntoIterator<Item = Lifetime>) -> Option<Outcome> {
        lifetimes.into_iter().find_map(|lifetime| match lifetime {
            Lifetime::Lease(id) if !self.rows.contains_key(&id) => Some(Outcome::NoLease(id)),
            _ => None,
        })
    }
}

impl Model {
    fn grant(&mut self, ttl_ms: u64, index: u64) -> Outcome {
        // No lease has the number 0.
        let number = candidate_id(self.level, self.clock_ms, index).max(1);
        let id = LeaseId::new(number).expect("it is not 0");
        assert!(!self.leases.granted.contains(&id), "{id} was granted before");
        self.grant_with_id(id, ttl_ms)
    }

    fn grant_with_id(&mut self, id: LeaseId, ttl_ms: u64) -> Outcome {
        if self.leases.rows.contains_key(&id) {
            return Outcome::ConditionFailed { current: None, revision: self.revision() };
        }
        let expires_at_ms = self.clock_ms + ttl_ms;
        self.leases.granted.push(id);
        self.leases.rows.insert(id, Row { ttl_ms, expires_at_ms });
        Outcome::Lease(Lease { id, ttl_ms, expires_at_ms, keys: 0 })
    }

    fn lease(&self, id: LeaseId) -> Option<Lease> {
        let Row { ttl_ms, expires_at_ms } = *self.leases.rows.get(&id)?;
        let keys = self.current().values().filter(|record| record.lease() == Some(id)).count();
        Some(Lease { id, ttl_ms, expires_at_ms, keys: keys as u64 })
    }

    /// Applies a lease operation, or refuses a put whose lease is missing. Returns `None` otherwise.
    pub fn apply_to_leases(&mut self, operation: &Operation, index: u64) -> Option<Outcome> {
        match operation {
            Operation::Put { lifetime, .. } => self.leases.check_leases([*lifetime]),
            Operation::LeaseKeepAlive { id } => {
                let row = self.leases.rows.get_mut(id);
                if let Some(row) = row {
                    row.expires_at_ms = self.clock_ms + row.ttl_ms;
                }
                Some(self.lease(*id).map_or(Outcome::NoLease(*id), Outcome::Lease))
            }
            Operation::LeaseRevoke { id } => {
                if self.leases.rows.remove(id).is_none() {
                    return Some(Outcome::NoLease(*id));
                }
                let count =
                    self.remove_records(&[Expiry::WithLease(*id)], |_| RemovalCause::Revoked);
                Some(Outcome::Deleted { count, revision: self.revision() })
            }
            Operation::Expire => Some(self.expire()),
            Operation::LeaseGrant { ttl_ms } => Some(self.grant(*ttl_ms, index)),
            Operation::LeaseGrantAs { id, ttl_ms } => Some(self.grant_with_id(*id, *ttl_ms)),
            Operation::Retain(_)
            | Operation::Raise { .. }
            | Operation::ClockAhead { .. }
            | Operation::ClockStep { .. }
            | Operation::PutKeepingExpiry { .. }
            | Operation::TxnKeepingExpiry { .. }
            | Operation::ExtendedTxn(_)
            | Operation::Modify { .. }
            | Operation::Tick
            | Operation::ExpireWithGrace { .. }
            | Operation::RewindLeaseClock { .. }
            | Operation::RetireName { .. }
            | Operation::SetMemberAttribute { .. }
            | Operation::LeaseKeepAliveBatch { .. }
            | Operation::Replica(_)
            | Operation::Access(_)
            | Operation::Judged(_)
            | Operation::Compact { .. }
            | Operation::BoundHistory(_)
            | Operation::EtcdUrl { .. }
            | Operation::SetAlarm { .. }
            | Operation::Delete { .. }
            | Operation::DeleteRange { .. }
            | Operation::DeleteRangeUpTo { .. }
            | Operation::Txn(_)
            | Operation::Nested(_) => None,
        }
    }

    fn expire(&mut self) -> Outcome {
        let records = self.current().iter().filter_map(|(key, record)| match record.end {
            Expiry::At { ms } => Some((ms, 0, key.clone(), record.end)),
            Expiry::Never | Expiry::WithLease(_) => None,
        });
        let leases = self.leases.rows.iter().map(|(id, row)| {
            (row.expires_at_ms, 1, id.number().to_be_bytes().to_vec(), Expiry::WithLease(*id))
        });
        let mut due: Vec<_> =
            records.chain(leases).filter(|(ms, ..)| *ms <= self.clock_ms).collect();
        due.sort_by(|a, b| (a.0, a.1, &a.2).cmp(&(b.0, b.1, &b.2)));
        let due: Vec<Expiry> = due.into_iter().map(|(.., end)| end).collect();
        let before = self.leases.rows.len();
        self.leases.rows.retain(|id, _| !due.contains(&Expiry::WithLease(*id)));
        let leases = (before - self.leases.rows.len()) as u64;
        let keys = self.remove_records(&due, |due| RemovalCause::Expired { due });
        Outcome::Expired { keys, leases, revision: self.revision() }
    }

    /// Removes the records whose expiry is in `due`, and returns their number.
    fn remove_records(
        &mut self,
        due: &[Expiry],
        cause: impl Fn(Vec<Expiry>) -> RemovalCause,
    ) -> u64 {
        let before = self.current().clone();
        let mut after: State = before.clone();
        after.retain(|_, record| !due.contains(&record.end));
        let count = (before.len() - after.len()) as u64;
        self.record_command(vec![before, after], self.revision() + 1, cause(due.to_vec()));
        count
    }

    /// Checks that the indexes match the records and leases exactly.
    pub fn check_indexes(&self, state: &KvSnapshot) {
        let (mut deadlines, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for (key, record) in self.current() {
            match record.end {
                Expiry::Never => {}
                Expiry::At { ms } => {
                    deadlines.insert([&ms.to_be_bytes()[..], &[0], key].concat());
                }
                Expiry::WithLease(id) => {
                    keys.insert([&id.number().to_be_bytes()[..], key].concat());
                }
            }
        }
        for (id, row) in &self.leases.rows {
            let id = id.number().to_be_bytes();
            deadlines.insert([&row.expires_at_ms.to_be_bytes()[..], &[1], &id].concat());
        }
        let indexed = |tree| -> BTreeSet<Vec<u8>> {
            state.entries(tree).map(|entry| entry.unwrap().0.to_vec()).collect()
        };
        // The model's clock advances in steps that are too short to pause the lease clock, so the deadlines of both
        // sections are log clock times.
        let in_one_section =
            |key: Vec<u8>| key.strip_prefix(LEASE_SECTION).unwrap_or(&key).to_vec();
        let found: BTreeSet<_> = indexed(DEADLINES).into_iter().map(in_one_section).collect();
        assert_eq!(state.entries(DEADLINES).count(), deadlines.len());
        assert_eq!(found, deadlines);
        assert_eq!(indexed(LEASE_KEYS), keys);
        let leases: Vec<Lease> =
            self.leases.rows.keys().map(|id| self.lease(*id).expect("the lease exists")).collect();
        let listed: Vec<Lease> = state.leases(None).map(|lease| lease.unwrap()).collect();
        assert_eq!((listed, state.entries(LEASES).count()), (leases.clone(), leases.len()));
        for lease in leases {
            let found = state.lease_keys(lease.id, None).map(|key| key.unwrap());
            let found: Vec<Vec<u8>> = found.map(|key| key.as_bytes().to_vec()).collect();
            let is_attached = |record: &Record| record.lease() == Some(lease.id);
            let expected = self.current().iter().filter(|(_, record)| is_attached(record));
            assert_eq!(found, expected.map(|(key, _)| key.clone()).collect::<Vec<_>>());
        }
    }
}
