//! The footprint of a plan: the keys that any of its branches may read or write. Permissions, the quota, size limits,
//! prefetching, the expiry of overdue keys and the logs all derive from it.

use std::borrow::Cow;

use super::plan::{Guard, NewValue, Plan, Step};
use super::{Condition, Key, KeyRange, Operand, RangeOperand};

/// A key or a range.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Keys<'a> {
    One(&'a Key),
    Range(&'a KeyRange),
}

/// One use of keys by a guard or a step.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct KeyUse<'a> {
    pub keys: Keys<'a>,
    /// Whether the client learns something about the records, which needs permission to read them.
    pub reads: bool,
    pub writes: bool,
    /// The most keys of a range that applying the write visits.
    pub max_keys: u64,
    /// Whether the outcome of the write holds the values.
    pub returns_values: bool,
    /// Whether it is a guard that reads the values of a range, which may have to be decompressed.
    pub compares_values: bool,
    pub(crate) is_put: bool,
    /// Whether it is a put that does not depend on the record that it replaces.
    pub(crate) is_blind: bool,
    /// The length of the value that the request carries.
    value_bytes: usize,
}

impl<'a> Keys<'a> {
    /// Returns the key, or the start of the range.
    pub fn start(self) -> &'a [u8] {
        match self {
            Keys::One(key) => key.as_bytes(),
            Keys::Range(range) => &range.start,
        }
    }

    /// Returns the range, unless it holds only the key at its start.
    pub fn as_wide_range(self) -> Option<&'a KeyRange> {
        let Keys::Range(range) = self else { return None };
        let is_single = matches!(range.end.as_deref(), Some([key @ .., 0]) if *key == *range.start);
        (!is_single).then_some(range)
    }

    pub fn to_range(self) -> Cow<'a, KeyRange> {
        match self {
            Keys::One(key) => Cow::Owned(KeyRange::only(key)),
            Keys::Range(range) => Cow::Borrowed(range),
        }
    }
}

impl<'a> Plan<'a> {
    /// Calls `visit` with each use of keys, in the order of the request.
    pub fn visit_footprint(&self, mut visit: impl FnMut(KeyUse<'a>)) {
        self.root.visit_footprint(&mut visit);
    }

    pub(super) fn has_put(&self) -> bool {
        let mut has_put = false;
        self.visit_footprint(|used| has_put |= used.is_put);
        has_put
    }

    pub(super) fn payload_bytes(&self) -> usize {
        let mut total = 0;
        self.visit_footprint(|used| match used.keys {
            Keys::One(key) => total += key.as_bytes().len() + used.value_bytes,
            Keys::Range(range) => total += range.payload_bytes() + used.value_bytes,
        });
        total
    }
}

impl<'a> Step<'a> {
    pub(crate) fn visit_footprint(&self, visit: &mut impl FnMut(KeyUse<'a>)) {
        let read = |keys, value_bytes| KeyUse {
            keys,
            reads: true,
            writes: false,
            max_keys: u64::MAX,
            returns_values: false,
            compares_values: false,
            is_put: false,
            is_blind: false,
            value_bytes,
        };
        let write = |keys, reads| KeyUse { reads, writes: true, ..read(keys, 0) };
        match self {
            Step::Put(put) => {
                let mut used = write(Keys::One(put.key), put.reveals_source());
                match put.value {
                    NewValue::Given(value) => used.value_bytes = value.len(),
                    NewValue::Copied { from, overwrites, is_rename } => {
                        visit(KeyUse { writes: is_rename, ..read(Keys::One(from), 0) });
                        // The refusal to overwrite reveals that the key exists.
                        used.reads = !overwrites;
                    }
                    NewValue::Kept | NewValue::Sum(_) => {}
                }
                visit(KeyUse { is_put: true, is_blind: put.is_blind(), ..used });
            }
            Step::Delete { key, condition } => {
                visit(write(Keys::One(key), *condition != Condition::None))
            }
            Step::DeleteRange { range, limit, with_previous } => {
                let max_keys = limit.unwrap_or(u64::MAX);
                visit(KeyUse { max_keys, ..write(Keys::Range(range), *with_previous) })
            }
            Step::Read(request) => {
                let (max_keys, returns_values) = (request.limit as u64, !request.keys_only);
                visit(KeyUse { max_keys, returns_values, ..read(request.keys, 0) })
            }
            Step::DeferredRead { range, .. } => {
                visit(KeyUse { max_keys: 0, ..read(Keys::Range(range), 0) })
            }
            Step::Branch { guards, success, failure } => {
                for guard in guards {
                    visit(match guard {
                        Guard::Key(it) if let Operand::Value(value) = &it.to => {
                            read(Keys::One(&it.key), value.len())
                        }
                        Guard::Key(it) => read(Keys::One(&it.key), 0),
                        Guard::Range(it) if let RangeOperand::Value(value) = &it.to => KeyUse {
                            compares_values: true,
                            ..read(Keys::Range(&it.range), value.len())
                        },
                        Guard::Range(it) => read(Keys::Range(&it.range), 0),
                    });
                }
                success.iter().chain(failure).for_each(|step| step.visit_footprint(visit));
            }
        }
    }
}
