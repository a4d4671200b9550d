//! A hook through which the simulator follows what the nodes of its thread apply. A real node never sets it, and this
//! module is not a stable API.

use std::cell::RefCell;

use crate::storage::kv::{Entry, Kv, KvSnapshot};
use crate::types::Outcome;

/// Receives the entries of a batch, their outcomes, and the state after them. Entries that the store already had are left out.
pub type Observer = Box<dyn Fn(&[Entry], &[Outcome], &KvSnapshot)>;

thread_local! {
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Sets or removes the observer of this thread.
pub fn set(observer: Option<Observer>) {
    OBSERVER.set(observer);
}

/// Returns how many of `entries` the store has applied already, or 0 without an observer.
pub(super) fn count_known(entries: &[Entry], kv: &Kv) -> usize {
    let applied =
        OBSERVER.with_borrow(|it| it.as_ref().and_then(|_| kv.reader().snapshot().applied()));
    applied.map_or(0, |last| entries.partition_point(|entry| entry.id.index <= last.index))
}

pub(super) fn notify(known: usize, entries: &[Entry], outcomes: &[Outcome], kv: &Kv) {
    OBSERVER.with_borrow(|observer| {
        if let Some(observer) = observer {
            observer(&entries[known..], &outcomes[known..], &kv.reader().snapshot());
        }
    });
}
