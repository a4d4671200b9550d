//! The cost of a write: an estimate of the time for which it occupies the log and the store of each member.
//!
//! The constants are those of a fast machine with a warm cache. A slower one waits longer for the same cost, which keeps
//! it busy, whereas too high an estimate would leave a fast one idle.

use std::cell::LazyCell;
use std::time::Duration;

use crate::actors::messages::without_blocking;
use crate::knobs;
use crate::storage::kv::{KvReader, KvSnapshot};
use crate::types::{KeyRange, LeaseId, MAX_TXN_RESULT_BYTES, Operation};

/// The lookup or write of a key that the request names.
const KEY_NANOS: u64 = 5_000;
/// A byte of the request, which is replicated, logged and stored.
const BYTE_NANOS: u64 = 4;
/// A plain byte of the values in a range that a guard compares.
const COMPARED_BYTE_NANOS: u64 = 1;
const SCANNED_KEY_NANOS: u64 = 100;
const DELETED_KEY_NANOS: u64 = 2_000;

/// The number of keys that is assumed if counting them would need the disk or a scan.
const UNKNOWN_KEYS: u64 = 1_000;

/// The size that is assumed for the result of a read in that case.
const UNKNOWN_RESULT_BYTES: u64 = 16 * 1024;

/// The most ranges of a write whose keys are counted. Each count takes two descents of the tree.
const MAX_COUNTED_RANGES: usize = 512;

/// Returns the cost of `operation` in the current state. Never waits for the disk.
pub(super) fn estimate(operation: &Operation, reader: Option<&KvReader>) -> Duration {
    let state = LazyCell::new(|| reader.map(KvReader::snapshot));
    let (mut nanos, mut ranges) = (0, 0);
    if let Some(plan) = operation.plan() {
        plan.visit_footprint(|used| {
            nanos += KEY_NANOS;
            if let Some(range) = used.keys.as_wide_range().filter(|_| used.max_keys > 0) {
                let key_nanos = if used.writes { DELETED_KEY_NANOS } else { SCANNED_KEY_NANOS };
                ranges += 1;
                let state = if ranges <= MAX_COUNTED_RANGES { state.as_ref() } else { None };
                let (keys, bytes) = measure(state, range);
                nanos += keys.min(used.max_keys) * key_nanos;
                nanos += if used.compares_values { bytes * COMPARED_BYTE_NANOS } else { 0 };
            }
        });
    } else if let Operation::LeaseKeepAliveBatch { ids } = operation.unwrapped() {
        nanos = ids.len() as u64 * KEY_NANOS;
    } else if let Operation::LeaseRevoke { id } = operation.unwrapped() {
        nanos = KEY_NANOS + count_leased_keys(state.as_ref(), *id) * DELETED_KEY_NANOS;
    }
    Duration::from_nanos(nanos.max(KEY_NANOS)) * knobs::get().write_cost_factor.unwrap_or(1)
        + of_bytes(operation)
}

/// Returns the part of the cost that is due to the size of the request.
pub(super) fn of_bytes(operation: &Operation) -> Duration {
    Duration::from_nanos(operation.payload_bytes() as u64 * BYTE_NANOS)
        * knobs::get().write_cost_factor.unwrap_or(1)
}

/// Returns the cost of sending records back to a follower.
pub(super) fn of_response(len_bytes: u64) -> Duration {
    Duration::from_nanos(len_bytes * BYTE_NANOS)
}

/// Estimates the bytes of the records in the outcome of `operation`, if both branches ran. Never waits for the disk.
pub(super) fn response_bytes(operation: &Operation, reader: Option<&KvReader>) -> u64 {
    let (Some(plan), state) = (operation.plan(), LazyCell::new(|| reader.map(KvReader::snapshot)))
    else {
        return 0;
    };
    let mut total_bytes = 0;
    plan.visit_footprint(|used| {
        if !used.returns_values {
            return;
        }
        let range = used.keys.to_range();
        let usage =
            state.as_ref().and_then(|state| without_blocking(|| state.usage_from_totals(&range)));
        total_bytes += usage.and_then(Result::ok).flatten().map_or(UNKNOWN_RESULT_BYTES, |usage| {
            usage.bytes.checked_div(usage.keys).unwrap_or(0) * usage.keys.min(used.max_keys)
        });
    });
    total_bytes.min(MAX_TXN_RESULT_BYTES as u64)
}

/// Returns the keys of a range and their plain bytes. Ignores errors, which the state machine reports if it reads the same pages.
fn measure(state: Option<&KvSnapshot>, range: &KeyRange) -> (u64, u64) {
    let usage = state.and_then(|state| without_blocking(|| state.usage_from_totals(range)));
    usage
        .and_then(Result::ok)
        .flatten()
        .map_or((UNKNOWN_KEYS, 0), |usage| (usage.keys, usage.bytes))
}

fn count_leased_keys(state: Option<&KvSnapshot>, id: LeaseId) -> u64 {
    match state.and_then(|state| without_blocking(|| state.lease(id))) {
        Some(Ok(lease)) => lease.map_or(0, |lease| lease.keys),
        None | Some(Err(_)) => UNKNOWN_KEYS,
    }
}
