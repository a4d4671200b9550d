//! Keys and values that are decoded as slices of their input, without a copy.
//!
//! serde lends a field its bytes, but does not tell who owns them. So the decoder's caller names the owner for its thread
//! ([`within`]), and a field looks there ([`deserialize`]). A slice keeps the whole input in memory: this is for messages
//! that are decoded, used and dropped.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, Error, Visitor};

thread_local! {
    static INPUT: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Runs `decode`, whose fields share the memory of `input`. The format has to have byte strings.
pub fn within<T>(input: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    struct Outer(Option<Bytes>);

    impl Drop for Outer {
        fn drop(&mut self) {
            INPUT.set(self.0.take());
        }
    }

    let _outer = Outer(INPUT.replace(Some(input.clone())));
    decode(input)
}

/// For `#[serde(deserialize_with)]`: a slice inside of [`within`], and else a copy.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    INPUT.with_borrow(|input| match input {
        Some(input) => deserializer.deserialize_bytes(SliceOf(input)),
        None => Bytes::deserialize(deserializer),
    })
}

struct SliceOf<'a>(&'a Bytes);

impl Visitor<'_> for SliceOf<'_> {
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
