//! Comparisons of the store with the reference model (`kv::model`).
//!
//! ```text
//! machine  random logs, with crashes and snapshots
//! matrix   every guard with every effect, on a key in every state
//! checks   the assertions
//! ```

mod checks;
mod machine;
mod matrix;

pub(super) use self::checks::{contents, plain_contents};
use super::*;
use crate::storage::kv::model::commands::random_entry;
use crate::storage::kv::model::{Model, State};
use crate::storage::kv::{Change, ChangeKind};

/// Returns the entry at `index` that holds an operation without authorization.
pub(super) fn entry_at(index: usize, time_ms: u64, operation: Operation) -> Entry {
    let payload = Command { time_ms, request_id: None, operation }.into();
    Entry { id: LogId { term: 1, index: index as u64 }, payload }
}

#[test]
fn random_logs_reach_every_kind_of_outcome() {
    let mut outcomes = String::new();
    for log in 0..20 {
        let mut model = Model::new(2);
        for number in 0..500 {
            let entry = random_entry(&model, NEWEST_LEVEL, log * 500 + number);
            outcomes += &format!("{:?}", model.apply(&entry));
        }
    }
    let kinds = "Added PartlyDeleted ConditionFailed Superseded KeyReused Outdated NoLease NotOwner Denied NoKey Leased \
                 TargetExists NotAnInteger Overflow OutOfBounds Trimmed Future TooLarge QuotaExceeded QuotaRefused";
    for kind in kinds.split(' ') {
        assert!(outcomes.contains(kind), "{kind} never occurred");
    }
}
