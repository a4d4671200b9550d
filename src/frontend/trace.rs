//! The per-request context: request id, caller and timing.
//!
//! The id is taken from `X-Request-Id` or generated here. It appears in the response headers, in problem documents and
//! in the request's log lines, and it accompanies a write to the leader, so that the logs of several nodes can be
//! correlated.
//!
//! The context is task-local, so handlers do not have to pass it around.

use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::access_control::{AuthenticatedCaller, ClientCertificate, Permissions, Principal};
use super::access_log::LogField;
use super::reads::Scan;
use super::request_key::RequestKey;
use super::write_summary::{WriteResult, WriteSummary};
use crate::metrics::RefusalReason;
use crate::types::{Outcome, Plan};
use conure_node::actors::messages::{ClientId, ConnectionId, WritePhases};

/// The maximum length of a client-supplied request id.
const MAX_ID_BYTES: usize = 128;

tokio::task_local! {
    static CURRENT: Arc<RequestContext>;
}

/// The generator of request ids. A counter makes them unique within the process, and a random prefix chosen at startup
/// makes them unique across processes.
pub(crate) struct RequestIds {
    /// The random prefix in hexadecimal.
    prefix: String,
    last: AtomicU64,
}

impl RequestIds {
    pub(crate) fn new(prefix: u64) -> RequestIds {
        RequestIds { prefix: format!("{prefix:016x}-"), last: AtomicU64::new(0) }
    }

    fn next(&self) -> Arc<str> {
        let nth = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let mut id = String::with_capacity(2 * self.prefix.len());
        id.push_str(&self.prefix);
        write!(id, "{nth:x}").expect("writing to a string cannot fail");
        id.into()
    }
}

/// The context of a request in progress.
pub(crate) struct RequestContext {
    pub id: Arc<str>,
    pub(super) client: Option<SocketAddr>,
    body: PhaseTime,
    node: PhaseTime,
    /// The time for which writes have waited for their turn at this node.
    admission: PhaseTime,
    sampling: PhaseTime,
    /// The size of the request and its response, as far as it is known.
    bytes: AtomicU64,
    requires_member: AtomicBool,
    requires_credentials: AtomicBool,
    caller: OnceLock<Permissions>,
    certificate: OnceLock<Arc<ClientCertificate>>,
    /// For the log: the member, user, role or lease that the request changes.
    pub subject: OnceLock<Box<str>>,
    /// For the log: the user name of a password login.
    pub login_user: OnceLock<Box<str>>,
    /// For the log and `top`: the key that the request names, or the lease in its path.
    pub key: OnceLock<RequestKey>,
    /// For the log and `top`: the first write of the request, or its read-only transaction.
    pub(super) write: OnceLock<WriteSummary>,
    /// For the log: what that write did, and where its time went.
    pub(super) write_result: OnceLock<WriteResult>,
    pub(super) write_phases: OnceLock<WritePhases>,
    /// For the metrics: the reason for a refusal, if its status does not tell.
    pub(super) refusal: OnceLock<RefusalReason>,
    scan: OnceLock<Arc<Scan>>,
}

/// The time that a request has spent in one phase, in nanoseconds.
#[derive(Default)]
struct PhaseTime(AtomicU64);

