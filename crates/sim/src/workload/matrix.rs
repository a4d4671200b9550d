//! Clients that combine every guard with every effect on a few keys: adds, touches, copies, renames, range deletes and
//! transactions. Their TTLs are so short that many writes find an overdue key. They also set quotas on these keys. The
//! reference model checks them all.

use conure_storage::storage::kv::model::matrix::Target;
use conuredb::types::{
    Condition, ExtendedTxn, Increment, Key, KeyRange, LeaseId, Lifetime, Modification, Operand,
    Operation, Outcome, QuotaLimits, Record, Relation,
};
use futures_util::future::join_all;

use super::Workload;
use super::routes::IdempotencyKey;
use crate::client::key_of;
use crate::features::{Choose, Feature};
use crate::values;

/// The prefix of the keys. Their values repeat and move between keys, unlike those of the other clients.
pub(super) const PREFIX: &str = "m/";
const KEYS: usize = 4;
const CLIENTS: std::ops::Range<usize> = 100..102;

impl Workload {
    pub(super) async fn run_matrix_clients(&self) {
        join_all(CLIENTS.map(|client| self.run_matrix_client(client))).await;
    }

    async fn run_matrix_client(&self, client: usize) {
        let mut lease = LeaseId::new(7).expect("the ID is not 0");
        while !self.is_stopped() {
            if self.has(Feature::PrefixQuotas) && self.below(12) == 0 {
                let (node, operation) = (self.random_node(), self.random_quota());
                drop(self.send(client, &node, "change of a quota", operation, None).await);
            }
            let Some(operation) = self.random_write(self.random_target(lease)) else { continue };
            let key = match self.below(3) {
                0 => None,
                1 => Some(self.idempotency_key(client)),
                _ => Some(IdempotencyKey::Opaque(format!("{:x}", self.world.random.next_u64()))),
            };
            let description = format!("{:.160}", format!("{operation:?}"));
            let sent = self.send(client, &self.random_node(), &description, operation, key).await;
            match sent {
                Ok(Some(Outcome::Lease(granted))) => lease = granted.id,
                Ok(Some(Outcome::QuotaExceeded(_))) => {
                    self.findings.record_coverage("quota_exceeded")
                }
                _ => {}
            }
            self.pause(2).await;
        }
    }

    /// Returns a change of the quota of all these keys, or of one. Its limits are reached often.
    fn random_quota(&self) -> Operation {
        let random = &self.world.random;
        let prefix =
            random.pick(&[PREFIX.into(), PREFIX.into(), key(self.below(KEYS)).into_bytes()]);
        let bytes = random.pick(&[None, Some(1 + random.below(12)), Some(1 + random.below(2_000))]);
        let keys = random.pick(&[None, Some(2), Some(3)]);
        let limits = (!random.one_in(6)).then_some(QuotaLimits { bytes, keys });
        Operation::SetQuota { prefix, limits }
    }

    /// Returns `None` for a transaction that would write a key twice.
    fn random_write(&self, target: Target) -> Option<Operation> {
        let random = &self.world.random;
        Some(match self.below(20) {
            0 => Operation::LeaseGrant { ttl_ms: 2_000 },
            1..4 => {
                let Target { key, value, ttl_ms: ms, .. } = target;
                Operation::Put {
                    key,
                    value,
                    condition: Condition::None,
                    lifetime: Lifetime::Ttl { ms },
                }
            }
            4..7 => Operation::Modify {
                key: target.key,
                condition: random.pick(&[Condition::None, Condition::Present, Condition::Absent]),
                modification: Box::new(Modification::Add(target.increment)),
            },
            7..15 => random.pick(&target.single_writes()),
            _ => {
                let mut compare = random.pick(&target.compares(random.pick(&Relation::NAMES).1));
                if matches!(compare.to, Operand::Exists(_)) {
                    compare.is = Relation::Equal;
                }
                let [first, failure] = [(); 2].map(|()| random.pick(&target.operations()));
                let second = random.pick(&self.random_target(target.lease).operations());
                let txn =
                    ExtendedTxn::new(vec![compare], vec![first, second], vec![failure]).ok()?;
                if txn.rules.is_empty() {
                    Operation::Txn(txn.txn)
                } else {
                    Operation::ExtendedTxn(txn)
                }
            }
        })
    }

    fn random_target(&self, lease: LeaseId) -> Target {
        let (random, slot) = (&self.world.random, self.below(KEYS));
        let ttl_ms = 1 + random.below(random.pick(&[50, 900]));
        let mut increment = Increment::by(random.pick(&[-2, -1, 1, 2])).at_least(0).at_most(5);
        increment.ttl_ms = random.pick(&[None, Some(ttl_ms)]);
        let value = if random.one_in(4) {
            self.new_value(&key(slot))
        } else {
            values::FIRST_COUNTER + random.below(5)
        };
        let absent = Record { mod_revision: 1, ..Record::default() };
        Target {
            key: key(slot),
            other: key((slot + 1 + self.below(KEYS - 1)) % KEYS),
            range: KeyRange {
                start: key(slot).into_bytes(),
                end: Some(key(slot + 3).into_bytes()),
            },
            expected: self
                .reference
                .model()
                .current()
                .get(key(slot).as_bytes())
                .cloned()
                .unwrap_or(absent),
            value: values::body(value).into(),
            increment,
            ttl_ms,
            lease,
            limit: 1 + random.below(2),
            revision: 0,
        }
    }
}

fn key(slot: usize) -> Key {
    key_of(&format!("{PREFIX}{slot}"))
}
