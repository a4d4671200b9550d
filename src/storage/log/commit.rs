//! The file `commit`, which records the last entry known to be committed, so that a restart can replay the log up to it.
//!
//! The file is overwritten in place, and no write waits for it. Any value that it ever held remains true, so a crash that
//! loses or tears it only shortens the replay. It is not a log record, because those must be synced in order, and because
//! older releases ignore a separate file. It contains the nonce of its log, since they may replace the log and leave it.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::{Log, LogWriter};
use crate::storage::disk::{Disk, DiskFile};
use crate::types::LogId;

pub(super) const FILE: &str = "commit";
const MAGIC: [u8; 8] = *b"CONUREC1";
const LEN_BYTES: usize = MAGIC.len() + 3 * 8 + 4;

/// The file, which is created at its first write.
pub(super) struct CommitFile {
    disk: Arc<dyn Disk>,
    file: Option<Arc<dyn DiskFile>>,
}

impl CommitFile {
    /// Opens the file if it is among the `names` in the directory.
    pub fn new(disk: Arc<dyn Disk>, names: &[String]) -> CommitFile {
        let file = names.iter().find(|name| *name == FILE).and_then(|name| disk.open(name).ok());
        CommitFile { disk, file }
    }

    /// Returns the recorded entry, unless the file is missing, damaged or of another log.
    pub fn read(&self, nonce: u64) -> Option<LogId> {
        let mut bytes = [0; LEN_BYTES];
        self.file.as_ref()?.read_at(0, &mut bytes).ok()?;
        let mut fields = &bytes[MAGIC.len() + 8..];
        let id = LogId { term: fields.get_u64_le(), index: fields.get_u64_le() };
        (encode(nonce, id) == bytes).then_some(id)
    }

    fn open(&mut self) -> io::Result<&dyn DiskFile> {
        let file = self.file.take().map_or_else(|| self.disk.open(FILE), Ok)?;
        Ok(&**self.file.insert(file))
    }
}

#[doc(hidden)]
impl Log {
    /// Returns the last entry known to be committed. After a crash it may lie beyond the end of the log.
    pub fn committed(&self) -> Option<LogId> {
        self.shared.lock().committed
    }

    /// Records that `id` is committed. Returns whether the caller must schedule [`LogWriter::save_committed`], which is
    /// otherwise pending already.
    pub fn set_committed(&self, id: LogId) -> bool {
        let mut inner = self.shared.lock();
        inner.committed = inner.committed.filter(|known| known.index > id.index).or(Some(id));
        std::mem::replace(&mut inner.is_committed_saved, false)
    }
}

#[doc(hidden)]
impl LogWriter {
    /// Writes the last committed entry to its file, without a sync. An error does not affect the log.
    pub fn save_committed(&mut self) -> io::Result<()> {
        let committed = {
            let mut inner = self.shared.lock();
            inner.is_committed_saved = true;
            inner.committed
        };
        let bytes = committed.map_or_else(|| vec![0; LEN_BYTES], |id| encode(self.nonce, id));
        self.commit_file.open()?.write_at(0, &bytes)
    }

    /// Like `save_committed`, with a sync. It tests the log's disk without growing the log.
    pub fn sync_committed(&mut self) -> io::Result<()> {
        self.save_committed()?;
        self.commit_file.open()?.sync_data()
    }
}

fn encode(nonce: u64, id: LogId) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    [nonce, id.term, id.index].into_iter().for_each(|field| bytes.put_u64_le(field));
    bytes.put_u32_le(crc32fast::hash(&bytes));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk::MemDisk;
    use crate::storage::log::LogOptions;

    #[test]
    fn commit_is_read_only_if_it_is_intact_and_of_this_log() {
        let (memory, id) = (MemDisk::new(), LogId { term: 2, index: 9 });
        let disk: Arc<dyn Disk> = Arc::new(memory.clone());
        let options = LogOptions { segment_bytes: 8 << 10, nonce: 7, ..LogOptions::default() };
        let open = || Log::open(disk.clone(), options.clone()).unwrap();
        let (log, mut writer, _) = open();
        assert!(log.set_committed(id));
        assert!(!log.set_committed(LogId { term: 2, index: 8 }));
        writer.save_committed().unwrap();
        assert_eq!(CommitFile::new(disk.clone(), &[FILE.into()]).read(8), None);
        for offset in 0..LEN_BYTES as u64 {
            memory.flip_bit(FILE, offset, 0);
            assert_eq!(open().0.committed(), None);
            memory.flip_bit(FILE, offset, 0);
        }
        assert_eq!(open().0.committed(), Some(id));
        Log::wipe(&disk).unwrap();
        assert_eq!(open().0.committed(), None);
    }
}
