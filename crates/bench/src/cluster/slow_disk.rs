//! A directory whose syncs and uncached reads take a set time, for any program: a FUSE file system in this process.
//!
//! The kernel's page cache stays in front of it, so mapped files are delayed too. Requests overlap, as on an SSD or a
//! network volume. A sync only waits, and makes nothing durable.

mod passthrough;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fuser::{BackgroundSession, Config};

use self::passthrough::Passthrough;
use super::budget::Budget;
use super::error::ClusterError;

/// A mounted directory. Dropping it unmounts it, so the nodes must be stopped first.
pub struct SlowDisk {
    path: PathBuf,
    delays_reads: Arc<AtomicBool>,
    _session: BackgroundSession,
}

impl SlowDisk {
    /// Mounts a new directory in `parent`. Reads are fast until the first [`SlowDisk::empty_page_cache`]. With a `budget`, its
    /// files behave as devices: they bypass the page cache, and serve one request at a time.
    pub fn mount(
        parent: &Path,
        sync: Duration,
        read: Duration,
        budget: Option<Arc<Budget>>,
    ) -> Result<SlowDisk, ClusterError> {
        let (backing, path) = (parent.join("backing"), parent.join("mounted"));
        let delays_reads = Arc::<AtomicBool>::default();
        let mount = || {
            fs::create_dir(&backing)?;
            fs::create_dir(&path)?;
            let files =
                Passthrough::new(File::open(&backing)?, sync, read, delays_reads.clone(), budget);
            fuser::spawn_mount(files, &path, &Config::default())
        };
        let action =
            "mount the file system of the slow disk (it needs /dev/fuse, and root or fusermount3)";
        let session = mount().map_err(ClusterError::io(action))?;
        Ok(SlowDisk { path, delays_reads, _session: session })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Drops all files from the kernel's page cache, even where they are mapped, and delays reads from now on.
    pub fn empty_page_cache(&self) -> Result<(), ClusterError> {
        self.delays_reads.store(true, Ordering::Relaxed);
        open_all(&self.path).map_err(ClusterError::io("empty the page cache"))
    }
}

/// Opens every file under `path`. FUSE invalidates the cached pages of a file whenever it is opened.
fn open_all(path: &Path) -> io::Result<()> {
    let opened = match path.is_dir() {
        true => fs::read_dir(path)?.try_for_each(|entry| open_all(&entry?.path())),
        false => File::open(path).map(drop),
    };
    // A node may have removed a log segment meanwhile.
    opened
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
