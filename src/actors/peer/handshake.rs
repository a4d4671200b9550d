//! The peer handshake: both ends identify themselves and prove that they know the cluster secret.
//!
//! ```text
//! caller                                         listener
//!   Hello { version, purpose, info, nonce } ──▶    checks version and certificate
//!   ◀── Welcome { version, info, nonce, proof }    or Reject { reason }, and closes
//!   Proof { proof } ──▶                            checks proof, node and cluster
//!   ◀── Accepted                                   or Reject { reason }, and closes
//! ```
//!
//! The connection uses the caller's protocol version. If the listener does not support it, the rejection names the
//! listener's newest version, with which the caller may retry ([`super::dial`]).
//!
//! A caller that has reached the wrong node or cluster is rejected only at the end, after it has proven the secret, so
//! that its claimed identity can be trusted ([`HandshakeError::Astray`]).
//!
//! A proof is an HMAC-SHA-256 (RFC 2104), keyed with the cluster secret, over a label that names the proving side
//! (caller or listener) and over the first two messages, including their nonces. It cannot be replayed on another
//! connection or reflected by the other side. If no secret is configured the key is empty, so such a node matches only
//! others without a secret. During a secret rotation a node has two secrets (see the module `secret`).
//!
//! With TLS, the caller's certificate must match the node that it claims to be.
//!
//! [`Purpose::Member`] is for traffic within a cluster: both ends must have the same cluster id, and the listener must
//! be the exact incarnation that the caller expects, since an address may have been reassigned.
//! [`Purpose::Introduction`] is for identifying and inviting a node outside the cluster.

use std::time::Duration;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::Sha256;
use tokio::time::timeout;

use super::frame::{self, Frame, FrameError, Kind};
use super::net::{Opened, Stream};
pub use super::secret::Secret;
use super::versions::Versions;
use crate::codec::{self, CodecError};
use crate::types::{ClusterId, Level, NodeId, OLDEST_LIVE_LEVEL};

/// The first bytes of every `Hello`, which distinguish it from other protocols.
const MAGIC: [u8; 8] = *b"ConureDB";

/// The timeout of the whole handshake. It bounds how long an idle, unauthenticated connection holds resources.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The identity and addresses that a node presents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerInfo {
    pub cluster_id: ClusterId,
    /// The incarnation: see [`NodeId`].
    pub node_id: NodeId,
    pub name: String,
    pub raft_addr: String,
    pub http_addr: String,
}

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Traffic between members. Only the incarnation `expect` may accept it.
    Member { expect: NodeId },
    /// Identifying a node and inviting it.
    Introduction,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Hello {
    magic: [u8; 8],
    version: Level,
    purpose: Purpose,
    info: PeerInfo,
    nonce: u128,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Welcome {
    version: Level,
    info: PeerInfo,
    nonce: u128,
}

#[derive(Debug, Serialize, Deserialize)]
enum Reply {
    Welcome { welcome: Welcome, proof: [u8; 32] },
    Accepted,
    Reject(Reject),
}

/// The reason for rejecting a caller, sent to it before the connection closes. In a rejection that is sent, `ours`
/// describes the caller and `theirs` the listener.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Reject {
    #[error(
        "protocol version mismatch: the peer uses version {theirs} and this node version {ours}; run the same release on both"
    )]
    Version { theirs: Level, ours: Level },
    #[error(
        "cluster ID mismatch: the node that was dialed belongs to cluster {theirs}, not {ours}"
    )]
    WrongCluster { theirs: ClusterId, ours: ClusterId },
    #[error(
        "incarnation mismatch: node {name} at this address is incarnation {found:016x}, not {wanted:016x}; it \
        was reset or now belongs to another cluster. After `recover`, the old members can rejoin once \
        their data directories are moved away"
    )]
    WrongNode { name: String, found: NodeId, wanted: NodeId },
    #[error("the cluster secrets differ: set the same cluster_secret on all nodes")]
    WrongSecret,
    /// Any other reason, such as a TLS certificate that does not match the node that the caller claims to be.
    #[error("{why}")]
    Other { why: String },
}

