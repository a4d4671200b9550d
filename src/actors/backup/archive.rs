//! A location, and the encoding, timeouts and read-ahead of the objects in it.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::names::TimelineId;
use crate::storage::encryption::object::{self, Object, ObjectError};
use crate::storage::encryption::{KeyId, Keyring};
use crate::storage::error::StorageError;

/// The timeout of a small request. It grows with the size, by [`MIN_BYTES_PER_SECOND`].
const TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BYTES_PER_SECOND: u64 = 64 * 1024;
/// The timeout of a listing or a bulk delete, which may take many requests.
const BULK_TIMEOUT: Duration = Duration::from_secs(120);
const DELETE_BATCH: usize = 1_000;
/// The delays before a download is repeated. One failed request must not end a restore of hours.
const RETRY_DELAYS_MS: [u64; 4] = [100, 500, 2_000, 8_000];
const READ_AHEAD_OBJECTS: usize = 32;
const READ_AHEAD_BYTES: u64 = 16 << 20;

/// A request that proceeds without being polled. One that fails or is dropped may still take effect, at any later time.
pub type Pending<T> = BoxFuture<'static, Result<T, String>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub bytes: u64,
}

/// A bucket or a directory. Names are relative to it, with `/` between folders.
pub trait Location: fmt::Display + Send + Sync + 'static {
    /// Stores an object atomically and durably.
    fn put(&self, name: &str, bytes: Bytes) -> Pending<()>;

    fn get(&self, name: &str) -> Pending<Option<Bytes>>;

    /// Returns the names of the top-level folders.
    fn folders(&self) -> Pending<Vec<String>>;

    /// Returns the objects at any depth in a folder, in any order. It may omit those that sort before `after`.
    fn list(&self, folder: &str, after: Option<&str>) -> Pending<Vec<Listed>>;

    /// Deletes those of the objects that exist, in any order.
    fn delete(&self, names: &[String]) -> Pending<()>;
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// A request failed, and may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// An object is corrupt or missing.
    #[error("{0}")]
    Corrupt(String),
    /// The location is intact, but the request needs another key, release, location or target.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl ArchiveError {
    pub(super) fn of_object(name: &str, error: ObjectError) -> ArchiveError {
        match error {
            ObjectError::Corrupt(_) => ArchiveError::Corrupt(format!("{name} is {error}")),
            _ => ArchiveError::Refused(format!("{name} is {error}")),
        }
    }
}

/// A location, with the keys of its objects.
#[derive(Clone)]
pub struct Archive {
    pub location: Arc<dyn Location>,
    pub keys: Keyring,
}

fn transfer_timeout(bytes: u64) -> Duration {
    TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

impl Archive {
    async fn wait<T>(
        &self,
        action: &str,
        limit: Duration,
        request: Pending<T>,
    ) -> Result<T, ArchiveError> {
        let result = timeout(limit, request)
            .await
            .unwrap_or_else(|_| Err(format!("no response within {limit:?}")));
        result.map_err(|why| {
            ArchiveError::Unavailable(format!("cannot {action} {}: {why}", self.location))
        })
    }

    pub(super) async fn put(
        &self,
        name: &str,
        label: &str,
        body: &[u8],
    ) -> Result<u64, ArchiveError> {
        let object = object::seal(name, label, body, &self.keys);
        let bytes = object.len() as u64;
        // The clone makes this thread free the buffer, so that its allocator reuses it at once.
        self.wait("write to", transfer_timeout(bytes), self.location.put(name, object.clone()))
            .await?;
        Ok(bytes)
    }

    pub(super) async fn get(&self, object: &Listed) -> Result<Download, ArchiveError> {
        self.finish_get(object, self.location.get(&object.name)).await
    }

    async fn finish_get(
        &self,
        object: &Listed,
        request: Pending<Option<Bytes>>,
    ) -> Result<Download, ArchiveError> {
        let bytes = self.wait("read from", transfer_timeout(object.bytes), request).await?;
        Ok(Download { name: object.name.clone(), bytes })
    }

    /// Returns the timelines, oldest first.
    pub(super) async fn timelines(&self) -> Result<Vec<TimelineId>, ArchiveError> {
        let mut ids =
            Vec::from_iter(self.folders().await?.iter().filter_map(|name| TimelineId::parse(name)));
        ids.sort();
        Ok(ids)
    }

    pub(super) async fn folders(&self) -> Result<Vec<String>, ArchiveError> {
        self.wait("list", TIMEOUT, self.location.folders()).await
    }

    pub(super) async fn list(
        &self,
        folder: &str,
        after: Option<&str>,
    ) -> Result<Vec<Listed>, ArchiveError> {
        self.wait("list", BULK_TIMEOUT, self.location.list(folder, after)).await
    }

    pub(super) async fn delete(&self, names: &[String]) -> Result<(), ArchiveError> {
        for batch in names.chunks(DELETE_BATCH) {
            self.wait("delete from", BULK_TIMEOUT, self.location.delete(batch)).await?;
        }
        Ok(())
    }

    pub(super) fn download(&self, objects: impl IntoIterator<Item = Listed>) -> Downloads<'_> {
        Downloads {
            archive: self,
            waiting: objects.into_iter().collect(),
            started: VecDeque::new(),
        }
    }
}

