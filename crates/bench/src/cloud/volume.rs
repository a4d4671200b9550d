//! An emulated cloud volume: ext4 on a loop device, whose image is on a slow disk with a budget.
//!
//! The page cache, the read-ahead and the journal are thus the kernel's own, and all their requests count.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::budget::Budget;
use crate::cluster::error::ClusterError;
use crate::cluster::slow_disk::SlowDisk;

/// The size of the sparse image.
const IMAGE_BYTES: u64 = 64 << 30;

const FLUSH_TIME: Duration = Duration::from_micros(500);

/// A mounted volume. Dropping it unmounts it, so its node must be stopped first.
pub struct Volume {
    pub path: PathBuf,
    pub budget: Arc<Budget>,
    image: PathBuf,
    _disk: SlowDisk,
}

impl Volume {
    /// Creates a volume in the new directory `dir`.
    pub fn create(dir: &Path, budget: Budget) -> Result<Volume, ClusterError> {
        let (path, budget) = (dir.join("files"), Arc::new(budget));
        fs::create_dir_all(&path).map_err(ClusterError::io("create a directory for a volume"))?;
        let disk = SlowDisk::mount(dir, FLUSH_TIME, Duration::ZERO, Some(budget.clone()))?;
        let volume = Volume { path, budget, image: disk.path().join("image"), _disk: disk };
        let prepare = || {
            File::create(&volume.image)?.set_len(IMAGE_BYTES)?;
            // With lazy initialization, the kernel would use the budget for it.
            let options = ["-q", "-N", "8192", "-E", "lazy_itable_init=0,nodiscard"];
            run(Command::new("mkfs.ext4").args(options).arg(&volume.image))?;
            volume.mount()
        };
        prepare().map_err(ClusterError::io(
            "create a volume (it needs root, mkfs.ext4 and loop devices)",
        ))?;
        Ok(volume)
    }

    /// Empties the kernel's cache of the volume's files.
    pub fn remount(&self) -> Result<(), ClusterError> {
        self.unmount().and_then(|()| self.mount()).map_err(ClusterError::io("remount a volume"))?;
        self.budget.enforce(true);
        Ok(())
    }

    fn mount(&self) -> io::Result<()> {
        run(Command::new("mount").args(["-o", "loop,noatime"]).arg(&self.image).arg(&self.path))
    }

    fn unmount(&self) -> io::Result<()> {
        self.budget.enforce(false);
        run(Command::new("umount").arg(&self.path))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // It may never have been mounted.
        let _ = self.unmount();
    }
}

/// Runs a program, and fails with its error output unless it succeeds.
pub fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
