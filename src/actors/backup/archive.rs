//! The encoding, timeouts, retries and read-ahead of the objects in a location.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures_util::TryFutureExt;
use tokio::time::{Instant, sleep};

use super::location::{Listed, Listing, Location, LocationError, Page, Request};
use super::names::TimelineId;
use crate::progress::Progress;
use crate::storage::encryption::object::{self, Object, ObjectError};
use crate::storage::encryption::{KeyId, Keyring};
use crate::storage::error::StorageError;

/// The timeout of a small request. It grows with the size, by [`MIN_BYTES_PER_SECOND`].
const TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BYTES_PER_SECOND: u64 = 64 * 1024;
/// The timeout of a bulk delete, or of one page of objects. A directory returns all in one page.
const BULK_TIMEOUT: Duration = Duration::from_mins(2);
const DELETE_BATCH: usize = 1_000;
/// The time for which a request is repeated after its first failure, which must not end a restore of hours.
const RETRY_TIME: Duration = Duration::from_secs(20);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
const READ_AHEAD_OBJECTS: usize = 32;
const READ_AHEAD_BYTES: u64 = 16 << 20;
/// The least that an object counts towards a rate, which thus limits requests too.
const MIN_PACED_BYTES: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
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
    /// The location responds, but does not return one object, such as an archived one.
    #[error("{0}")]
    Unreadable(String),
}

impl ArchiveError {
    /// Returns whether the error concerns one object, which another may replace.
    pub(super) fn is_damage(&self) -> bool {
        matches!(self, ArchiveError::Corrupt(_) | ArchiveError::Unreadable(_))
    }

    /// Appends advice to the message of damage.
    pub(super) fn with_advice(mut self, advice: &str) -> ArchiveError {
        if let ArchiveError::Corrupt(problem) | ArchiveError::Unreadable(problem) = &mut self {
            *problem = format!("{problem}; {advice}");
        }
        self
    }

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

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, LocationError>>,
) -> Result<T, LocationError> {
    unless_stalled(limit, &Progress::default(), request).await
}

async fn unless_stalled<T>(
    limit: Duration,
    progress: &Progress,
    request: impl Future<Output = Result<T, LocationError>>,
) -> Result<T, LocationError> {
    let timed_out = |_| Err(LocationError::Unreachable(format!("no response within {limit:?}")));
    progress.unless_stalled(limit, request).await.unwrap_or_else(timed_out)
}

/// A download that has begun. It may share a slow link with many others.
struct StartedDownload {
    request: Request<Option<Bytes>>,
    progress: Progress,
}

impl StartedDownload {
    async fn finish(self, limit: Duration) -> Result<Option<Bytes>, LocationError> {
        unless_stalled(limit, &self.progress, self.request).await
    }
}

/// Repeats an attempt with exponential backoff, for up to [`RETRY_TIME`].
pub(super) async fn with_retries<T, E, F: Future<Output = Result<T, E>>>(
    is_retryable: impl Fn(&E) -> bool,
    mut attempt: impl FnMut() -> F,
) -> Result<T, E> {
    let (mut delay, mut failed_at) = (FIRST_RETRY_DELAY, None);
    loop {
        match attempt().await {
            Err(error)
                if is_retryable(&error)
                    && failed_at.get_or_insert_with(Instant::now).elapsed() < RETRY_TIME => {}
            result => return result,
        }
        sleep(delay).await;
        delay = MAX_RETRY_DELAY.min(delay * 2);
    }
}

fn is_retryable(error: &LocationError) -> bool {
    !matches!(error, LocationError::Permanent(_) | LocationError::Denied(_))
}

impl Archive {
    fn unavailable(&self, action: &str, error: LocationError) -> ArchiveError {
        ArchiveError::Unavailable(format!("cannot {action} {}: {error}", self.location))
    }

