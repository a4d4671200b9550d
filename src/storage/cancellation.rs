//! Ends long reading work whose result nobody waits for any more.
//!
//! As with [`super::without_large_values`], the condition belongs to the thread. Cancelled work fails with an I/O error, and its result
//! is discarded.

use std::cell::RefCell;
use std::io;

use crate::storage::error::StorageError;

type Condition = Box<dyn Fn() -> bool>;

thread_local! {
    static IS_CANCELLED: RefCell<Option<Condition>> = const { RefCell::new(None) };
}

/// Restores a condition when dropped, even by a panic.
struct Restore(Option<Condition>);

impl Drop for Restore {
    fn drop(&mut self) {
        IS_CANCELLED.set(self.0.take());
    }
}

/// Runs `work`, which ends early once `is_cancelled` holds. Returns `None` in that case.
pub fn unless<T>(is_cancelled: impl Fn() -> bool + 'static, work: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(IS_CANCELLED.replace(Some(Box::new(is_cancelled))));
    let result = work();
    check().is_ok().then_some(result)
}

/// Fails if this thread's work is cancelled.
pub fn check() -> Result<(), StorageError> {
    if !IS_CANCELLED.with_borrow(|condition| condition.as_ref().is_some_and(|holds| holds())) {
        return Ok(());
    }
    let source = io::ErrorKind::Interrupted.into();
    Err(StorageError::Io {
        file: String::new(),
        action: "finish cancelled work",
        offset: 0,
        source,
    })
}
