//! Limits and results of transactions.

use serde::{Deserialize, Serialize};

use super::{Key, Record, Revision};

/// The upper bound of `limits.max_txn_ops`, the number of operations in one list of a transaction. The result of each
/// write is kept for retries, so this also bounds the size of a session.
pub const MAX_TXN_OPS: usize = 1_024;

/// The maximum total size of a transaction's reads: keys, values and [`ITEM_OVERHEAD_BYTES`] per record. Every node
/// executes the reads during apply, and the result is held until the response is sent.
pub const MAX_TXN_RESULT_BYTES: usize = 1024 * 1024;

/// The size charged for each record in addition to its key and value.
pub const ITEM_OVERHEAD_BYTES: usize = 64;

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnResult {
    /// The result of a put. Its revision is that of the transaction.
    Put {
        create_revision: Revision,
        version: u64,
    },
    /// The result of a read; a get has one record or none. `has_more` is set if a limit truncated the result.
    Found {
        items: Vec<(Key, Record)>,
        has_more: bool,
    },
    Deleted {
        count: u64,
    },
    /// A read whose result was discarded because of its size. Sessions store no read results, so a retry that is served
    /// from one gets this. The HTTP API also returns it if the results of a transaction that wrote exceed the memory
    /// available for responses.
    Forgotten,
    /// The result of an add, with the new value.
    Added {
        value: i64,
        create_revision: Revision,
        version: u64,
    },
}
