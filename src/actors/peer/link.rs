//! The calling side: one kept connection to a peer with many requests in flight.
//!
//! A [`Link`] connects when it is first used and again whenever the connection is gone. Its task owns
//! the connection; callers queue requests (bounded by [`QUEUE_REQUESTS`]) and wait for the answer with
//! the same number. How a call failed tells whether the peer may have seen it:
//! [`LinkError::Unreachable`] was never sent, [`LinkError::Lost`] may have been. A caller that may ask another peer
//! instead takes back what was not sent in time ([`LinkError::TakenBack`]).
//!
//! A peer that hangs, or a network that swallows packets, would keep a TCP connection busy with
//! retransmissions for minutes. So a connection on which nothing was heard for `STALL_LIMIT` while a
//! caller ran out of time is dropped and made anew.
//!
//! When certificates were renewed the next request goes over a new connection. The old one stays until it has brought the
//! answers that are still to come.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::BufReader;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::dial::Dialer;
use super::frame::{self, Frame, FrameError, Kind, Outgoing};
use super::handshake::Purpose;
use super::net::{Stream, renewed};
use crate::metrics::{InFlight, Metrics};
use crate::types::Level;

/// Requests that may wait for a connection or for the writer.
pub const QUEUE_REQUESTS: usize = 1024;

/// Silence after which a connection that made a caller wait in vain is taken for dead.
const STALL_LIMIT: Duration = Duration::from_secs(1);

/// Waiting callers from which on those that gave up are looked for.
const CLEAN_FROM: usize = 64;

/// A connection on which nobody asked anything for so long is closed, by the calling side alone, so that it never
/// happens under a request.
const IDLE_LIMIT: Duration = Duration::from_secs(60);

/// Time for the answers on a connection that was replaced. The other end closes it a little later.
const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(50);

/// How often is looked whether they are there.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The request was never sent.
    #[error("cannot reach {address}: {reason}")]
    Unreachable { address: String, reason: String },
    /// The request was never sent, as its caller did not wait for the connection.
    #[error("no connection to {address} yet")]
    TakenBack { address: String },
    /// The request was sent, or may have been, and no answer came.
    #[error("no answer from {address}: {reason}")]
    Lost { address: String, reason: String },
}

struct Call {
    payload: Bytes,
    reply: Reply,
}

/// Who waits for an answer.
struct Reply {
    to: oneshot::Sender<Result<Bytes, LinkError>>,
    /// Set by the one that comes first: the link that sends the request, or the caller that takes it back.
    decided: Option<Arc<AtomicBool>>,
    /// Counts it for as long as it has a place, in the queue or among those that were sent.
    _held: InFlight,
}

impl Reply {
    fn send(self, answer: Result<Bytes, LinkError>) {
        let _ = self.to.send(answer); // nobody may wait any more
    }

    fn is_closed(&self) -> bool {
        self.to.is_closed()
    }

    /// Whether the request is to be sent, which from now on nobody can take back.
    fn begin(&self) -> bool {
        !self.is_closed()
            && self.decided.as_ref().is_none_or(|decided| !decided.swap(true, Ordering::AcqRel))
    }
}

/// What was sent on a connection and has no answer yet.
struct Sent {
    /// By request number. A `BTreeMap`, so that a simulation wakes the waiters in a fixed order.
    pending: Mutex<BTreeMap<u64, Reply>>,
    last_heard: Mutex<Instant>,
}

impl Sent {
    fn new() -> Sent {
        Sent { pending: Mutex::default(), last_heard: Mutex::new(Instant::now()) }
    }

