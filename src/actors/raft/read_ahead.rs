//! Early disk reads for appended entries. They overlap with the log's fsync and with replication, so that applying an entry
//! finds its pages in memory.

use std::sync::Arc;

use actix::Addr;
use openraft::EntryPayload;

use super::types::{Entry, log_id};
use crate::actors::messages::entry::Committed;
use crate::actors::messages::internal::ReadAhead;
use crate::actors::space::Space;
use crate::actors::storage::StorageActor;

/// The link from the log to the storage actor.
#[derive(Clone)]
pub(super) struct ReadAheadSender {
    pub storage: Addr<StorageActor>,
    pub space: Arc<Space>,
}

impl ReadAheadSender {
    /// Announces an entry if at least a quarter of the store is not in the cache. Otherwise decoding it twice costs more than
    /// it saves.
    pub(crate) fn announce(&self, entry: &Entry) {
        let usage = self.space.store_usage.get();
        let is_cold = usage.uncached_bytes >= usage.live_bytes / 4;
        if is_cold && let EntryPayload::Normal(batch) = &entry.payload {
            let entry = Committed::Commands { id: log_id(&entry.log_id), batch: batch.clone() };
            // If the mailbox is full, the storage actor is behind and reads the pages when it applies the entry.
            let _ = self.storage.try_send(ReadAhead(entry));
        }
    }
}
