//! The client side of the peer protocol: one persistent connection that multiplexes many requests.
//!
//! A [`Link`] connects on first use and reconnects on demand. Its task owns the connection. Callers queue requests (up
//! to `QUEUE_REQUESTS`) and wait for the response with the same request number. The error shows whether the peer may
//! have received a request: after [`LinkError::Unreachable`] it was never sent, after [`LinkError::Lost`] it may have
//! been. A caller that can try another peer may withdraw a request that has found no connection in time
//! ([`LinkError::TakenBack`]).
//!
//! With a hung peer or a network that drops packets, TCP can keep retransmitting for minutes. The connection is
//! therefore dropped if a request times out and nothing has moved for `STALL_TIMEOUT`. A large request on a slow link keeps
//! moving: the buffer takes more of it, and the peer sends receipts while it arrives.
//!
//! After a certificate renewal, the next request uses a new connection. The old one stays open for its outstanding
//! responses.

mod requests;

use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::BufReader;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::requests::{Call, PendingRequests, Reply};
use super::dial::Dialer;
use super::frame::{self, Frame, FrameError, Kind, Outgoing};
use super::handshake::Purpose;
use super::net::{Stream, renewed};
use super::tracked::TrackedStream;
use crate::metrics::{InFlight, Metrics, PeerTraffic};
use crate::progress::Progress;
use crate::types::Level;

/// The maximum number of requests waiting for a connection or for the writer.
pub(crate) const QUEUE_REQUESTS: usize = 1024;

/// The time without progress after which a request timeout marks the connection as dead.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of pending requests at which abandoned ones are first purged.
const MIN_PURGE_THRESHOLD: usize = 64;

/// The idle timeout of a connection. It is much shorter than the listener's, so an idle connection is closed by the
/// calling side, where closing cannot race with a request.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// The time allowed for outstanding responses on a connection that was replaced after a certificate renewal. The
/// listener closes that connection shortly afterwards.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(50);

/// The interval at which a request that waits for a busy connection checks that it is still open.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time after which an unreachable peer is worth a warning. A peer that restarts is back sooner.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// The error of a request that got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The request was never sent.
    #[error("cannot reach {address}: {reason}")]
    Unreachable { address: String, reason: String },
    /// The request was withdrawn before it was sent, because its caller stopped waiting for the connection.
    #[error("not connected to {address} yet")]
    TakenBack { address: String },
    /// The request may have been sent, but no response arrived.
    #[error("no response from {address}: {reason}")]
    Lost { address: String, reason: String },
}

#[derive(Default)]
pub struct ConnectionState {
    /// The protocol version of the connection; 0 while disconnected.
    version: AtomicU16,
    /// Whether an attempt has reached another incarnation or cluster. The reader resets it.
    pub was_misdirected: AtomicBool,
    /// Any bytes that move.
    progress: Progress,
    /// Only the receipts for a large request.
    pub receipts: Progress,
    /// The size of the requests that wait for a response without a deadline.
    pub pending_bytes: AtomicU64,
}

/// A persistent connection to one peer. Cheap to clone.
#[derive(Clone)]
pub struct Link {
    address: Arc<str>,
    calls: mpsc::Sender<Call>,
    stalled: Arc<Notify>,
    pub state: Arc<ConnectionState>,
    metrics: Arc<Metrics>,
    pub traffic: Arc<PeerTraffic>,
}

impl Link {
    /// Creates a link that connects on first use. Its task exits when the last clone is dropped.
    pub fn open(dialer: Dialer, address: &str, purpose: Purpose) -> Link {
        let (calls, queue) = mpsc::channel(QUEUE_REQUESTS);
        let stalled = Arc::new(Notify::new());
        let address: Arc<str> = address.into();
        let (state, metrics) = (Arc::<ConnectionState>::default(), dialer.metrics.clone());
        let traffic = match purpose {
            Purpose::Member { expect } => metrics.traffic.with_peer(expect),
            Purpose::Introduction => Arc::default(),
        };
        let task = LinkTask {
            dialer: dialer.clone(),
            address: address.clone(),
            purpose,
            queue,
            stalled: stalled.clone(),
            state: state.clone(),
            outage: None,
            traffic: traffic.clone(),
        };
        dialer.spawner.spawn(task.run());
        Link { address, calls, stalled, state, metrics, traffic }
    }

