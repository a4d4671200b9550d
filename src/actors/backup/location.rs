//! The interface of a bucket or a directory.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use futures_util::TryFutureExt;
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

    fn get(&self, name: &str) -> Pending<Option<Bytes>>;

    /// Returns the names of the top-level folders.
    fn folders(&self) -> Pending<Vec<String>>;

    /// Returns the objects at any depth in a folder, in any order. It may omit those that sort before `after`.
    fn list(&self, folder: &str, after: Option<&str>) -> Pending<Vec<Listed>>;

    /// Deletes those of the objects that exist, in any order.
    fn delete(&self, names: &[String]) -> Pending<()>;

    /// Like [`Location::get`], but tells whether a retry may help.
    fn read(&self, name: &str) -> Request<Option<Bytes>> {
        Box::pin(self.get(name).map_err(LocationError::Unreachable))
    }

    /// Like [`Location::read`], and notes when bytes arrive.
    #[doc(hidden)]
    fn download(&self, name: &str, _progress: Progress) -> Request<Option<Bytes>> {
        self.read(name)
    }

    /// Returns one page of a listing. The default returns everything at once.
    fn page(&self, listing: &Listing) -> Request<Page> {
        if listing.folder.is_empty() {
            let page = |folders| Page { folders, ..Page::default() };
            return Box::pin(self.folders().map_ok(page).map_err(LocationError::Unreachable));
        }
        let (start, only_folders) = (listing.folder.len() + 1, listing.only_folders);
        let page = move |objects: Vec<Listed>| {
            if !only_folders {
                return Page { objects, ..Page::default() };
            }
            let folders =
                objects.iter().filter_map(|it| Some(it.name.get(start..)?.split_once('/')?.0));
            Page {
                folders: BTreeSet::from_iter(folders).into_iter().map(String::from).collect(),
                ..Page::default()
            }
        };
        Box::pin(
            self.list(&listing.folder, listing.after.as_deref())
                .map_ok(page)
                .map_err(LocationError::Unreachable),
        )
    }
}

/// Like [`Pending`], with the kind of failure.
pub type Request<T> = BoxFuture<'static, Result<T, LocationError>>;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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
#[non_exhaustive]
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
#[non_exhaustive]
pub struct Page {
    pub objects: Vec<Listed>,
    /// The last segment of each folder's name.
    pub folders: Vec<String>,
    pub next_token: Option<String>,
}
