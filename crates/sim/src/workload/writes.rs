//! Client writes: sending, retrying and checking the responses.

use super::super::client::{key_of, view};
use super::super::group::Observer;
use super::super::history::{ObservedRecord, Slot, ValueId};
use super::super::plans::{self, Plan, Write, Writer};
use super::super::recorder::{Recorder, SendResult};
use super::outcomes::is_same_outcome;
use super::routes::{IdempotencyKey, Route};
use super::{Ttl, Workload};
use crate::coverage::Condition;
use crate::reference::WriteCall;
use conure_node::actors::messages::{Applied, Consistency, RequestError};
use conuredb::types::{Lifetime, Operation, Outcome};

/// Record TTLs. Some expire while a request is in flight, and some outlast a crash.
const TTL_MS: std::ops::Range<u64> = 20..2_500;

/// The maximum number of attempts for a write with an idempotency key.
const ATTEMPTS: u32 = 3;

/// One in this many acknowledged writes with an idempotency key is sent again.
const RESEND_ONE_IN: u64 = 12;

/// Expiry times are converted from the log clock to wall-clock time by a measured offset. This is how much that offset
/// may change when it is measured again, as after a restart of all nodes.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

impl Workload {
    /// Performs a write of contended keys.
    pub(super) async fn write(&self, client: usize, node: &str, write: Write) {
        let Some((group, keys)) = self.reserve_random_group() else { return };
        let plan = Plan::generate(write, &keys, &mut GroupWriter { workload: self, client, group });
        let Plan { action, operation } = plan;
        // Most writes carry an idempotency key.
        let request_id = (self.below(3) > 0).then(|| self.idempotency_key(client));
        let description = format!("{action:?} of group {group}");
        let invocation = self.invoke(format!("c{client} at {node}"), Some(client), group);
        let sent = self.send(client, node, &description, operation, request_id).await;
        self.record_write(invocation, action, to_send_result(sent));
        self.end_call(group);
    }

    /// Writes a write-once key.
    pub(super) async fn put_once(&self, client: usize, node: &str) {
        let request_id = self.idempotency_key(client);
        let name = format!("once/{client}/{}", request_id.request_id().sequence);
        let key = key_of(&name);
        let value = self.new_value(&key);
        let description = format!("put of {name}");
        let (operation, newest) =
            (plans::put_once(key, value), self.history.borrow().newest_revision);
        let sent = self.send(client, node, &description, operation, Some(request_id)).await;
        self.findings.checked(1);
        self.record_put_once(name, value, newest, to_send_result(sent));
    }

    /// Compacts the history up to a random revision, and checks that a later read finds it compacted.
    pub(super) async fn compact(&self, client: usize, node: &str) {
        let newest = self.history.borrow().newest_revision;
        let revision = self.world.random.below(newest + 2);
        let description = format!("compaction to {revision}");
        let sent =
            self.send(client, node, &description, Operation::Compact { revision }, None).await;
        match sent {
            Ok(Some(Outcome::Compacted { .. } | Outcome::AlreadyCompacted)) => {}
            // `RevisionToCome` rejects a future revision.
            Ok(Some(Outcome::RevisionToCome)) if revision > newest => return,
            Ok(Some(outcome)) => {
                return self.violation(format!(
                    "a {description} returned {outcome:?} after revision {newest} was observed"
                ));
            }
            Ok(None) | Err(_) => return,
        }
        let Ok(read) = view(&self.world, node, Consistency::Linearizable).await else { return };
        self.findings.checked(1);
        let oldest = read.view.oldest_revision();
        if oldest < revision {
            self.violation(format!("{node} still retains revision {oldest} after a {description}"));
        }
    }

