//! The action and the keys of a write, for the request logs.

use std::fmt;

use super::access_log::LogField;
use crate::types::{Key, KeyRange, Keys, Plan};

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