    /// Makes one attempt to store an object, so that the caller can report a failure before it retries.
    pub(super) async fn put(
        &self,
        name: &str,
        label: &str,
        body: &[u8],
    ) -> Result<u64, ArchiveError> {
        let object = object::seal(name, label, body, &self.keys);
        let bytes = object.len() as u64;
        // The clone makes this thread free the buffer, so that its allocator reuses it at once.
        let request = self.location.put(name, object.clone()).map_err(LocationError::Transient);
        let Err(error) = within(transfer_timeout(bytes), request).await else { return Ok(bytes) };
        // A write-once bucket refuses the retry of a request whose response was lost.
        if matches!(error, LocationError::Transient(_))
            && let Ok(stored @ Some(_)) =
                self.start_download(name).finish(transfer_timeout(bytes)).await
        {
            let download = Download { name: name.into(), bytes: stored };
            let is_equal = download.parse()?.open(&self.keys).is_ok_and(|stored| stored == body);
            return if is_equal {
                Ok(bytes)
            } else {
                Err(download.corrupt("it differs from what was sent"))
            };
        }
        Err(self.unavailable("write to", error))
    }

    pub(super) async fn get(&self, object: &Listed) -> Result<Download, ArchiveError> {
        self.finish_get(object, None).await
    }

    fn start_download(&self, name: &str) -> StartedDownload {
        let progress = Progress::default();
        StartedDownload { request: self.location.download(name, progress.clone()), progress }
    }

    async fn finish_get(
        &self,
        object: &Listed,
        mut started: Option<StartedDownload>,
    ) -> Result<Download, ArchiveError> {
        let (name, limit) = (object.name.clone(), transfer_timeout(object.bytes));
        let attempt = || started.take().unwrap_or_else(|| self.start_download(&name)).finish(limit);
        let error = match with_retries(is_retryable, attempt).await {
            Ok(bytes) => return Ok(Download { name, bytes }),
            Err(error) => error,
        };
        // The object is at fault only if the location works otherwise.
        let probe = Listing { only_folders: true, ..Listing::default() };
        if !matches!(error, LocationError::Permanent(_) | LocationError::Transient(_))
            || within(TIMEOUT, self.location.page(&probe)).await.is_err()
        {
            return Err(self.unavailable("read from", error));
        }
        Err(ArchiveError::Unreadable(format!("{name} cannot be read: {error}")))
    }

    /// Returns the timelines, oldest first.
    pub(super) async fn timelines(&self) -> Result<Vec<TimelineId>, ArchiveError> {
        let mut ids = Vec::from_iter(
            self.folders("").await?.iter().filter_map(|name| TimelineId::parse(name)),
        );
        ids.sort();
        ids.dedup();
        Ok(ids)
    }

    pub(super) async fn folders(&self, folder: &str) -> Result<Vec<String>, ArchiveError> {
        Ok(self
            .all_pages(Listing { folder: folder.into(), only_folders: true, ..Listing::default() })
            .await?
            .folders)
    }

    pub(super) async fn list(
        &self,
        folder: &str,
        after: Option<&str>,
    ) -> Result<Vec<Listed>, ArchiveError> {
        Ok(self
            .all_pages(Listing {
                folder: folder.into(),
                after: after.map(String::from),
                ..Listing::default()
            })
            .await?
            .objects)
    }

    async fn all_pages(&self, mut listing: Listing) -> Result<Page, ArchiveError> {
        let (mut all, limit) =
            (Page::default(), if listing.only_folders { TIMEOUT } else { BULK_TIMEOUT });
        loop {
            // Every operation begins at the top level, so a location that does not respond is reported at once.
            let is_first = listing.folder.is_empty() && listing.token.is_none();
            let may_retry = |error: &_| {
                is_retryable(error) && !(is_first && matches!(error, LocationError::Unreachable(_)))
            };
            let page =
                with_retries(may_retry, || within(limit, self.location.page(&listing))).await;
            let page = page.map_err(|error| self.unavailable("list", error))?;
            all.objects.extend(
                page.objects.into_iter().filter(|it| Some(&it.name) >= listing.after.as_ref()),
            );
            all.folders.extend(page.folders);
            match page.next_token.filter(|token| !token.is_empty()) {
                None => return Ok(all),
                token if token == listing.token => {
                    return Err(self.unavailable(
                        "list",
                        LocationError::Permanent("it repeats a page".into()),
                    ));
                }
                token => listing.token = token,
            }
        }
    }

