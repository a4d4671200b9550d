//! Spilling: a transaction that outgrows its share of the cache writes its pages to the file before it commits.
//!
//! One log entry, such as a range delete, can change any number of pages. Each new page already has its place in the file,
//! which no root uses, so writing it early is as safe as a checkpoint. The next checkpoint's sync makes it durable. Until the
//! commit, the transaction reads such a page from the file, and loads it again if it edits it.
//!
//! A checkpoint truncates the file and overwrites free pages, by what it knew when it began. A spill therefore waits for one that
//! is writing, and one that has yet to write leaves both out.

use super::cache::CacheWriter;
use super::page::{PageRef, seal};
use super::pager::Pager;
use crate::storage::disk::device::MAX_REQUEST_BYTES;
use crate::storage::error::StorageError;

/// What the writers of a file's pages must know of each other.
#[derive(Default)]
pub(crate) struct WriteState {
    /// Whether pages were spilled since the last checkpoint began.
    pub has_spilled: bool,
}

/// Writes private pages, which must be sorted, to their places.
///
/// # Errors
/// After an error that is not fatal, such as a full disk, the pages must stay in memory, and the transaction can go on.
pub(super) fn write(
    pager: &Pager,
    cache: &CacheWriter,
    pages: &[PageRef],
) -> Result<(), StorageError> {
    let Some(&last) = pages.last() else { return Ok(()) };
    let mut state = pager.writes.lock();
    state.has_spilled = true;
    allocate_through(pager, last)?;
    let (file, mut buffer) = (pager.file(), Vec::new());
    for run in pages.chunk_by(|at, next| at.end() == next.number) {
        let mut offset = run[0].offset();
        for &at in run {
            let start = buffer.len();
            buffer.extend_from_slice(cache.private_bytes(at));
            seal(&mut buffer[start..]);
            if buffer.len() as u64 >= MAX_REQUEST_BYTES || run.last() == Some(&at) {
                let written = file.write_at(offset, &buffer);
                written.map_err(|source| pager.io_error("write pages", at, source))?;
                offset += buffer.len() as u64;
                buffer.clear();
            }
        }
    }
    // Otherwise the pages would only have moved to the kernel's memory, which counts against the same limit.
    file.write_back().map_err(|source| StorageError::DurabilityUnknown {
        file: pager.location().to_owned(),
        action: "write back the pages",
        source,
    })
}

/// Extends the file to include the page `at`.
fn allocate_through(pager: &Pager, at: PageRef) -> Result<(), StorageError> {
    let file = pager.file();
    let len = file.len().map_err(|source| pager.io_error("read the file length", at, source))?;
    file.allocate(at.offset() + at.len_bytes() as u64).map_err(|source| {
        // Some file systems keep a partial allocation. If this fails too, the next checkpoint sets the length.
        let _ = file.set_len(len);
        pager.io_error("allocate space", at, source)
    })
}
