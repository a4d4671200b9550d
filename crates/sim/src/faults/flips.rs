//! Flipped bits in the files of a node.
//!
//! All bit flips of a run hit the same machine. In the log, they hit only records that a later record marks as synced.
//! Corruption in the last flush before a crash is indistinguishable from a torn write, because nothing proves that this
//! flush completed (see `storage::log`).

use conure_storage::storage::kv;
use conure_storage::storage::log::inspect;

use super::Faults;

impl Faults<'_> {
    /// Flips a bit in the B-tree file. The node is stopped first half of the time, so that no cache hides the flip.
    pub(super) fn flip_page(&self, name: &str) -> bool {
        self.take_down_to_flip(name);
        let disk = self.world().disk(name).expect("every machine that the operator knows exists");
        let Some(file) = disk.contents().remove(kv::FILE) else { return false };
        let offset = self.below(file.len() as u64);
        self.operator.mark_corrupted(name);
        disk.flip_bit(kv::FILE, offset, self.below(8) as u8);
        true
    }

    /// Flips a bit in a log record that a later record marks as synced.
    pub(super) fn flip_log(&self, name: &str) -> bool {
        self.take_down_to_flip(name);
        let Some((file, offset)) = self.durable_record_byte(name) else { return false };
        let disk = self.world().disks(name).pop().expect("every machine has a disk");
        self.operator.mark_corrupted(name);
        disk.flip_bit(&file, offset, self.below(8) as u8);
        true
    }

    fn take_down_to_flip(&self, name: &str) {
        if self.below(2) == 0 {
            let is_power_cut = self.below(2) == 0;
            let downtime = self.random_duration(0, 500);
            self.operator.take_down(name, is_power_cut, downtime);
        }
    }

    /// Chooses a byte in a log record that a later record marks as synced, and returns its file and offset.
    fn durable_record_byte(&self, name: &str) -> Option<(String, u64)> {
        let disk = self.world().copy_files(name).ok()?;
        let survey = inspect::survey(&*disk).ok()?;
        let segments = survey.segments;
        let segment = segments.get(self.below(segments.len() as u64) as usize)?;
        let dump = inspect::dump(&*disk, segment.sequence).ok()??;
        // Each record stores in `synced` the number of the last record that was durable when it was written, which
        // proves that record durable. A power cut could destroy the proof, so only records that are themselves proven
        // durable count as proof.
        let synced = dump.records.iter().map(|record| record.synced).max()?;
        let durable = dump.records.iter().filter(|record| record.number <= synced);
        let proven = durable.map(|record| record.synced).max()?;
        let last = dump.records.iter().rposition(|record| record.number <= proven)?;
        let begin = dump.records[0].offset;
        let end = dump.records[last].offset + 16;
        let mut files = self.world().disks(name).pop()?.contents().into_iter();
        let (file, stored) = files.find(|(file, _)| disk.locate(file) == segment.file)?;
        let header_bytes = stored.len() as u64 - disk.open(&file).ok()?.len().ok()?;
        Some((file, header_bytes + begin + self.below(end - begin)))
    }
}
