//! The cause of a fatal error, which decides whether the node marks itself as corrupt before it stops.
//!
//! [`OnFatal`](super::OnFatal) and openraft reduce an error to its message. Code that passes a storage error to either
//! of them therefore calls [`FatalCause::note`] first, while the error still has its type.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::causes;
use crate::storage::error::StorageError;
use crate::storage::log::LogError;

/// The record of a node's fatal errors. Clones share it.
#[derive(Clone, Default)]
pub struct FatalCause {
    is_corruption: Arc<AtomicBool>,
}

impl FatalCause {
    /// Records an error that is about to stop the node.
    pub fn note(&self, error: &(dyn Error + 'static)) {
        if causes::find(error).is_some_and(StorageError::is_corrupt)
            || causes::find(error).is_some_and(LogError::is_corrupt)
        {
            self.is_corruption.store(true, Ordering::Release);
        }
    }

    pub(crate) fn is_corruption(&self) -> bool {
        self.is_corruption.load(Ordering::Acquire)
    }

    /// Forgets the errors of a log and a store that have been replaced.
    pub fn forget(&self) {
        self.is_corruption.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn corruption_is_recognized_by_type_and_not_by_message() {
        let [file, expected, found] = ["conure.db", "a leaf", "zeros"].map(str::to_owned);
        let corruption = StorageError::Corrupt { file, offset: 0, expected, found };
        let cause = FatalCause::default();
        cause.note(&io::Error::other(corruption.to_string()));
        cause.note(&StorageError::TransactionFailed);
        assert!(!cause.is_corruption());
        cause.note(&io::Error::other(io::Error::other(corruption)));
        assert!(cause.is_corruption());
    }
}
