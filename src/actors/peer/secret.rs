//! The cluster secret: its form in each protocol version, and secret rotation.
//!
//! During a rotation a node has two secrets and accepts a proof under either. As a listener it must give its own proof
//! first, and the caller's nonce selects the secret for that proof: the previous secret if the lowest bit is set. A
//! caller that knows only one of the two thus succeeds on its first or second attempt, whatever its release. A secret
//! can therefore be rotated by restarting each node twice: once to add the new secret, and once to drop the old one.
//! The first secret is introduced in the same way, with the empty secret as the previous one.

use bytes::Bytes;

/// The last protocol version that uses the secret verbatim, including surrounding whitespace.
const LAST_LITERAL_VERSION: u16 = 6;

/// The current cluster secret and, during a rotation, the previous one. Never printed.
#[derive(Clone, Default)]
pub struct Secret {
    current: Key,
    previous: Option<Key>,
}

#[derive(Clone, Default)]
struct Key {
    /// The secret without surrounding whitespace.
    secret: Bytes,
    /// The secret exactly as it was configured, for versions up to `LAST_LITERAL_VERSION`.
    literal: Bytes,
}

impl Key {
    /// Returns the HMAC key for a connection of this protocol version.
    fn for_version(&self, version: u16) -> &[u8] {
        match version <= LAST_LITERAL_VERSION {
            true => &self.literal,
            false => &self.secret,
        }
    }
}

impl Secret {
    pub fn new(secret: impl Into<Bytes>) -> Secret {
        let secret = secret.into();
        Secret { current: Key { literal: secret.clone(), secret }, previous: None }
    }

    /// Sets the verbatim form of the secret as it was configured, for example with a trailing newline.
    pub fn as_given(mut self, literal: impl Into<Bytes>) -> Secret {
        self.current.literal = literal.into();
        self
    }

    /// Adds the previous secret, for a rotation.
    pub fn after(self, previous: Secret) -> Secret {
        Secret { previous: Some(previous.current), ..self }
    }

    /// Returns the current secret without surrounding whitespace, for uses that involve no older release.
    pub fn present(&self) -> &[u8] {
        &self.current.secret
    }

    /// Returns whether a peer without any secret is refused.
    pub fn is_required(&self) -> bool {
        self.keys(u16::MAX).all(|key| !key.is_empty())
    }

    /// Returns the keys that are accepted on a connection of this protocol version.
    pub fn keys(&self, version: u16) -> impl Iterator<Item = &[u8]> {
        [Some(&self.current), self.previous.as_ref()]
            .into_iter()
            .flatten()
            .map(move |it| it.for_version(version))
    }

    /// Returns the key for this node's proof to a caller with this nonce.
    pub(super) fn proof_key(&self, version: u16, nonce: u128) -> &[u8] {
        let previous = self.previous.as_ref().filter(|_| nonce & 1 == 1);
        previous.unwrap_or(&self.current).for_version(version)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.current.literal.is_empty() { "Secret(none)" } else { "Secret(***)" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrounding_whitespace_counts_only_in_version_6() {
        let (plain, saved) = (Secret::new("s"), Secret::new("s").as_given("s\n"));
        let keys = |secret: &Secret, version| secret.keys(version).map(<[u8]>::to_vec).collect();
        let both = |secret: &Secret| -> [Vec<Vec<u8>>; 2] { [keys(secret, 6), keys(secret, 7)] };
        assert_eq!(both(&saved), [[b"s\n".to_vec()], [b"s".to_vec()]]);
        assert_eq!(both(&plain), [[b"s".to_vec()], [b"s".to_vec()]]);
    }
}
