//! The destination of bulk output. The behaviour depends on what the path refers to:
//!
//! | Path refers to | Behaviour |
//! |---|---|
//! | nothing | a new file, readable only by its owner, since it may hold a whole store |
//! | a regular file | replaced once the new file is complete; owner and mode are preserved |
//! | a device or a pipe | written directly |
//! | the same file as standard output | treated as standard output |
//!
//! Symbolic links are followed and left unchanged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use super::{BUFFER_BYTES, FileArg};
use crate::platform;
use crate::shell::exit::Failure;

/// Maximum length of a chain of symbolic links, the same as on Linux.
const MAX_SYMLINKS: usize = 40;

/// A temporary file is named `FILE.conuresh-RANDOM.part`.
const TEMP_INFIX: &str = ".conuresh-";
const TEMP_SUFFIX: &str = ".part";

/// Writeback is started each time this many bytes have been written. Otherwise the whole file would stay in the page
/// cache as dirty pages until the final sync, using memory that a node on this machine may need.
const WRITE_BEHIND_BYTES: usize = 16 << 20;

/// A writer of bulk output. A regular file is written under a temporary name and renamed once it is complete, so an
/// interrupted write leaves the previous file intact. Of two overlapping writes, the one that ends last wins.
pub(crate) struct OutFile {
    writer: Box<dyn Write + Send>,
    /// `None` for standard output.
    file: Option<OpenFile>,
    /// Bytes written since writeback was last started.
    dirty_bytes: usize,
}

/// The file that is being written.
struct OpenFile {
    file: File,
    path: PathBuf,
    /// The path to rename the file to when it is complete. `None` if it is written in place, or has been renamed.
    final_path: Option<PathBuf>,
}

impl FileArg {
    /// Returns `Stdio` if the path refers to standard output, such as /dev/stdout, so that messages are kept out of
    /// the data.
    pub(crate) fn detect_stdout(self) -> FileArg {
        let FileArg::File(path) = &self else { return self };
        // On macOS, these paths report another device than the descriptor does.
        if path == "/dev/stdout" || path == "/dev/fd/1" {
            return FileArg::Stdio;
        }
        let stdout = io::stdout().as_fd().try_clone_to_owned().map(File::from);
        let stdout =
            stdout.and_then(|stdout| stdout.metadata()).map(|stdout| (stdout.dev(), stdout.ino()));
        let named = fs::metadata(path).map(|existing| (existing.dev(), existing.ino()));
        match (stdout, named) {
            (Ok(stdout), Ok(named)) if stdout == named => FileArg::Stdio,
            _ => self,
        }
    }
}

impl OutFile {
    /// Opens the destination. For a named pipe, blocks until there is a reader.
    pub(crate) fn create(file_arg: &FileArg) -> Result<OutFile, Failure> {
        let FileArg::File(path) = file_arg else {
            let writer = Box::new(BufWriter::with_capacity(BUFFER_BYTES, io::stdout()));
            return Ok(OutFile { writer, file: None, dirty_bytes: 0 });
        };
        let open_file = OpenFile::open(path)?;
        let writer = open_file.file.try_clone().map_err(|why| open_file.to_failure(why))?;
        let writer = Box::new(BufWriter::with_capacity(BUFFER_BYTES, writer));
        Ok(OutFile { writer, file: Some(open_file), dirty_bytes: 0 })
    }

    /// Converts a write error to a `Failure`.
    pub(crate) fn to_failure(&self, source: io::Error) -> Failure {
        match &self.file {
            None => Failure::Output(source),
            Some(open_file) => open_file.to_failure(source),
        }
    }

    /// Completes the output: syncs a file and renames it into place.
    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        self.writer.flush().map_err(|why| self.to_failure(why))?;
        if let Some(open_file) = &mut self.file {
            open_file.finish().map_err(|why| open_file.to_failure(why))?;
        }
        Ok(())
    }
}

