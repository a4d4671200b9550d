//! Calls from the front end to the node's actors, through the gateway.
//!
//! The node promises to respond within the timeout that a message carries. If it does not, the front end fails the
//! request [`RESPONSE_GRACE_PERIOD`] later, so no request hangs. For a write the error is "outcome unknown", since the
//! message was delivered.
//!
//! Admission control must not depend on clients staying connected. The protocol layer drops a handler when its
//! connection breaks. The call then continues in a task of its own, and keeps its permit and its share of the byte
//! budget until the node has responded. A write that is still waiting for a permit, here or at the leader, is withdrawn instead.

use std::mem::DropGuard;
use std::time::Duration;

use actix::prelude::*;
use tokio::time::{Instant, timeout_at};

use super::access_control::{self, AuthorizedWrite};
use super::admission::{MemoryHold, Permit};
use super::refusal::Refusal;
use super::{Frontend, eventual, trace};
use crate::api::health::{ClusterHealth, HealthProblem, Severity};
use crate::health_code::HealthCode;
use crate::metrics::{Limit, RefusalReason};
use crate::types::{AccessRefusal, LeaseLimit, Level, Operation, Outcome, RequestId};
use conure_node::actors::messages::diagnostics::Depth;
use conure_node::actors::messages::replica::{GetLives, OriginHistory};
use conure_node::actors::messages::{
    Backup, Capacity, Consistency, EtcdFile, GetMembers, GetStatus, Members, NoPermit, Origin,
    Read, ReadView, RequestError, Status, TakeBackup, TakeEtcdFile, Watch, Watching, Write,
    WritePhases,
};

/// The extra time that the node gets to respond after a message's timeout.
const RESPONSE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The timeout for queries that the node serves from memory.
const LOCAL_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends `message` and waits for the response. `held`, such as a permit, is kept alive until then and returned with the
/// response. `no_response` builds the error if the node does not respond.
pub(crate) async fn call<M, T, H>(
    recipient: &Recipient<M>,
    message: M,
    timeout: Duration,
    held: H,
    no_response: fn(String) -> RequestError,
) -> Result<(T, H), RequestError>
where
    M: Message<Result = Result<T, RequestError>> + Send + 'static,
    T: Send + 'static,
    H: Send + 'static,
{
    wait(recipient.send(message), timeout, held, no_response).await
}

/// Waits for the response to a message that was already sent, keeping `held` alive until then.
async fn wait<T: Send + 'static, H: Send + 'static>(
    response: impl Future<Output = Result<Result<T, RequestError>, MailboxError>> + Send + 'static,
    timeout: Duration,
    held: H,
    no_response: fn(String) -> RequestError,
) -> Result<(T, H), RequestError> {
    let response = Box::pin(tokio::time::timeout(timeout + RESPONSE_GRACE_PERIOD, response));
    let mut pending = DropGuard::new((response, held), |(response, held)| {
        // A worker that shuts down drops its handlers outside of its runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            let _ = response.await;
            drop(held);
        });
    });
    let result = trace::time_node_call(pending.0.as_mut()).await;
    let (_, held) = DropGuard::dismiss(pending);
    match result {
        Ok(Ok(response)) => response.map(|response| (response, held)),
        Ok(Err(_)) => Err(no_response("the node stopped before it responded".to_owned())),
        Err(_) => Err(no_response("the node did not respond in time".to_owned())),
    }
}

/// Builds the error for a read-only call that got no response.
fn unanswered_read(reason: String) -> RequestError {
    RequestError::NotReady { reason }
}

/// Builds the "outcome unknown" error for a write or administrative request that got no response. The request was
/// delivered, so it may have been applied.
pub(crate) fn outcome_unknown(reason: String) -> RequestError {
    RequestError::OutcomeUnknown { reason }
}

/// The terms on which a protocol submits a write.
pub(crate) struct WriteTerms {
    /// Whether a follower forwards the write to the leader.
    pub forward: bool,
    /// The time by which the write must be done, including the wait for its permit.
    pub deadline: Instant,
    pub capacity: Capacity,
}

