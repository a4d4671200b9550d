//! Reads snapshots and logs back from the location, and resumes after an interruption.
//!
//! A long read saves its [`Position`] in an object of the leader's timeline. The next leader, or the same one after a restart, finds
//! it there. A position that is lost or corrupt costs only the work that it recorded.

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::archive::ArchiveError;
use super::catalog::Snapshot;
use super::location::Listed;
use super::log_reader::LogReader;
use super::names::Name;
use super::session::Session;
use super::spans::{Line, LogObject};
use super::upload::MIN_RESUMED_OBJECTS;
use crate::knobs;
use crate::metrics::{Task, TaskKind};
use crate::storage::backup::{StreamPosition, StreamValidator};
use crate::types::Revision;

/// The position is saved this many times during a read, which limits the work that an interruption repeats.
const SAVES_PER_READ: u64 = 50;

/// The activity for which a snapshot is read.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Verification,
    Retention,
}

/// The body of a `position` object, in JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Position {
    /// The last verification that was completed.
    pub verified: Option<Verified>,
    /// The reads that have begun.
    pub verification: Option<Cursor>,
    pub retention: Option<Cursor>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Verified {
    /// The [`Snapshot::folder`].
    pub snapshot: String,
    pub revision: Revision,
    /// The wall-clock time of its start.
    pub started_ms: u64,
    /// The log clock at its end.
    pub finished_clock_ms: u64,
}

/// The part of a snapshot, and of the log after it, that has been read.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The [`Snapshot::folder`].
    pub snapshot: String,
    pub started_ms: u64,
    parts: usize,
    stream: StreamPosition,
    /// The last entry that was read.
    index: u64,
    /// Whether an earlier timeline began the read.
    #[serde(skip)]
    pub is_inherited: bool,
}

impl Position {
    fn cursor(&mut self, purpose: Purpose) -> &mut Option<Cursor> {
        match purpose {
            Purpose::Verification => &mut self.verification,
            Purpose::Retention => &mut self.retention,
        }
    }
}

impl Session<'_> {
    /// Reads a snapshot and `logs`, which follow it. After an error, the next call for this purpose continues.
    pub(crate) async fn read_back(
        &self,
        purpose: Purpose,
        snapshot: &Snapshot,
        logs: &[LogObject],
    ) -> Result<Cursor, ArchiveError> {
        let mut read = Read::begin(self, purpose, snapshot, logs);
        let result = read.run(snapshot, logs).await;
        if !matches!(result, Err(ArchiveError::Unavailable(_))) {
            self.position.borrow_mut().cursor(purpose).take();
        }
        result.map(|()| read.cursor)
    }

    /// Returns whether reading these objects takes long enough to be resumed.
    pub(crate) fn is_long_read(&self, snapshot: &Snapshot, logs: &[LogObject]) -> bool {
        snapshot.bytes() + bytes_of(logs) >= self.min_resumed_bytes()
    }

    pub(crate) fn min_resumed_bytes(&self) -> u64 {
        MIN_RESUMED_OBJECTS * self.options.object_bytes as u64
    }

    /// Stores the position, and deletes the previous one. A failure only makes a successor repeat more.
    pub(crate) async fn save_position(&self) {
        let (body, number) =
            (serde_json::json!(*self.position.borrow()).to_string(), self.positions.get());
        self.positions.set(number + 1);
        match self.put(Name::Position(number), body.as_bytes()).await {
            Ok(()) => {
                if let Some(previous) = self.saved_position.replace(Some(number)) {
                    let _ = self.delete(vec![self.id.path(Name::Position(previous))]).await;
                }
            }
            Err(error) => self.warn(&error),
        }
    }

    /// Takes over the newest position that an ancestor of this timeline has saved.
    pub(crate) async fn inherit_position(&self, line: &Line<'_>) -> Result<(), ArchiveError> {
        for &(timeline, limit) in line.timelines.iter().skip(1) {
            let saved = self.archive.list(&format!("{}/position", timeline.id), None).await?;
            let is_known = |object: &&Listed| Name::of_path(&object.name).is_some();
            let Some(newest) = saved.iter().filter(is_known).max_by_key(|it| &it.name) else {
                continue;
            };
            let Some(mut position) = self.load_position(newest).await? else { continue };
            for cursor in position.verification.iter_mut().chain(&mut position.retention) {
                // The later entries of that timeline are not part of this line.
                (cursor.index, cursor.is_inherited) = (cursor.index.min(limit), true);
            }
            knobs::probe("backup_position_inherited");
            self.position.replace(position);
            break;
        }
        Ok(())
    }

    /// Returns `None` if the object is damaged, or has been deleted since it was listed.
    async fn load_position(&self, object: &Listed) -> Result<Option<Position>, ArchiveError> {
        let download = match self.archive.get(object).await {
            Err(error) if error.is_damage() => return Ok(None),
            download => download?,
        };
        let body = download.parse().ok().and_then(|object| object.open(&self.archive.keys).ok());
        Ok(body.and_then(|body| serde_json::from_slice(&body).ok()))
    }
}

