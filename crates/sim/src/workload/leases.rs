//! The lease workload. A client holds one lease at a time, attaches keys, renews it, and finally revokes or abandons
//! it.
//!
//! Each lease action of a client is one such step, so that other requests interleave. Checked as responses arrive:
//! * a lease has the requested TTL;
//! * its key count matches the keys that are attached;
//! * it disappears only when it is revoked or its TTL has passed since the last grant or renewal, and then permanently.
//!   Time without a leader can only extend a lease; `tests/simulation/lease_clock.rs` checks by how much.
//!
//! Checked at the end against the timeline, in which all keys of a lease must expire atomically ([`Timeline::check`]):
//! every attached key existed, no lease expired before the time promised to its holder, and the response to each
//! revocation matches its effect.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::super::client::key_of;
use super::super::group::Observer;
use super::super::history::ValueId;
use super::super::recorder::Recorder;
use super::super::timeline::Timeline;
use super::super::values::body;
use super::{Workload, admin};
use crate::features::Feature;
use crate::http::Request;
use conure_node::actors::messages::ChangeKind;
use conuredb::types::{
    Condition, Key, Lease, LeaseId, Lifetime, Operation, Outcome, Renewal, Revision,
};

/// Lease TTLs. Some leases expire between two steps of their holder; most are renewed in time.
pub(super) const TTL_MS: std::ops::Range<u64> = 600..3_000;

/// A lease, as its holder knows it.
pub(super) struct HeldLease {
    id: LeaseId,
    ttl_ms: u64,
    /// The earliest allowed expiry: the start of the last acknowledged grant or renewal, plus the TTL.
    earliest_expiry_ms: u64,
    /// Keys that are attached, with the values that they were put with.
    keys: BTreeSet<(Key, ValueId)>,
    /// The number of puts and deletes of the lease's keys whose outcome is unknown.
    unknown_writes: u64,
    /// Whether the lease was revoked, or may have been.
    is_revoked: bool,
    /// The response to the revocation: the number of deleted keys, and the revision.
    revocation: Option<(u64, Revision)>,
}

impl Workload {
    /// Performs one random step on a client's lease.
    pub(super) async fn step_lease(&self, client: usize, node: &str) {
        let held = self.state.borrow().current_leases.get(&client).copied();
        let Some(index) = held else { return self.grant(client, node).await };
        match self.below(18) {
            0..7 => self.attach(client, node, index).await,
            7..10 => self.keep_alive(client, node, index).await,
            10 | 11 => self.keep_alive_in_batch(client, node, index).await,
            12 | 13 => self.detach(client, node, index).await,
            14 => self.revoke_lease(client, node, index).await,
            15 | 16 => self.inspect_lease(client, node, index).await,
            // Abandon the lease and let it expire.
            _ => drop(self.state.borrow_mut().current_leases.remove(&client)),
        }
    }

    /// Sends a lease operation. Returns the outcome if it is known, whether the operation may have been applied without
    /// a response, and the start time of the call.
    async fn send_lease_operation(
        &self,
        client: usize,
        node: &str,
        operation: Operation,
    ) -> (Option<Outcome>, bool, u64) {
        let request_id = (self.below(3) > 0).then(|| self.idempotency_key(client));
        let description = format!("{operation:?}").chars().take(120).collect::<String>();
        let called_ms = self.world.now_ms();
        let sent = self.send(client, node, &description, operation, request_id).await;
        self.findings.checked(1);
        let is_unknown = matches!(sent, Ok(None));
        (sent.ok().flatten(), is_unknown, called_ms)
    }

    async fn grant(&self, client: usize, node: &str) {
        let ttl_ms = TTL_MS.start + self.world.random.below(TTL_MS.end - TTL_MS.start);
        // The etcd API can grant only whole seconds.
        let ttl_ms = if self.below(3) == 0 { 2_000 } else { ttl_ms };
        let chosen = LeaseId::new(self.world.random.next_u64() >> 1).filter(|_| self.below(2) == 0);
        let grant = match chosen {
            Some(id) => Operation::LeaseGrantAs { id, ttl_ms },
            None => Operation::LeaseGrant { ttl_ms },
        };
        let (Some(outcome), _, called_ms) = self.send_lease_operation(client, node, grant).await
        else {
            return;
        };
        let Outcome::Lease(lease) = outcome else {
            return self.violation(format!("a lease grant returned {outcome:?}"));
        };
        if chosen.is_some() {
            self.findings.record_coverage("lease_with_chosen_id");
        }
        let held = HeldLease {
            id: chosen.unwrap_or(lease.id),
            ttl_ms,
            earliest_expiry_ms: 0,
            keys: BTreeSet::new(),
            unknown_writes: 0,
            is_revoked: false,
            revocation: None,
        };
        let index = {
            let mut state = self.state.borrow_mut();
            if state.leases.iter().any(|other| other.id == lease.id) {
                self.violation(format!("{lease:?} was granted twice"));
            }
            state.leases.push(held);
            let index = state.leases.len() - 1;
            state.current_leases.insert(client, index);
            index
        };
        self.record_lease(index, lease, called_ms);
    }

