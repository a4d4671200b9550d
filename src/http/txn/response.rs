//! The response to a transaction: one result for each operation of the executed branch, in order.

use crate::api::item::Item;
use crate::api::txn::{ExtendedOpResult, TxnOpResult};
use crate::http::kv::item;
use crate::types::{Key, Record, TxnOp, TxnResult};

/// Returns an upper bound on the JSON size of the results.
pub(crate) fn max_json_bytes(results: &[TxnResult]) -> usize {
    let item = |(key, record): &(Key, _)| item::max_item_bytes(key, record, false);
    let result = |result: &TxnResult| match result {
        TxnResult::Found { items, .. } => items.iter().map(item).sum(),
        _ => 0,
    };
    results.iter().map(|it| item::max_json_bytes(0) + result(it)).sum()
}

/// Converts the result of one operation for the response. Values are shared, not copied.
pub(crate) fn to_response((operation, result): (&TxnOp, TxnResult)) -> ExtendedOpResult {
    let get = |item, too_large, forgotten| TxnOpResult::Get { item, too_large, forgotten };
    ExtendedOpResult::Basic(match (operation, result) {
        (_, TxnResult::Added { value, create_revision, version }) => {
            return ExtendedOpResult::Add { value, create_revision, version };
        }
        (TxnOp::Put { .. }, TxnResult::Put { create_revision, version }) => {
            TxnOpResult::Put { create_revision, version }
        }
        (TxnOp::Delete { .. }, TxnResult::Deleted { count }) => {
            TxnOpResult::Delete { deleted: count }
        }
        (TxnOp::Range { keys_only, .. }, TxnResult::Found { items, has_more }) => {
            let items = items.into_iter().map(|found| to_item(found, *keys_only)).collect();
            TxnOpResult::Range { items, more: has_more, forgotten: false }
        }
        (TxnOp::Range { .. }, _) => {
            TxnOpResult::Range { items: Vec::new(), more: false, forgotten: true }
        }
        (_, TxnResult::Found { items, has_more: false }) => {
            get(items.into_iter().next().map(|found| to_item(found, false)), false, false)
        }
        // `has_more` on a get means that its value was too large to return.
        (_, TxnResult::Found { .. }) => get(None, true, false),
        // The result is `Forgotten`: it was discarded because of its size. That happens only to reads, and ranges are
        // handled above, so this is a get.
        _ => get(None, false, true),
    })
}

fn to_item((key, record): (Key, Record), key_only: bool) -> Item {
    Item {
        key: key.into_bytes(),
        expires_at_ms: record.expires_at_ms(),
        lease: record.lease(),
        value: (!key_only).then_some(record.value),
        create_revision: record.create_revision,
        mod_revision: record.mod_revision,
        version: record.version,
        ..Item::default()
    }
}
