//! Random logs. A write picks a key state first, then a key that is in it, and then guards and effects from the matrix.
//!
//! The digests of the frozen protocol levels (`kv/tests/frozen_levels.rs`) depend on what a seed generates at those
//! levels. Make a new choice only when the model is at the level that introduces it.

use bytes::Bytes;

use super::Model;
use super::levels::first_level;
use super::matrix::{KeyState, Target};
use crate::api::access::Role;
use crate::storage::kv::{Entry, Payload};
use crate::types::*;

/// The keys are the single bytes below this. They are few, so that commands conflict.
pub(crate) const KEYS: u8 = 24;

/// The admin, a user who may write the even keys, and one without permissions.
const USERS: [&str; 3] = [ADMIN, "even", "guest"];

/// Returns an entry that may follow the state of `model`. It raises the protocol level to at most `max_level`.
pub(crate) fn random_entry(model: &Model, max_level: Level, seed: u64) -> Entry {
    let mut generator = Generator { model, max_level, state: seed, user: ADMIN };
    let id = LogId { term: 1, index: model.last_id.map_or(0, |last| last.index + 1) };
    Entry { id, payload: generator.payload() }
}

struct Generator<'a> {
    model: &'a Model,
    max_level: Level,
    state: u64,
    user: &'static str,
}

