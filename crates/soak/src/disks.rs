//! A separate file system for each node: a loop-mounted ext4 image that can be filled up or lose power.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;

use crate::Failure;

/// The image size: enough for log segments, the full-disk reserve, and a few checkpoints of one round's writes.
const DISK_BYTES: u64 = 384 * 1024 * 1024;

/// A Perl script that calls `EXT4_IOC_SHUTDOWN` (`_IOR('X', 125, __u32)`) with `EXT4_GOING_FLAGS_NOLOGFLUSH` (2).
/// Afterwards every call on the file system fails, and anything that was not in its journal is lost. Safe Rust cannot
/// make a system call with a pointer, and every Debian system has Perl.
const SHUTDOWN_SCRIPT: &str = r#"open(my $dir, "<", $ARGV[0]) or die "$!"; my $flags = pack("L", 2);
    ioctl($dir, 0x8004587d, $flags) or die "$!""#;

pub struct Disk {
    dir: TempDir,
    is_mounted: bool,
}

impl Disk {
    pub fn create() -> Result<Disk, Failure> {
        let dir = tempfile::tempdir()?;
        let mut disk = Disk { dir, is_mounted: false };
        let image = disk.image();
        std::fs::File::create(&image)?.set_len(DISK_BYTES)?;
        run_command(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        std::fs::create_dir(disk.root())?;
        disk.mount()?;
        Ok(disk)
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    /// Returns the mount point.
    pub fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    fn ballast(&self) -> PathBuf {
        self.root().join("ballast")
    }

    pub fn mount(&mut self) -> Result<(), Failure> {
        run_command(Command::new("mount").args(["-o", "loop"]).arg(self.image()).arg(self.root()))?;
        self.is_mounted = true;
        Ok(())
    }

    /// Unmounts the file system, on which no files may be open.
    pub fn unmount(&mut self) -> Result<(), Failure> {
        run_command(Command::new("umount").arg(self.root()))?;
        self.is_mounted = false;
        Ok(())
    }

    /// Keeps the image for inspection, and returns its path.
    pub fn keep(&mut self) -> PathBuf {
        self.dir.disable_cleanup(true);
        self.image()
    }

    /// Simulates a power cut: further I/O fails, and unsynced data is missing after the next mount.
    pub fn cut_power(&self) -> Result<(), Failure> {
        run_command(Command::new("perl").args(["-e", SHUTDOWN_SCRIPT]).arg(self.root()))
    }

    /// Allocates all free space to a ballast file.
    pub fn fill(&self) -> Result<(), Failure> {
        let file = std::fs::File::create(self.ballast())?;
        // The node writes concurrently, so allocate in ever smaller chunks.
        let mut allocated = 0;
        let mut chunk = statvfs(self.root())?.f_bavail * statvfs(self.root())?.f_frsize;
        while chunk >= 4096 {
            match fallocate(&file, FallocateFlags::empty(), allocated, chunk) {
                Ok(()) => allocated += chunk,
                Err(_) => chunk /= 2,
            }
        }
        Ok(())
    }

    /// Frees the space durably: a power cut would restore the ballast file if its removal were not synced.
    pub fn remove_ballast(&self) -> Result<(), Failure> {
        std::fs::remove_file(self.ballast())?;
        Ok(std::fs::File::open(self.root())?.sync_all()?)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.is_mounted {
            // Unmount lazily, since the node may still be exiting.
            let _ = Command::new("umount").arg("-l").arg(self.root()).status();
        }
    }
}

/// Runs a short-lived command. On failure, the error contains its stderr.
pub fn run_command(command: &mut Command) -> Result<(), Failure> {
    let output = command.output()?;
    match output.status.success() {
        true => Ok(()),
        false => {
            let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(format!("{command:?} failed with {}: {stderr}", output.status).into())
        }
    }
}

/// Copies a directory recursively.
pub fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    run_command(Command::new("cp").args(["-a", "--sparse=always", "-T"]).arg(from).arg(to))
}
