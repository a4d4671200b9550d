//! Disk utilities: directory sizes, directory copies, and the bytes written by this process.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::BenchError;

/// The unit of `st_blocks`, regardless of the file system's block size.
const STAT_BLOCK_BYTES: u64 = 512;

/// Returns the bytes allocated to the files under `dir`. Preallocated space counts; holes do not.
pub fn allocated_bytes(dir: &Path) -> Result<u64, BenchError> {
    let failed = || BenchError::io("list", dir);
    let mut total = 0;
    for entry in fs::read_dir(dir).map_err(failed())? {
        let entry = entry.map_err(failed())?;
        let metadata = entry.metadata().map_err(failed())?;
        total += match metadata.is_dir() {
            true => allocated_bytes(&entry.path())?,
            false => metadata.blocks() * STAT_BLOCK_BYTES,
        };
    }
    Ok(total)
}

/// Copies the contents of a directory and syncs them. Without the sync, the file system could allocate the blocks of
/// the copy later, which would be measured as file growth.
pub fn copy_dir(from: &Path, to: &Path) -> Result<(), BenchError> {
    let failed = || BenchError::io("copy", from);
    for entry in fs::read_dir(from).map_err(failed())? {
        let entry = entry.map_err(failed())?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.is_dir() {
            fs::create_dir(&target).map_err(failed())?;
            copy_dir(&source, &target)?;
        } else {
            fs::copy(&source, &target).map_err(failed())?;
            File::open(&target).and_then(|file| file.sync_all()).map_err(failed())?;
        }
    }
    Ok(())
}

/// Returns the bytes that this process has passed to write calls so far (`wchar`).
///
/// No engine writes through a memory map, so with a sync after each commit this equals the bytes that reach the disk,
/// apart from rounding up to whole blocks. The `write_bytes` counter is unusable: with large folios in the page cache,
/// it counts a 4 KiB write as a whole folio.
pub fn written_bytes() -> Result<u64, BenchError> {
    let path = Path::new("/proc/self/io");
    let text = fs::read_to_string(path).map_err(BenchError::io("read", path))?;
    let line = text.lines().find_map(|line| line.strip_prefix("wchar: "));
    let parsed = line.and_then(|bytes| bytes.parse().ok());
    let missing = || std::io::Error::other("missing `wchar` line");
    parsed.ok_or_else(missing).map_err(BenchError::io("parse", path))
}
