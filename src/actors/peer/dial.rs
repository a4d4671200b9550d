//! Outgoing connections, with protocol version negotiation.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::Spawner;
use super::handshake::{self, HandshakeError, PeerInfo, Purpose, Reject, Secret};
use super::net::{Network, Stream};
use super::versions::Versions;
use crate::env::Random;
use crate::metrics::Metrics;
use crate::types::{Level, OLDEST_LIVE_LEVEL};

/// The timeout of a TCP connect, after the name has been looked up.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state shared by all outgoing connections of a node.
#[derive(Clone)]
pub struct Dialer {
    pub network: Arc<dyn Network>,
    pub spawner: Spawner,
    pub secret: Secret,
    pub versions: Versions,
    pub random: Arc<dyn Random>,
    pub metrics: Arc<Metrics>,
    /// Returns this node's current `PeerInfo`, which changes when the node joins a cluster.
    pub info: Arc<dyn Fn() -> PeerInfo + Send + Sync>,
}

/// A connection that has completed the handshake.
pub struct Dialed {
    pub stream: Box<dyn Stream>,
    pub info: PeerInfo,
    /// The negotiated protocol version.
    pub version: Level,
}

/// The error from establishing a connection.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("connection timed out after {CONNECT_TIMEOUT:?}")]
    TimedOut,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
}

impl DialError {
    /// Returns whether the address leads to another incarnation or cluster than the expected one.
    pub(crate) fn is_misdirected(&self) -> bool {
        let DialError::Handshake(HandshakeError::Rejected(reject)) = self else { return false };
        matches!(reject, Reject::WrongNode { .. } | Reject::WrongCluster { .. })
    }
}

impl Dialer {
    /// Connects to `address` and performs the handshake. If the peer rejects the version, retries with the one that it
    /// offers.
    pub async fn dial(&self, address: &str, purpose: Purpose) -> Result<Dialed, DialError> {
        self.network.resolve(address).await;
        let first = self.versions.first_for(address);
        let theirs = match self.dial_version(first, address, purpose).await {
            Err(DialError::Handshake(HandshakeError::Rejected(Reject::Version {
                theirs, ..
            }))) if theirs != first => theirs,
            dialed => return dialed,
        };
        let allowed = self.versions.of_members();
        if allowed.contains(&theirs) {
            return self.dial_version(theirs, address, purpose).await;
        }
        let who = "the peer".into();
        let error = if theirs < OLDEST_LIVE_LEVEL {
            HandshakeError::TooOld { who, version: theirs }
        } else if theirs < *allowed.start() {
            HandshakeError::Outgrown { who, version: theirs, level: *allowed.start() }
        } else {
            Reject::Version { theirs, ours: *allowed.end() }.into()
        };
        Err(error.into())
    }

    async fn dial_version(
        &self,
        version: Level,
        address: &str,
        purpose: Purpose,
    ) -> Result<Dialed, DialError> {
        let nonce = self.random.next_u128();
        match self.dial_once(nonce, version, address, purpose).await {
            // The peer may have a second secret, which it uses if the nonce's lowest bit is flipped (`super::secret`).
            Err(DialError::Handshake(HandshakeError::Rejected(Reject::WrongSecret))) => {
                self.dial_once(nonce ^ 1, version, address, purpose).await
            }
            dialed => dialed,
        }
    }

    async fn dial_once(
        &self,
        nonce: u128,
        version: Level,
        address: &str,
        purpose: Purpose,
    ) -> Result<Dialed, DialError> {
        let connecting = self.network.connect(address);
        let connected = timeout(CONNECT_TIMEOUT, connecting).await;
        let mut stream = connected.map_err(|_| DialError::TimedOut)??;
        let (info, secret) = ((self.info)(), &self.secret);
        let info = handshake::call(&mut *stream, version, info, purpose, secret, nonce).await?;
        Ok(Dialed { stream, info, version })
    }
}
