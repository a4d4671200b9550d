//! The two kinds of entry that hold a client's value, records and changes, for code that treats them alike.

use bytes::Bytes;

use crate::storage::compression::EncodedValue;
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::kv::change::{self, ChangeBuffer, ChangeEntry, Replaced, ReplacedValue};
use crate::storage::kv::layout::EncodedRecord;
use crate::storage::kv::{CHANGES, KV, bad_value};
use crate::storage::{TreeId, record_head};

/// The trees of such entries. Values move only from the first to the second.
pub(crate) const VALUE_TREES: [TreeId; 2] = [KV, CHANGES];

/// The size and the form of a value, read from the head of its entry.
#[derive(Clone, Copy)]
pub(crate) struct ValueSize {
    pub plain_len: usize,
    pub is_compressed: bool,
    pub saved_bytes: usize,
}

impl ValueSize {
    /// Returns `None` if the entry has no value.
    pub(crate) fn of(tree: TreeId, entry: &EntryRef<'_>) -> Option<ValueSize> {
        let (head, stored_len) = match tree {
            KV => (entry.head(), entry.value_len()),
            CHANGES => change::replaced_span(entry.head(), entry.value_len())
                .map(|it| (it.head, it.stored_len))?,
            _ => return None,
        };
        Some(ValueSize {
            plain_len: record_head::value_len(head, stored_len)?,
            is_compressed: record_head::plain_len(head).is_some(),
            saved_bytes: record_head::saved_bytes(head, stored_len),
        })
    }
}

/// A parsed entry.
pub(crate) enum ValueEntry {
    Record(EncodedRecord),
    Change(ChangeEntry<Bytes>, EncodedValue),
}

impl ValueEntry {
    pub(crate) fn read(tree: TreeId, entry: &EntryRef<'_>) -> Result<ValueEntry, StorageError> {
        let parsed = if tree == KV {
            EncodedRecord::parse(entry.value()?).map(ValueEntry::Record)
        } else {
            change::parse_change(entry.value()?)
                .map(|(change, value)| ValueEntry::Change(change, value))
        };
        parsed.map_err(bad_value)
    }

    pub(crate) fn value_mut(&mut self) -> &mut EncodedValue {
        match self {
            ValueEntry::Record(EncodedRecord { value, .. }) | ValueEntry::Change(_, value) => value,
        }
    }

    /// Encodes the entry, and calls `store` with its head and its body.
    pub(crate) fn encode<T>(self, store: impl FnOnce(&[u8], &[u8]) -> T) -> T {
        match self {
            ValueEntry::Record(record) => store(&record.head(), &record.value.bytes),
            ValueEntry::Change(change, EncodedValue { bytes, plain_len }) => {
                let value = ReplacedValue::Overflow(bytes);
                let mut buffer = ChangeBuffer::default();
                buffer.encode(
                    change.kind,
                    &change.key,
                    change.replaced.map(|stored| Replaced { stored, plain_len, value }),
                );
                store(buffer.head(), buffer.body())
            }
        }
    }
}
