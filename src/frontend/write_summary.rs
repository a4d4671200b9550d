//! The action, the keys and the result of a write, for the request logs.

use std::fmt;

use super::access_log::LogField;
use crate::types::{Key, KeyRange, Keys, Outcome, Plan, Revision, TxnResult};

/// The keys that a line lists as read, and as written: enough for the three lists of a transaction at their default limit.
const MAX_LISTED_KEYS: usize = 3 * 128;

/// The footprint of a write. It is formatted only if a line is written.
pub(crate) struct WriteSummary {
    action: &'static str,
    /// The keys of the guards and steps that do not write.
    reads: Vec<OwnedKeys>,
    writes: Vec<OwnedKeys>,
    omitted: usize,
}

#[derive(PartialEq)]
enum OwnedKeys {
    One(Key),
    Range(KeyRange),
}

impl WriteSummary {
    pub(crate) fn new(action: &'static str, plan: Option<&Plan<'_>>) -> WriteSummary {
        let mut summary =
            WriteSummary { action, reads: Vec::new(), writes: Vec::new(), omitted: 0 };
        let Some(plan) = plan else { return summary };
        plan.visit_footprint(|used| {
            let list = if used.writes { &mut summary.writes } else { &mut summary.reads };
            match used.keys {
                _ if list.len() == MAX_LISTED_KEYS => summary.omitted += 1,
                Keys::One(key) => list.push(OwnedKeys::One(key.clone())),
                keys => list.push(OwnedKeys::Range(keys.to_range().into_owned())),
            }
        });
        summary
    }

    /// Returns the keys and the starts of the ranges, first those that are written.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.writes.iter().chain(&self.reads).map(|keys| keys.borrow().start())
    }
}

/// Formats the fields, each after a space.
impl fmt::Display for WriteSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " action={}", self.action)?;
        for (name, list) in [("reads", &self.reads), ("writes", &self.writes)] {
            if !list.is_empty() {
                let distinct =
                    list.iter().enumerate().filter(|&(at, keys)| !list[..at].contains(keys));
                let items: Vec<String> =
                    distinct.map(|(_, keys)| describe(keys.borrow())).collect();
                write!(f, " {name}={}", items.join(","))?;
            }
        }
        if self.omitted > 0 {
            write!(f, " keys_omitted={}", self.omitted)?;
        }
        Ok(())
    }
}

/// What a write did.
pub(crate) struct WriteResult {
    outcome: &'static str,
    /// The revision of the keys that it changed, if any.
    revision: Option<Revision>,
    /// Whether the comparisons of a transaction held.
    succeeded: Option<bool>,
}

impl WriteResult {
    pub(crate) fn of(outcome: &Outcome) -> WriteResult {
        let without_keys = |outcome| WriteResult { outcome, revision: None, succeeded: None };
        let of_keys = |is_written: bool, revision, succeeded| WriteResult {
            outcome: match (is_written, succeeded) {
                (true, _) => "written",
                (false, Some(false)) => "condition_failed",
                (false, _) => "unchanged",
            },
            revision: is_written.then_some(revision),
            succeeded,
        };
        match outcome {
            Outcome::Stamped { outcome, .. } => WriteResult::of(outcome),
            Outcome::Put { revision, .. } => of_keys(true, *revision, None),
            Outcome::Modified(modified) => of_keys(true, modified.record.mod_revision, None),
            Outcome::Deleted { count, revision } | Outcome::PartlyDeleted { count, revision } => {
                of_keys(*count > 0, *revision, None)
            }
            Outcome::Txn { succeeded, revision, results } => {
                let is_write = |result: &TxnResult| match result {
                    TxnResult::Put { .. } | TxnResult::Added { .. } => true,
                    TxnResult::Deleted { count } => *count > 0,
                    TxnResult::Found { .. } | TxnResult::Forgotten => false,
                };
                of_keys(results.iter().any(is_write), *revision, Some(*succeeded))
            }
            Outcome::Nested(path) => {
                let is_written = path.changed.iter().any(|count| *count > 0);
                of_keys(is_written, path.before + 1, path.succeeded.first().copied())
            }
            Outcome::ConditionFailed { .. } => without_keys("condition_failed"),
            Outcome::QuotaExceeded(_) => without_keys("quota_exceeded"),
            Outcome::None
            | Outcome::Lease(_)
            | Outcome::Renewals(_)
            | Outcome::Compacted { .. } => without_keys("done"),
            Outcome::Superseded { .. } => without_keys("unknown"),
            _ => without_keys("refused"),
        }
    }
}

/// Formats the fields, each after a space.
impl fmt::Display for WriteResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " outcome={}", self.outcome)?;
        self.revision.iter().try_for_each(|revision| write!(f, " revision={revision}"))?;
        self.succeeded.iter().try_for_each(|succeeded| write!(f, " succeeded={succeeded}"))
    }
}

impl OwnedKeys {
    fn borrow(&self) -> Keys<'_> {
        match self {
            OwnedKeys::One(key) => Keys::One(key),
            OwnedKeys::Range(range) => Keys::Range(range),
        }
    }
}

/// Formats a key, or a range as `start..end`. A key cannot imitate a list or a range.
fn describe(keys: Keys<'_>) -> String {
    let escape = |key: &[u8]| LogField::from_bytes(key).into_text().replace(',', r"\x2c");
    let bound = |key: &[u8]| escape(key).replace('.', r"\x2e");
    match keys.as_wide_range() {
        Some(range) => {
            format!("{}..{}", bound(&range.start), bound(range.end.as_deref().unwrap_or_default()))
        }
        None => escape(keys.start()).replace("..", r"\x2e\x2e"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Operation, Txn, TxnOp};

    fn summary_of_deletes(ranges: Vec<KeyRange>) -> String {
        let deletes = ranges.into_iter().map(|range| TxnOp::Delete { range }).collect();
        let operation = Operation::Txn(Txn::new(Vec::new(), deletes, Vec::new()).unwrap());
        WriteSummary::new(operation.action(), operation.plan().as_ref()).to_string()
    }

    #[test]
    fn keys_cannot_imitate_fields_lists_or_ranges() {
        let hostile = KeyRange::only(&Key::new("a,b..c user=x\n").unwrap());
        assert_eq!(
            summary_of_deletes(vec![hostile, KeyRange::prefix("p."), KeyRange::default()]),
            r" action=txn writes=a\x2cb\x2e\x2ec\x20user=x\n,p\x2e..p/,.."
        );
    }

    #[test]
    fn keys_are_listed_once_and_counted_beyond_the_limit() {
        let summary = summary_of_deletes(vec![KeyRange::prefix("a"); MAX_LISTED_KEYS + 2]);
        assert_eq!(summary, " action=txn writes=a..b keys_omitted=2");
    }
}