/// One attempt to finish a read.
struct Read<'a> {
    session: &'a Session<'a>,
    purpose: Purpose,
    cursor: Cursor,
    task: Task,
    done_bytes: u64,
    total_bytes: u64,
    /// The value of `done_bytes` when the position was saved.
    saved_bytes: u64,
}

impl<'a> Read<'a> {
    fn begin(
        session: &'a Session<'a>,
        purpose: Purpose,
        snapshot: &Snapshot,
        logs: &[LogObject],
    ) -> Read<'a> {
        let resumed = session.position.borrow_mut().cursor(purpose).clone().filter(|cursor| {
            cursor.snapshot == snapshot.folder() && cursor.parts <= snapshot.parts.len()
        });
        let cursor = resumed.unwrap_or_else(|| Cursor {
            snapshot: snapshot.folder(),
            started_ms: session.context.clock.unix_ms(),
            parts: 0,
            stream: StreamPosition::default(),
            index: snapshot.end.id.index,
            is_inherited: false,
        });
        let total_bytes = snapshot.bytes() + bytes_of(logs);
        let part_bytes: u64 = snapshot.parts[cursor.parts..].iter().map(|part| part.bytes).sum();
        let done_bytes = total_bytes - part_bytes - bytes_of(cursor.unread(logs));
        let (kind, now) = (TaskKind::BackupVerification, Instant::now().into_std());
        let task = session.context.metrics.begin_task(kind, done_bytes, now);
        Read { session, purpose, cursor, task, done_bytes, total_bytes, saved_bytes: done_bytes }
    }

    async fn run(&mut self, snapshot: &Snapshot, logs: &[LogObject]) -> Result<(), ArchiveError> {
        let (archive, rate) =
            (&self.session.archive, Some(self.session.options.settings.verify_bytes_per_second));
        let mut parts = archive.download(snapshot.parts[self.cursor.parts..].to_vec()).paced(rate);
        let mut validator = StreamValidator::at(&self.cursor.stream);
        while let Some(part) = parts.next().await? {
            let mut is_complete = false;
            for chunk in part.frames(&archive.keys)?.1 {
                is_complete = validator.check(&chunk).map_err(|error| part.corrupt(error))?;
            }
            if is_complete != (self.cursor.parts + 1 == snapshot.parts.len()) {
                break;
            }
            (self.cursor.parts, self.cursor.stream) = (self.cursor.parts + 1, validator.position());
            self.advance(part.len_bytes()).await;
        }
        if self.cursor.parts < snapshot.parts.len().max(1) {
            return Err(ArchiveError::Corrupt(format!("{} is incomplete", snapshot.folder())));
        }
        let unread = self.cursor.unread(logs).to_vec().into();
        let mut logs = LogReader::new(archive, self.cursor.index, unread, rate);
        while let Some(log) = logs.next().await? {
            log.decode(&log.download.frames(&archive.keys)?.1, |_| Ok(()))?;
            self.cursor.index = log.range.last;
            self.advance(log.download.len_bytes()).await;
        }
        Ok(())
    }

    /// Records that an object has been read, and saves the position if that is due.
    async fn advance(&mut self, bytes: u64) {
        self.done_bytes += bytes;
        self.task.set(self.done_bytes, self.total_bytes);
        self.session.context.metrics.backup_verified_bytes.inc_by(bytes);
        *self.session.position.borrow_mut().cursor(self.purpose) = Some(self.cursor.clone());
        let step_bytes = self.session.min_resumed_bytes().max(self.total_bytes / SAVES_PER_READ);
        if self.done_bytes - self.saved_bytes >= step_bytes {
            self.saved_bytes = self.done_bytes;
            self.session.save_position().await;
        }
    }
}

impl Cursor {
    fn unread<'l>(&self, logs: &'l [LogObject]) -> &'l [LogObject] {
        &logs[logs.partition_point(|log| log.range.last <= self.index)..]
    }
}

fn bytes_of(logs: &[LogObject]) -> u64 {
    logs.iter().map(|log| log.object.bytes).sum()
}
