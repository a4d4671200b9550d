//! Downloads and decodes consecutive log objects, while a running leader may merge them.

use std::collections::VecDeque;

use bytes::Bytes;

use super::archive::{Archive, ArchiveError, Download, Downloads};
use super::catalog::{Header, Timeline};
use super::names::{LogRange, TimelineId};
use super::spans::LogObject;
use crate::actors::raft::archive::decode_entry;
use crate::storage::kv::Entry;

/// The number of commands that share a commit.
const BATCH_COMMANDS: usize = 2_048;

pub(super) struct LogReader<'a> {
    archive: &'a Archive,
    bytes_per_second: Option<u64>,
    logs: VecDeque<LogObject>,
    downloads: Downloads<'a>,
    /// The last entry that was returned.
    index: u64,
}

/// A log object, of which the entries after `applied` are new.
pub(super) struct LogDownload {
    pub download: Download,
    pub range: LogRange,
    applied: u64,
}

impl<'a> LogReader<'a> {
    /// Reads `logs`, which continue the entry `index` without interruption.
    pub(crate) fn new(
        archive: &'a Archive,
        index: u64,
        logs: VecDeque<LogObject>,
        bytes_per_second: Option<u64>,
    ) -> LogReader<'a> {
        let downloads =
            archive.download(logs.iter().map(|log| log.object.clone())).paced(bytes_per_second);
        LogReader { archive, bytes_per_second, logs, downloads, index }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<LogDownload>, ArchiveError> {
        while let Some(download) = self.downloads.next().await? {
            if download.bytes.is_none()
                && let Some(merged) = self.find_merged().await?
            {
                let mut logs = std::mem::take(&mut self.logs);
                logs.retain(|log| log.range.last > merged.range.last);
                logs.push_front(merged);
                *self = LogReader::new(self.archive, self.index, logs, self.bytes_per_second);
            } else if let Some(LogObject { range, .. }) = self.logs.pop_front() {
                let applied = std::mem::replace(&mut self.index, range.last);
                return Ok(Some(LogDownload { download, range, applied }));
            }
        }
        Ok(None)
    }

    /// Looks for a larger object that has replaced the next one.
    async fn find_merged(&self) -> Result<Option<LogObject>, ArchiveError> {
        let timeline_of = |log: &LogObject| TimelineId::parse(log.object.name.split_once('/')?.0);
        let Some((missing, id)) = self.logs.front().and_then(|log| Some((log, timeline_of(log)?)))
        else {
            return Ok(None);
        };
        let mut timeline = Timeline { id, header: Header::default(), objects: Vec::new() };
        timeline.add(self.archive.log_from(id, missing.range.last).await?);
        let merged = timeline.logs().rfind(|(range, object)| {
            range.first <= self.index + 1 && object.name > missing.object.name
        });
        let Some((merged, object)) = merged else { return Ok(None) };
        // It may extend beyond the entries of its timeline that belong to the line.
        let replaced = self
            .logs
            .iter()
            .take_while(|log| timeline_of(log) == Some(id) && log.range.last <= merged.last);
        Ok(replaced.last().map(|last| LogObject {
            range: LogRange { first: merged.first, ..last.range },
            object: object.clone(),
        }))
    }
}

impl LogDownload {
    /// Passes the commands of the new entries to `consume`, in batches of whole entries.
    pub(crate) fn decode(
        &self,
        frames: &[Bytes],
        mut consume: impl FnMut(Vec<Entry>) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let (LogDownload { download, range, applied }, mut batch) = (self, Vec::new());
        for index in applied + 1..=range.last {
            let frame = frames.get((index - range.first) as usize);
            let frame =
                frame.ok_or_else(|| download.corrupt("it has fewer entries than its name says"))?;
            decode_entry(frame, index, &mut batch).map_err(|error| {
                let name = &download.name;
                ArchiveError::Refused(format!(
                    "cannot decode {name}: {error}; run the release that wrote it"
                ))
            })?;
            if batch.len() >= BATCH_COMMANDS || index == range.last {
                consume(std::mem::take(&mut batch))?;
            }
        }
        Ok(())
    }
}
