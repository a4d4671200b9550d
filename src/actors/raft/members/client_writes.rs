//! The search for a client's write in the log of a recovered or restored cluster, which has something to lose from then on.
//!
//! The revision alone cannot tell: expiry raises it, and a new user or lease does not. Neither can the log alone, which also
//! has writes that changed nothing. Logins and renewals do not count, because clients repeat them by themselves.

use std::io;

use openraft::EntryPayload;

use crate::actors::raft::context::Context;
use crate::actors::raft::replay::logged_entries;
use crate::storage::log::Log;
use crate::types::{AccessChange, Operation};

/// A search that reads each entry once.
#[derive(Default)]
pub(crate) struct ClientWrites {
    next_index: u64,
    /// The last entry that may have changed a key.
    last_key_write: Option<u64>,
    is_found: bool,
}

impl ClientWrites {
    /// Returns whether this cluster may have acknowledged a client's change. Fails if that is not known yet.
    pub(crate) fn exist(&mut self, context: &Context) -> io::Result<bool> {
        let log = context.log.load_full().ok_or_else(|| io::Error::other("the log is not open"))?;
        self.is_found = self.is_found || self.search(&log)?;
        if let Some(index) = self.last_key_write.filter(|_| !self.is_found) {
            let state = context.reader.snapshot();
            self.is_found = !state.is_at_first_revision().map_err(io::Error::other)?;
            if !self.is_found && state.applied().is_none_or(|applied| applied.index < index) {
                return Err(io::Error::other("a write has not been applied yet"));
            }
            self.last_key_write = None;
        }
        Ok(self.is_found)
    }

    fn search(&mut self, log: &Log) -> io::Result<bool> {
        // The restored state itself counts as a purged entry of term 0.
        if log.state().purged.is_some_and(|id| id.term > 0 && id.index >= self.next_index) {
            return Ok(true);
        }
        for entry in logged_entries(log, self.next_index..u64::MAX) {
            let entry = entry?;
            let commands = match entry.payload {
                EntryPayload::Normal(batch) => batch.open().map_err(io::Error::other)?,
                _ => Vec::new(),
            };
            for command in commands {
                let operation = command.operation.unwrapped();
                if let Operation::Access(change) = operation {
                    if !is_login(change) {
                        return Ok(true);
                    }
                } else if is_lease_grant(operation) {
                    return Ok(true);
                } else if operation.is_client_operation() && !operation.is_renewal() {
                    self.last_key_write = Some(entry.log_id.index);
                }
            }
            self.next_index = entry.log_id.index + 1;
        }
        Ok(false)
    }
}

fn is_lease_grant(operation: &Operation) -> bool {
    matches!(operation, Operation::LeaseGrant { .. } | Operation::LeaseGrantAs { .. })
}

fn is_login(change: &AccessChange) -> bool {
    matches!(change, AccessChange::AddToken { .. } | AccessChange::ExtendTokens(_))
}
