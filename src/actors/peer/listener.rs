//! The server side of the peer protocol: accepts connections, authenticates peers and serves their requests.
//!
//! The listener holds at most [`MAX_CONNECTIONS`] connections, and limits the duration and size of a handshake. Each
//! connection may have `MAX_IN_FLIGHT` requests and a limited amount of payload in progress; at either limit
//! it is no longer read, and TCP applies backpressure. A host whose connections are refused causes one log line
//! per reason and [`REPEAT_AFTER`]. A connection that is idle for [`IDLE_TIMEOUT`]
//! is considered dead, since callers close idle connections much earlier.
//!
//! Connections that have not yet proven the secret use a separate pool of [`MAX_HANDSHAKES`] slots. When it is full, a
//! new connection evicts the oldest. A real peer needs its slot for only two round trips, so idle unauthenticated
//! connections evict each other rather than the peers.
//!
//! A member connection is tied to this node's incarnation and is closed when the node is reset. An introduction
//! connection survives the reset, because it carries the invitation that causes it and the response must still be
//! delivered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::io::BufReader;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::Spawner;
use super::frame::{self, Frame, FrameError, Kind, Outgoing};
use super::handshake::{
    self, Caller, HANDSHAKE_TIMEOUT, HandshakeError, PeerInfo, Purpose, Secret,
};
use super::net::{Incoming, Listener, Stream, renewed};
pub use super::refusals::REPEAT_AFTER;
use super::refusals::Refusals;
use super::tracked::TrackedStream;
use super::versions::Versions;
use crate::env::Random;
use crate::memory::Pool;
use crate::metrics::{InFlight, Limit, Metrics};
use crate::planted_bugs::{PlantedBug, planted};
use crate::progress::Progress;
use crate::types::NodeId;

/// The maximum number of authenticated connections: four for each of 64 peers, since a peer opens one per lane (kind of
/// traffic).
pub const MAX_CONNECTIONS: usize = 256;

/// The maximum number of concurrent handshakes.
pub const MAX_HANDSHAKES: usize = 64;

/// The maximum number of concurrent requests per connection. It exceeds the writes and renewals that a follower has in flight by
/// default, so that they wait in the leader's fair queue, and not in the connection.
pub(crate) const MAX_IN_FLIGHT: usize = 4096;

/// The idle time after which a caller is presumed to have vanished, as after a power failure. It is well above the time
/// after which a live caller closes an idle connection.
pub const IDLE_TIMEOUT: Duration = Duration::from_mins(3);

/// The same until the first request of an introduction. If a link drops that request, it also drops the end of the connection, and
/// repeated tests of that link would use up [`MAX_CONNECTIONS`].
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that a caller has to replace its connection after a certificate renewal. The connection is then closed,
/// because the certificate that authenticated it may have been revoked.
pub(crate) const REPLACED_WITHIN: Duration = Duration::from_mins(1);

/// The interval between receipts. Several fit into the time after which a caller takes its connection for dead. The caller cannot
/// tell by itself, because the buffers of its kernel and of proxies may hold megabytes.
const RECEIPT_INTERVAL: Duration = Duration::from_millis(250);