/// The error of a failed handshake.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error(transparent)]
    Rejected(#[from] Reject),
    /// A member's protocol version is below the cluster's protocol level.
    #[error(
        "{who} uses protocol version {version}, but this cluster has been upgraded to version {level}; \
         install the same release there as on the other members"
    )]
    Outgrown { who: String, version: Level, level: Level },
    /// The peer is older than the previous release.
    #[error(
        "{who} uses protocol version {version}, which is older than release 0.8; upgrade it. To keep a cluster of such a \
         release serving, upgrade all members to 0.8 first"
    )]
    TooOld { who: String, version: Level },
    /// The caller has reached the wrong node: it knows the secret but expects a different incarnation or cluster.
    #[error("{reject}")]
    Astray { caller: Box<PeerInfo>, reject: Reject },
    #[error("invalid handshake: the peer is not a ConureDB node")]
    NotAPeer,
    #[error(
        "the peer disconnected before proving the cluster secret: it timed out or was stopped, or its own log names the cause"
    )]
    LeftBeforeProof,
    #[error("handshake timed out after {HANDSHAKE_TIMEOUT:?}")]
    TimedOut,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("failed to decode a handshake message: {0}")]
    Codec(#[from] CodecError),
}

impl From<std::io::Error> for HandshakeError {
    fn from(error: std::io::Error) -> HandshakeError {
        HandshakeError::Frame(FrameError::Io(error))
    }
}

/// Computes the HMAC for one side's proof under `key`.
fn mac(
    key: &[u8],
    side: &[u8],
    hello: &Hello,
    welcome: &Welcome,
) -> Result<Hmac<Sha256>, CodecError> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(side);
    mac.update(&codec::encode(&(hello, welcome))?);
    Ok(mac)
}

