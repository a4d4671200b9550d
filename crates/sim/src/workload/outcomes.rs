//! The comparison of two outcomes of one write.

use conuredb::types::{Expiry, Lease, Outcome, Record, TxnResult};

/// Returns whether the outcomes are equal, except that `is_same_time` compares their times, and that `second` may have
/// dropped the results of reads.
pub(super) fn is_same_outcome(
    first: &Outcome,
    second: &Outcome,
    is_same_time: &dyn Fn(u64, u64) -> bool,
) -> bool {
    match (first, second) {
        (
            Outcome::Txn { succeeded, revision, results },
            Outcome::Txn {
                succeeded: second_succeeded,
                revision: second_revision,
                results: second,
            },
        ) => {
            (succeeded, revision, results.len())
                == (second_succeeded, second_revision, second.len())
                && results
                    .iter()
                    .zip(second)
                    .all(|(first, second)| is_same_result(first, second, is_same_time))
        }
        (Outcome::Lease(lease), Outcome::Lease(second)) => {
            *lease == Lease { expires_at_ms: lease.expires_at_ms, ..*second }
                && is_same_time(lease.expires_at_ms, second.expires_at_ms)
        }
        (Outcome::Modified(first), Outcome::Modified(second)) => {
            first.ttl_ms == second.ttl_ms
                && is_same_record(&first.record, &second.record, is_same_time)
        }
        _ => first == second,
    }
}

fn is_same_result(
    first: &TxnResult,
    second: &TxnResult,
    is_same_time: &dyn Fn(u64, u64) -> bool,
) -> bool {
    match (first, second) {
        (TxnResult::Found { .. }, TxnResult::Forgotten) => true,
        (
            TxnResult::Found { items, has_more },
            TxnResult::Found { items: second, has_more: second_has_more },
        ) => {
            (items.len(), has_more) == (second.len(), second_has_more)
                && items.iter().zip(second).all(|((key, record), (second_key, second))| {
                    key == second_key && is_same_record(record, second, is_same_time)
                })
        }
        _ => first == second,
    }
}

fn is_same_record(
    record: &Record,
    second: &Record,
    is_same_time: &dyn Fn(u64, u64) -> bool,
) -> bool {
    match (record.end, second.end) {
        (Expiry::At { ms }, Expiry::At { ms: second_ms }) => {
            is_same_time(ms, second_ms) && *record == Record { end: record.end, ..second.clone() }
        }
        _ => record == second,
    }
}
