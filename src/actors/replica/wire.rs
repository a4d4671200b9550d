//! What nodes of an eventually consistent store say to each other.
//!
//! ```text
//! version u8 · the question or the answer, as `codec` encodes it · keyed BLAKE3 of all before it
//! ```
//!
//! The key derives from the cluster secret; where there is none that is empty, so that "no secret" matches only "no secret". It
//! keeps strangers out of a network that is trusted not to change what travels, as between the nodes of a Raft cluster.
//!
//! An answer proves the secret that its question proved. So a node that has the former secret alone still gives and gets data
//! while the secret is being replaced.
//!
//! Each question and each answer says how things stand where it comes from, from the same state as its data.

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::actors::peer::handshake::Secret;
use crate::codec::{self, CodecError};
use crate::eventual::step::Carried;
use crate::eventual::{Members, Origin, Standing, Vector};
use crate::storage::kv::replica::Sum;
use crate::types::{Key, NEWEST_LEVEL, Revision};

/// Raised when a message changes.
const VERSION: u8 = 3;

/// Keeps the key apart from all else that the cluster secret is used for.
const KEY_CONTEXT: &str = "ConureDB replica message 2";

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
        /// The answer ends with the version that reaches so many bytes.
        most_bytes: usize,
    },
    /// Which of these ranges, each from the end of the one before on, differ.
    Compare {
        after: Option<Key>,
        sums: Vec<Sum>,
    },
    /// The versions between two keys, after those of the asker are taken.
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

/// Sums are compared in constant time.
fn prove(secret: &[u8], bytes: &[u8]) -> blake3::Hash {
    blake3::keyed_hash(&blake3::derive_key(KEY_CONTEXT, secret), bytes)
}

pub fn seal<T: Serialize>(secret: &[u8], message: &T) -> Result<Bytes, WireError> {
    let mut bytes = vec![VERSION];
    codec::encode_behind(message, &mut bytes)?;
    let proof = prove(secret, &bytes);
    bytes.extend_from_slice(proof.as_bytes());
    Ok(bytes.into())
}

/// A message, and which of the secrets it proves.
pub fn open<'s, T: DeserializeOwned>(
    secret: &'s Secret,
    bytes: &Bytes,
) -> Result<(T, &'s [u8]), WireError> {
    let (said, proof) = bytes.split_last_chunk::<{ blake3::OUT_LEN }>().ok_or(WireError::Short)?;
    let (&version, message) = said.split_first().ok_or(WireError::Short)?;
    if version != VERSION {
        return Err(WireError::Version(version));
    }
    let proven = secret.keys(NEWEST_LEVEL).find(|secret| prove(secret, said) == *proof);
    let proven = proven.ok_or(WireError::Proof)?;
    Ok((codec::decode_shared(&bytes.slice_ref(message))?, proven))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_another_secret_or_speaks_another_version_is_refused_by_name() {
        let (ours, none) = (Secret::new("ours"), Secret::default());
        let sealed = seal(ours.present(), &Told::Standing).expect("a short message");
        assert_eq!(open::<Told>(&ours, &sealed).ok(), Some((Told::Standing, &b"ours"[..])));
        assert!(matches!(open::<Told>(&none, &sealed), Err(WireError::Proof)));
        let mut newer = sealed.to_vec();
        newer[0] += 1;
        let opened = open::<Told>(&ours, &newer.into());
        assert!(matches!(opened, Err(WireError::Version(theirs)) if theirs == VERSION + 1));
        for at in 0..sealed.len() {
            assert!(open::<Told>(&ours, &sealed.slice(..at)).is_err(), "cut at {at}");
            let mut changed = sealed.to_vec();
            changed[at] ^= 1;
            assert!(open::<Told>(&ours, &changed.into()).is_err(), "changed at {at}");
        }
    }
}
