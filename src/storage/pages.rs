//! The B-tree file as a set of pages: their format, allocation, caching and copy-on-write.
//!
//! * `page`: the page format and page references. Read it first: it defines *extent*, *span* and *birth*.
//! * `meta`: the two meta pages, which point to the durable root.
//! * `freemap`: allocation of pages, and their reuse once no root in use contains them.
//! * `cache`: the page cache, with lock-free reads.
//! * `pager`: loading a page from the cache, or from disk with verification.
//! * `nonblocking`: reads that fail instead of waiting for the disk.
//! * `uncached`: reads for large scans, which do not fill the cache.
//! * `draft`: the uncommitted pages of a write transaction.
//! * `dirty`: the committed pages that the next checkpoint must write.

pub(crate) mod cache;
pub(crate) mod dirty;
pub(crate) mod draft;
pub(crate) mod freemap;
pub(crate) mod large_reads;
pub(crate) mod meta;
pub(crate) mod nonblocking;
pub(crate) mod page;
pub(crate) mod pager;
pub(crate) mod preload;
pub(crate) mod spill;
pub(crate) mod uncached;