impl Generator<'_> {
    fn payload(&mut self) -> Payload {
        let now_ms = self.model.clock_ms;
        let time_ms = match self.below(100) {
            0 if self.model.level >= crate::types::since::LEADERSHIP_IDS => {
                return Payload::Opening(crate::types::LeadershipId(self.state));
            }
            0 => return Payload::Blank,
            1 => now_ms + 1_500,
            // The clock of a new leader may be behind.
            2..30 => self.below(now_ms + 1),
            _ => now_ms + self.below(8),
        };
        self.user = self.pick(USERS);
        let mut command = Command { time_ms, request_id: None, operation: self.operation() };
        if !command.operation.is_client_operation() {
            return Payload::Command(command);
        }
        if self.below(4) == 0 {
            self.add_request_id(&mut command);
        }
        let caller = Caller { user: self.user.into(), is_admin: self.user == ADMIN };
        match self.below(50) {
            0 => Payload::Command(command),
            1 => Payload::Judged { epoch: 0, caller, command },
            _ => Payload::Judged { epoch: self.model.access.epoch, caller, command },
        }
    }

    /// Makes the command the next write of a client, a retry, or a misuse of a sequence number.
    fn add_request_id(&mut self, command: &mut Command) {
        let mut id = RequestId { client: self.user.to_owned(), sequence: 1 };
        if self.model.level >= 11 && self.below(2) == 0 {
            let id = RequestId::opaque(self.key().as_bytes());
            let first = self.model.last_writes.get(&id.client).and_then(|it| it.operation.clone());
            if let Some(operation) = first.filter(|_| self.below(2) == 0) {
                command.operation = operation;
            }
            command.request_id = Some(if self.below(3) == 0 { id.of_user(self.user) } else { id });
            return;
        }
        if let Some(last) = self.model.last_writes.get(&id.client) {
            id.sequence = last.sequence;
            match (self.below(8), &last.operation) {
                (0, _) => id.sequence -= self.below(2),
                (1, Some(operation)) => command.operation = operation.clone(),
                _ => id.sequence += 1,
            }
        }
        let is_of_user = self.model.level >= 11 && self.below(3) == 0;
        command.request_id = Some(if is_of_user { id.of_user(self.user) } else { id });
    }

    /// Generates an operation that the model's level allows.
    fn operation(&mut self) -> Operation {
        loop {
            let target = self.target();
            let operation = match self.below(20) {
                0..4 => {
                    let (key, lifetime) = (self.key(), self.pick(target.lifetimes()));
                    Operation::Put {
                        key,
                        value: target.value,
                        condition: Condition::None,
                        lifetime,
                    }
                }
                4..9 => self.pick(target.single_writes()),
                9..12 => match self.flat_txn(&target) {
                    Ok(operation) => operation,
                    Err(_) => continue,
                },
                12..15 => match self.part(&target, 2) {
                    part if part.has_duplicate_key() => continue,
                    part => Operation::Nested(Box::new(part)),
                },
                15..18 => self.lease_operation(target.lease),
                _ => self.maintenance(target.revision),
            };
            if first_level(&operation) <= self.model.level {
                return operation;
            }
        }
    }

    fn lease_operation(&mut self, id: LeaseId) -> Operation {
        let (ttl_ms, knows_outages) = (1 + self.below(300), self.model.level >= 9);
        match self.below(12) {
            0 => Operation::Expire,
            1 if knows_outages => Operation::ExpireWithGrace { grace_ms: self.below(50) },
            2 if knows_outages => Operation::RewindLeaseClock {
                lease_ms: self.model.lease_clock_ms().saturating_sub(self.below(30)),
            },
            3 | 4 => Operation::LeaseKeepAlive { id },
            5 => Operation::LeaseKeepAliveBatch { ids: vec![id, self.lease()] },
            6 => Operation::LeaseRevoke { id },
            7 => Operation::LeaseGrantAs { id, ttl_ms },
            _ => Operation::LeaseGrant { ttl_ms },
        }
    }

    fn maintenance(&mut self, revision: Revision) -> Operation {
        let (name, access) = (self.user.to_owned(), |change| Operation::Access(Box::new(change)));
        match self.below(12) {
            0 if self.model.level >= 14 && self.below(3) == 0 => {
                Operation::ClockAhead { ms: self.below(100) as i64 - 50 }
            }
            0 | 1 if self.model.level >= 14 => self.quota(),
            0 | 1 => Operation::Raise { level: self.max_level.min(self.model.level + 1) },
            2 => Operation::Compact { revision },
            3 if self.model.level >= 14 && self.below(4) == 0 => {
                Operation::RecordFork { unix_ms: 1 }
            }
            3 if self.model.level >= 13 && self.below(3) == 0 => {
                Operation::DecideRecovery { is_successor: self.below(2) == 0 }
            }
            3 if self.model.level >= 12 && self.below(2) == 0 => {
                Operation::ClockBound { ahead_ms: (self.below(2) == 0).then_some(-1_000) }
            }
            3 => Operation::Retain(self.model.retention()),
            4 => Operation::SetAlarm {
                alarm: Alarm { kind: AlarmKind::Corrupt, node_id: 1 },
                is_on: self.below(2) == 0,
            },
            5 => access(AccessChange::RemoveUser { name }),
            6 | 7 => {
                let write = (0..KEYS).step_by(2).map(|key| char::from(key).into()).collect();
                access(AccessChange::SetRole {
                    name: "even".into(),
                    role: Role { write, ..Role::default() },
                })
            }
            _ => access(AccessChange::SetUser {
                roles: Some(vec![name.clone()]),
                name,
                password: None,
            }),
        }
    }

    /// Generates a change of the quota of one key or of all, with limits close to the current use.
    fn quota(&mut self) -> Operation {
        let prefix = if self.below(3) == 0 { self.key().as_bytes().to_vec() } else { Vec::new() };
        let records = self.model.current().iter().filter(|(key, _)| key.starts_with(&prefix));
        let sizes = Vec::from_iter(records.map(|(key, it)| (key.len() + it.value.len()) as u64));
        let bytes =
            (sizes.iter().sum::<u64>() + self.pick([1, 3, 5, 300, 3_000])).saturating_sub(3);
        let keys = (sizes.len() as u64 + self.below(4)).saturating_sub(1);
        let [bytes, keys] = [bytes, keys].map(|limit| (self.below(3) > 0).then_some(limit));
        let limits = (self.below(4) > 0).then_some(QuotaLimits { bytes, keys });
        Operation::SetQuota { prefix: prefix.into(), limits }
    }

    /// Generates a flat transaction, in any of the encodings that can express it.
    fn flat_txn(&mut self, target: &Target) -> Result<Operation, TxnError> {
        let is = self.relation();
        let compare = self.list(target, 2, |this, target| this.pick(target.compares(is)));
        let [success, failure] =
            [(); 2].map(|()| self.list(target, 5, |this, target| this.pick(target.operations())));
        let extended = ExtendedTxn::new(compare, success, failure)?;
        Ok(if extended.rules.is_empty() {
            Operation::Txn(extended.txn)
        } else if self.below(4) == 0 {
            let puts = extended.rules.into_keys().chain([self.below(5) as usize]).collect();
            Operation::TxnKeepingExpiry { txn: extended.txn, puts }
        } else {
            Operation::ExtendedTxn(extended)
        })
    }

    fn part(&mut self, target: &Target, depth: u64) -> TxnPart {
        if self.below(5) >= depth * depth {
            return self.pick(target.parts());
        }
        let is = self.relation();
        let compare = self.list(target, 2, |this, target| this.pick(target.range_compares(is)));
        let [success, failure] =
            [(); 2].map(|()| self.list(target, 4, |this, target| this.part(target, depth - 1)));
        TxnPart::Txn(NestedTxn { compare, success, failure })
    }

    /// Generates up to `max_len` items. One is for `target`, so that guards and effects meet on its key.
    fn list<T>(
        &mut self,
        target: &Target,
        max_len: u64,
        item: impl Fn(&mut Self, &Target) -> T,
    ) -> Vec<T> {
        let len = self.below(max_len + 1);
        let position = self.below(len.max(1));
        let generate = |index| {
            let target = if index == position { target.clone() } else { self.target() };
            item(self, &target)
        };
        (0..len).map(generate).collect()
    }

    fn target(&mut self) -> Target {
        let (model, state, fallback) = (self.model, self.pick(KeyState::ALL), self.key());
        let mut candidates =
            (0..KEYS).map(|offset| key_of((fallback.as_bytes()[0] + offset) % KEYS));
        let key = candidates
            .find(|key| KeyState::of(key, self.user, model) == state)
            .unwrap_or(fallback.clone());
        let compared = if self.below(4) == 0 { &fallback } else { &key };
        let start = key.as_bytes()[0].saturating_sub(self.below(3) as u8);
        let end = (self.below(12) > 0)
            .then(|| vec![(start + self.below(7) as u8).saturating_sub(1)].into());
        let mut increment = Increment::by(self.pick([-1, -1, 1, 2, i64::MAX]));
        (increment.min, increment.max) =
            self.pick([(None, None), (Some(0), None), (None, Some(4))]);
        increment.ttl_ms = self.pick([None, Some(10)]);
        Target {
            expected: model.get(compared).cloned().unwrap_or_default(),
            key,
            other: self.key(),
            range: KeyRange { start: vec![start].into(), end },
            value: self.value(),
            increment,
            ttl_ms: 1 + self.below(30),
            lease: self.lease(),
            limit: self.below(5),
            revision: self.below(model.revision() + 3),
        }
    }

    /// Generates a counter, or a value that fills leaves or needs overflow pages.
    fn value(&mut self) -> Bytes {
        match self.pick([0, 0, 0, 0, 200, 2_000, 9_000]) {
            0 => self.below(5).to_string().into(),
            max_len => vec![self.below(256) as u8; self.below(max_len) as usize].into(),
        }
    }

    /// Picks an existing lease, or one that is probably missing.
    fn lease(&mut self) -> LeaseId {
        let existing = self.model.leases().into_iter().map(|lease| lease.id);
        self.pick(existing.chain(LeaseId::new(7)))
    }

    fn relation(&mut self) -> Relation {
        if self.below(2) == 0 { Relation::Equal } else { self.pick(Relation::NAMES).1 }
    }

    fn key(&mut self) -> Key {
        key_of(self.below(KEYS.into()) as u8)
    }

    fn pick<T>(&mut self, choices: impl IntoIterator<Item = T>) -> T {
        let mut choices = Vec::from_iter(choices);
        choices.swap_remove(self.below(choices.len() as u64) as usize)
    }

    /// Draws a number with splitmix64. The sequences of the crate `rand` may change between its versions.
    fn below(&mut self, bound: u64) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        crate::storage::kv::leases::mix_bits(self.state) % bound
    }
}

fn key_of(byte: u8) -> Key {
    Key::new(vec![byte]).expect("one byte is a valid key")
}
