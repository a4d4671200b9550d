//! The search for a typed cause in a chain of errors.

use std::error::Error;
use std::io;

/// Returns the first error of type `T` among `error` and its sources.
pub fn find<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    if let Some(found) = error.downcast_ref() {
        return Some(found);
    }
    // The `source` of an `io::Error` skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(wrapper) => find(wrapper.get_ref()?),
        None => find(error.source()?),
    }
}
