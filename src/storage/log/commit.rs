//! The file `commit`, which holds what the segments cannot show themselves:
//!
//! * The last entry known to be committed, so that a restart can replay the log up to it.
//! * The log's *extent*: the incarnation that owns it, and how far it is durable. Without that, a log that has lost its
//!   newest segment would look like a shorter one.
//!
//! The file is overwritten in place, and synced when a segment begins. Any value that it ever held remains true, so a crash that
//! loses or tears it only shortens the replay. It is not a log record, because those must be synced in order, and because
//! older releases ignore a separate file. It contains the nonce of its log, since they may replace the log and leave it.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::{Log, LogError, LogWriter, Lsn};
use crate::storage::disk::{Disk, DiskFile};
use crate::types::{LogId, NodeId};

pub(super) const FILE: &str = crate::storage::node_file::COMMIT;
const COMMITTED_MAGIC: [u8; 8] = *b"CONUREC1";
const EXTENT_MAGIC: [u8; 8] = *b"CONUREX1";
const COMMITTED_BYTES: usize = 8 + 3 * 8 + 4;
const EXTENT_BYTES: usize = 8 + 5 * 8 + 4;

/// The file, which is created at its first write.
pub(super) struct CommitFile {
    disk: Arc<dyn Disk>,
    file: Option<Arc<dyn DiskFile>>,
    /// The incarnation that writes the log. No extent is recorded without one.
    owner: Option<NodeId>,
    pub recorded: Recorded,
}

/// The valid parts of the file when it was opened.
#[derive(Default)]
pub(super) struct Recorded {
    /// The nonce of a log, and its last committed entry.
    committed: Option<(u64, LogId)>,
    /// Releases before 0.7 record none.
    extent: Option<Extent>,
}

/// A lower bound on the durable part of a log.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    nonce: u64,
    owner: NodeId,
    /// The number and the length of its newest segment.
    pub sequence: u64,
    pub segment_bytes: u64,
    pub durable: Lsn,
}

impl Recorded {
    /// Reads the file if it is among the `names` in the directory.
    pub(crate) fn read(disk: &dyn Disk, names: &[String]) -> Result<Recorded, LogError> {
        if !Log::has_commit_file(names) {
            return Ok(Recorded::default());
        }
        let io = |error| LogError::io("read", disk.locate(FILE), 0, error);
        let file = disk.open(FILE).map_err(io)?;
        let mut bytes = [0; COMMITTED_BYTES + EXTENT_BYTES];
        let len = file.len().map_err(io)?.min(bytes.len() as u64) as usize;
        file.read_at(0, &mut bytes[..len]).map_err(io)?;
        let committed = decode(COMMITTED_MAGIC, &bytes[..COMMITTED_BYTES]);
        let committed = committed.map(|[nonce, term, index]| (nonce, LogId { term, index }));
        let extent = decode(EXTENT_MAGIC, &bytes[COMMITTED_BYTES..]);
        let extent = extent.map(|[nonce, owner, sequence, segment_bytes, durable]| Extent {
            nonce,
            owner,
            sequence,
            segment_bytes,
            durable: Lsn(durable),
        });
        Ok(Recorded { committed, extent })
    }

    /// Returns the recorded entry, unless the file is missing, damaged or of another log.
    pub(crate) fn committed(&self, nonce: u64) -> Option<LogId> {
        self.committed.filter(|(recorded, _)| *recorded == nonce).map(|(_, id)| id)
    }

    /// Returns the recorded extent, with the same exceptions.
    pub(crate) fn extent(&self, nonce: u64) -> Option<Extent> {
        self.extent.filter(|extent| extent.nonce == nonce)
    }
}

impl CommitFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, names: &[String]) -> Result<CommitFile, LogError> {
        Ok(CommitFile { recorded: Recorded::read(&*disk, names)?, disk, file: None, owner: None })
    }

    fn open(&mut self) -> io::Result<&dyn DiskFile> {
        let file = self.file.take().map_or_else(|| self.disk.open(FILE), Ok)?;
        Ok(&**self.file.insert(file))
    }
}

impl Log {
    /// Returns whether a log has written its commit file into a directory with these files.
    pub fn has_commit_file(names: &[String]) -> bool {
        names.iter().any(|name| name == FILE)
    }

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

impl LogWriter {
    /// Returns whether the commit file shows that this log is not that of the incarnation `node_id`.
    pub fn is_foreign_to(&self, node_id: NodeId) -> bool {
        match self.commit_file.recorded.extent {
            // If both differ, the commit file is the stranger.
            Some(extent) => (extent.owner == node_id) != (extent.nonce == self.nonce),
            None => {
                self.commit_file.recorded.committed.is_some_and(|(nonce, _)| nonce != self.nonce)
            }
        }
    }

    /// Records the incarnation that owns this log, and from now on the log's extent.
    pub fn set_owner(&mut self, node_id: NodeId) -> Result<(), LogError> {
        self.commit_file.owner = Some(node_id);
        self.sync_extent();
        self.spares.sync_dir()
    }

    /// Makes the extent durable if possible. A node must work on a full disk, and every later save repeats the extent.
    pub(super) fn sync_extent(&mut self) {
        if self.commit_file.owner.is_some() {
            let _ = self.sync_committed();
        }
    }

    /// Writes the last committed entry and the extent, without a sync. An error does not affect the log.
    pub fn save_committed(&mut self) -> io::Result<()> {
        let (committed, durable) = {
            let mut inner = self.shared.lock();
            inner.is_committed_saved = true;
            (inner.committed, inner.durable_lsn)
        };
        let mut bytes = match committed {
            Some(id) => encode(COMMITTED_MAGIC, &[self.nonce, id.term, id.index]),
            None => vec![0; COMMITTED_BYTES],
        };
        if let Some(owner) = self.commit_file.owner {
            let (sequence, len_bytes) = (self.active.sequence.into(), self.active.len_bytes);
            bytes
                .extend(encode(EXTENT_MAGIC, &[self.nonce, owner, sequence, len_bytes, durable.0]));
        }
        self.commit_file.open()?.write_at(0, &bytes)
    }

    /// Like `save_committed`, with a sync. It tests the log's disk without growing the log.
    pub fn sync_committed(&mut self) -> io::Result<()> {
        self.save_committed()?;
        self.commit_file.open()?.sync_data()
    }
}

fn encode(magic: [u8; 8], fields: &[u64]) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    fields.iter().for_each(|field| bytes.put_u64_le(*field));
    bytes.put_u32_le(crc32fast::hash(&bytes));
    bytes
}

fn decode<const N: usize>(magic: [u8; 8], bytes: &[u8]) -> Option<[u64; N]> {
    let mut rest = &bytes[magic.len()..];
    let fields = std::array::from_fn(|_| rest.get_u64_le());
    (encode(magic, &fields) == bytes).then_some(fields)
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
        assert_eq!(Recorded::read(&*disk, &[FILE.into()]).unwrap().committed(8), None);
        for offset in 0..COMMITTED_BYTES as u64 {
            memory.flip_bit(FILE, offset, 0);
            assert_eq!(open().0.committed(), None);
            memory.flip_bit(FILE, offset, 0);
        }
        assert_eq!(open().0.committed(), Some(id));
        Log::wipe(&disk).unwrap();
        assert_eq!(open().0.committed(), None);
    }
}
