//! Access to the value that a put overwrites, and reuse of its overflow page.
//!
//! When a record is overwritten, the state machine moves it to the history, along with its value. For a large value,
//! the history entry would need an overflow page identical to that of the overwritten entry. The existing page is
//! therefore transferred to the history entry ([`KeptBody`]) without being read, copied or rewritten.

use std::cell::OnceCell;

use bytes::Bytes;

use crate::storage::btree::node::{MAX_INLINE_VALUE_BYTES, Payload};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::Guard;
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;

/// The current value of a key that is being overwritten, borrowed from its page.
pub struct Present<'a> {
    pub(crate) payload: Payload<'a>,
    pub(crate) draft: &'a Draft,
    pub(crate) guard: &'a Guard,
    pub(crate) kept: &'a OnceCell<KeepRequest>,
}

/// A body that is to be kept if its entry is overwritten.
pub(crate) struct KeepRequest {
    body: KeptBody,
    remainder: Vec<u8>,
}

impl KeepRequest {
    /// Leaves the remainder with the draft until another entry takes the body.
    pub(crate) fn register(self, draft: &mut Draft) -> KeptBody {
        if !self.remainder.is_empty() {
            draft.kept_remainders.insert(self.body.page, self.remainder);
        }
        self.body
    }
}

/// The overflow page of an overwritten value. No entry refers to it until it is stored with another entry
/// (`WriteTxn::put_kept`), which must happen in the same transaction.
#[must_use]
#[derive(Clone, Copy, Debug)]
pub struct KeptBody {
    pub(crate) page: PageRef,
    pub(crate) len_bytes: usize,
}

impl KeptBody {
    pub fn len_bytes(&self) -> usize {
        self.len_bytes
    }
}

/// The part of a value after its head: either new bytes, or the overflow page of an overwritten value.
#[derive(Clone, Copy)]
pub(crate) enum Body<'a> {
    Bytes(&'a [u8]),
    Kept(KeptBody),
}

impl Body<'_> {
    pub(crate) fn len_bytes(&self) -> usize {
        match self {
            Body::Bytes(bytes) => bytes.len(),
            Body::Kept(kept_body) => kept_body.len_bytes,
        }
    }
}

impl Present<'_> {
    /// Returns the part of the value that is stored in the leaf: all of an inline value, or the head of a large one.
    pub fn head(&self) -> &[u8] {
        self.payload.head()
    }

    /// Returns the length of the whole value.
    pub(crate) fn value_len(&self) -> usize {
        self.payload.value_len()
    }

    /// Reads the rest of the value, which is empty for an inline value.
    pub fn body(&self) -> Result<Bytes, StorageError> {
        match self.payload {
            Payload::Inline(_) => Ok(Bytes::new()),
            payload => Ok(self.draft.value(payload, self.guard)?.body),
        }
    }

    /// Requests that the overflow page is not freed when the key is overwritten, so that another entry can reuse the
    /// page without reading it. Returns whether the page is kept.
    ///
    /// The page is kept only if the body alone is too large to be inline. The other entry then needs an overflow page
    /// however short its own head is.
    pub(crate) fn keep_body(&self) -> bool {
        let Payload::Overflow { head, len_bytes, page, remainder } = self.payload else {
            return false;
        };
        let len_bytes = len_bytes as usize - head.len();
        if len_bytes <= MAX_INLINE_VALUE_BYTES {
            return false;
        }
        self.kept.get_or_init(|| KeepRequest {
            body: KeptBody { page, len_bytes },
            remainder: remainder.to_vec(),
        });
        true
    }
}

/// The result of a put.
pub(crate) struct PutResult {
    /// Whether the key existed.
    pub was_present: bool,
    /// The overflow page that [`Present::keep_body`] kept.
    pub kept_body: Option<KeptBody>,
}
