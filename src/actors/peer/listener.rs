//! The answering side: accepts peers, checks who they are, serves their requests.
//!
//! Bounds: [`MAX_CONNECTIONS`] at a time, a handshake within its time limit and a few KiB, and per connection at
//! most [`MAX_IN_FLIGHT`] requests and [`MAX_IN_FLIGHT_BYTES`] of payload being served. When a bound is
//! reached the connection is not read, and TCP slows the caller down. A stranger costs one log line, a member
//! that calls the wrong node again and again one in [`REPEAT_AFTER`]. A connection that is silent for
//! [`SILENCE_LIMIT`] is taken for dead: callers close idle ones long before.
//!
//! A caller that has not proven the secret yet has a place of another kind, of which there are [`MAX_HANDSHAKES`]; when
//! they are taken, the next to come takes the place of the one that came first. A peer needs its place for two round
//! trips, so strangers who fill all of them and say nothing keep each other out and not the peers.
//!
//! A member's connection lives as long as this node's identity: when the node is reset, every
//! connection made to its former self is closed. An introduction outlives it, since it is what
//! changes it, and its answer has to arrive.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::io::BufReader;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::Spawner;
use super::frame::{self, Frame, FrameError, Kind, Outgoing};
use super::handshake::{
    self, Caller, HANDSHAKE_TIMEOUT, HandshakeError, PeerInfo, Purpose, Secret,
};
use super::net::{Incoming, Listener, Stream, renewed};
use super::versions::Versions;
use crate::env::Random;
use crate::metrics::{InFlight, Metrics};
use crate::types::NodeId;

/// Connections of peers held at a time: four for each of 64.
pub const MAX_CONNECTIONS: usize = 256;

/// Handshakes under way at a time.
pub const MAX_HANDSHAKES: usize = 64;

/// Requests of one connection that are served at a time.
pub const MAX_IN_FLIGHT: usize = 1024;

/// Payload bytes of one connection that are held at a time. A single larger request is served
/// alone.
pub const MAX_IN_FLIGHT_BYTES: usize = 64 * 1024 * 1024;

/// Silence after which the caller is taken to be gone without a word (its machine lost power): well above
/// the time after which a living caller closes an idle connection.
pub const SILENCE_LIMIT: Duration = Duration::from_secs(180);

/// Time for a caller to replace a connection whose certificates were renewed. Then it is closed: the one that it was made with
/// may have been revoked.
pub const REPLACED_WITHIN: Duration = Duration::from_secs(60);

/// How long the same refusal of members that want another node is no news: they call ten times a second.
pub const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// The last refusal of that kind that was logged as a warning, and when.
#[derive(Default)]
struct LastRefusal(Mutex<Option<(String, Instant)>>);

impl LastRefusal {
    /// The level at which this one is logged.
    fn level(&self, reason: String) -> log::Level {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known =
            last.as_ref().is_some_and(|(said, at)| *said == reason && at.elapsed() < REPEAT_AFTER);
        if is_known {
            return log::Level::Debug;
        }
        *last = Some((reason, Instant::now()));
        log::Level::Warn
    }
}

