//! Detection of the prerequisites of faults: installed tools and root privileges.

use std::path::{Path, PathBuf};
use std::process::Command;

use conure_harness::clock;

/// The availability of each prerequisite. An error describes what is missing.
pub struct Tools {
    /// The ability to create and mount file systems.
    pub disks: Result<(), String>,
    /// Perl, for the ioctl that makes ext4 lose unsynced data.
    pub perl: Result<(), String>,
    pub strace: Result<(), String>,
    /// The path of libfaketime.
    pub libfaketime: Result<PathBuf, String>,
}

impl Tools {
    pub fn detect() -> Tools {
        let root = match rustix::process::geteuid().is_root() {
            true => Ok(()),
            false => Err("mounting a file system requires root".to_owned()),
        };
        let disks = root.and_then(|()| check_installed("mkfs.ext4", "e2fsprogs"));
        let disks = disks.and_then(|()| check_installed("losetup", "mount"));
        Tools {
            disks,
            perl: check_installed("perl", "perl-base"),
            strace: check_installed("strace", "strace").and_then(|()| check_tracing()),
            libfaketime: clock::find_libfaketime()
                .ok_or_else(|| "libfaketime is not installed (Debian package faketime)".to_owned()),
        }
    }
}

fn check_installed(program: &str, package: &str) -> Result<(), String> {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&search_path).any(|dir| dir.join(program).is_file());
    match found || Path::new("/usr/sbin").join(program).is_file() {
        true => Ok(()),
        false => Err(format!("{program} is not installed (Debian package {package})")),
    }
}

/// Checks that processes may be traced, which containers often forbid.
fn check_tracing() -> Result<(), String> {
    let result = Command::new("strace").args(["-qq", "-e", "trace=none", "true"]).output();
    match result {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("strace: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(format!("strace: {error}")),
    }
}