impl WriteTerms {
    /// Returns the terms for clients that expect an overloaded node to refuse them.
    pub(crate) fn with_short_queue(state: &Frontend, forward: bool) -> WriteTerms {
        let in_flight = state.options.limits.max_inflight_writes;
        // A few writes must be able to wait, because they show which clients are heavy.
        let total = in_flight.saturating_add(in_flight / 16);
        let capacity = Capacity { in_flight, total, reserve: in_flight };
        WriteTerms { forward, deadline: Instant::now() + state.options.timeouts.write, capacity }
    }
}

/// Waits for the permit of a write, authorizes and proposes it, and waits for its outcome. `hold` covers the value's bytes, and is
/// returned for a caller that still has them.
pub(crate) async fn write(
    state: &Frontend,
    mut operation: Operation,
    mut request_id: Option<RequestId>,
    WriteTerms { forward, deadline, capacity }: WriteTerms,
    hold: MemoryHold,
) -> Result<(Outcome, MemoryHold), Refusal> {
    trace::record_write(operation.action(), operation.plan().as_ref());
    // A renewal that has arrived in time must count, although its caller has timed out. Its order does not matter.
    let (abandoned, is_ordered) = (&state.gateway.write_queue.abandoned, !operation.is_renewal());
    let earlier = abandoned.until_settled(trace::connection()).filter(|_| is_ordered);
    if let Some(settled) = earlier.map(|settled| Box::pin(timeout_at(deadline, settled))) {
        trace::time_admission(settled).await.map_err(|_| explain_unsettled_write(state))?;
    }
    let entering =
        state.gateway.write_queue.enter(&operation, trace::client, Some(capacity), deadline);
    let permit = trace::time_admission(entering).await;
    let permit = permit.map_err(|NoPermit| explain_missing_permit(state))?;
    let time_left = deadline.saturating_duration_since(Instant::now());
    let timeout = state.options.timeouts.write.min(time_left);
    let mut held = (permit, hold);
    loop {
        let pass = eventual::admit(&operation, state)?;
        // The write is copied for a retry only if authentication is on.
        let retry_id = (!access_control::is_auth_disabled(state)).then(|| request_id.clone());
        let AuthorizedWrite { operation: authorized, request_id: scoped_id, epoch } =
            access_control::authorize(state, operation, request_id)?;
        let retry = retry_id.map(|id| (authorized.clone(), id));
        let message = Write {
            operation: authorized,
            request_id: scoped_id,
            timeout,
            forward,
            trace: trace::id(),
        };
        let (origin, _caller) = is_ordered.then(|| abandoned.begin(trace::connection())).unzip();
        let origin = origin.unwrap_or_else(|| Origin::permanent(trace::connection()));
        let response = state.gateway.write.send_from(origin, message);
        drop(pass);
        let (result, phases) =
            WritePhases::collect(wait(response, timeout, held, outcome_unknown)).await;
        phases.inspect(|phases| trace::record_write_phases(*phases));
        let (outcome, returned) = result?;
        held = returned;
        report_limit(&outcome, state);
        if outcome != Outcome::Outdated {
            trace::record_outcome(&outcome);
            return Ok((outcome, held.1));
        }
        // The state machine rejected the write because the auth epoch has changed. Wait until this node has applied
        // that change, then authorize the write again and retry.
        let mut access = state.security.access.clone();
        let changed =
            tokio::time::timeout(timeout, access.wait_for(|current| current.epoch != epoch));
        let is_applied = Box::pin(changed).await.is_ok_and(|result| result.is_ok());
        match retry {
            Some((retry, id)) if is_applied => {
                (operation, request_id) = (retry.without_authorization(), id)
            }
            _ => {
                let reason =
                    "permissions changed while the request was in flight; retry it".to_owned();
                return Err(RequestError::NotReady { reason }.into());
            }
        }
    }
}

/// Returns the error of a write that has waited in vain for one that its connection had abandoned.
fn explain_unsettled_write(state: &Frontend) -> RequestError {
    let waiting_for = "an earlier write of this connection, whose outcome is unknown".into();
    if (state.gateway.state)().has_leader {
        return RequestError::TimedOut { waiting_for };
    }
    RequestError::NoLeader {
        reason: "an earlier write of this connection is still waiting for one".into(),
    }
}