    /// Sends `payload` and waits for the response until `deadline`.
    pub async fn call(&self, payload: Bytes, deadline: Instant) -> Result<Bytes, LinkError> {
        self.call_soon(payload, None, deadline).await
    }

    /// Like `call`, but withdraws an unsent request if there is no connection at `send_by` or later. The link keeps connecting
    /// for later requests. On a connection that is only busy, the request waits until `deadline`.
    pub async fn call_soon(
        &self,
        payload: Bytes,
        send_by: Option<Instant>,
        deadline: Instant,
    ) -> Result<Bytes, LinkError> {
        let address = self.address.to_string();
        let (sender, mut response) = oneshot::channel();
        let claimed = send_by.map(|_| Arc::<AtomicBool>::default());
        let in_flight = InFlight::new(&self.metrics.peer_requests);
        let reply = Reply { sender, claimed: claimed.clone(), _in_flight: in_flight };
        let queue_deadline = send_by.unwrap_or(deadline).min(deadline);
        let queued = self.calls.send(Call { payload, reply });
        match self.while_connected(queue_deadline, deadline, queued).await {
            Some(Ok(())) => {}
            Some(Err(_)) => {
                return Err(LinkError::Unreachable {
                    address,
                    reason: "the connection is closing".into(),
                });
            }
            None => {
                return Err(LinkError::Unreachable {
                    address,
                    reason: "the request queue is full".into(),
                });
            }
        }
        let closing =
            |address| LinkError::Lost { address, reason: "the connection is closing".into() };
        if let Some(claimed) = claimed {
            match self.while_connected(queue_deadline, deadline, &mut response).await {
                Some(result) => return result.unwrap_or_else(|_| Err(closing(address))),
                None if !claimed.swap(true, Ordering::AcqRel) => {
                    return Err(LinkError::TakenBack { address });
                }
                None => {}
            }
        }
        match timeout_at(deadline, response).await {
            Ok(result) => result.unwrap_or_else(|_| Err(closing(address))),
            Err(_) => {
                self.stalled.notify_one();
                Err(LinkError::Lost { address, reason: "timed out".into() })
            }
        }
    }

    /// Sends `payload`, and waits for the response until nothing has moved on the connection for `limit`.
    pub(crate) async fn call_unless_stalled(
        &self,
        payload: Bytes,
        limit: Duration,
    ) -> Result<Bytes, LinkError> {
        let (sender, response) = oneshot::channel();
        let (pending_bytes, len_bytes) = (&self.state.pending_bytes, payload.len() as u64);
        pending_bytes.fetch_add(len_bytes, Ordering::Relaxed);
        let _pending = DropGuard::new((), |()| {
            pending_bytes.fetch_sub(len_bytes, Ordering::Relaxed);
        });
        let _in_flight = InFlight::new(&self.metrics.peer_requests);
        let call = Call { payload, reply: Reply { sender, claimed: None, _in_flight } };
        let exchange = async {
            self.calls.send(call).await.ok()?;
            response.await.ok()
        };
        let reason = match self.state.progress.unless_stalled(limit, exchange).await {
            Ok(Some(result)) => return result,
            Ok(None) => "the connection is closing".to_owned(),
            Err(_) => {
                self.stalled.notify_one();
                format!("nothing has moved for {limit:?}")
            }
        };
        Err(LinkError::Lost { address: self.address.to_string(), reason })
    }

