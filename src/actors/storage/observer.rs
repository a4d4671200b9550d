//! A hook through which the simulator follows what the nodes of its thread apply. A real node never sets it, and this
//! module is not a stable API.

use std::cell::RefCell;

use crate::storage::kv::{Entry, Kv, KvSnapshot};
use crate::types::Outcome;

/// Receives the entries of a batch, their outcomes, and the state after them.
pub type Observer = Box<dyn Fn(&[Entry], &[Outcome], &KvSnapshot)>;

thread_local! {
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Sets or removes the observer of this thread.
pub fn set(observer: Option<Observer>) {
    OBSERVER.set(observer);
}

pub(super) fn notify(entries: &[Entry], outcomes: &[Outcome], kv: &Kv) {
    OBSERVER.with_borrow(|observer| {
        if let Some(observer) = observer {
            observer(entries, outcomes, &kv.reader().snapshot());
        }
    });
}