/// Returns the refusal of a write that got no permit. Without a leader, the queue fills under any load.
fn explain_missing_permit(state: &Frontend) -> Refusal {
    if (state.gateway.state)().has_leader {
        state.metrics.limit_reached(Limit::Writes);
        let detail = "this node has reached its limit on concurrent requests (writes), or earlier writes take so long \
            that this one would time out; try again later";
        return Refusal::Overloaded(detail.into());
    }
    RequestError::NoLeader { reason: "earlier writes are still waiting for one".into() }.into()
}

/// Reports the limit because of which the state machine refused a write, if it did.
fn report_limit(outcome: &Outcome, state: &Frontend) {
    let metrics = &state.metrics;
    match outcome {
        Outcome::LeaseLimit(LeaseLimit::Leases) => metrics.limit_reached(Limit::Leases),
        Outcome::LeaseLimit(LeaseLimit::Keys(_)) => metrics.limit_reached(Limit::LeaseKeys),
        Outcome::LeaseLimit(LeaseLimit::Share) => {
            trace::record_refusal(RefusalReason::Quota);
            metrics.limit_reached_by(Limit::UserShare, trace::caller().who.name());
        }
        Outcome::AccessRefused(
            AccessRefusal::TooMany | AccessRefusal::TooManyRanges | AccessRefusal::TooLarge,
        ) => metrics.limit_reached(Limit::Accounts),
        _ => {}
    }
}

/// Refuses a `feature` that needs a protocol level which the cluster has not reached.
pub(crate) async fn require_level(
    level: Level,
    feature: &str,
    state: &Frontend,
) -> Result<(), Refusal> {
    if status(state).await?.level < level {
        catch_up(state).await?;
    }
    let detail = || format!("{feature} need release 0.9 on all members; finish the upgrade");
    (status(state).await?.level >= level)
        .ok_or_else(|| RequestError::Refused { detail: detail() }.into())
}

/// Logs how to reverse a range delete that took `revision`.
pub(crate) fn log_range_delete(keys: u64, revision: u64) {
    if keys > 0 {
        log::info!(
            "a range delete removed {keys} keys; to reverse it, undo with --revision {}",
            revision - 1
        );
    }
}

/// Returns a view restricted to the caller's permissions. The permit is kept until the response is built.
pub(crate) async fn read(
    query: Read,
    permit: Permit,
    state: &Frontend,
) -> Result<(ReadView, Permit), RequestError> {
    // Resolve permissions after the view arrives, so that every revocation that preceded the read is known.
    let (view, permit) = read_unrestricted(query, permit, state).await?;
    Ok((access_control::restrict_view(state, view), permit))
}

/// Returns an unrestricted view, for responses that reveal no key and for views that are kept for other requests.
pub(crate) async fn read_unrestricted(
    query: Read,
    permit: Permit,
    state: &Frontend,
) -> Result<(ReadView, Permit), RequestError> {
    wait(state.gateway.read.send(query), query.timeout, permit, unanswered_read).await
}

/// Waits until this node has applied every write acknowledged before the call, on behalf of a client that is not
/// authenticated yet.
pub(crate) async fn catch_up(state: &Frontend) -> Result<(), Refusal> {
    let timeout = state.options.barrier_timeout;
    let query = Read { consistency: Consistency::Linearizable, timeout, forward: true };
    let permit = state.admission.queue_auth_read(Instant::now() + timeout).await?;
    // The users of an eventually consistent store alongside a cluster are those of the cluster.
    let gateway =
        state.cluster().filter(|cluster| (cluster.state)().has_leader).unwrap_or(&state.gateway);
    let view = wait(gateway.read.send(query), timeout, permit, unanswered_read).await;
    Ok(view.map(drop)?)
}

/// Starts a backup for streaming to the client.
pub(crate) async fn take_backup(
    read: Read,
    permit: Permit,
    state: &Frontend,
) -> Result<(Backup, Permit), RequestError> {
    let message = TakeBackup { of: read, trace: trace::id() };
    call(&state.gateway.backup, message, read.timeout, permit, unanswered_read).await
}