/// Downloads objects concurrently with bounded memory, and returns them in order.
pub(super) struct Downloads<'a> {
    archive: &'a Archive,
    waiting: VecDeque<Listed>,
    started: VecDeque<(Listed, Pending<Option<Bytes>>)>,
}

impl Downloads<'_> {
    pub async fn next(&mut self) -> Result<Option<Download>, ArchiveError> {
        // The caller computes between downloads, and other tasks share its thread.
        tokio::task::yield_now().await;
        while self.started.len() < READ_AHEAD_OBJECTS
            && self.started.iter().map(|(object, _)| object.bytes).sum::<u64>() < READ_AHEAD_BYTES
            && let Some(object) = self.waiting.pop_front()
        {
            let request = self.archive.location.get(&object.name);
            self.started.push_back((object, request));
        }
        let Some((object, request)) = self.started.pop_front() else { return Ok(None) };
        let mut result = self.archive.finish_get(&object, request).await;
        for delay_ms in RETRY_DELAYS_MS {
            if result.is_err() {
                sleep(Duration::from_millis(delay_ms)).await;
                result = self.archive.get(&object).await;
            }
        }
        result.map(Some)
    }
}

pub(super) struct Download {
    pub name: String,
    /// `None` if the object does not exist.
    pub bytes: Option<Bytes>,
}

impl Download {
    pub fn corrupt(&self, problem: impl fmt::Display) -> ArchiveError {
        ArchiveError::Corrupt(format!("{} is corrupt: {problem}", self.name))
    }

    pub fn parse(&self) -> Result<Object<'_>, ArchiveError> {
        let missing = || ArchiveError::Corrupt(format!("{} is missing", self.name));
        let parsed = Object::parse(&self.name, self.bytes.as_ref().ok_or_else(missing)?);
        parsed.map_err(|error| ArchiveError::of_object(&self.name, error))
    }

    /// Returns the object's key, and the log entries or snapshot chunks in it.
    pub fn frames(&self, keys: &Keyring) -> Result<(Option<KeyId>, Vec<Bytes>), ArchiveError> {
        let object = self.parse()?;
        let mut body =
            object.open(keys).map_err(|error| ArchiveError::of_object(&self.name, error))?;
        let mut frames = Vec::new();
        while !body.is_empty() {
            let len = body.try_get_u32_le().map_or(0, |len| len as usize);
            if !(1..=body.len()).contains(&len) {
                return Err(self.corrupt("invalid frame length"));
            }
            frames.push(body.split_to(len));
        }
        Ok((object.key_id, frames))
    }
}

pub(super) fn push_frame(body: &mut Vec<u8>, frame: &[u8]) {
    body.put_u32_le(frame.len() as u32);
    body.put_slice(frame);
}
