//! A former method that needs the private fields of [`Records`].
#![cfg_attr(clippy, deprecated = "use `KvSnapshot::measure`")]

use std::ops::ControlFlow;

use super::{Records, copy_key, find_live};
use crate::storage::error::StorageError;
use crate::types::Key;

impl Records {
    /// Counts the records from the front, without copying them. If it stops at `max_keys`, it also returns the last key.
    #[doc(hidden)]
    pub fn count_up_to(mut self, max_keys: u64) -> Result<(u64, Option<Key>), StorageError> {
        let mut count = 0;
        let stopped =
            self.inner.visit(|entry| match find_live(&self.state, &entry, self.change) {
                Ok(found) => {
                    count += u64::from(found.is_some());
                    match count < max_keys {
                        true => ControlFlow::Continue(()),
                        false => ControlFlow::Break(copy_key(&entry)),
                    }
                }
                Err(error) => ControlFlow::Break(Err(error)),
            })?;
        Ok((count, stopped.transpose()?))
    }
}