/// Answers a request. The PeerInfo says who asks; the purpose bounds what may be asked.
pub type Serve = Arc<dyn Fn(PeerInfo, Purpose, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// What the answering side of a node needs.
#[derive(Clone)]
pub struct PeerServer {
    pub spawner: Spawner,
    pub secret: Secret,
    pub versions: Versions,
    /// Those of the network: see [`super::net::Network::renewals`].
    pub renewals: watch::Receiver<u64>,
    pub random: Arc<dyn Random>,
    /// This node's PeerInfo, as it is now.
    pub info: watch::Receiver<PeerInfo>,
    pub serve: Serve,
    /// Hears of each member that connects.
    pub met: Arc<dyn Fn(&PeerInfo) + Send + Sync>,
    /// Hears of each connection of a member that ends.
    pub parted: Arc<dyn Fn(NodeId) + Send + Sync>,
    /// Hears of each that wanted another node, or one of another cluster, and knows the secret.
    pub astray: Arc<dyn Fn(PeerInfo) + Send + Sync>,
    pub metrics: Arc<Metrics>,
}

impl PeerServer {
    /// Accepts connections until the node closes.
    pub async fn run(self, mut listener: Box<dyn Listener>) {
        let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        // In the order in which they came. A handshake ends when its sender is dropped.
        let mut strangers: VecDeque<oneshot::Sender<()>> = VecDeque::new();
        let mut is_crowded = false;
        let last_refusal = Arc::new(LastRefusal::default());
        loop {
            let incoming = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    log::warn!("peer listener {}: {error}", listener.local_address());
                    // Out of file descriptors, most likely: give the system a moment.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            strangers.retain(|stranger| !stranger.is_closed());
            let was_crowded = std::mem::replace(&mut is_crowded, strangers.len() >= MAX_HANDSHAKES);
            if is_crowded {
                strangers.pop_front();
            }
            if is_crowded && !was_crowded {
                log::warn!(
                    "more than {MAX_HANDSHAKES} at a time that prove no secret, {} among them: the oldest are let go",
                    incoming.from
                );
            }
            let (stranger, let_go) = oneshot::channel();
            strangers.push_back(stranger);
            let (answerer, places) = (self.clone(), places.clone());
            let last_refusal = last_refusal.clone();
            self.spawner.spawn(answerer.connection(incoming, let_go, places, last_refusal));
        }
    }

    async fn connection(
        mut self,
        Incoming { from, opening }: Incoming,
        let_go: oneshot::Receiver<()>,
        places: Arc<Semaphore>,
        last_refusal: Arc<LastRefusal>,
    ) {
        let own = self.info.borrow_and_update().clone();
        // Before the handshake: a reset during it makes the connection one to a former self.
        let born_as = own.node_id;
        self.renewals.mark_unchanged();
        let nonce = self.random.next_u128();
        let answering = async {
            let opened = timeout(HANDSHAKE_TIMEOUT, opening).await;
            let mut opened = opened.map_err(|_| HandshakeError::TimedOut)??;
            let (secret, versions) = (&self.secret, &self.versions);
            let caller = handshake::answer(&mut opened, own, secret, versions, nonce).await?;
            Ok((opened.stream, caller))
        };
        let known = tokio::select! {
            biased;
            known = answering => known,
            _ = let_go => {
                log::debug!("peer connection from {from} refused: others came while it proved nothing");
                return;
            }
        };
        let (stream, Caller { info, purpose, .. }) = match known {
            Ok(known) => known,
            Err(error) => {
                let level = match error {
                    HandshakeError::Astray { .. } => last_refusal.level(error.to_string()),
                    // It has said nothing: a probe of the port, by a follower or by whoever watches the node.
                    HandshakeError::Frame(FrameError::Closed) => log::Level::Debug,
                    // A caller that does not trust this node's certificate tries again and again.
                    HandshakeError::Frame(FrameError::Io(ref gone))
                        if gone.kind() == io::ErrorKind::UnexpectedEof =>
                    {
                        last_refusal.level(error.to_string())
                    }
                    _ => log::Level::Warn,
                };
                log::log!(level, "peer connection from {from} refused: {error}");
                if let HandshakeError::Astray { caller, .. } = error {
                    (self.astray)(*caller);
                }
                return;
            }
        };
        let Ok(_place) = places.try_acquire_owned() else {
            log::warn!(
                "peer connection from {from} refused: {MAX_CONNECTIONS} peers are connected"
            );
            return;
        };
        if purpose != Purpose::Introduction {
            (self.met)(&info);
        }
        let node_id = info.node_id;
        let name = info.name.clone();
        let mut changed = self.info.clone();
        let reborn = async {
            let _ = changed.wait_for(|info| info.node_id != born_as).await;
        };
        let mut renewals = self.renewals.clone();
        let outdated = async {
            renewed(&mut renewals).await;
            sleep(REPLACED_WITHIN).await;
        };
        let ended = tokio::select! {
            biased;
            () = outdated => Err(FrameError::Closed),
            () = reborn, if purpose != Purpose::Introduction => Err(FrameError::Closed),
            ended = self.requests(stream, info, purpose) => ended,
        };
        if purpose != Purpose::Introduction {
            (self.parted)(node_id);
        }
        match ended {
            Ok(()) | Err(FrameError::Closed) => log::debug!("peer {name} ({from}): closed"),
            Err(FrameError::Io(error)) => log::debug!("peer {name} ({from}): {error}"),
            Err(error) => log::warn!("peer {name} ({from}): connection closed: {error}"),
        }
    }

    /// Reads requests and serves each in a task of its own; one writer sends the answers.
    async fn requests(
        &self,
        stream: Box<dyn Stream>,
        info: PeerInfo,
        purpose: Purpose,
    ) -> Result<(), FrameError> {
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = BufReader::with_capacity(frame::READ_BUFFER_BYTES, reader);
        let (answers, mut queue) = mpsc::channel::<Frame>(MAX_IN_FLIGHT);
        let write = async {
            let mut outgoing = Outgoing::default();
            while let Some(first) = queue.recv().await {
                let mut next = Some(first);
                while let Some(frame) = next {
                    outgoing.add(frame)?;
                    next = outgoing.has_room().then(|| queue.try_recv().ok()).flatten();
                }
                outgoing.write(&mut writer).await?;
            }
            Ok(())
        };
        let read = async {
            let places = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
            let bytes = Arc::new(Semaphore::new(MAX_IN_FLIGHT_BYTES));
            loop {
                let header = frame::read_header(&mut reader, frame::MAX_PAYLOAD_BYTES);
                let announced =
                    timeout(SILENCE_LIMIT, header).await.map_err(|_| FrameError::Closed)??;
                let held = announced.len_bytes.min(MAX_IN_FLIGHT_BYTES) as u32;
                // Neither semaphore is ever closed.
                let place = places.clone().acquire_owned().await.map_err(|_| FrameError::Closed)?;
                let room =
                    bytes.clone().acquire_many_owned(held).await.map_err(|_| FrameError::Closed)?;
                let frame = frame::read_payload(&mut reader, announced).await?;
                if frame.kind != Kind::Request {
                    return Err(FrameError::UnknownKind(frame.kind as u8));
                }
                let serving = (self.serve)(info.clone(), purpose, frame.payload);
                let held = InFlight::new(&self.metrics.peer_serving);
                let answers = answers.clone();
                self.spawner.spawn(async move {
                    let payload = serving.await;
                    // The connection may be gone; then nobody waits for the answer.
                    let _ = answers
                        .send(Frame { kind: Kind::Response, number: frame.number, payload })
                        .await;
                    drop((place, room, held));
                });
            }
        };
        tokio::select! {
            biased;
            ended = write => ended,
            ended = read => ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_a_warning_when_it_is_news_and_once_a_minute() {
        let last = LastRefusal::default();
        let level = |reason: &str| last.level(reason.to_owned());
        assert_eq!([level("one"), level("one")], [log::Level::Warn, log::Level::Debug]);
        assert_eq!([level("other"), level("other")], [log::Level::Warn, log::Level::Debug]);
        tokio::time::advance(REPEAT_AFTER).await;
        assert_eq!([level("other"), level("other")], [log::Level::Warn, log::Level::Debug]);
    }
}
