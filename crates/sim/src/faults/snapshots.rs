//! Interruptions of the transfers and uploads of snapshots, which chance would rarely produce: a transfer of a simulated store is short.

use super::Faults;
use crate::features::Feature;
use crate::operator::changes;

/// Chunks have 4 KiB, and take a few milliseconds each.
pub(crate) const CHUNK_SHIFT: u32 = 6;
pub(crate) const BYTES_PER_SECOND: u64 = 512 << 10;

/// An object of the continuous backup holds one chunk.
pub(crate) const OBJECT_BYTES: usize = 1_000;

/// The name of the part from which a new leader waits for an upload.
const RESUMED_PART: &str = "/0000007";

/// A transfer that is in progress is interrupted at one of this many checks.
const CHECKS_PER_INTERRUPTION: u64 = 3;

impl Faults<'_> {
    /// Sometimes resets the connections of a node that is receiving a snapshot, restarts that node, or changes the leader.
    pub(super) fn interrupt_snapshots(&mut self) {
        if !self.operator.features.has(Feature::InterruptedSnapshots) {
            return;
        }
        let names = self.operator.names();
        let is_receiving = |name: &&String| {
            let files = self.world().disks(name).into_iter().flat_map(|disk| disk.file_names());
            self.world().is_running(name)
                && files.into_iter().any(|file| file.starts_with("incoming-snapshot-"))
        };
        let Some(receiver) = names.iter().find(is_receiving) else { return };
        let label = match self.below(3 * CHECKS_PER_INTERRUPTION) {
            0 => {
                names.iter().for_each(|other| self.world().network.reset(other, receiver));
                "snapshot_connection_reset"
            }
            1 => {
                self.operator.take_down(receiver, self.below(2) == 0, self.random_duration(0, 300));
                "snapshot_receiver_restarted"
            }
            2 => {
                let Some((via, to)) = self.random_pair(Some(receiver)) else { return };
                self.spawn_request(changes::transfer(self.operator.clone(), via, to));
                "snapshot_leader_changed"
            }
            _ => return,
        };
        self.world().trace(format_args!("FAULT {label} ({receiver})"));
        self.operator.findings.record_fault(label);
    }

    /// Changes the leader once during each long upload of a snapshot.
    pub(super) fn interrupt_uploads(&mut self) {
        if !self.operator.features.has(Feature::InterruptedSnapshots) {
            return;
        }
        let names = Vec::from_iter(self.operator.backup.bucket.state().objects.keys().cloned());
        let mut folders = names.iter().filter_map(|name| name.strip_suffix(RESUMED_PART));
        let Some(folder) = folders.find(|it| self.long_uploads.insert((*it).into())) else {
            return;
        };
        let end = format!("{folder}/end-");
        let leader = self.operator.names().into_iter().find(|name| self.world().is_leader(name));
        if !names.iter().any(|name| name.starts_with(&end))
            && let Some((via, to)) = self.random_pair(leader.as_ref())
        {
            self.spawn_request(changes::transfer(self.operator.clone(), via, to));
            self.world().trace(format_args!("FAULT upload_leader_changed ({folder})"));
            self.operator.findings.record_fault("upload_leader_changed");
        }
    }
}
