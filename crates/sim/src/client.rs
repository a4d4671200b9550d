//! Requests to nodes that may die before responding, and helpers that wait for a cluster state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::environment::raft_addr;
use super::grpc;
use super::world::World;
use conure_node::actors::messages::{
    Consistency, GetMembers, GetStatus, Join, Member, Read, ReadView, Remove, RequestError,
    Service, Status, Transfer, Watch, Watching, Write,
};
use conuredb::types::{
    AccessChange, AskedBy, AuthorizedOperation, Caller, Condition, Key, Lifetime, Operation,
    Outcome, Record, RequestId, hash_of,
};

/// The timeout of a data request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout of a membership change.
pub(crate) const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of [`wait_for`].
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The user with all permissions, once users exist.
pub const ADMIN_USER: &str = "ada";

const ADMIN_TOKEN: &str = "admin-token";

/// Returns the caller with all permissions. Nodes ignore its token until there are users.
pub(crate) fn admin() -> grpc::Caller {
    grpc::Caller { authorization: format!("Bearer {ADMIN_TOKEN}"), host: 0 }
}

/// Makes the token of [`admin`] valid, which is necessary once there are users.
pub(crate) async fn issue_admin_token(world: &World, node: &str) {
    let change = AccessChange::AddToken {
        hash: hash_of(ADMIN_TOKEN),
        user: ADMIN_USER.to_owned(),
        ttl_ms: 0,
    };
    let _ = write(world, node, Operation::Access(Box::new(change)), None).await;
}

fn not_running() -> RequestError {
    RequestError::NotReady { reason: "the node is not running".into() }
}

fn outcome_unknown() -> RequestError {
    RequestError::OutcomeUnknown { reason: "the node died or did not respond".into() }
}

/// Sends a message to a node that may die or hang before responding. Waits for twice `node_timeout`, which is the
/// node's own timeout.
async fn request<M>(
    recipient: Option<impl Into<Service<M>>>,
    message: M,
    node_timeout: Duration,
) -> Option<M::Result>
where
    M: actix::Message + Send + 'static,
    M::Result: Send,
{
    timeout(node_timeout * 2, recipient?.into().send(message)).await.ok()?.ok()
}

pub fn key_of(key: &str) -> Key {
    Key::new(Bytes::copy_from_slice(key.as_bytes()))
        .expect("simulated clients use only short, non-empty keys")
}

pub async fn put(
    world: &World,
    node: &str,
    key: &str,
    value: &[u8],
    request_id: Option<RequestId>,
) -> Result<Outcome, RequestError> {
    let value = Bytes::copy_from_slice(value);
    let operation = Operation::Put {
        key: key_of(key),
        value,
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    };
    write(world, node, operation, request_id).await
}

pub async fn delete(world: &World, node: &str, key: &str) -> Result<Outcome, RequestError> {
    let operation = Operation::Delete { key: key_of(key), condition: Condition::None };
    write(world, node, operation, None).await
}

/// Writes as the administrator if users exist. Retries if the auth epoch changed between authorizing and applying the
/// write.
pub async fn write(
    world: &World,
    node: &str,
    operation: Operation,
    request_id: Option<RequestId>,
) -> Result<Outcome, RequestError> {
    loop {
        let Some(gateway) = world.gateway(node) else { return Err(not_running()) };
        let mut access = gateway.security.access;
        let (epoch, has_users) = (access.borrow().epoch, !access.borrow().users.is_empty());
        let caller = Caller { user: ADMIN_USER.into(), is_admin: true };
        let operation = operation.clone();
        let authorized = match has_users {
            true => Operation::Judged(Arc::new(AuthorizedOperation { epoch, caller, operation })),
            false => operation,
        };
        let outcome = send(world, node, authorized, request_id.clone()).await?;
        // `Outdated` means that the auth epoch has changed.
        if outcome != Outcome::Outdated {
            return Ok(outcome);
        }
        let changed = access.wait_for(|access| access.epoch != epoch);
        if !timeout(REQUEST_TIMEOUT, changed).await.is_ok_and(|it| it.is_ok()) {
            return Err(RequestError::NotReady { reason: "the auth epoch changed".into() });
        }
    }
}

/// Submits an operation to a node unchanged, without adding authorization.
pub async fn send(
    world: &World,
    node: &str,
    operation: Operation,
    request_id: Option<RequestId>,
) -> Result<Outcome, RequestError> {
    let timeout = REQUEST_TIMEOUT;
    let write = Write { operation, request_id, timeout, forward: true, trace: None };
    let Some(gateway) = world.gateway(node) else { return Err(not_running()) };
    let outcome = request(Some(gateway.write), write, REQUEST_TIMEOUT);
    world.while_running(node, outcome).await.unwrap_or(Err(outcome_unknown()))
}

