//! Zero-copy deserialization of keys and values as slices of the input buffer.
//!
//! serde passes a field only borrowed bytes, not the buffer that owns them. The caller therefore registers the buffer
//! in a thread-local ([`within`]), where each field finds it ([`deserialize`]). A slice keeps the whole buffer alive,
//! so use this only for short-lived messages.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, Error, Visitor};

thread_local! {
    static INPUT: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Runs `decode` so that the decoded fields share the memory of `input`. The format must support byte strings.
pub fn within<T>(input: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    struct RestoreInput(Option<Bytes>);

    impl Drop for RestoreInput {
        fn drop(&mut self) {
            INPUT.set(self.0.take());
        }
    }

    let _restore = RestoreInput(INPUT.replace(Some(input.clone())));
    decode(input)
}

/// Deserializes bytes for `#[serde(deserialize_with)]`: as a slice of the input inside [`within`], and as a copy
/// otherwise.
///
/// # Errors
///
/// Returns the deserializer's error if the next value cannot be read as bytes.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    INPUT.with_borrow(|input| match input {
        Some(input) => deserializer.deserialize_bytes(SliceVisitor(input)),
        None => Bytes::deserialize(deserializer),
    })
}

struct SliceVisitor<'a>(&'a Bytes);

impl Visitor<'_> for SliceVisitor<'_> {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        let (input, part) = (self.0.as_ptr_range(), bytes.as_ptr_range());
        Ok(match input.start <= part.start && part.end <= input.end {
            true => self.0.slice_ref(bytes),
            false => Bytes::copy_from_slice(bytes),
        })
    }
}
