//! The interface of a bucket or a directory.

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::progress::Progress;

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

    /// Returns an object, if it exists, and notes in `progress` when bytes arrive.
    fn download(&self, name: &str, progress: Progress) -> Request<Option<Bytes>>;

    /// Returns one page of a listing.
    fn page(&self, listing: &Listing) -> Request<Page>;

    /// Deletes those of the objects that exist, in any order.
    fn delete(&self, names: &[String]) -> Pending<()>;
}

/// Like [`Pending`], with the kind of failure.
pub type Request<T> = BoxFuture<'static, Result<T, LocationError>>;

#[derive(Debug, thiserror::Error)]
pub enum LocationError {
    /// There was no response.
    #[error("{0}")]
    Unreachable(String),
    /// The location is overloaded.
    #[error("{0}")]
    Throttled(String),
    /// It had an internal error, which may concern only one object.
    #[error("{0}")]
    Transient(String),
    /// The location rejected the request, and would do so again.
    #[error("{0}")]
    Permanent(String),
    /// It rejects all downloads, as at a provider's daily cap or after a change of permissions.
    #[error("it denies all downloads: {0}")]
    Denied(String),
}

#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// Empty for the top level.
    pub folder: String,
    /// Whether to list the folders directly in it, instead of the objects at any depth.
    pub only_folders: bool,
    /// Objects that sort before this name may be omitted.
    pub after: Option<String>,
    /// [`Page::next_token`] of the previous page.
    pub token: Option<String>,
}

#[derive(Default)]
pub struct Page {
    pub objects: Vec<Listed>,
    /// The last segment of each folder's name.
    pub folders: Vec<String>,
    pub next_token: Option<String>,
}
