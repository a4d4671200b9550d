//! An encrypted backup file: a plain backup file, cut into objects.
//!
//! ```text
//! "CONUREBE" · file id (32 random bytes) · frames, each: length u32 · object
//! ```
//!
//! An object's name is the file id and its number, and the last has the label `end`. Frames therefore cannot be
//! reordered, dropped or taken from another file.

use std::io::{self, Read};

use bytes::{Buf, Bytes};

use super::keys::{KeyId, Keyring, Salt};
use super::object::{self, Object, ObjectError};
use crate::storage::backup::file::BackupError;

pub const MAGIC: [u8; 8] = *b"CONUREBE";
const END: &str = "end";
/// Smaller chunks share a frame.
const FRAME_BYTES: usize = 128 * 1024;

fn frame_name(file_id: &Salt, number: u64) -> String {
    format!("{}/{number}", blake3::Hash::from(*file_id))
}

/// Encrypts the chunks of a backup file, if there is a current key. Stops after the first error.
pub fn encrypt<E: Send + 'static>(
    mut chunks: impl Iterator<Item = Result<Bytes, E>> + Send + 'static,
    keys: Keyring,
) -> Box<dyn Iterator<Item = Result<Bytes, E>> + Send> {
    let Some((_, file_id)) = keys.current() else { return Box::new(chunks) };
    let mut next_number = Some(0);
    let frames = std::iter::from_fn(move || {
        let (number, mut body, mut label) = (next_number.take()?, Vec::new(), "");
        while body.len() < FRAME_BYTES && label != END {
            match chunks.next() {
                Some(Ok(chunk)) => body.extend_from_slice(&chunk),
                Some(Err(error)) => return Some(Err(error)),
                None => label = END,
            }
        }
        next_number = (label != END).then_some(number + 1);
        let object = object::seal(&frame_name(&file_id, number), label, &body, &keys);
        Some(Ok([&(object.len() as u32).to_le_bytes(), &object[..]].concat().into()))
    });
    Box::new(std::iter::once(Ok([&MAGIC[..], &file_id].concat().into())).chain(frames))
}

/// Reads an encrypted backup file as a plain one. Its I/O errors wrap a [`BackupError`].
pub struct Decryptor<R> {
    input: R,
    keys: Keyring,
    file_id: Salt,
    offset: u64,
    /// `None` after the last frame.
    next_number: Option<u64>,
    unread: Bytes,
}

impl<R: Read> Decryptor<R> {
    /// Reads the rest of a file whose [`MAGIC`] has been read.
    pub fn new(input: R, keys: Keyring) -> Decryptor<R> {
        let (offset, unread) = (MAGIC.len() as u64, Bytes::new());
        Decryptor { input, keys, file_id: [0; 32], offset, next_number: Some(0), unread }
    }

    /// Verifies checksums and completeness without decrypting. Returns the id of the key, and the size of the file.
    pub fn verify_checksums(mut self) -> Result<(KeyId, u64), BackupError> {
        let key_id = self.read_frame(0, false)?;
        while let Some(number) = self.next_number {
            self.read_frame(number, false)?;
        }
        Ok((key_id, self.offset))
    }

    fn take(&mut self, len: usize) -> Result<Bytes, BackupError> {
        let mut bytes = Vec::new();
        let read = self.input.by_ref().take(len as u64).read_to_end(&mut bytes);
        self.offset += bytes.len() as u64;
        match read {
            Ok(read) if read == len => Ok(bytes.into()),
            Ok(_) => Err(BackupError::Truncated { offset: self.offset }),
            Err(source) => Err(BackupError::Read { offset: self.offset, source }),
        }
    }

    fn read_frame(&mut self, number: u64, decrypts: bool) -> Result<KeyId, BackupError> {
        if number == 0 {
            self.take(size_of::<Salt>())?.copy_to_slice(&mut self.file_id);
        }
        let offset = self.offset;
        let corrupt = |what: &str| BackupError::Damaged { offset, what: what.to_owned() };
        let to_error = |error| match error {
            ObjectError::Corrupt(what) => corrupt(what),
            error => {
                BackupError::Read { offset, source: io::Error::other(format!("it is {error}")) }
            }
        };
        let len = self.take(4)?.get_u32_le() as usize;
        if len > object::MAX_BYTES {
            return Err(corrupt("invalid frame length"));
        }
        let (name, bytes) = (frame_name(&self.file_id, number), self.take(len)?);
        let object = Object::parse(&name, &bytes).map_err(to_error)?;
        let key_id = object.key_id.ok_or_else(|| corrupt("a frame is not encrypted"))?;
        if decrypts {
            self.unread = object.open(&self.keys).map_err(to_error)?;
        }
        self.next_number = (object.label != END).then_some(number + 1);
        if self.next_number.is_none() && self.take(1).is_ok() {
            return Err(BackupError::Trailing { offset: self.offset - 1 });
        }
        Ok(key_id)
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(number) = self.next_number.filter(|_| self.unread.is_empty()) {
            self.read_frame(number, true).map_err(io::Error::other)?;
        }
        (&mut self.unread).reader().read(buffer)
    }
}