/// Starts a backup in etcd's snapshot format. The returned `EtcdFile` is a function that produces the file's length and
/// chunks.
pub(crate) async fn start_etcd_snapshot(
    read: Read,
    permit: Permit,
    state: &Frontend,
) -> Result<(EtcdFile, Permit), RequestError> {
    let message = TakeEtcdFile { of: read, trace: trace::id() };
    call(&state.gateway.etcd_file, message, read.timeout, permit, unanswered_read).await
}

pub(crate) async fn status(state: &Frontend) -> Result<Status, RequestError> {
    query_local(&state.gateway.status, GetStatus).await
}

/// Returns the health of the cluster, with the notices that only the front end knows.
pub(crate) async fn cluster_health(state: &Frontend) -> ClusterHealth {
    cluster_health_at(state, Depth::Current).await
}

pub(crate) async fn cluster_health_at(state: &Frontend, depth: Depth) -> ClusterHealth {
    let mut health = trace::time_node_call(state.gateway.health_at(depth)).await;
    let name = &state.options.node_name;
    let is_kvs_node = state.gateway.replica.is_some() && state.cluster().is_none();
    let mut add_notice = |code: HealthCode, detail, remedy| {
        let mut notice = HealthProblem::new(code.as_str(), Severity::Notice, detail, remedy);
        notice.member = Some(name.clone());
        health.problems.push(notice);
    };
    if state.options.has_open_port
        && access_control::is_auth_disabled(state)
        && state.gateway.has_access_rules()
    {
        let remedy = if is_kvs_node {
            "Set `users_file`, require client certificates, or listen on loopback."
        } else {
            "Add a user, remove `open`, or listen on loopback."
        };
        add_notice(
            HealthCode::OpenAccess,
            "Anyone on the network has full access".to_owned(),
            remedy,
        );
    }
    if state.options.is_read_only {
        add_notice(
            HealthCode::ReadOnly,
            format!("{name} is configured to refuse writes"),
            "Write to another member.",
        );
    }
    health
}

/// Returns this node's member list, which is empty while it does not participate in its cluster.
pub(crate) async fn members(state: &Frontend) -> Result<Members, RequestError> {
    query_local(&state.gateway.members, GetMembers).await
}

/// Starts a watch. There is no timeout, because the watch actor may be busy with a large write.
pub(crate) async fn watch(watch: Watch, state: &Frontend) -> Result<Watching, RequestError> {
    access_control::check_read(state, &watch.range)?;
    let watching = trace::time_node_call(state.gateway.watch.send(watch)).await;
    watching.map_err(|_| unanswered_read("the node is shutting down".to_owned()))?
}

/// Returns the current and previous origins of this node of an eventually consistent store, whose revisions are local
/// to the node. Returns `None` on a Raft node.
pub(crate) async fn origins(state: &Frontend) -> Result<Option<OriginHistory>, RequestError> {
    let Some(replicas) = &state.gateway.replica else { return Ok(None) };
    query_local(&replicas.lives, GetLives).await?.map(Some)
}

pub(super) async fn query_local<M>(
    recipient: &Recipient<M>,
    message: M,
) -> Result<M::Result, RequestError>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    match trace::time_node_call(tokio::time::timeout(LOCAL_QUERY_TIMEOUT, recipient.send(message)))
        .await
    {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(_)) => Err(unanswered_read("the node is shutting down".to_owned())),
        Err(_) => Err(unanswered_read("the node did not respond in time".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn call_that_outlives_its_runtime_releases_its_permit() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let (runtime, held) = (runtime.unwrap(), Arc::new(()));
        let mut pending = Box::pin(wait::<(), _>(
            pending(),
            RESPONSE_GRACE_PERIOD,
            held.clone(),
            unanswered_read,
        ));
        runtime.block_on(async { assert!(pending.as_mut().now_or_never().is_none()) });
        assert_eq!(Arc::strong_count(&held), 2);
        drop(pending);
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
