//! The messages between the nodes of an eventually consistent store.
//!
//! ```text
//! version u8 · the request or response, as `codec` encodes it · keyed BLAKE3 of all bytes before it
//! ```
//!
//! A request is an `Envelope` and a [`SyncRequest`], and a `Response` contains the [`SyncReply`]. The version is 4 or 5, depending on the
//! body of the request.
//!
//! A response has the version of its request. Both carry the sender's version vector, taken from the
//! same state as their data.
//!
//! The key of the BLAKE3 MAC is derived from the cluster secret, or from the empty string if there is none. The MAC
//! keeps unauthenticated peers out, provided that the network is trusted not to modify messages. A response uses the
//! secret of its request, so replication continues while the secret is being rotated.

use std::net::IpAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::actors::messages::RequestError;
use crate::actors::messages::diagnostics::Depth;
use crate::actors::messages::relay::NodeRequest;
use crate::actors::peer::handshake::Secret;
use crate::codec::{self, CodecError};
use crate::eventual::step::ReplicatedRecord;
use crate::eventual::{Members, Origin, StoreId, StoreIds, SyncState, Vector};
use crate::storage::kv::replica::RangeChecksum;
use crate::types::{Key, Revision};

const OLDEST_VERSION: u8 = 4;
const NEWEST_VERSION: u8 = 5;

/// The key derivation context, which separates this key from other uses of the cluster secret.
const KEY_CONTEXT: &str = "ConureDB replica message 2";

/// The header of every message: the sender's identity and sync state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageHeader {
    pub from: String,
    /// The sender's current origin, which distinguishes two nodes with the same name.
    pub origin: Origin,
    /// The sender's version vector and GC horizon.
    pub standing: SyncState,
    /// Whether the sender is in a full resync.
    pub is_returning: bool,
    pub clock_ms: u64,
    /// The checksum of the sender's member list.
    pub list: u32,
    /// The member list itself, if the receiver's may differ.
    pub members: Option<Members>,
    /// Whether an operator has invited the receiver to join, even if it has left before.
    pub invites: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SyncRequestBody {
    /// A heartbeat, which carries only the header.
    Hello,
    /// The sender's own writes in `(after, through]`, as the current version of each key.
    Stream { origin: Origin, after: Revision, through: Revision, records: Vec<ReplicatedRecord> },
    /// Requests the next chunk of an anti-entropy scan: the versions after the key `after` that the sender's version
    /// vector does not cover. A node in a full resync sets `before` to its version vector from before the resync. It
    /// then receives all versions, but values only for those that `before` does not cover.
    Walk {
        after: Option<Key>,
        before: Option<Vector>,
        /// The size limit of the chunk: the response ends with the version that reaches it.
        most_bytes: usize,
    },
    /// Requests the indexes of the ranges whose checksums differ. Each range starts after the last key of the previous
    /// one.
    Compare { after: Option<Key>, sums: Vec<RangeChecksum> },
    /// Repairs the range `(after, to]`: the receiver merges `records` and returns its own versions.
    Mend { after: Option<Key>, to: Option<Key>, records: Vec<ReplicatedRecord> },
    /// Makes the receiver leave the store, at an operator's request.
    Leave,
    /// The same, even if the handover of its writes fails.
    ForcedLeave,
    /// Requests the receiver's health report.
    Report(Depth),
    /// A client's request about the receiver. The sender has authorized it.
    Relayed(NodeRequest),
}