impl Write for OutFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(open_file) = &self.file
            && self.dirty_bytes >= WRITE_BEHIND_BYTES
        {
            self.dirty_bytes = 0;
            platform::start_writeback(&open_file.file);
        }
        self.writer.write(bytes).inspect(|len_bytes| self.dirty_bytes += len_bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

impl OpenFile {
    fn open(path: &Path) -> Result<OpenFile, Failure> {
        let to_failure = |path: &Path, source| cannot_write(path, source);
        let existing = match fs::metadata(path) {
            Ok(existing) => Some(existing),
            Err(why) if why.kind() == ErrorKind::NotFound => None,
            Err(why) => return Err(to_failure(path, why)),
        };
        if existing.as_ref().is_some_and(|existing| !existing.is_file()) {
            let file =
                OpenOptions::new().write(true).open(path).map_err(|why| to_failure(path, why))?;
            return Ok(OpenFile { file, path: path.to_owned(), final_path: None });
        }
        let final_path = resolve_symlinks(path).map_err(|why| to_failure(path, why))?;
        let (file, temp_path) =
            create_temporary(&final_path).map_err(|why| to_failure(path, why))?;
        let open_file = OpenFile { file, path: temp_path, final_path: Some(final_path) };
        if let Some(existing) = existing {
            // Best effort: only root may change the owner.
            let _ = fchown(&open_file.file, Some(existing.uid()), Some(existing.gid()));
            let result = open_file.file.set_permissions(existing.permissions());
            result.map_err(|why| open_file.to_failure(why))?;
        }
        Ok(open_file)
    }

    fn finish(&mut self) -> io::Result<()> {
        match (self.file.sync_all(), &self.final_path) {
            // Pipes and character devices cannot be synced, and each system has its own errors for that.
            (Err(_), None) if !self.file.metadata()?.file_type().is_block_device() => {}
            (synced, None) => synced?,
            (synced, Some(final_path)) => {
                synced?;
                fs::rename(&self.path, final_path)?;
                let directory = std::path::absolute(final_path)?.with_file_name("");
                self.final_path = None;
                // The directory may be unreadable, or on a network share that cannot sync it.
                let harmless =
                    [ErrorKind::PermissionDenied, ErrorKind::Unsupported, ErrorKind::InvalidInput];
                match File::open(directory).and_then(|directory| directory.sync_all()) {
                    Err(error) if harmless.contains(&error.kind()) => {}
                    synced => synced?,
                }
            }
        }
        Ok(())
    }

    fn to_failure(&self, source: io::Error) -> Failure {
        cannot_write(&self.path, source)
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        if self.final_path.is_some() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Creates a file of this process beside `path`, and removes those that killed processes have left. The lock tells the two apart.
fn create_temporary(path: &Path) -> io::Result<(File, PathBuf)> {
    let path = std::path::absolute(path)?;
    let (directory, mut prefix) =
        (path.with_file_name(""), path.file_name().unwrap_or_default().to_owned());
    prefix.push(TEMP_INFIX);
    let is_temporary = |name: &[u8]| {
        name.starts_with(prefix.as_encoded_bytes()) && name.ends_with(TEMP_SUFFIX.as_bytes())
    };
    for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
        // An empty file may have been created a moment ago, and not be locked yet.
        if is_temporary(entry.file_name().as_encoded_bytes())
            && entry.metadata().is_ok_and(|it| it.is_file() && it.len() > 0)
            && File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok())
        {
            let _ = fs::remove_file(entry.path());
        }
    }
    // Unlike `tempfile_in`, this keeps the temporary name out of an error.
    let create =
        |path: &Path| OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let created =
        tempfile::Builder::new().prefix(&prefix).suffix(TEMP_SUFFIX).make_in(directory, create)?;
    // Where the file system has no locks, nothing is removed either.
    let _ = created.as_file().lock();
    Ok(created.keep()?)
}

fn cannot_write(path: &Path, source: io::Error) -> Failure {
    Failure::File { doing: "write", path: path.to_owned(), source }
}

/// Resolves a chain of symbolic links, whether or not the final target exists.
fn resolve_symlinks(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..MAX_SYMLINKS {
        match fs::read_link(&path) {
            // A link is resolved relative to its own directory.
            Ok(next) => path = path.parent().unwrap_or(Path::new("")).join(next),
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn write(path: &Path, text: &str) -> Result<(), Failure> {
        let mut out = OutFile::create(&FileArg::File(path.to_owned()))?;
        out.write_all(text.as_bytes()).map_err(|why| out.to_failure(why))?;
        out.finish()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn new_file_is_private_and_replaced_file_keeps_mode() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("new");
        write(&path, "one").unwrap();
        assert_eq!((fs::read_to_string(&path).unwrap().as_str(), mode(&path)), ("one", 0o600));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        write(&path, "two").unwrap();
        assert_eq!((fs::read_to_string(&path).unwrap().as_str(), mode(&path)), ("two", 0o640));
        let abandoned = OutFile::create(&FileArg::File(path.clone())).unwrap();
        drop(abandoned);
        assert_eq!(fs::read_to_string(&path).unwrap(), "two");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "no temporary file may remain");
    }

    #[test]
    fn overlapping_writes_leave_a_whole_file_and_leftovers_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("out");
        fs::write(home.path().join("out.conuresh-killed.part"), "half").unwrap();
        let [mut first, mut second] =
            [(); 2].map(|()| OutFile::create(&FileArg::File(path.clone())).unwrap());
        first.write_all(b"first").unwrap();
        second.write_all(b"sec").and_then(|()| second.flush()).unwrap();
        first.finish().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "first");
        write(&path, "third").unwrap();
        second.write_all(b"ond").unwrap();
        second.finish().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "second");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }

    #[test]
    fn symlinks_are_followed_and_preserved() {
        let home = tempfile::tempdir().unwrap();
        let [inner, link, other, dangling] =
            ["inner", "link", "inner/other", "dangling"].map(|name| home.path().join(name));
        fs::create_dir(&inner).unwrap();
        fs::write(inner.join("real"), "old").unwrap();
        symlink("inner/other", &link).unwrap();
        symlink("real", &other).unwrap();
        symlink("inner/new", &dangling).unwrap();
        write(&link, "new").unwrap();
        write(&dangling, "new").unwrap();
        for name in ["real", "new"] {
            assert_eq!(fs::read_to_string(inner.join(name)).unwrap(), "new");
        }
        assert!([link, other, dangling].iter().all(|path| path.is_symlink()));
        symlink("circle", home.path().join("circle")).unwrap();
        assert!(write(&home.path().join("circle"), "new").is_err());
    }

    #[test]
    fn named_pipe_is_written_in_place() {
        let home = tempfile::tempdir().unwrap();
        let pipe = home.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        std::thread::scope(|threads| {
            let reader = threads.spawn(|| fs::read_to_string(&pipe).unwrap());
            write(&pipe, "all of it").unwrap();
            assert_eq!(reader.join().unwrap(), "all of it");
        });
        assert!(!fs::metadata(&pipe).unwrap().is_file());
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }
}
