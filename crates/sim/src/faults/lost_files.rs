//! The loss of single files while a node is down.

use std::time::Duration;

use conure_storage::storage::disk::Disk;

use super::Faults;
use crate::features::Choose;

impl Faults<'_> {
    /// Stops a node and damages one of its files, or all its segments. Sometimes all machines lose power, and it starts first.
    pub(super) fn lose_file(&self, name: &str) -> bool {
        // The files vouch for each other, so a node that has lost several may look new.
        if self.operator.is_corrupted(name) {
            return false;
        }
        if self.random.one_in(2) {
            for other in self.operator.names() {
                self.operator.take_down(&other, true, self.random_duration(500, 1_500));
            }
        }
        self.operator.take_down(name, self.random.one_in(2), Duration::ZERO);
        let suffix = self.random.pick(&[
            ".seg",
            ".seg",
            ".seg",
            "conure.db",
            "identity",
            "commit",
            "reserve",
        ]);
        let mut files = Vec::new();
        for disk in self.world().disks(name) {
            let matching = disk.contents().into_iter().filter(|(file, _)| file.ends_with(suffix));
            files.extend(matching.map(|(file, bytes)| (disk.clone(), file, bytes.len() as u64)));
        }
        if files.is_empty() {
            return false;
        }
        if self.random.one_in(2) {
            files = vec![self.random.pick(&files)];
        }
        self.operator.mark_corrupted(name);
        let is_removed = !self.random.one_in(3);
        for (disk, file, len) in files {
            let result = if is_removed {
                self.world().trace(format_args!("{name} loses {file}"));
                disk.remove(&file).and_then(|()| disk.sync_dir())
            } else {
                let len = self.random.pick(&[0, self.below(len + 1)]);
                self.world().trace(format_args!("{file} of {name} is cut to {len} bytes"));
                disk.open(&file).and_then(|file| file.set_len(len).and_then(|()| file.sync_data()))
            };
            if result.is_err() {
                return false;
            }
        }
        true
    }
}