impl SyncRequestBody {
    /// Returns the version of the request and of its response.
    pub(super) fn version(&self) -> u8 {
        match self {
            Self::ForcedLeave | Self::Report(_) | Self::Relayed(_) => NEWEST_VERSION,
            _ => OLDEST_VERSION,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SyncReplyBody {
    /// No payload: the header carries the sync state.
    Standing,
    /// A chunk of versions in key order. `to` is the last key scanned, or `None` if the scan is complete.
    Piece { records: Vec<ReplicatedRecord>, to: Option<Key> },
    /// The indexes of the ranges whose checksums differ.
    Differ(Vec<u32>),
    /// A health report as JSON, or the response to a relayed request.
    Document(Result<String, RequestError>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyncRequest {
    pub head: MessageHeader,
    /// The body of the request.
    pub ask: SyncRequestBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyncReply {
    pub head: MessageHeader,
    /// The body of the reply.
    pub told: SyncReplyBody,
}

/// The part of a request that decides whether it is admitted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Envelope {
    /// The IDs of the sender's store.
    pub ids: StoreIds,
    /// The node for which the request is meant. Any other member treats it as a hello.
    pub to: Option<String>,
    pub merge: Merge,
}

impl Envelope {
    pub(crate) fn is_for(&self, name: &str) -> bool {
        self.to.as_ref().is_none_or(|to| to == name)
    }
}

/// Whether, and on what grounds, a request may merge two stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Merge {
    #[default]
    Never,
    /// The receiver is among the sender's seeds.
    Seed,
    /// An operator has called `POST /members/join`.
    Join,
    /// Both nodes must be members of the Raft cluster with this ID.
    Cluster(u128),
}

impl Merge {
    /// Only asks who is at an address. No Raft cluster has this ID, so a node of any release refuses it with its name and store, even
    /// if it has left a store, and without a warning.
    pub(crate) const PROBE: Merge = Merge::Cluster(0);

    /// Returns whether the request also applies to a node that has left its store.
    pub(crate) fn is_invitation(self) -> bool {
        matches!(self, Merge::Join | Merge::Cluster(_))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Response {
    Accepted {
        ids: StoreIds,
        /// The address from which the request came.
        caller_ip: Option<IpAddr>,
        reply: Box<SyncReply>,
    },
    /// The receiver belongs to another store, or to none yet.
    Refused { name: String, store: Option<StoreId> },
}

/// The reason why bytes are not a valid message.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    #[error("invalid message: too short")]
    Short,
    #[error(
        "message version mismatch: the other node speaks version {0}, this one {NEWEST_VERSION}: upgrade the older node; \
         from a release before 0.8, upgrade all nodes to 0.8 first, or stop them all"
    )]
    Version(u8),
    #[error(
        "message authentication failed: the cluster secrets differ; set the same CONURE_CLUSTER_SECRET on all nodes"
    )]
    /// The MAC does not match.
    Proof,
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// Computes the MAC of a message. The returned type compares in constant time.
fn compute_mac(secret: &[u8], bytes: &[u8]) -> blake3::Hash {
    blake3::keyed_hash(&blake3::derive_key(KEY_CONTEXT, secret), bytes)
}

/// Encodes and authenticates a message.
pub(super) fn seal<T: Serialize>(
    version: u8,
    secret: &[u8],
    message: &T,
) -> Result<Bytes, WireError> {
    let mut bytes = vec![version];
    codec::encode_append(message, &mut bytes)?;
    let mac = compute_mac(secret, &bytes);
    bytes.extend_from_slice(mac.as_bytes());
    Ok(bytes.into())
}

/// Decodes a message, and returns it with the secret that authenticates it.
pub(super) fn open<'s, T: DeserializeOwned>(
    secret: &'s Secret,
    bytes: &Bytes,
) -> Result<(T, &'s [u8]), WireError> {
    let (signed, mac) = bytes.split_last_chunk::<{ blake3::OUT_LEN }>().ok_or(WireError::Short)?;
    let (&version, message) = signed.split_first().ok_or(WireError::Short)?;
    if !(OLDEST_VERSION..=NEWEST_VERSION).contains(&version) {
        return Err(WireError::Version(version));
    }
    let key = secret.keys().find(|secret| compute_mac(secret, signed) == *mac);
    let key = key.ok_or(WireError::Proof)?;
    Ok((codec::decode_shared(&bytes.slice_ref(message))?, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_secret_or_version_is_rejected_with_a_reason() {
        let (ours, none) = (Secret::new("ours"), Secret::default());
        let sealed = seal(NEWEST_VERSION, ours.present(), &SyncReplyBody::Standing).unwrap();
        assert_eq!(
            open::<SyncReplyBody>(&ours, &sealed).ok(),
            Some((SyncReplyBody::Standing, &b"ours"[..]))
        );
        std::assert_matches!(open::<SyncReplyBody>(&none, &sealed), Err(WireError::Proof));
        let mut newer = sealed.to_vec();
        newer[0] += 1;
        let opened = open::<SyncReplyBody>(&ours, &newer.into());
        std::assert_matches!(opened, Err(WireError::Version(theirs)) if theirs == NEWEST_VERSION + 1);
        for at in 0..sealed.len() {
            assert!(
                open::<SyncReplyBody>(&ours, &sealed.slice(..at)).is_err(),
                "truncated at {at}"
            );
            let mut changed = sealed.to_vec();
            changed[at] ^= 1;
            assert!(open::<SyncReplyBody>(&ours, &changed.into()).is_err(), "changed at {at}");
        }
    }
}