    /// Sends a write until its outcome is known or no retry is allowed. Returns `Ok(None)` if the outcome stays
    /// unknown, and an error if the write was definitely not applied.
    pub(super) async fn send(
        &self,
        client: usize,
        node: &str,
        description: &str,
        operation: Operation,
        key: Option<IdempotencyKey>,
    ) -> Result<Option<Outcome>, RequestError> {
        let (route, request_id) =
            (self.choose_route(&operation, key.as_ref()), key.map(|it| it.request_id()));
        let attempts = if request_id.is_some() { ATTEMPTS } else { 1 };
        let id = request_id.as_ref().map_or(0, |id| id.sequence);
        let call = self.reference.invoke(operation, request_id, self.world.now_ms());
        let mut node = node.to_string();
        let mut is_unknown = false;
        for _ in 0..attempts {
            self.findings.meets_if(Condition::RetriedOnOtherNode, is_unknown);
            let result = Box::pin(self.attempt(&route, &node, &call)).await;
            self.world.trace(format_args!(
                "c{client}:{id} {description} at {node}: {}",
                format_result(&result)
            ));
            match result {
                Ok(outcome) => {
                    if call.request_id.is_some() && self.world.random.below(RESEND_ONE_IN) == 0 {
                        Box::pin(self.resend(description, &route, &call, &outcome)).await;
                    }
                    return Ok(Some(outcome));
                }
                Err(error) if error.applied() == Applied::Unknown => is_unknown = true,
                Err(error) if !is_unknown => return Err(error),
                Err(_) => {}
            }
            node = self.random_node();
        }
        self.reference.leave_in_doubt(call);
        Ok(None)
    }

    /// Resends an acknowledged write, and checks that it gets the same response, possibly without its read results.
    async fn resend(&self, description: &str, route: &Route, call: &WriteCall, first: &Outcome) {
        let node = self.random_node();
        let Ok(again) = self.attempt(route, &node, call).await else { return };
        self.findings.meets(Condition::RequestSentTwice);
        if !is_same_outcome(first, &again, &|one, other| one.abs_diff(other) <= CLOCK_TOLERANCE_MS)
        {
            let message = format!(
                "{description} returned {}, but {} when resent",
                format_result(&Ok(first.clone())),
                format_result(&Ok(again))
            );
            self.violation(message);
        }
    }
}

fn to_send_result(sent: Result<Option<Outcome>, RequestError>) -> SendResult {
    match sent {
        Ok(Some(outcome)) => SendResult::Completed(outcome),
        Ok(None) => SendResult::Unknown,
        Err(_) => SendResult::Refused,
    }
}

/// Formats a result for the trace, without the read results, which are long and reported elsewhere.
fn format_result(result: &Result<Outcome, RequestError>) -> String {
    match result {
        Ok(Outcome::Txn { succeeded, revision, results }) => {
            format!("txn {succeeded} at {revision}, {} results", results.len())
        }
        other => format!("{other:?}"),
    }
}

/// A client that writes to a group.
struct GroupWriter<'a> {
    workload: &'a Workload,
    client: usize,
    group: usize,
}

impl Writer for GroupWriter<'_> {
    fn below(&mut self, bound: usize) -> usize {
        self.workload.below(bound)
    }

    fn last_observed(&self, slot: Slot) -> Option<ObservedRecord> {
        self.workload.history.borrow().groups[self.group].observations.last(self.client, slot)
    }

    /// Allocates a value. One in four gets a TTL.
    fn new_value(&mut self, slot: Slot) -> ValueId {
        let key = self.workload.history.borrow().groups[self.group].keys.key(slot);
        let value = self.workload.new_value(&key);
        if self.below(4) == 0 {
            let ttl_ms = TTL_MS.start + self.workload.world.random.below(TTL_MS.end - TTL_MS.start);
            let mut state = self.workload.state.borrow_mut();
            let earliest_expiry_ms = self.workload.world.now_ms() + ttl_ms;
            state.ttls.insert(value, Ttl { ttl_ms, earliest_expiry_ms });
            // Reserve a call for the expiry, which the linearizability checker models as a delete.
            self.workload.history.borrow_mut().groups[self.group].pending_calls += 1;
        }
        value
    }

    fn lifetime(&self, value: ValueId) -> Lifetime {
        match self.workload.state.borrow().ttls.get(&value) {
            Some(ttl) => Lifetime::Ttl { ms: ttl.ttl_ms },
            None => Lifetime::Unbounded,
        }
    }
}