    pub(super) async fn delete(&self, names: &[String]) -> Result<(), ArchiveError> {
        for batch in names.chunks(DELETE_BATCH) {
            let attempt = || {
                within(BULK_TIMEOUT, self.location.delete(batch).map_err(LocationError::Transient))
            };
            with_retries(is_retryable, attempt)
                .await
                .map_err(|error| self.unavailable("delete from", error))?;
        }
        Ok(())
    }

    pub(super) fn download(&self, objects: impl IntoIterator<Item = Listed>) -> Downloads<'_> {
        Downloads {
            archive: self,
            waiting: objects.into_iter().collect(),
            started: VecDeque::new(),
            bytes_per_second: None,
        }
    }
}

/// Downloads objects concurrently with bounded memory, and returns them in order.
pub(super) struct Downloads<'a> {
    archive: &'a Archive,
    waiting: VecDeque<Listed>,
    started: VecDeque<(Listed, StartedDownload)>,
    bytes_per_second: Option<u64>,
}

impl Downloads<'_> {
    /// Limits the rate, and downloads one object at a time.
    pub(crate) fn paced(self, bytes_per_second: Option<u64>) -> Self {
        Downloads { bytes_per_second, ..self }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Download>, ArchiveError> {
        if let Some(rate) = self.bytes_per_second
            && let Some(object) = self.waiting.pop_front()
        {
            let bytes = object.bytes.clamp(MIN_PACED_BYTES, object::MAX_BYTES as u64);
            sleep(Duration::from_micros(bytes * 1_000_000 / rate.max(1))).await;
            return self.archive.get(&object).await.map(Some);
        }
        // The caller computes between downloads, and other tasks share its thread.
        tokio::task::yield_now().await;
        while self.started.len() < READ_AHEAD_OBJECTS
            && self.started.iter().map(|(object, _)| object.bytes).sum::<u64>() < READ_AHEAD_BYTES
            && let Some(object) = self.waiting.pop_front()
        {
            let request = self.archive.start_download(&object.name);
            self.started.push_back((object, request));
        }
        let Some((object, request)) = self.started.pop_front() else { return Ok(None) };
        self.archive.finish_get(&object, Some(request)).await.map(Some)
    }
}

pub(super) struct Download {
    pub name: String,
    /// `None` if the object does not exist.
    pub bytes: Option<Bytes>,
}

impl Download {
    pub(crate) fn len_bytes(&self) -> u64 {
        self.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)
    }

    pub(crate) fn corrupt(&self, problem: impl fmt::Display) -> ArchiveError {
        ArchiveError::Corrupt(format!("{} is corrupt: {problem}", self.name))
    }

    pub(crate) fn parse(&self) -> Result<Object<'_>, ArchiveError> {
        let missing = || ArchiveError::Corrupt(format!("{} is missing", self.name));
        let parsed = Object::parse(&self.name, self.bytes.as_ref().ok_or_else(missing)?);
        parsed.map_err(|error| ArchiveError::of_object(&self.name, error))
    }

    /// Returns the object's key and its label, which is authenticated if that key is among `keys`.
    pub(crate) fn label<T: serde::de::DeserializeOwned + Default>(
        &self,
        keys: &Keyring,
    ) -> Result<(Option<KeyId>, T), ArchiveError> {
        let object = self.parse()?;
        if let Err(ObjectError::Corrupt(problem)) = object.open(keys) {
            return Err(self.corrupt(problem));
        }
        let label = if object.label.is_empty() {
            Ok(T::default())
        } else {
            serde_json::from_str(object.label)
        };
        Ok((object.key_id, label.map_err(|error| self.corrupt(error))?))
    }

    /// Returns the object's key, and the log entries or snapshot chunks in it.
    pub(crate) fn frames(
        &self,
        keys: &Keyring,
    ) -> Result<(Option<KeyId>, Vec<Bytes>), ArchiveError> {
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
