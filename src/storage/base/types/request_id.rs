//! The ids by which the store recognizes a retried request.

use serde::{Deserialize, Serialize};

/// The end of the client name that stands for an opaque key. No header can contain it.
const OPAQUE_SUFFIX: char = '\0';

/// The length of the hash of an opaque key: 128 bits.
const HASH_DIGITS: usize = 32;

/// The maximum length of the client name in an `Idempotency-Key`, in bytes.
pub const MAX_CLIENT_BYTES: usize = 128;

/// The id of a request that may be retried: `Idempotency-Key: <client>:<sequence>`.
///
/// A client gives its writes increasing sequence numbers and has one in flight at a time. The store keeps the outcome
/// of each client's latest sequence number (Raft dissertation, section 6.3).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestId {
    pub client: String,
    pub sequence: u64,
}

impl RequestId {
    /// Returns the id for an opaque key, such as a UUID. It is that of a client who writes only once, and whose name is
    /// the hash of the key. Any number of these may be in flight.
    pub fn opaque(key: &[u8]) -> RequestId {
        let hash = blake3::hash(key).to_hex();
        RequestId { client: format!("{}{OPAQUE_SUFFIX}", &hash[..HASH_DIGITS]), sequence: 0 }
    }

    /// Scopes an idempotency key to a user, so that one user cannot fetch another's stored outcome, which may contain
    /// values that the write read. The space is a safe separator, because the client ID in an idempotency key cannot
    /// contain one.
    pub fn of_user(self, user: &str) -> RequestId {
        RequestId { client: format!("{user} {}", self.client), ..self }
    }

    /// Returns the client as it was before [`RequestId::of_user`], if that was applied.
    pub(crate) fn client_without_user(&self) -> Option<&str> {
        Some(self.client.rsplit_once(' ')?.1)
    }

    /// Returns the user of a stored client name, if [`RequestId::of_user`] was applied.
    pub(crate) fn user_of(client: &str) -> Option<&str> {
        Some(client.rsplit_once(' ')?.0)
    }

    pub(crate) fn is_opaque(&self) -> bool {
        self.sequence == 0 && self.client.ends_with(OPAQUE_SUFFIX)
    }
}