/// Returns the local secret that verifies `proof`, if any.
fn matching_key<'a>(
    secret: &'a Secret,
    side: &[u8],
    hello: &Hello,
    welcome: &Welcome,
    proof: &[u8; 32],
) -> Result<Option<&'a [u8]>, CodecError> {
    for key in secret.keys() {
        if mac(key, side, hello, welcome)?.verify_slice(proof).is_ok() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

const CALLER: &[u8] = b"conuredb caller";
const LISTENER: &[u8] = b"conuredb answerer";

async fn send_message(
    stream: &mut dyn Stream,
    message: &impl Serialize,
) -> Result<(), HandshakeError> {
    let payload = Bytes::from(codec::encode(message)?);
    let mut stream = stream;
    Ok(frame::write(&mut stream, &Frame { kind: Kind::Handshake, number: 0, payload }).await?)
}

async fn receive_message<T: DeserializeOwned>(
    stream: &mut dyn Stream,
) -> Result<T, HandshakeError> {
    let mut stream = stream;
    let frame = frame::read(&mut stream, frame::MAX_HANDSHAKE_BYTES).await?;
    match frame.kind {
        Kind::Handshake => Ok(codec::decode(&frame.payload)?),
        Kind::Request | Kind::Response => Err(HandshakeError::NotAPeer),
    }
}

/// Tells a caller that it uses the wrong transport, or may not use this port. A connection that merely closes would look like a proxy without a node.
pub async fn refuse(stream: &mut dyn Stream, why: &str) {
    let _ = send_message(stream, &Reply::Reject(Reject::Other { why: why.into() })).await;
}

/// An authenticated caller.
#[derive(Debug, PartialEq, Eq)]
pub struct Caller {
    pub info: PeerInfo,
    pub purpose: Purpose,
    /// The protocol version of the connection.
    pub version: Level,
}

/// Performs the caller's side of the handshake. Returns the identity of the authenticated listener.
pub async fn call(
    stream: &mut dyn Stream,
    version: Level,
    info: PeerInfo,
    purpose: Purpose,
    secret: &Secret,
    nonce: u128,
) -> Result<PeerInfo, HandshakeError> {
    let hello = Hello { magic: MAGIC, version, purpose, info, nonce };
    let exchange = async {
        // If the listener has already closed the connection, it may have said why.
        let _ = send_message(stream, &hello).await;
        let (welcome, proof) = match receive_message(stream).await? {
            Reply::Welcome { welcome, proof } => (welcome, proof),
            Reply::Reject(reject) => return Err(reject.into()),
            Reply::Accepted => return Err(HandshakeError::NotAPeer),
        };
        let Some(key) = matching_key(secret, LISTENER, &hello, &welcome, &proof)? else {
            return Err(Reject::WrongSecret.into());
        };
        let proof: [u8; 32] = mac(key, CALLER, &hello, &welcome)?.finalize().into_bytes().into();
        let reply = async {
            send_message(stream, &proof).await?;
            receive_message(stream).await
        };
        match reply.await.map_err(after_welcome)? {
            Reply::Accepted => Ok(welcome.info),
            Reply::Reject(reject) => Err(reject.into()),
            Reply::Welcome { .. } => Err(HandshakeError::NotAPeer),
        }
    };
    timeout(HANDSHAKE_TIMEOUT, exchange).await.map_err(|_| HandshakeError::TimedOut)?
}

/// Keeps the end of a connection on which a node has already responded from counting as silence.
fn after_welcome(error: HandshakeError) -> HandshakeError {
    match error {
        HandshakeError::Frame(error) if error.is_hangup() => {
            let why = "the peer closed the connection in the middle of the handshake";
            std::io::Error::new(std::io::ErrorKind::UnexpectedEof, why).into()
        }
        error => error,
    }
}

/// Performs the listener's side of the handshake.
pub async fn answer(
    opened: &mut Opened,
    info: PeerInfo,
    secret: &Secret,
    versions: &Versions,
    nonce: u128,
) -> Result<Caller, HandshakeError> {
    let Opened { stream, certificate } = opened;
    let stream = &mut **stream;
    let exchange = async {
        let hello: Hello = match receive_message(stream).await {
            Err(
                error @ HandshakeError::Frame(
                    FrameError::UnknownKind(_) | FrameError::TooLarge { .. },
                ),
            ) => {
                refuse(stream, "this port expects ConureDB's peer protocol without TLS").await;
                return Err(error);
            }
            received => received?,
        };
        if hello.magic != MAGIC {
            return Err(HandshakeError::NotAPeer);
        }
        if let Err(error) = check_version(&hello, versions) {
            let reject = match error {
                // Every release prints the text of this variant.
                HandshakeError::TooOld { .. } => Reject::Other { why: error.to_string() },
                _ => Reject::Version { theirs: versions.newest(), ours: hello.version },
            };
            send_message(stream, &Reply::Reject(reject)).await?;
            return Err(error);
        }
        let presented = certificate.as_ref();
        if let Some(Err(why)) =
            presented.map(|it| it.check(&hello.info.name, &hello.info.raft_addr))
        {
            let reject = Reject::Other { why };
            send_message(stream, &Reply::Reject(reject.clone())).await?;
            return Err(reject.into());
        }
        let admitted = admit(&hello, &info);
        let welcome = Welcome { version: hello.version, info, nonce };
        let key = secret.proof_key(hello.nonce);
        let proof = mac(key, LISTENER, &hello, &welcome)?.finalize().into_bytes().into();
        send_message(stream, &Reply::Welcome { welcome: welcome.clone(), proof }).await?;
        let proof: [u8; 32] = match receive_message(stream).await {
            Err(HandshakeError::Frame(FrameError::Closed)) => {
                return Err(HandshakeError::LeftBeforeProof);
            }
            received => received?,
        };
        if matching_key(secret, CALLER, &hello, &welcome, &proof)?.is_none() {
            send_message(stream, &Reply::Reject(Reject::WrongSecret)).await?;
            return Err(Reject::WrongSecret.into());
        }
        if let Err(reject) = admitted {
            send_message(stream, &Reply::Reject(reject.clone())).await?;
            return Err(HandshakeError::Astray { caller: Box::new(hello.info), reject });
        }
        send_message(stream, &Reply::Accepted).await?;
        let Hello { info, purpose, version, .. } = hello;
        Ok(Caller { info, purpose, version })
    };
    timeout(HANDSHAKE_TIMEOUT, exchange).await.map_err(|_| HandshakeError::TimedOut)?
}

/// Checks the caller's protocol version. A member must be at or above the cluster's level. An introduction may use any
/// known version, because the caller is not a member and may belong to a cluster that this node is about to join.
fn check_version(hello: &Hello, versions: &Versions) -> Result<(), HandshakeError> {
    let (version, level) = (hello.version, versions.level());
    if version < OLDEST_LIVE_LEVEL {
        return Err(HandshakeError::TooOld { who: hello.info.name.clone(), version });
    }
    if version > versions.newest() {
        return Err(Reject::Version { theirs: version, ours: versions.newest() }.into());
    }
    match hello.purpose {
        Purpose::Member { .. } if !versions.of_members().contains(&version) => {
            Err(HandshakeError::Outgrown { who: hello.info.name.clone(), version, level })
        }
        _ => Ok(()),
    }
}

/// Checks that a member connection has reached the expected incarnation and cluster.
fn admit(hello: &Hello, own: &PeerInfo) -> Result<(), Reject> {
    let Purpose::Member { expect } = hello.purpose else { return Ok(()) };
    if expect != own.node_id {
        return Err(Reject::WrongNode {
            name: own.name.clone(),
            found: own.node_id,
            wanted: expect,
        });
    }
    if !own.cluster_id.is_some() || hello.info.cluster_id != own.cluster_id {
        return Err(Reject::WrongCluster { theirs: own.cluster_id, ours: hello.info.cluster_id });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
