//! A separate wall clock for each node, through libfaketime, with the offset stored in a file. The monotonic clock is
//! unaffected, as when an operator sets a machine's time.

use std::fs;
use std::path::{Path, PathBuf};

use super::error::ProcessError;
use super::node::NodeProcess;

/// The adjustable wall clock of one node.
pub struct WallClock {
    node: String,
    offset_file: PathBuf,
}

/// Returns the path of libfaketime, if it is installed (Debian package faketime).
pub fn find_libfaketime() -> Option<PathBuf> {
    let arch = std::env::consts::ARCH;
    let candidates = [
        format!("/usr/lib/{arch}-linux-gnu/faketime/libfaketimeMT.so.1"),
        "/usr/lib/faketime/libfaketimeMT.so.1".to_owned(),
        "/usr/lib64/faketime/libfaketimeMT.so.1".to_owned(),
    ];
    candidates.into_iter().map(PathBuf::from).find(|path| path.is_file())
}

/// Returns the environment that makes a process read its clock offset from `file`, once per second.
pub fn environment(library: &Path, file: &Path) -> [(&'static str, String); 5] {
    [
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        // The name of this variable depends on the library's version.
        ("DONT_FAKE_MONOTONIC", "1".into()),
    ]
}

impl WallClock {
    /// Gives the node an adjustable clock with offset 0, from its next start. The node rereads the offset every second.
    pub fn attach(node: &mut NodeProcess, library: &Path) -> Result<WallClock, ProcessError> {
        let clock = WallClock { node: node.name.clone(), offset_file: node.home().join("clock") };
        clock.set(0)?;
        for (name, value) in environment(library, &clock.offset_file) {
            node.set_environment(name, &value);
        }
        Ok(clock)
    }

    /// Sets the offset from the real time, in seconds.
    pub fn set(&self, seconds: i64) -> Result<(), ProcessError> {
        fs::write(&self.offset_file, format!("{seconds:+}\n")).map_err(|source| ProcessError::Io {
            name: self.node.clone(),
            action: "set the clock",
            source,
        })
    }
}