impl PhaseTime {
    fn add(&self, time: Duration) {
        self.0.fetch_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn total(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

impl RequestContext {
    /// Creates a context with the request id that the client sent, or with a generated one if that is missing or
    /// invalid.
    pub(crate) fn new(
        client: Option<SocketAddr>,
        client_request_id: Option<&str>,
        ids: &RequestIds,
    ) -> Arc<RequestContext> {
        let id =
            client_request_id.filter(|id| is_safe_id(id)).map_or_else(|| ids.next(), Arc::from);
        Arc::new(RequestContext {
            id,
            client,
            body: PhaseTime::default(),
            node: PhaseTime::default(),
            admission: PhaseTime::default(),
            sampling: PhaseTime::default(),
            bytes: AtomicU64::new(0),
            requires_member: AtomicBool::new(false),
            requires_credentials: AtomicBool::new(false),
            caller: OnceLock::new(),
            certificate: OnceLock::new(),
            subject: OnceLock::new(),
            login_user: OnceLock::new(),
            key: OnceLock::new(),
            write: OnceLock::new(),
            write_result: OnceLock::new(),
            write_phases: OnceLock::new(),
            refusal: OnceLock::new(),
            scan: OnceLock::new(),
        })
    }

    /// Returns the time spent receiving the body.
    pub(crate) fn body_time(&self) -> Duration {
        self.body.total()
    }

    /// Returns the time spent waiting for the node.
    pub(crate) fn node_time(&self) -> Duration {
        self.node.total() + self.admission.total()
    }

    pub(super) fn admission_time(&self) -> Duration {
        self.admission.total()
    }

    /// Returns the name of the caller, if it is authenticated.
    pub(super) fn user(&self) -> Option<&str> {
        let principal = &self.caller.get()?.caller().who;
        (*principal != Principal::Unauthenticated).then(|| principal.name())
    }

    /// Returns the time spent on a sample for `top`, which is no latency.
    pub(super) fn sampling_time(&self) -> Duration {
        self.sampling.total()
    }

    pub(crate) fn add_bytes(&self, len_bytes: usize) {
        self.bytes.fetch_add(len_bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the caller, which is unauthenticated until one has been recorded.
    pub(crate) fn caller(&self) -> Arc<AuthenticatedCaller> {
        self.caller.get().map(|permissions| permissions.caller().clone()).unwrap_or_default()
    }

    /// Runs `future` with this as the current request.
    pub(crate) fn scope<F: Future>(
        self: Arc<RequestContext>,
        future: F,
    ) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }
}

/// Returns whether an id is safe to put in logs and headers unescaped.
fn is_safe_id(id: &str) -> bool {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@~".contains(&byte);
    (1..=MAX_ID_BYTES).contains(&id.len()) && id.bytes().all(is_safe)
}

/// Returns the context of the current request.
///
/// # Panics
/// Outside of a request.
pub(crate) fn current() -> Arc<RequestContext> {
    CURRENT.with(Arc::clone)
}

/// Attaches the current request's context to `work`, so that it can run in another task.
pub(crate) fn with_current_context<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(current(), work)
}

/// Returns the id of the current request.
pub(crate) fn id() -> Option<Arc<str>> {
    CURRENT.try_with(|context| context.id.clone()).ok()
}

/// Returns the connection of the current request.
pub(super) fn connection() -> ConnectionId {
    let client = CURRENT.try_with(|context| context.client).ok().flatten();
    client.map(ConnectionId::from).unwrap_or_default()
}

/// Returns the holder of the share to which the current request counts.
pub(super) fn client() -> ClientId {
    let caller = caller();
    let user = (caller.who != Principal::Unauthenticated).then(|| caller.who.name());
    ClientId::new(user, connection())
}

/// Returns the progress of the current request's scans, which `new` creates for the first of them.
pub(super) fn scan_or_insert(new: impl Fn() -> Arc<Scan>) -> Arc<Scan> {
    CURRENT.try_with(|context| context.scan.get_or_init(&new).clone()).unwrap_or_else(|_| new())
}

/// Records that the client has other servers, and wants a response only from a member of the store.
pub(crate) fn require_member() {
    let _ = CURRENT.try_with(|context| context.requires_member.store(true, Ordering::Relaxed));
}

pub(crate) fn requires_member() -> bool {
    CURRENT.try_with(|context| context.requires_member.load(Ordering::Relaxed)) == Ok(true)
}

/// Records that the request has only the permissions of its credentials, even while authentication is off.
pub(super) fn require_credentials() {
    let _ = CURRENT.try_with(|context| context.requires_credentials.store(true, Ordering::Relaxed));
}

pub(super) fn requires_credentials() -> bool {
    CURRENT.try_with(|context| context.requires_credentials.load(Ordering::Relaxed)) == Ok(true)
}

/// Records the caller, which is authenticated once per request.
pub(crate) fn record_caller(permissions: Permissions) {
    let _ = CURRENT.try_with(|context| context.caller.set(permissions));
}

/// Records the client certificate of the request's connection.
pub(crate) fn record_certificate(certificate: Arc<ClientCertificate>) {
    let _ = CURRENT.try_with(|context| context.certificate.set(certificate));
}

/// Applies `read` to the client certificate of the request's connection, if there is one.
pub(crate) fn with_certificate<T>(read: impl FnOnce(&Arc<ClientCertificate>) -> T) -> Option<T> {
    CURRENT.try_with(|context| context.certificate.get().map(read)).ok().flatten()
}

/// Records which member, user, role or lease the request changes.
pub(crate) fn record_subject(subject: &str) {
    let _ = CURRENT.try_with(|context| context.subject.set(LogField::sanitize(subject)));
}

/// Records the action and the keys of a write, which may yet be refused.
pub(crate) fn record_write(action: &'static str, plan: Option<&Plan<'_>>) {
    let _ = CURRENT.try_with(|context| context.write.set(WriteSummary::new(action, plan)).is_ok());
}

/// Records what a write did.
pub(crate) fn record_outcome(outcome: &Outcome) {
    let _ = CURRENT.try_with(|context| context.write_result.set(WriteResult::of(outcome)));
    if let Outcome::QuotaExceeded(_) = outcome {
        record_refusal(RefusalReason::Quota);
    }
}

pub(super) fn record_write_phases(phases: WritePhases) {
    let _ = CURRENT.try_with(|context| context.write_phases.set(phases));
}

pub(super) fn record_refusal(reason: RefusalReason) {
    let _ = CURRENT.try_with(|context| context.refusal.set(reason));
}

/// Records the key of the request, or the start of its range.
pub(crate) fn record_key(key: &Bytes) {
    let _ = CURRENT.try_with(|context| context.key.set(RequestKey::Raw(key.clone())).is_ok());
}

/// Adds to the size of the current request and its response.
pub(crate) fn record_bytes(len_bytes: usize) {
    let _ = CURRENT.try_with(|context| context.add_bytes(len_bytes));
}

/// Records the user name of a password login, which may yet fail.
pub(crate) fn record_login_user(name: &str) {
    let _ = CURRENT.try_with(|context| context.login_user.set(LogField::sanitize(name)));
}

/// Returns the caller's permissions as of the start of the request.
pub(crate) fn permissions() -> Option<Permissions> {
    CURRENT.try_with(|context| context.caller.get().cloned()).ok().flatten()
}

/// Returns the caller, which is unauthenticated until one has been recorded.
pub(crate) fn caller() -> Arc<AuthenticatedCaller> {
    CURRENT.try_with(|context| context.caller()).unwrap_or_default()
}

/// Awaits a call to the node, and adds the wait to the request's node time.
pub(crate) async fn time_node_call<F: Future>(call: F) -> F::Output {
    timed(call, |context| &context.node).await
}

/// Awaits the turn of a write, and adds the wait to the request's admission time.
pub(super) async fn time_admission<F: Future>(turn: F) -> F::Output {
    timed(turn, |context| &context.admission).await
}

/// Awaits the request's body, and adds the wait to its body time.
pub(crate) async fn time_body_read<F: Future>(body: F) -> F::Output {
    timed(body, |context| &context.body).await
}

/// Awaits a sample for `top`, and adds the wait to the request's sampling time.
pub(super) async fn time_sampling<F: Future>(sample: F) -> F::Output {
    timed(sample, |context| &context.sampling).await
}

async fn timed<F: Future>(wait: F, phase: fn(&RequestContext) -> &PhaseTime) -> F::Output {
    let started = Instant::now();
    let output = wait.await;
    // Unit tests call this outside of any request.
    let _ = CURRENT.try_with(|context| phase(context).add(started.elapsed()));
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_id_is_kept_and_invalid_id_is_replaced() {
        let ids = RequestIds::new(0xabc);
        let id = |client_id: &str| RequestContext::new(None, Some(client_id), &ids).id.to_string();
        let longest = "x".repeat(MAX_ID_BYTES);
        for client_id in ["7f3a", "req-1.2:3/4", &longest] {
            assert_eq!(id(client_id), client_id);
        }
        let generated = ["", "two words", "a\"b", "a\\b", "ä", &format!("{longest}x")].map(id);
        for (nth, generated) in generated.iter().enumerate() {
            assert_eq!(*generated, format!("0000000000000abc-{:x}", nth + 1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_time_is_attributed_to_the_current_request() {
        let context = RequestContext::new(None, None, &RequestIds::new(1));
        let second = Duration::from_secs(1);
        context
            .clone()
            .scope(async {
                time_body_read(tokio::time::sleep(second)).await;
                time_node_call(tokio::time::sleep(2 * second)).await;
                time_node_call(tokio::time::sleep(second)).await;
                assert_eq!(id(), Some("0000000000000001-1".into()));
            })
            .await;
        let second = second.as_secs();
        let times = [context.body_time(), context.node_time()].map(|time| time.as_secs());
        assert_eq!((times, id()), ([second, 3 * second], None));
    }
}