    fn pending(&self) -> MutexGuard<'_, BTreeMap<u64, Reply>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last_heard(&self) -> MutexGuard<'_, Instant> {
        self.last_heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells all that still wait that nothing comes any more.
    fn lose(&self, address: &str, reason: &str) {
        for reply in std::mem::take(&mut *self.pending()).into_values() {
            let (address, reason) = (address.to_owned(), reason.to_owned());
            reply.send(Err(LinkError::Lost { address, reason }));
        }
    }

    /// Returns when nobody waits any more.
    async fn answered(&self) {
        while self.pending().values().any(|reply| !reply.is_closed()) {
            sleep(LOOK_EVERY).await;
        }
    }
}

/// A kept connection to one peer. Cheap to clone.
#[derive(Clone)]
pub struct Link {
    address: Arc<str>,
    calls: mpsc::Sender<Call>,
    stalled: Arc<Notify>,
    /// The version that is spoken on the connection; 0 while there is none.
    version: Arc<AtomicU16>,
    metrics: Arc<Metrics>,
}

impl Link {
    /// Makes a link; connects when first called. Its task ends with the last clone.
    pub fn open(dialer: Dialer, address: &str, purpose: Purpose) -> Link {
        let (calls, queue) = mpsc::channel(QUEUE_REQUESTS);
        let stalled = Arc::new(Notify::new());
        let address: Arc<str> = address.into();
        let (version, metrics) = (Arc::<AtomicU16>::default(), dialer.metrics.clone());
        let task = LinkTask {
            dialer: dialer.clone(),
            address: address.clone(),
            purpose,
            queue,
            stalled: stalled.clone(),
            version: version.clone(),
            reachable: true,
        };
        dialer.spawner.spawn(task.run());
        Link { address, calls, stalled, version, metrics }
    }

    /// Sends `payload` and waits for the answer until `deadline`.
    pub async fn call(&self, payload: Bytes, deadline: Instant) -> Result<Bytes, LinkError> {
        self.call_soon(payload, None, deadline).await
    }

    /// The same, but the request is taken back if it is not sent by `send_by`. The link goes on connecting for the next one.
    pub async fn call_soon(
        &self,
        payload: Bytes,
        send_by: Option<Instant>,
        deadline: Instant,
    ) -> Result<Bytes, LinkError> {
        let address = self.address.to_string();
        let (to, mut answer) = oneshot::channel();
        let decided = send_by.map(|_| Arc::<AtomicBool>::default());
        let held = InFlight::new(&self.metrics.peer_requests);
        let reply = Reply { to, decided: decided.clone(), _held: held };
        let queued_by = send_by.unwrap_or(deadline).min(deadline);
        match timeout_at(queued_by, self.calls.send(Call { payload, reply })).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(LinkError::Unreachable { address, reason: "closing".into() }),
            Err(_) => {
                return Err(LinkError::Unreachable { address, reason: "queue is full".into() });
            }
        }
        let closing = |address| LinkError::Lost { address, reason: "closing".into() };
        if let Some(decided) = decided {
            match timeout_at(queued_by, &mut answer).await {
                Ok(answered) => return answered.unwrap_or_else(|_| Err(closing(address))),
                Err(_) if !decided.swap(true, Ordering::AcqRel) => {
                    return Err(LinkError::TakenBack { address });
                }
                Err(_) => {}
            }
        }
        match timeout_at(deadline, answer).await {
            Ok(answered) => answered.unwrap_or_else(|_| Err(closing(address))),
            Err(_) => {
                self.stalled.notify_one();
                Err(LinkError::Lost { address, reason: "out of time".into() })
            }
        }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// The version that both ends agreed on when they met, while they are connected.
    pub fn version(&self) -> Option<Level> {
        Some(self.version.load(Ordering::Relaxed)).filter(|version| *version != 0)
    }
}

struct LinkTask {
    dialer: Dialer,
    address: Arc<str>,
    purpose: Purpose,
    queue: mpsc::Receiver<Call>,
    stalled: Arc<Notify>,
    version: Arc<AtomicU16>,
    /// Whether the last attempt to connect succeeded: log lines tell changes, not repetitions.
    reachable: bool,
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
                    self.note_reachable(None);
                    let _connection = InFlight::new(&self.dialer.metrics.peer_connections);
                    self.dialer.versions.note(&self.address, dialed.version);
                    self.version.store(dialed.version, Ordering::Relaxed);
                    self.exchange(dialed.stream, first, renewals).await;
                    self.version.store(0, Ordering::Relaxed);
                }
                Err(error) => self.refuse(first, error.to_string()),
            }
            self.dialer.versions.forget(&self.address);
        }
    }

    /// Fails the call that asked for the connection and all that queued up meanwhile.
    fn refuse(&mut self, first: Call, reason: String) {
        let error =
            LinkError::Unreachable { address: self.address.to_string(), reason: reason.clone() };
        first.reply.send(Err(error.clone()));
        while let Ok(call) = self.queue.try_recv() {
            call.reply.send(Err(error.clone()));
        }
        self.note_reachable(Some(reason));
    }

    fn note_reachable(&mut self, failure: Option<String>) {
        match (&failure, self.reachable) {
            (Some(reason), true) => log::warn!("peer {}: cannot connect: {reason}", self.address),
            (None, false) => log::info!("peer {}: connected again", self.address),
            _ => {}
        }
        self.reachable = failure.is_none();
    }

    /// Runs one connection until it breaks, stalls or is no longer wanted.
    async fn exchange(
        &mut self,
        stream: Box<dyn Stream>,
        first: Call,
        mut renewals: watch::Receiver<u64>,
    ) {
        let sent = Arc::new(Sent::new());
        let (reader, mut writer) = tokio::io::split(stream);
        let reader = BufReader::with_capacity(frame::READ_BUFFER_BYTES, reader);
        let mut hearing = Box::pin(hear(reader, sent.clone()));
        let ended: Result<End, FrameError> = tokio::select! {
            biased;
            ended = &mut hearing => ended.map(|()| End::Unwanted),
            ended = speak(&mut writer, &mut self.queue, &sent, first, &mut renewals) => ended,
            () = stalls(&self.stalled, &sent) => {
                Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "the peer does not answer").into())
            }
        };
        let reason = match ended {
            Ok(End::Unwanted) => "closing".to_owned(),
            Ok(End::Renewed) => {
                log::debug!(
                    "peer {}: certificates were renewed, and so is the connection",
                    self.address
                );
                let address = self.address.clone();
                self.dialer.spawner.spawn(async move {
                    let _open = writer;
                    tokio::select! {
                        _ = hearing => {}
                        () = sent.answered() => {}
                        () = sleep(LAST_ANSWERS_WITHIN) => {}
                    }
                    sent.lose(&address, "its connection was replaced");
                });
                return;
            }
            Err(error) => error.to_string(),
        };
        log::debug!("peer {}: connection ended: {reason}", self.address);
        sent.lose(&self.address, &reason);
    }
}

