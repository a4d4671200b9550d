//! The cluster secret, and its rotation.
//!
//! During a rotation a node has two secrets and accepts a proof under either. As a listener it must give its own proof
//! first, and the caller's nonce selects the secret for that proof: the previous secret if the lowest bit is set. A
//! caller that knows only one of the two thus succeeds on its first or second attempt. A secret
//! can therefore be rotated by restarting each node twice: once to add the new secret, and once to drop the old one.
//! The first secret is introduced in the same way, with the empty secret as the previous one.

use bytes::Bytes;

/// The current cluster secret and, during a rotation, the previous one. Never printed.
#[derive(Clone, Default)]
pub struct Secret {
    current: Bytes,
    previous: Option<Bytes>,
}

impl Secret {
    pub fn new(secret: impl Into<Bytes>) -> Secret {
        Secret { current: secret.into(), previous: None }
    }

    /// Adds the previous secret, for a rotation.
    pub fn after(self, previous: Secret) -> Secret {
        Secret { previous: Some(previous.current), ..self }
    }

    /// Returns the current secret.
    pub fn present(&self) -> &[u8] {
        &self.current
    }

    /// Returns whether a peer without any secret is refused.
    pub fn is_required(&self) -> bool {
        self.keys().all(|key| !key.is_empty())
    }

    /// Returns the keys that are accepted.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        [Some(self.present()), self.previous.as_deref()].into_iter().flatten()
    }

    /// Returns the key for this node's proof to a caller with this nonce.
    pub(super) fn proof_key(&self, nonce: u128) -> &[u8] {
        self.previous.as_ref().filter(|_| nonce & 1 == 1).unwrap_or(&self.current)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.current.is_empty() { "Secret(none)" } else { "Secret(***)" })
    }
}