    /// Checks and records a lease returned by the store.
    fn record_lease(&self, index: usize, lease: Lease, called_ms: u64) {
        let mut state = self.state.borrow_mut();
        let held = &mut state.leases[index];
        if (lease.id, lease.ttl_ms) != (held.id, held.ttl_ms) {
            self.violation(format!(
                "got {lease:?}, expected lease {} with a TTL of {} ms",
                held.id, held.ttl_ms
            ));
        }
        self.check_key_count(held, lease.keys);
        held.earliest_expiry_ms = called_ms + lease.ttl_ms;
    }

    fn check_key_count(&self, held: &HeldLease, keys: u64) {
        let (attached, HeldLease { id, unknown_writes, .. }) = (held.keys.len() as u64, held);
        if keys.abs_diff(attached) > *unknown_writes {
            self.violation(format!("lease {id} has {keys} keys, but {attached} are attached, and {unknown_writes} writes have an unknown outcome"));
        }
    }

    /// Reads the lease and its keys through one of the APIs.
    async fn inspect_lease(&self, client: usize, node: &str, index: usize) {
        let id = self.state.borrow().leases[index].id;
        let keys = if self.chooses_http() {
            match self.request(node, &admin(), &Request::get(format!("/leases/{id}"))).await {
                Ok(reply) if matches!(reply.status, 200 | 404) => {
                    reply.json["items"].as_array().map(|items| items.len() as u64)
                }
                _ => return,
            }
        } else if self.has(Feature::Etcd)
            && let Ok(keys) = self.count_keys_by_etcd(node, id).await
        {
            keys
        } else {
            return;
        };
        match keys {
            Some(keys) => self.check_key_count(&self.state.borrow().leases[index], keys),
            None => self.handle_missing_lease(client, index),
        }
    }

    /// Handles a response that the lease does not exist, and checks that it did not expire early.
    fn handle_missing_lease(&self, client: usize, index: usize) {
        let mut state = self.state.borrow_mut();
        let held = &state.leases[index];
        let now_ms = self.world.now_ms();
        if !held.is_revoked && now_ms < held.earliest_expiry_ms {
            let (id, earliest_expiry_ms) = (held.id, held.earliest_expiry_ms);
            self.violation(format!("lease {id} is gone at {now_ms} ms, before its earliest expiry at {earliest_expiry_ms} ms"));
        }
        state.current_leases.remove(&client);
    }

    async fn keep_alive(&self, client: usize, node: &str, index: usize) {
        let id = self.state.borrow().leases[index].id;
        let operation = Operation::LeaseKeepAlive { id };
        match self.send_lease_operation(client, node, operation).await {
            (Some(Outcome::Lease(lease)), _, called_ms) => {
                self.record_lease(index, lease, called_ms)
            }
            (Some(Outcome::NoLease(_)), ..) => self.handle_missing_lease(client, index),
            (Some(other), ..) => self.violation(format!("a keep-alive returned {other:?}")),
            (None, ..) => {}
        }
    }

    /// Renews the lease with a batched keep-alive, through the etcd API if possible. Otherwise the batch also
    /// contains an ID that no lease has.
    async fn keep_alive_in_batch(&self, client: usize, node: &str, index: usize) {
        let HeldLease { id, ttl_ms, .. } = self.state.borrow().leases[index];
        if self.has(Feature::Etcd) && ttl_ms >= 1_000 {
            let called_ms = self.world.now_ms();
            return match self.renew_by_etcd(node, id).await {
                Ok(true) => {
                    self.state.borrow_mut().leases[index].earliest_expiry_ms = called_ms + ttl_ms
                }
                Ok(false) => self.handle_missing_lease(client, index),
                Err(_) => {}
            };
        }
        let ids = vec![LeaseId::new(1).expect("the lease ID is nonzero"), id];
        let (batch, called_ms) = (Operation::LeaseKeepAliveBatch { ids }, self.world.now_ms());
        let sent = self.send(client, node, &format!("{batch:?}"), batch, None).await;
        let Ok(Some(outcome)) = sent else { return };
        self.findings.checked(1);
        let matches_renewal =
            |renewal| outcome == Outcome::Renewals(vec![Renewal::NotFound, renewal]);
        if matches_renewal(Renewal::Renewed { ttl_ms }) {
            self.state.borrow_mut().leases[index].earliest_expiry_ms = called_ms + ttl_ms;
        } else if matches_renewal(Renewal::NotFound) {
            self.handle_missing_lease(client, index);
        } else {
            self.violation(format!("a batch with lease {id} of {ttl_ms} ms returned {outcome:?}"));
        }
    }

