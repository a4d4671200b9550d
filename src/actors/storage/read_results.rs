//! The limit on the records that the transactions of one batch return.
//!
//! A small entry can read a megabyte, and every node evaluates it. The leader admits only as many as it has memory for. But a node
//! that catches up or replays its log applies thousands in one batch, whose results nobody waits for.

use crate::memory::MemoryPlan;
use crate::types::{Outcome, TxnResult};

/// The limit exceeds what a leader has in flight by this factor, because that is only an estimate.
const MARGIN: usize = 4;

pub(super) struct ReadResults {
    max_bytes: usize,
    /// The size of the results of the current batch so far.
    len_bytes: usize,
}

impl ReadResults {
    pub(crate) fn new(plan: &MemoryPlan) -> ReadResults {
        ReadResults { max_bytes: MARGIN * plan.write_bytes(), len_bytes: 0 }
    }

    /// Counts the results of a part of a batch, and forgets those beyond the limit.
    pub(crate) fn limit(&mut self, outcomes: &mut [Outcome], is_last_part: bool) {
        for outcome in outcomes {
            let Outcome::Txn { results, .. } = outcome else { continue };
            for result in results {
                let TxnResult::Found { items, .. } = result else { continue };
                if self.len_bytes > self.max_bytes {
                    *result = TxnResult::Forgotten;
                    continue;
                }
                let sizes =
                    items.iter().map(|(key, record)| key.as_bytes().len() + record.value.len());
                self.len_bytes += sizes.sum::<usize>();
            }
        }
        if is_last_part {
            self.len_bytes = 0;
        }
    }
}