    /// Waits for `work` until `at_least`, and then for as long as there is a connection, up to `at_most`.
    async fn while_connected<F: Future>(
        &self,
        at_least: Instant,
        at_most: Instant,
        work: F,
    ) -> Option<F::Output> {
        let (mut work, mut until) = (pin!(work), at_least);
        loop {
            match timeout_at(until, &mut work).await {
                Ok(output) => return Some(output),
                Err(_) if until >= at_most || self.version().is_none() => return None,
                Err(_) => until = at_most.min(Instant::now() + RECHECK_INTERVAL),
            }
        }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the negotiated protocol version, or `None` while disconnected.
    pub fn version(&self) -> Option<Level> {
        Some(self.state.version.load(Ordering::Relaxed)).filter(|version| *version != 0)
    }
}

struct LinkTask {
    dialer: Dialer,
    address: Arc<str>,
    purpose: Purpose,
    queue: mpsc::Receiver<Call>,
    stalled: Arc<Notify>,
    state: Arc<ConnectionState>,
    /// Set while connection attempts fail, so that only changes are logged.
    outage: Option<Outage>,
    traffic: Arc<PeerTraffic>,
}

struct Outage {
    since: Instant,
    has_warned: bool,
}

impl LinkTask {
    async fn run(mut self) {
        while let Some(first) = self.queue.recv().await {
            if first.reply.is_closed() {
                continue;
            }
            let renewals = self.dialer.network.renewals();
            match self.dialer.dial(&self.address, self.purpose).await {
                Ok(dialed) => {
                    self.log_connect_result(None);
                    let _connection = InFlight::new(&self.dialer.metrics.peer_connections);
                    self.dialer.versions.note(&self.address, dialed.version);
                    self.state.version.store(dialed.version, Ordering::Relaxed);
                    self.run_connection(dialed.stream, first, renewals).await;
                    self.state.version.store(0, Ordering::Relaxed);
                }
                Err(error) => {
                    self.state.was_misdirected.fetch_or(error.is_misdirected(), Ordering::Relaxed);
                    self.fail_queued(first, error.to_string());
                }
            }
            self.dialer.versions.forget(&self.address);
        }
    }

    /// Fails the request that triggered the connection attempt and all that were queued during it.
    fn fail_queued(&mut self, first: Call, reason: String) {
        let error =
            LinkError::Unreachable { address: self.address.to_string(), reason: reason.clone() };
        first.reply.send(Err(error.clone()));
        while let Ok(call) = self.queue.try_recv() {
            call.reply.send(Err(error.clone()));
        }
        self.log_connect_result(Some(reason));
    }

    fn log_connect_result(&mut self, failure: Option<String>) {
        let address = &self.address;
        let Some(reason) = failure else {
            if self.outage.take().is_some() {
                log::info!("reconnected to peer {address}");
            }
            return;
        };
        match &mut self.outage {
            None => {
                log::info!("failed to connect to peer {address}: {reason}");
                self.outage = Some(Outage { since: Instant::now(), has_warned: false });
            }
            Some(outage) if !outage.has_warned && outage.since.elapsed() >= WARN_AFTER => {
                log::warn!("failed to connect to peer {address} for {WARN_AFTER:?}: {reason}");
                outage.has_warned = true;
            }
            Some(_) => {}
        }
    }

    /// Runs one connection until it breaks, stalls or is no longer wanted.
    async fn run_connection(
        &mut self,
        stream: Box<dyn Stream>,
        first: Call,
        mut renewals: watch::Receiver<u64>,
    ) {
        let requests = Arc::new(PendingRequests::new(self.traffic.clone(), self.state.clone()));
        let progress = &self.state.progress;
        progress.note();
        let (reader, mut writer) = tokio::io::split(TrackedStream::new(stream, progress.clone()));
        let reader = BufReader::with_capacity(frame::READ_BUFFER_BYTES, reader);
        let mut reading = Box::pin(read_responses(reader, requests.clone()));
        let result: Result<CloseReason, FrameError> = tokio::select! {
            biased;
            result = &mut reading => result.map(|()| CloseReason::Unused),
            result = write_requests(&mut writer, &mut self.queue, &requests, first, &mut renewals) => result,
            () = wait_for_stall(&self.stalled, progress) => {
                Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "the peer stopped responding").into())
            }
        };
        let reason = match result {
            Ok(CloseReason::Unused) => "the connection is closing".to_owned(),
            Ok(CloseReason::Renewed) => {
                log::debug!("reconnecting to peer {} after a certificate renewal", self.address);
                let address = self.address.clone();
                self.dialer.spawner.spawn(async move {
                    let _open_writer = writer;
                    tokio::select! {
                        _ = reading => {}
                        () = requests.wait_until_drained() => {}
                        () = sleep(DRAIN_TIMEOUT) => {}
                    }
                    requests.fail_all(&address, "the connection was replaced");
                });
                return;
            }
            Err(error) => error.to_string(),
        };
        log::debug!("connection to peer {} closed: {reason}", self.address);
        requests.fail_all(&self.address, &reason);
    }
}