    /// Puts a new key that is attached to the lease.
    async fn attach(&self, client: usize, node: &str, index: usize) {
        let id = self.state.borrow().leases[index].id;
        let number = self.next_event();
        let key = key_of(&format!("lease/{client}/{number}"));
        let value = self.new_value(&key);
        self.state.borrow_mut().leased.insert(value, id);
        let put = Operation::Put {
            key: key.clone(),
            value: Bytes::from(body(value)),
            condition: Condition::None,
            lifetime: Lifetime::Lease(id),
        };
        let (outcome, is_unknown, _) = self.send_lease_operation(client, node, put).await;
        match outcome {
            Some(Outcome::Put { revision, .. }) => {
                self.observe_revision(revision);
                self.state.borrow_mut().leases[index].keys.insert((key, value));
            }
            Some(Outcome::NoLease(_)) => self.handle_missing_lease(client, index),
            Some(other) => self.violation(format!("a put with a lease returned {other:?}")),
            None => self.state.borrow_mut().leases[index].unknown_writes += u64::from(is_unknown),
        }
    }

    /// Detaches a key from the lease, by overwriting it without a lease or by deleting it.
    async fn detach(&self, client: usize, node: &str, index: usize) {
        let first = self.state.borrow().leases[index].keys.first().cloned();
        let Some((key, previous)) = first else { return };
        let condition = Condition::Present;
        let operation = match self.below(2) {
            0 => Operation::Delete { key: key.clone(), condition },
            _ => {
                let value = Bytes::from(body(self.new_value(&key)));
                let lifetime = Lifetime::Unbounded;
                Operation::Put { key: key.clone(), value, condition, lifetime }
            }
        };
        let (outcome, is_unknown, _) = self.send_lease_operation(client, node, operation).await;
        match outcome {
            Some(Outcome::Put { revision, .. } | Outcome::Deleted { revision, count: 1 }) => {
                self.observe_revision(revision);
                self.state.borrow_mut().leases[index].keys.remove(&(key, previous));
            }
            // The lease has expired with its keys, unless a write with an unknown outcome removed this key.
            Some(Outcome::ConditionFailed { .. }) => {
                let is_certain = self.state.borrow().leases[index].unknown_writes == 0;
                self.state.borrow_mut().leases[index].keys.remove(&(key, previous));
                if is_certain {
                    self.handle_missing_lease(client, index);
                }
            }
            Some(other) => {
                self.violation(format!("detaching a key from its lease returned {other:?}"))
            }
            None => self.state.borrow_mut().leases[index].unknown_writes += u64::from(is_unknown),
        }
    }

    async fn revoke_lease(&self, client: usize, node: &str, index: usize) {
        let id = {
            let mut state = self.state.borrow_mut();
            state.current_leases.remove(&client);
            state.leases[index].id
        };
        let revoke = Operation::LeaseRevoke { id };
        let (outcome, is_unknown, _) = self.send_lease_operation(client, node, revoke).await;
        match outcome {
            Some(Outcome::Deleted { count, revision }) => {
                let held = &mut self.state.borrow_mut().leases[index];
                (held.is_revoked, held.revocation) = (true, Some((count, revision)));
            }
            Some(Outcome::NoLease(_)) => self.handle_missing_lease(client, index),
            Some(other) => self.violation(format!("a lease revocation returned {other:?}")),
            None => self.state.borrow_mut().leases[index].is_revoked |= is_unknown,
        }
    }

    /// Checks the outcome of each lease against the timeline.
    pub(super) fn check_leases(&self, timeline: &Timeline) {
        let state = self.state.borrow();
        for held in &state.leases {
            for (key, value) in &held.keys {
                let mut changes = timeline.changes_of_key(key, Revision::MAX);
                if !changes.any(|change| change.record.is_some_and(|it| it.value == *value)) {
                    self.findings.lost(&self.world, format!("{key} of lease {}", held.id));
                }
            }
            let id = held.id;
            let lease_changes = timeline.changes().iter().filter(|change| {
                change.previous.is_some_and(|previous| previous.expiry.lease() == Some(id))
            });
            let (mut expired, mut deleted) = (None, 0);
            for change in lease_changes {
                match change.kind {
                    ChangeKind::Expire => expired = Some(change.revision),
                    ChangeKind::Delete
                        if held.revocation.map(|it| it.1) == Some(change.revision) =>
                    {
                        deleted += 1;
                    }
                    ChangeKind::Put | ChangeKind::Delete => {}
                }
            }
            if let Some(revision) = expired {
                self.findings.checked(1);
                let (seen_ms, earliest_expiry_ms) =
                    (self.reference.applied_ms(revision), held.earliest_expiry_ms);
                if seen_ms < earliest_expiry_ms {
                    self.violation(format!("lease {id} expired at {seen_ms} ms, before its earliest expiry at {earliest_expiry_ms} ms"));
                }
            }
            if let Some((count, revision)) = held.revocation
                // Revoking a lease without keys creates no revision.
                && (count > 0 && count != deleted
                    || expired.is_some()
                    || timeline.lease(id).is_some())
            {
                self.violation(format!(
                    "revoking lease {id} reported {count} keys at revision {revision}, and the history has \
                     {deleted} deletions; expired: {expired:?}, still stored: {:?}",
                    timeline.lease(id)
                ));
            }
        }
    }
}
