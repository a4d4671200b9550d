//! The operator's keys. They encrypt nothing themselves: each file and object has a key derived from a random salt.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

use crate::text;

const KEY_BYTES: usize = 32;
const REMEDY: &str = "generate a key with `openssl rand -hex 32`";

pub type Salt = [u8; 32];

/// A hash of a key, which identifies it without revealing it. Never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{:016x}", *_0)]
pub struct KeyId(pub(super) u64);

/// The key that some data needs is not among the given ones.
#[derive(Clone, Debug, thiserror::Error)]
#[error("encrypted with key {needed}, but {}", describe_given(given))]
pub struct MissingKey {
    pub needed: KeyId,
    given: Vec<KeyId>,
}

fn describe_given(given: &[KeyId]) -> String {
    let ids = Vec::from_iter(given.iter().map(KeyId::to_string)).join(", ");
    match given {
        [] => "no key was given; pass --encryption-key-file or --encryption-key-command".into(),
        _ => format!("the given keys are {ids}; add the missing key as a further line"),
    }
}

#[derive(Clone)]
pub(super) struct Key {
    pub id: KeyId,
    secret: [u8; KEY_BYTES],
}

impl Key {
    fn parse(line: &str) -> Option<Key> {
        let secret = match blake3::Hash::from_hex(line) {
            Ok(bytes) => bytes.into(),
            Err(_) => {
                let line = line.trim_suffix('=');
                let bytes = STANDARD_NO_PAD.decode(line).or_else(|_| URL_SAFE_NO_PAD.decode(line));
                <[u8; KEY_BYTES]>::try_from(bytes.ok()?).ok()?
            }
        };
        let hash = blake3::derive_key("ConureDB 2026-12 key id", &secret);
        Some(Key { id: KeyId(u64::from_be_bytes(*hash.first_chunk()?).max(1)), secret })
    }

    /// Derives the key for one purpose and one salt.
    pub(crate) fn derive(&self, purpose: &'static str, salt: &Salt) -> [u8; KEY_BYTES] {
        blake3::Hasher::new_derive_key(purpose).update(&self.secret).update(salt).finalize().into()
    }
}

/// The keys of a node or a tool. The default has none.
#[derive(Clone, Default)]
pub struct Keyring {
    keys: Arc<[Key]>,
    /// The source of salts, if the first key encrypts new data.
    salts: Option<Arc<dyn Fn() -> Salt + Send + Sync>>,
    is_turned_off: bool,
}

impl Keyring {
    /// Parses keys in hexadecimal or base64, one per line. The first encrypts, unless the line `none` precedes it.
    /// `salts` must be unpredictable. An error never quotes the input.
    pub fn parse(
        input: &[u8],
        salts: impl Fn() -> Salt + Send + Sync + 'static,
    ) -> Result<Keyring, String> {
        let input = text::decode(input)
            .map_err(|_| format!("expected text in hexadecimal or base64; {REMEDY}"))?;
        let (mut keys, mut is_turned_off) = (Vec::new(), false);
        for (number, line) in (1..).zip(input.replace("\r\n", "\n").split(['\r', '\n'])) {
            match text::unquoted(line) {
                "" => {}
                comment if comment.starts_with('#') => {}
                "none" if keys.is_empty() => is_turned_off = true,
                "none" => return Err(format!("line {number}: `none` must precede all keys")),
                line => keys.push(Key::parse(line).ok_or_else(|| {
                    format!(
                        "line {number} is not a key of 32 bytes in hexadecimal or base64; {REMEDY}"
                    )
                })?),
            }
        }
        if keys.is_empty() && !is_turned_off {
            return Err(format!("found no key; {REMEDY}"));
        }
        let salts = (!is_turned_off).then(|| Arc::new(salts) as _);
        Ok(Keyring { keys: keys.into(), salts, is_turned_off })
    }

    /// Returns the id of the key that encrypts new data.
    pub fn current_id(&self) -> Option<KeyId> {
        self.salts.as_ref().and(self.keys.first()).map(|key| key.id)
    }

    /// Returns whether the operator gave keys, or asked for plaintext with `none`.
    pub fn is_configured(&self) -> bool {
        self.is_turned_off || !self.keys.is_empty()
    }

    /// Returns the key that encrypts new data, and an unused salt.
    pub(super) fn current(&self) -> Option<(&Key, Salt)> {
        Some((self.keys.first()?, self.salts.as_ref()?()))
    }

    pub fn contains(&self, id: KeyId) -> bool {
        self.find(id).is_ok()
    }

    pub(super) fn find(&self, needed: KeyId) -> Result<&Key, MissingKey> {
        let missing = || MissingKey { needed, given: self.keys.iter().map(|key| key.id).collect() };
        self.keys.iter().find(|key| key.id == needed).ok_or_else(missing)
    }
}
