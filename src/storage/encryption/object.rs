//! An *object*: data that is written once, with a plaintext label, a compressed body and a checksum.
//!
//! With a key, the body is also encrypted by AES-256-GCM. That authenticates the header, the label and the object's
//! name, so objects can be neither changed nor exchanged. Each object has its own derived key, so the nonce is constant.

use bytes::{Buf, BufMut, Bytes};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::keys::{Key, KeyId, Keyring, MissingKey, Salt};
use crate::codec::MAX_ENCODED_BYTES;

const MAGIC: [u8; 8] = *b"CONUREOB";
const VERSION: u16 = 1;
/// Magic, version, label length, body length before compression, key id and salt.
const HEADER_BYTES: usize = 8 + 2 + 2 + 4 + 8 + 32;

/// The limit for an object, and for its body. Writers stop at a few MiB, which one entry or record may exceed.
pub const MAX_BYTES: usize = MAX_ENCODED_BYTES + (32 << 20);

#[derive(Clone, Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("corrupt: {0}")]
    Corrupt(&'static str),
    #[error(
        "in format version {0}, but this release reads version {VERSION}; run the newer release"
    )]
    Version(u16),
    #[error(transparent)]
    Key(#[from] MissingKey),
}

fn cipher(key: &Key, salt: &Salt) -> (LessSafeKey, Nonce) {
    let key = UnboundKey::new(&AES_256_GCM, &key.derive("ConureDB 2026-12 object key", salt));
    let key = LessSafeKey::new(key.expect("a derived key has 32 bytes"));
    (key, Nonce::assume_unique_for_key([0; NONCE_LEN]))
}

/// Encodes an object, under the current key if there is one.
pub fn seal(name: &str, label: &str, body: &[u8], keys: &Keyring) -> Bytes {
    let current = keys.current();
    let mut header = MAGIC.to_vec();
    header.put_u16_le(VERSION);
    header.put_u16_le(label.len() as u16);
    header.put_u32_le(body.len() as u32);
    header.put_u64_le(current.map_or(0, |(key, _)| key.id.0));
    header.put_slice(&current.map_or([0; 32], |(_, salt)| salt));
    header.put_slice(label.as_bytes());
    let start = header.len();
    let mut bytes = vec![0; start + lz4_flex::block::get_maximum_output_size(body.len())];
    bytes[..start].copy_from_slice(&header);
    let compressed = lz4_flex::block::compress_into(body, &mut bytes[start..]);
    bytes.truncate(start + compressed.expect("the buffer has the maximum size"));
    if let Some((key, salt)) = current {
        let (key, nonce) = cipher(key, &salt);
        header.put_slice(name.as_bytes());
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(header), &mut bytes[start..]);
        bytes.put_slice(tag.expect("the body is within the limit of GCM").as_ref());
    }
    bytes.put_u32_le(checksum(name, &bytes));
    bytes.into()
}

fn checksum(name: &str, content: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(name.as_bytes());
    crc.update(content);
    crc.finalize()
}

/// An object whose checksum is correct.
pub struct Object<'a> {
    pub key_id: Option<KeyId>,
    pub label: &'a str,
    name: &'a str,
    header: &'a [u8],
    salt: Salt,
    sealed: &'a [u8],
    body_bytes: usize,
}

impl<'a> Object<'a> {
    /// Verifies as much as is possible without the key.
    pub fn parse(name: &'a str, bytes: &'a [u8]) -> Result<Object<'a>, ObjectError> {
        let parts = bytes.split_last_chunk().filter(|(content, _)| content.len() >= HEADER_BYTES);
        let (content, crc) = parts.ok_or(ObjectError::Corrupt("it is truncated"))?;
        if !content.starts_with(&MAGIC) || checksum(name, content) != u32::from_le_bytes(*crc) {
            return Err(ObjectError::Corrupt("checksum mismatch"));
        }
        let mut fields = &content[MAGIC.len()..];
        match fields.get_u16_le() {
            VERSION => {}
            other => return Err(ObjectError::Version(other)),
        }
        let (label_bytes, body_bytes) = (fields.get_u16_le(), fields.get_u32_le() as usize);
        let key_id = Some(KeyId(fields.get_u64_le())).filter(|id| id.0 != 0);
        let mut salt = [0; 32];
        fields.copy_to_slice(&mut salt);
        let invalid = || ObjectError::Corrupt("invalid header");
        let parts = content.split_at_checked(HEADER_BYTES + usize::from(label_bytes));
        let (header, sealed) = parts.filter(|_| body_bytes <= MAX_BYTES).ok_or_else(invalid)?;
        let label = str::from_utf8(&header[HEADER_BYTES..]).map_err(|_| invalid())?;
        Ok(Object { key_id, label, name, header, salt, sealed, body_bytes })
    }

    /// Decrypts and decompresses the body.
    pub fn open(&self, keys: &Keyring) -> Result<Bytes, ObjectError> {
        let mut buffer;
        let compressed = match self.key_id {
            None => self.sealed,
            Some(id) => {
                let (key, nonce) = cipher(keys.find(id)?, &self.salt);
                let associated = Aad::from([self.header, self.name.as_bytes()].concat());
                buffer = self.sealed.to_vec();
                let opened = key.open_in_place(nonce, associated, &mut buffer);
                opened.map_err(|_| ObjectError::Corrupt("authentication failed"))?
            }
        };
        let mut body = vec![0; self.body_bytes];
        match lz4_flex::block::decompress_into(compressed, &mut body) {
            Ok(len) if len == body.len() => Ok(body.into()),
            _ => Err(ObjectError::Corrupt("it cannot be decompressed")),
        }
    }
}
