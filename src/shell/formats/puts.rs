//! The puts of a file, which may give each key one value. Only hashes are kept, so the sizes of keys and values do not matter.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use super::Reader;
use crate::shell::export_format::Put;
use crate::shell::lexer::quote;

pub(crate) struct Puts<'a> {
    pub reader: Box<dyn Reader>,
    prefix: &'a [u8],
    now_ms: u64,
    /// The hash of each key's value and TTL, by 128 bits of the key's hash.
    values: HashMap<[u64; 2], u64>,
    hasher: RandomState,
}

impl Puts<'_> {
    pub(crate) fn new(reader: Box<dyn Reader>, prefix: &[u8], now_ms: u64) -> Puts<'_> {
        Puts { reader, prefix, now_ms, values: HashMap::new(), hasher: RandomState::new() }
    }

    /// Returns the next line that is not an exact repetition. Its put is `None` if the key has expired.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, Option<Put>)>, String> {
        while let Some((number, line)) = self.reader.next()? {
            let put = line
                .into_put(self.prefix, self.now_ms)
                .map_err(|why| format!("line {number}: {why}"))?;
            if put.as_ref().map_or(Ok(true), |put| self.insert(put))? {
                return Ok(Some((number, put)));
            }
        }
        Ok(None)
    }

    /// Returns whether the key is new, as opposed to an exact repetition.
    fn insert(&mut self, (key, value, ttl_ms): &Put) -> Result<bool, String> {
        let (id, hash) = (
            [0_u8, 1].map(|half| self.hasher.hash_one((half, key))),
            self.hasher.hash_one((value, ttl_ms)),
        );
        match self.values.insert(id, hash) {
            Some(earlier) if earlier != hash => Err(format!(
                "the key {} has two different values; remove one",
                quote(key.as_bytes())
            )),
            earlier => Ok(earlier.is_none()),
        }
    }
}
