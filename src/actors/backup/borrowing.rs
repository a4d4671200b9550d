//! The entries that the location lacks and the leader has purged. Other members may have kept them.

use std::time::Duration;

use super::session::Session;
use crate::knobs;
use crate::storage::log::LogEntry;

/// The number of failed requests after which a leader gives a member up. The backup of new writes waits meanwhile.
const MAX_FAILURES: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Session<'_> {
    /// Returns the index of the first entry that this node has not purged.
    pub(crate) fn first_kept_index(&self) -> u64 {
        self.log.state().purged.map_or(0, |purged| purged.index + 1)
    }

    /// Reads purged entries from `first` on from another member. Returns none if no member can provide all of them.
    pub(crate) async fn borrow_entries(&self, first: u64) -> Vec<LogEntry> {
        let (context, range) = (&self.context, first..self.first_kept_index());
        while !range.is_empty() {
            let failures = |id| self.progress.borrow().failed_reads.get(&id).copied().unwrap_or(0);
            let others = context.members().members.into_iter();
            let Some(member) = others
                .filter(|it| it.node_id != context.own_id() && failures(it.node_id) < MAX_FAILURES)
                .min_by_key(|it| failures(it.node_id))
            else {
                break;
            };
            if failures(member.node_id) > 0 {
                self.pause(RETRY_DELAY).await;
            }
            let entries =
                context.read_applied_log(&member, range.clone()).await.unwrap_or_default();
            let failed_reads = &mut self.progress.borrow_mut().failed_reads;
            if !entries.is_empty() {
                knobs::probe("backup_entries_borrowed");
                failed_reads.remove(&member.node_id);
                return entries;
            }
            // Even a member that responds gets another request, because it may still be applying the entries.
            *failed_reads.entry(member.node_id).or_default() += 1;
        }
        Vec::new()
    }
}
