//! The search for a client's write in the log of a recovered or restored cluster, which has something to lose from then on.
//!
//! The revision cannot tell: expiry raises it, and a new user or lease does not.

use std::io;

use openraft::EntryPayload;

use crate::actors::raft::context::Context;
use crate::actors::raft::replay::logged_entries;
use crate::storage::log::Log;

/// A search that reads each entry once.
#[derive(Default)]
pub(crate) struct ClientWrites {
    next_index: u64,
    is_found: bool,
}

impl ClientWrites {
    /// Returns whether this cluster may have acknowledged a write of a client.
    pub fn exist(&mut self, context: &Context) -> io::Result<bool> {
        let log = context.log.load_full().ok_or_else(|| io::Error::other("the log is not open"))?;
        self.is_found = self.is_found || self.search(&log)?;
        Ok(self.is_found)
    }

    fn search(&mut self, log: &Log) -> io::Result<bool> {
        // The restored state itself counts as a purged entry of term 0.
        if log.state().purged.is_some_and(|id| id.term > 0 && id.index >= self.next_index) {
            return Ok(true);
        }
        for entry in logged_entries(log, self.next_index..u64::MAX) {
            let entry = entry?;
            if let EntryPayload::Normal(batch) = entry.payload
                && batch
                    .open()
                    .map_err(io::Error::other)?
                    .iter()
                    .any(|it| it.operation.is_client_operation())
            {
                return Ok(true);
            }
            self.next_index = entry.log_id.index + 1;
        }
        Ok(false)
    }
}