/// Returns a read view with the given consistency.
pub async fn view(
    world: &World,
    node: &str,
    consistency: Consistency,
) -> Result<ReadView, RequestError> {
    let read = Read { consistency, timeout: REQUEST_TIMEOUT, forward: true };
    let recipient = world.gateway(node).map(|gateway| gateway.read);
    let view = request(recipient, read, REQUEST_TIMEOUT);
    let view = world.while_running(node, view).await.unwrap_or(Err(not_running()))?;
    world.wait_for_read(node).await.then_some(view).ok_or_else(not_running)
}

/// Starts a watch on a node.
pub async fn watch(world: &World, node: &str, watch: Watch) -> Result<Watching, RequestError> {
    let recipient = world.gateway(node).map(|gateway| gateway.watch);
    request(recipient, watch, REQUEST_TIMEOUT).await.unwrap_or(Err(not_running()))
}

pub async fn get_record(
    world: &World,
    node: &str,
    key: &str,
) -> Result<Option<Record>, RequestError> {
    view(world, node, Consistency::Linearizable).await?.view.get(&key_of(key))
}

pub async fn get(world: &World, node: &str, key: &str) -> Result<Option<Bytes>, RequestError> {
    Ok(get_record(world, node, key).await?.map(|record| record.value))
}

pub async fn status(world: &World, node: &str) -> Option<Status> {
    let recipient = world.gateway(node).map(|gateway| gateway.status);
    request(recipient, GetStatus, REQUEST_TIMEOUT).await
}

pub async fn members(world: &World, node: &str) -> Option<Vec<Member>> {
    let recipient = world.gateway(node).map(|gateway| gateway.members);
    Some(request(recipient, GetMembers, REQUEST_TIMEOUT).await?.members)
}

pub async fn transfer(world: &World, node: &str, to: &str) -> Result<(), RequestError> {
    let recipient = world.gateway(node).map(|gateway| gateway.transfer);
    let transfer = Transfer { name: to.into(), timeout: REQUEST_TIMEOUT, trace: None };
    request(recipient, transfer, REQUEST_TIMEOUT).await.unwrap_or(Err(not_running()))
}

pub async fn join(world: &World, via: &str, name: &str) -> Result<(), RequestError> {
    send_join(world, via, join_request(name, AskedBy::Operator)).await
}

/// Builds a join request for the node on `machine`, named after the machine.
pub fn join_request(machine: &str, requester: AskedBy) -> Join {
    Join {
        name: machine.into(),
        raft_addr: raft_addr(machine),
        http_addr: String::new(),
        voter: true,
        asked_by: requester,
        timeout: MEMBERSHIP_TIMEOUT,
        trace: None,
    }
}

pub async fn send_join(world: &World, via: &str, join: Join) -> Result<(), RequestError> {
    let recipient = world.gateway(via).map(|gateway| gateway.join);
    request(recipient, join, MEMBERSHIP_TIMEOUT).await.unwrap_or(Err(not_running()))
}

pub async fn remove(world: &World, via: &str, name: &str) -> Result<(), RequestError> {
    let remove = Remove { name: name.into(), timeout: MEMBERSHIP_TIMEOUT, trace: None };
    let recipient = world.gateway(via).map(|gateway| gateway.remove);
    request(recipient, remove, MEMBERSHIP_TIMEOUT).await.unwrap_or(Err(not_running()))
}

/// Waits until all nodes agree on a leader, and returns its name.
pub async fn leader(world: &World, names: &[&str]) -> String {
    wait_for(world, "all nodes to agree on a leader", async |world| {
        let mut leaders = Vec::new();
        for name in names {
            leaders.push(status(world, name).await?.leader?.name);
        }
        leaders.dedup();
        match leaders.len() {
            1 => leaders.pop(),
            _ => None,
        }
    })
    .await
}

pub async fn wait_for_voters(world: &World, names: &[&str], voters: usize) {
    wait_for(world, "all nodes to see all voters and be ready", async |world| {
        are_healthy(world, names, voters).await.then_some(())
    })
    .await
}

/// Returns whether all nodes are ready and see exactly `voters` members, all of them voters.
pub async fn are_healthy(world: &World, names: &[&str], voters: usize) -> bool {
    for name in names {
        let ready = status(world, name).await.is_some_and(|status| status.not_ready.is_empty());
        let Some(members) = members(world, name).await else { return false };
        if !ready || members.len() != voters || !members.iter().all(|member| member.voter) {
            return false;
        }
    }
    true
}

/// Polls `probe` until it returns a value. Panics after 30 seconds of simulated time.
pub async fn wait_for<T>(
    world: &World,
    condition: &str,
    probe: impl AsyncFn(&World) -> Option<T>,
) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(value) = probe(world).await {
            return value;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {WAIT_TIMEOUT:?} of simulated time waiting for {condition}"
        );
        sleep(Duration::from_millis(50)).await;
    }
}