/// A request handler. It receives the caller's identity, the connection's purpose, which restricts the allowed
/// requests, and the payload.
pub type Serve = Arc<dyn Fn(PeerInfo, Purpose, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// The server for incoming peer connections.
#[derive(Clone)]
pub struct PeerServer {
    pub spawner: Spawner,
    pub secret: Secret,
    pub versions: Versions,
    /// The network's certificate renewals: see [`super::net::Network::renewals`].
    pub renewals: watch::Receiver<u64>,
    pub random: Arc<dyn Random>,
    /// This node's current `PeerInfo`.
    pub info: watch::Receiver<PeerInfo>,
    pub serve: Serve,
    /// Called for each new member connection.
    pub on_connected: Arc<dyn Fn(&PeerInfo) + Send + Sync>,
    /// Called when a member connection closes.
    pub on_disconnected: Arc<dyn Fn(NodeId) + Send + Sync>,
    /// Called for each caller that knows the secret but expected a different node or cluster.
    pub on_misdirected: Arc<dyn Fn(PeerInfo) + Send + Sync>,
    pub metrics: Arc<Metrics>,
    /// Notes when more of a request has arrived that takes a while.
    pub slow_requests: Progress,
    /// The payload bytes that each connection may have in progress. A single larger request is served alone.
    pub max_request_bytes: usize,
}

/// The state that the connections of a server share.
struct Shared {
    permits: Semaphore,
    refusals: Refusals,
}

impl PeerServer {
    /// Accepts connections until the node closes.
    pub async fn run(self, mut listener: Box<dyn Listener>) {
        let permits = Semaphore::new(MAX_CONNECTIONS);
        let shared = Arc::new(Shared { permits, refusals: Refusals::default() });
        // Handshakes in progress, oldest first. Dropping a sender aborts its handshake.
        let mut handshakes: VecDeque<oneshot::Sender<()>> = VecDeque::new();
        let mut is_full = false;

        loop {
            let incoming = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    log::warn!(
                        "failed to accept a peer connection on {}: {error}",
                        listener.local_address()
                    );
                    // Most likely out of file descriptors: back off briefly.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            // After a pause of this process, the backlog is full of connections whose callers have given up. Their handshakes
            // end as soon as they run, and must not be taken for strangers that keep the slots.
            if handshakes.len() >= MAX_HANDSHAKES / 2 {
                yield_now().await;
            }
            handshakes.retain(|evict| !evict.is_closed());
            let was_full = std::mem::replace(&mut is_full, handshakes.len() >= MAX_HANDSHAKES);
            if is_full {
                handshakes.pop_front();
                self.metrics.limit_reached(Limit::PeerConnections);
            }
            if is_full && !was_full {
                log::warn!(
                    "more than {MAX_HANDSHAKES} unauthenticated peer connections, the latest from {}; closing the oldest",
                    incoming.from
                );
            }
            let (evict, evicted) = oneshot::channel();
            handshakes.push_back(evict);
            self.spawner.spawn(self.clone().serve_connection(incoming, evicted, shared.clone()));
        }
    }

    async fn serve_connection(
        mut self,
        Incoming { from, opening }: Incoming,
        evicted: oneshot::Receiver<()>,
        shared: Arc<Shared>,
    ) {
        let own = self.info.borrow_and_update().clone();
        // Read the incarnation before the handshake, so that a reset during it closes the connection.
        let incarnation = own.node_id;
        let has_cluster = own.cluster_id.is_some();
        self.renewals.mark_unchanged();
        let nonce = self.random.next_u128();
        let authenticating = async {
            let opened = timeout(HANDSHAKE_TIMEOUT, opening).await;
            let mut opened = opened.map_err(|_| HandshakeError::TimedOut)??;
            let (secret, versions) = (&self.secret, &self.versions);
            let caller = handshake::answer(&mut opened, own, secret, versions, nonce).await?;
            Ok((opened.stream, caller))
        };
        let authenticated = tokio::select! {
            biased;
            authenticated = authenticating => authenticated,
            _ = evicted => {
                log::debug!("refused peer connection from {from}: evicted by newer connections before it authenticated");
                return;
            }
        };
        let (stream, Caller { info, purpose, version }) = match authenticated {
            Ok(authenticated) => authenticated,
            Err(error) => {
                let level = match error {
                    // A member that was added before it started is dialed under an id that it does not have yet.
                    HandshakeError::Astray { .. } if !has_cluster => log::Level::Info,
                    // Closed without data: a port probe by a follower or a monitoring system.
                    HandshakeError::Frame(FrameError::Closed) => log::Level::Debug,
                    // Callers give up while this node hangs. One whose secret differs reports that itself.
                    HandshakeError::LeftBeforeProof if self.secret.present().is_empty() => {
                        log::Level::Debug
                    }
                    _ => log::Level::Warn,
                };
                shared.refusals.log(level, &from, &error.to_string());
                if let HandshakeError::Astray { caller, .. } = error {
                    (self.on_misdirected)(*caller);
                }
                return;
            }
        };
        let Ok(_permit) = shared.permits.try_acquire() else {
            self.metrics.limit_reached(Limit::PeerConnections);
            return;
        };
        if purpose != Purpose::Introduction {
            (self.on_connected)(&info);
        }
        let node_id = info.node_id;
        let name = info.name.clone();
        let mut changed = self.info.clone();
        let reset = async {
            let _ = changed
                .wait_for(|info| {
                    info.node_id != incarnation && !planted(PlantedBug::IncarnationNotChecked)
                })
                .await;
        };
        let mut renewals = self.renewals.clone();
        let renewal_grace_expired = async {
            renewed(&mut renewals).await;
            sleep(REPLACED_WITHIN).await;
        };
        let result = tokio::select! {
            biased;
            () = renewal_grace_expired => Err(FrameError::Closed),
            () = reset, if purpose != Purpose::Introduction => Err(FrameError::Closed),
            result = self.serve_requests(stream, Caller { info, purpose, version }) => result,
        };
        if purpose != Purpose::Introduction {
            (self.on_disconnected)(node_id);
        }
        match result {
            Ok(()) | Err(FrameError::Closed) => {
                log::debug!("connection from peer {name} ({from}) closed")
            }
            Err(FrameError::Io(error)) => {
                log::debug!("connection from peer {name} ({from}) closed: {error}")
            }
            Err(error) => log::warn!("connection from peer {name} ({from}) closed: {error}"),
        }
    }

    /// Reads requests and serves each in its own task. A single writer sends the responses.
    async fn serve_requests(
        &self,
        stream: Box<dyn Stream>,
        Caller { info, purpose, .. }: Caller,
    ) -> Result<(), FrameError> {
        let progress = Progress::default();
        let (reader, mut writer) = tokio::io::split(TrackedStream::new(stream, progress.clone()));
        let mut reader = BufReader::with_capacity(frame::READ_BUFFER_BYTES, reader);
        let (responses, mut queue) = mpsc::channel::<Frame>(MAX_IN_FLIGHT);
        let traffic = match purpose {
            Purpose::Member { .. } => self.metrics.traffic.with_peer(info.node_id),
            Purpose::Introduction => Arc::default(),
        };
        let write = async {
            let mut outgoing = Outgoing::default();
            while let Some(first) = queue.recv().await {
                let mut next = Some(first);
                while let Some(frame) = next {
                    traffic.sent_bytes.inc_by(frame.payload.len() as u64);
                    outgoing.add(frame)?;
                    next = outgoing.has_room().then(|| queue.try_recv().ok()).flatten();
                }
                outgoing.write(&mut writer).await?;
            }
            Ok(())
        };
        let send_receipt = || {
            self.slow_requests.note();
            let receipt = Frame {
                kind: Kind::Response,
                number: frame::RECEIPT_NUMBER,
                payload: Bytes::new(),
            };
            // The responses in a full queue show the same.
            let _ = responses.try_send(receipt);
        };
        let read = async {
            let permits = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
            let bytes = Pool::new(self.max_request_bytes);
            let mut idle_timeout =
                if purpose == Purpose::Introduction { FIRST_REQUEST_TIMEOUT } else { IDLE_TIMEOUT };
            loop {
                let header = frame::read_header(&mut reader, frame::MAX_PAYLOAD_BYTES);
                let frame_header = progress
                    .unless_stalled(idle_timeout, header)
                    .await
                    .map_err(|_| FrameError::Closed)??;
                idle_timeout = IDLE_TIMEOUT;
                // The semaphore is never closed.
                let permit =
                    permits.clone().acquire_owned().await.map_err(|_| FrameError::Closed)?;
                let charge = bytes.take_strictly(frame_header.len_bytes).await;
                let payload = frame::read_payload(&mut reader, frame_header);
                let frame = while_arriving(payload, &progress, send_receipt).await?;
                if frame.kind != Kind::Request {
                    let kind = if frame.kind == Kind::Handshake { "handshake" } else { "response" };
                    log::warn!(
                        "closing the connection from peer {}: expected a request frame, but received a {kind} frame",
                        info.name
                    );
                    return Err(FrameError::Closed);
                }
                traffic.received_bytes.inc_by(frame.payload.len() as u64);
                let serving = (self.serve)(info.clone(), purpose, frame.payload);
                let in_flight = InFlight::new(&self.metrics.peer_serving);
                let responses = responses.clone();
                self.spawner.spawn(async move {
                    let payload = serving.await;
                    // If the connection has closed, the response is no longer needed.
                    let _ = responses
                        .send(Frame { kind: Kind::Response, number: frame.number, payload })
                        .await;
                    drop((permit, charge, in_flight));
                });
            }
        };
        tokio::select! {
            biased;
            result = write => result,
            result = read => result,
        }
    }
}

/// Waits for a payload, and calls `send_receipt` after each [`RECEIPT_INTERVAL`] in which more of it has arrived.
async fn while_arriving(
    payload: impl Future<Output = Result<Frame, FrameError>>,
    progress: &Progress,
    send_receipt: impl Fn(),
) -> Result<Frame, FrameError> {
    let receipts = async {
        while progress.has_moved_within(IDLE_TIMEOUT) {
            sleep(RECEIPT_INTERVAL).await;
            if progress.has_moved_within(RECEIPT_INTERVAL) {
                send_receipt();
            }
        }
    };
    // The wait for a permit was no silence of the caller.
    progress.note();
    tokio::select! {
        biased;
        frame = payload => frame,
        () = receipts => Err(FrameError::Closed),
    }
}
