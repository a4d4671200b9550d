//! What nodes of an eventually consistent store say to each other.
//!
//! ```text
//! version u8 · the question or the answer, as `codec` encodes it · HMAC-SHA-256 over all before it
//! ```
//!
//! The key is the cluster secret; where there is none it is empty, so that "no secret" matches only "no secret". It keeps
//! strangers out of a network that is trusted not to change what travels, as between the nodes of a Raft cluster.
//!
//! Each question and each answer says how things stand where it comes from, from the same state as its data.

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::Sha256;

use crate::actors::peer::handshake::Secret;
use crate::codec::{self, CodecError};
use crate::eventual::step::Carried;
use crate::eventual::{Members, Origin, Standing, Vector};
use crate::storage::kv::replica::Sum;
use crate::types::{Key, NEWEST_LEVEL, Revision};

/// Raised when a message changes.
const VERSION: u8 = 1;

const PROOF_BYTES: usize = 32;

/// Who speaks, and how things stand there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub from: String,
    /// Tells two nodes of one name apart.
    pub origin: Origin,
    pub standing: Standing,
    pub is_returning: bool,
    pub clock_ms: u64,
    /// A checksum of the list of members there.
    pub list: u32,
    /// The list itself, where the other has another one.
    pub members: Option<Members>,
    /// An operator wants the other among the members, also if it has left before.
    pub invites: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    Hello,
    /// What the asker wrote itself in `(after, through]`: of each key the version that it has now.
    Stream {
        origin: Origin,
        after: Revision,
        through: Revision,
        records: Vec<Carried>,
    },
    /// Versions behind a key that the asker's vector does not cover. One that returns asks for all of them, and for the values
    /// of those that it did not have `before`.
    Walk {
        after: Option<Key>,
        before: Option<Vector>,
    },
    /// Which of these ranges, each from the end of the one before on, differ.
    Compare {
        after: Option<Key>,
        sums: Vec<Sum>,
    },
    /// All versions between two keys, for those that the asker has.
    Mend {
        after: Option<Key>,
        to: Option<Key>,
        records: Vec<Carried>,
    },
    /// An operator wants the node to leave the others.
    Leave,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// Nothing but how things stand.
    Standing,
    /// Versions in the order of their keys, and the last key that was looked at; nothing when there are no more.
    Piece {
        records: Vec<Carried>,
        to: Option<Key>,
    },
    Differ(Vec<u32>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub head: Head,
    pub ask: Ask,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub head: Head,
    pub told: Told,
}

/// Why bytes are no message.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    #[error("it is too short for a message of a node")]
    Short,
    #[error("the node there speaks version {0}, this one {VERSION}: run the same release on both")]
    Version(u8),
    #[error("it does not prove the cluster secret: give all nodes the same CONURE_CLUSTER_SECRET")]
    Proof,
    #[error(transparent)]
    Codec(#[from] CodecError),
}

fn prove(key: &[u8], bytes: &[u8]) -> Hmac<Sha256> {
    let mac = <Hmac<Sha256> as KeyInit>::new_from_slice(key);
    let mut mac = mac.expect("HMAC takes keys of any length");
    mac.update(bytes);
    mac
}

pub fn seal<T: Serialize>(secret: &Secret, message: &T) -> Result<Bytes, WireError> {
    let mut bytes = vec![VERSION];
    codec::encode_behind(message, &mut bytes)?;
    let proof = prove(secret.present(), &bytes).finalize().into_bytes();
    bytes.extend_from_slice(&proof);
    Ok(bytes.into())
}

pub fn open<T: DeserializeOwned>(secret: &Secret, bytes: &Bytes) -> Result<T, WireError> {
    let len =
        bytes.len().checked_sub(PROOF_BYTES).filter(|len| *len > 0).ok_or(WireError::Short)?;
    let (said, proof) = bytes.split_at(len);
    if said[0] != VERSION {
        return Err(WireError::Version(said[0]));
    }
    let mut keys = secret.keys(NEWEST_LEVEL);
    if !keys.any(|key| prove(key, said).verify_slice(proof).is_ok()) {
        return Err(WireError::Proof);
    }
    Ok(codec::decode_shared(&bytes.slice(1..len))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_another_secret_or_speaks_another_version_is_refused_by_name() {
        let (ours, none) = (Secret::new("ours"), Secret::default());
        let sealed = seal(&ours, &Told::Standing).expect("a short message");
        assert_eq!(open::<Told>(&ours, &sealed).ok(), Some(Told::Standing));
        assert!(matches!(open::<Told>(&none, &sealed), Err(WireError::Proof)));
        let mut newer = sealed.to_vec();
        newer[0] += 1;
        assert!(matches!(open::<Told>(&ours, &newer.into()), Err(WireError::Version(2))));
        for len in 0..sealed.len() {
            assert!(open::<Told>(&ours, &sealed.slice(..len)).is_err());
        }
    }
}
