//! Detection of a log that has lost its end, although all remaining records are valid: its newest segment was removed, cut
//! short, or replaced by an older copy. A crash does none of these.

use std::io;

use super::commit::{self, Recorded};
use super::loaded::LoadedSegment;
use super::record::{HEADER_BYTES, decode_header};
use super::segment::{find_files, segment_name};
use super::{Log, LogError, LogOptions, Lsn, SEGMENT_HEADER_BYTES};
use crate::storage::disk::Disk;
use crate::types::LogId;

/// A segment probably has a successor if less than this fraction of it is free.
const FULL_DIVISOR: usize = 256;

impl Log {
    /// Destroys the evidence of a lost end, so that the log opens with its remaining records. Call it only on a copy.
    pub fn accept_lost_tail(disk: &dyn Disk) -> io::Result<()> {
        let names = disk.list()?;
        if Log::has_commit_file(&names) {
            disk.remove(commit::FILE)?;
        }
        let Some(newest) = find_files(names).0.pop() else { return Ok(()) };
        // A record that was cut short then looks torn.
        let file = disk.open(&segment_name(newest))?;
        file.set_len(file.len()? + LogOptions::default().segment_bytes)
    }
}

/// Fails if durable records have followed `last_lsn`, which is the last valid one of the `newest` segment.
pub(super) fn check(
    newest: &LoadedSegment,
    last_lsn: Lsn,
    last_entry: Option<LogId>,
    recorded: &Recorded,
) -> Result<(), LogError> {
    let (segment, len, rest) =
        (&newest.segment, newest.content.len(), &newest.content[newest.end..]);
    let (extent, sequence) = (recorded.extent(newest.nonce), u64::from(segment.sequence));
    let has_wrong_length = len == SEGMENT_HEADER_BYTES
        || !len.is_multiple_of(SEGMENT_HEADER_BYTES)
        || extent.is_some_and(|it| it.sequence == sequence && it.segment_bytes > segment.len_bytes);
    // A file that has lost only unused space is intact.
    let is_cut_short = if rest.len() < HEADER_BYTES {
        has_wrong_length
    } else {
        decode_header(&segment.seed, newest.end as u64, rest)
            .is_some_and(|it| it.len_bytes() > rest.len())
    };
    let lacks_segment = match extent {
        Some(extent) => extent.sequence > sequence,
        // A commit beyond the end proves nothing alone: the other voters can commit an entry before it is flushed here.
        None => {
            let committed = recorded.committed(newest.nonce).map(|id| id.index);
            committed > last_entry.map(|id| id.index)
                && rest.len() < HEADER_BYTES.max(len / FULL_DIVISOR)
        }
    };
    let problem = if is_cut_short {
        "the file was cut short"
    } else if lacks_segment {
        "the next segment is missing"
    } else if extent.is_some_and(|extent| extent.durable > last_lsn) {
        "acknowledged records are missing from here on"
    } else {
        return Ok(());
    };
    Err(segment.corrupt(newest.end as u64, None, problem))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::LogEntry;
    use super::*;
    use crate::storage::disk::MemDisk;

    fn options() -> LogOptions {
        LogOptions { segment_bytes: 16 << 10, ..LogOptions::default() }
    }

    /// Returns a log that has never saved a commit index, and the name of its newest segment.
    fn log_of(entries: u64) -> (MemDisk, String) {
        let disk = MemDisk::new();
        let (log, mut writer, _) = Log::open(Arc::new(disk.clone()), options()).unwrap();
        writer.set_owner(1).unwrap();
        for index in 0..entries {
            let entry = LogEntry { id: LogId { term: 1, index }, payload: vec![7; 300].into() };
            log.append(vec![entry]).unwrap();
            writer.flush().unwrap();
        }
        (disk, writer.file_name())
    }

    fn count_entries(disk: MemDisk) -> Result<u64, LogError> {
        Log::open(Arc::new(disk), options()).map(|(.., recovery)| recovery.entries)
    }

    #[test]
    fn missing_newest_segment_is_corruption() {
        let (disk, newest) = log_of(50);
        assert_eq!(count_entries(disk.fork()).unwrap(), 50);
        disk.remove(&newest).unwrap();
        assert!(count_entries(disk).unwrap_err().is_corrupt());
    }

    #[test]
    fn shortened_segment_is_complete_or_corrupt_even_without_an_extent() {
        let (disk, newest) = log_of(5);
        disk.remove(commit::FILE).unwrap();
        for len in (4_000..8_000).step_by(4) {
            let copy = disk.fork();
            copy.open(&newest).unwrap().set_len(len).unwrap();
            match count_entries(copy) {
                Ok(entries) => assert_eq!(entries, 5, "{len}"),
                Err(error) => assert!(error.is_corrupt() && len < 6_000, "{len}: {error}"),
            }
        }
    }
}