/// The reason for retiring a healthy connection.
enum CloseReason {
    /// The connection is idle, or the link has been dropped.
    Unused,
    /// The TLS certificates were renewed.
    Renewed,
}

/// Reads responses and delivers them to their callers.
async fn read_responses(
    mut reader: impl tokio::io::AsyncRead + Unpin,
    requests: Arc<PendingRequests>,
) -> Result<(), FrameError> {
    loop {
        let frame = frame::read(&mut reader, frame::MAX_PAYLOAD_BYTES).await?;
        if frame.number == frame::RECEIPT_NUMBER {
            requests.state.receipts.note();
        }
        requests.traffic.received_bytes.inc_by(frame.payload.len() as u64);
        let waiter = requests.pending().remove(&frame.number);
        if let Some(reply) = waiter {
            reply.send(Ok(frame.payload));
        }
    }
}

/// Writes queued requests in batches.
async fn write_requests(
    writer: &mut (impl tokio::io::AsyncWrite + Unpin),
    queue: &mut mpsc::Receiver<Call>,
    requests: &PendingRequests,
    first: Call,
    renewals: &mut watch::Receiver<u64>,
) -> Result<CloseReason, FrameError> {
    let mut number = 0;
    let mut next = Some(first);
    let mut outgoing = Outgoing::default();
    let mut purge_threshold = MIN_PURGE_THRESHOLD;
    loop {
        let call = match next.take() {
            Some(call) => Ok(Some(call)),
            None => tokio::select! {
                biased;
                () = renewed(renewals) => return Ok(CloseReason::Renewed),
                call = timeout(IDLE_TIMEOUT, queue.recv()) => call,
            },
        };
        let call = match call {
            Ok(Some(call)) if call.reply.is_closed() => continue,
            Ok(Some(call)) => call,
            Ok(None) => return Ok(CloseReason::Unused),
            Err(_) if requests.pending().is_empty() => return Ok(CloseReason::Unused),
            Err(_) => continue,
        };
        let mut queued = Some(call);
        while let Some(call) = queued {
            if call.reply.claim() {
                number = frame::next_number(number);
                let mut pending = requests.pending();
                // A client's write may have a very short timeout, which must not make an idle connection look dead.
                if pending.is_empty() && call.reply.claimed.is_some() {
                    requests.state.progress.note();
                }
                // Abandoned requests stay in the table. Purge them whenever it has doubled, so that it holds at most
                // about twice the number of live requests.
                if pending.len() >= purge_threshold {
                    pending.retain(|_, reply| !reply.is_closed());
                    purge_threshold = MIN_PURGE_THRESHOLD.max(2 * pending.len());
                }
                pending.insert(number, call.reply);
                requests.traffic.sent_bytes.inc_by(call.payload.len() as u64);
                outgoing.add(Frame { kind: Kind::Request, number, payload: call.payload })?;
            }
            queued = outgoing.has_room().then(|| queue.try_recv().ok()).flatten();
        }
        outgoing.write(writer).await?;
    }
}

/// Returns when a request times out on a connection where nothing has moved for `STALL_TIMEOUT`.
async fn wait_for_stall(stalled: &Notify, progress: &Progress) {
    loop {
        stalled.notified().await;
        if !progress.has_moved_within(STALL_TIMEOUT) {
            return;
        }
    }
}