/// Why nothing more is sent on a connection that is sound.
enum End {
    /// Nobody has asked for long, or nobody can any more.
    Unwanted,
    Renewed,
}

/// Reads answers and hands them to their callers.
async fn hear(
    mut reader: impl tokio::io::AsyncRead + Unpin,
    sent: Arc<Sent>,
) -> Result<(), FrameError> {
    loop {
        let frame = frame::read(&mut reader, frame::MAX_PAYLOAD_BYTES).await?;
        *sent.last_heard() = Instant::now();
        let waiter = sent.pending().remove(&frame.number);
        if let Some(reply) = waiter {
            reply.send(Ok(frame.payload));
        }
    }
}

/// Writes requests as they come.
async fn speak(
    writer: &mut (impl tokio::io::AsyncWrite + Unpin),
    queue: &mut mpsc::Receiver<Call>,
    sent: &Sent,
    first: Call,
    renewals: &mut watch::Receiver<u64>,
) -> Result<End, FrameError> {
    let mut number = 0;
    let mut next = Some(first);
    let mut outgoing = Outgoing::default();
    let mut clean_at = CLEAN_FROM;
    loop {
        let call = match next.take() {
            Some(call) => Ok(Some(call)),
            None => tokio::select! {
                biased;
                () = renewed(renewals) => return Ok(End::Renewed),
                call = timeout(IDLE_LIMIT, queue.recv()) => call,
            },
        };
        let call = match call {
            Ok(Some(call)) if call.reply.is_closed() => continue,
            Ok(Some(call)) => call,
            Ok(None) => return Ok(End::Unwanted),
            Err(_) if sent.pending().is_empty() => return Ok(End::Unwanted),
            Err(_) => continue,
        };
        let mut queued = Some(call);
        while let Some(call) = queued {
            if call.reply.begin() {
                number = frame::next_number(number);
                let mut pending = sent.pending();
                // Callers that gave up leave their place behind. It is taken back here when the table has
                // doubled, so that it holds about twice the live callers at most.
                if pending.len() >= clean_at {
                    pending.retain(|_, reply| !reply.is_closed());
                    clean_at = CLEAN_FROM.max(2 * pending.len());
                }
                pending.insert(number, call.reply);
                outgoing.add(Frame { kind: Kind::Request, number, payload: call.payload })?;
            }
            queued = outgoing.has_room().then(|| queue.try_recv().ok()).flatten();
        }
        outgoing.write(writer).await?;
    }
}

/// Returns when a caller ran out of time on a connection that has been silent.
async fn stalls(stalled: &Notify, sent: &Sent) {
    loop {
        stalled.notified().await;
        let heard = *sent.last_heard();
        if heard.elapsed() >= STALL_LIMIT {
            return;
        }
    }
}
