//! Refuses slow disks on systems other than Linux.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::budget::Budget;
use super::error::ClusterError;

pub enum SlowDisk {}

impl SlowDisk {
    pub fn mount(
        _parent: &Path,
        _sync: Duration,
        _read: Duration,
        _budget: Option<Arc<Budget>>,
    ) -> Result<SlowDisk, ClusterError> {
        Err(ClusterError::io("mount the file system of the slow disk (it needs Linux)")(
            io::ErrorKind::Unsupported.into(),
        ))
    }

    pub fn path(&self) -> &Path {
        match *self {}
    }

    pub fn empty_page_cache(&self) -> Result<(), ClusterError> {
        match *self {}
    }
}
