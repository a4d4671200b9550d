//! File and stream I/O of the shell: reading and writing values, reading lines, and the history file.
//!
//! The shell does not run in the deterministic simulator, so it may open files directly instead of through the `Disk`
//! trait. Every read here has a size limit.

#[allow(clippy::disallowed_methods, reason = "the shell's user names a file to import")]
mod input;
#[allow(clippy::disallowed_methods, reason = "the shell's user names a file to write")]
mod out;

use std::fs::{DirBuilder, OpenOptions, Permissions};
use std::io::{self, BufRead, ErrorKind, IsTerminal, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::exit::Failure;
pub(crate) use input::Input;
pub(crate) use out::OutFile;

/// Maximum size of a value read from a file: the highest limit that a server can be configured with.
pub(crate) const MAX_VALUE_BYTES: u64 = 64 * 1024 * 1024;

/// Reads a value from a file.
pub(crate) fn read_value(path: &Path) -> Result<Bytes, Failure> {
    let to_failure = |source| Failure::File { doing: "read", path: path.to_owned(), source };
    #[allow(clippy::disallowed_methods, reason = "the shell's user names a file to store")]
    let file = std::fs::File::open(path).map_err(to_failure)?;
    read_bounded(file, &path.display().to_string())?.map_err(to_failure)
}

/// Reads all of standard input as a value.
pub(crate) fn read_stdin() -> Result<Bytes, Failure> {
    read_bounded(io::stdin().lock(), "standard input")?.map_err(Failure::Stdin)
}

fn read_bounded(reader: impl Read, what: &str) -> Result<io::Result<Bytes>, Failure> {
    let mut value = Vec::new();
    match reader.take(MAX_VALUE_BYTES + 1).read_to_end(&mut value) {
        Ok(len_bytes) if len_bytes as u64 > MAX_VALUE_BYTES => {
            Err(Failure::TooLong { what: what.to_owned(), limit_bytes: MAX_VALUE_BYTES })
        }
        Ok(_) => Ok(Ok(Bytes::from(value))),
        Err(why) => Ok(Err(why)),
    }
}

/// Writes a value to a file, and replaces a regular one atomically. A new file is readable only by its owner.
#[allow(clippy::disallowed_methods, reason = "the shell's user names a file for the value")]
pub(crate) fn write_value(path: &Path, value: &[u8]) -> Result<(), Failure> {
    let (target, is_special) =
        (FileArg::File(path.to_owned()).detect_stdout(), path.exists() && !path.is_file());
    if target != FileArg::Stdio && !is_special {
        let replaced = OutFile::create(&target).and_then(|mut out| {
            out.write_all(value).map_err(|why| out.to_failure(why))?;
            out.finish()
        });
        // A file that is mounted by itself, or lies in a directory of another user, can only be overwritten.
        let is_fixed = |kind| {
            matches!(
                kind,
                ErrorKind::PermissionDenied
                    | ErrorKind::ReadOnlyFilesystem
                    | ErrorKind::ResourceBusy
            )
        };
        if !matches!(&replaced, Err(Failure::File { source, .. }) if is_fixed(source.kind())) {
            return replaced;
        }
    }
    let to_failure = |source| Failure::File { doing: "write", path: path.to_owned(), source };
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    let write = |mut file: std::fs::File| {
        let escaped = file.is_terminal().then(|| super::print::for_terminal(value));
        file.write_all(escaped.as_ref().map_or(value, String::as_bytes))
    };
    file.and_then(write).map_err(to_failure)
}

/// Reads the next line of standard input, including its terminator. Returns `None` at the end.
pub(crate) fn read_line(
    reader: &mut impl BufRead,
    limit_bytes: u64,
) -> Result<Option<Vec<u8>>, Failure> {
    read_bounded_line(reader, limit_bytes, Failure::Stdin)
}

fn read_bounded_line(
    reader: &mut impl BufRead,
    limit_bytes: u64,
    to_failure: impl FnOnce(io::Error) -> Failure,
) -> Result<Option<Vec<u8>>, Failure> {
    let mut line = Vec::new();
    reader.take(limit_bytes + 1).read_until(b'\n', &mut line).map_err(to_failure)?;
    if line.len() as u64 > limit_bytes && !line.ends_with(b"\n") {
        return Err(Failure::LineTooLong { limit_bytes });
    }
    Ok(Some(line).filter(|line| !line.is_empty()))
}

/// Maximum length of an import line: the largest value with every byte written as a six-byte JSON escape (`\u00XX`),
/// plus its key.
pub(crate) const MAX_IMPORT_LINE_BYTES: u64 = 6 * MAX_VALUE_BYTES + 64 * 1024;

/// Buffer size for reads and writes.
const BUFFER_BYTES: usize = 256 * 1024;

/// A file argument: a path, or standard input or output.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum FileArg {
    #[display("-")]
    Stdio,
    #[display("{}", _0.display())]
    File(PathBuf),
}

/// A line reader for a file or standard input.
pub(crate) struct InFile {
    reader: Box<dyn BufRead + Send>,
    /// `None` for standard input.
    path: Option<PathBuf>,
    read_bytes: u64,
}

impl InFile {
    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Reads the next line, including its terminator. Returns `None` at the end.
    pub(crate) fn read_line(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let line =
            read_bounded_line(&mut self.reader, MAX_IMPORT_LINE_BYTES, |source| {
                match &self.path {
                    None => Failure::Stdin(source),
                    Some(path) => Failure::File { doing: "read", path: path.clone(), source },
                }
            })?;
        self.read_bytes += line.as_ref().map_or(0, |line| line.len() as u64);
        Ok(line)
    }

    /// Appends the rest of the input to `line`.
    pub(crate) fn read_rest(&mut self, line: &mut Vec<u8>) -> Result<(), Failure> {
        while let Some(next) = self.read_line()? {
            line.extend(next);
            if line.len() as u64 > MAX_IMPORT_LINE_BYTES {
                return Err(Failure::LongArray { limit_bytes: MAX_IMPORT_LINE_BYTES });
            }
        }
        Ok(())
    }
}

/// Returns the path of the history file in the user's state directory, or `None` if there is no home directory.
pub(crate) fn history_path() -> Option<PathBuf> {
    let absolute =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state =
        absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))?;
    Some(state.join("conuresh").join("history"))
}

/// Creates the file if necessary, and makes it and its directory accessible only to their owner. The history contains
/// the values typed at the prompt, and the token file contains credentials.
#[allow(clippy::disallowed_methods, reason = "the history is the shell's own file")]
pub(crate) fn make_private(path: &Path) -> io::Result<()> {
    let restrict = |path: &Path, mode: u32| {
        let is_shared = std::fs::metadata(path)?.permissions().mode() & 0o077 != 0;
        if is_shared {
            std::fs::set_permissions(path, Permissions::from_mode(mode))
        } else {
            Ok(())
        }
    };
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        restrict(directory, 0o700)?;
    }
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    restrict(path, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_line_handles_missing_newline_and_length_limit() {
        let mut input = &b"one\n\nthree"[..];
        let mut next = || read_line(&mut input, 5).unwrap();
        assert_eq!(next(), Some(b"one\n".to_vec()));
        assert_eq!(next(), Some(b"\n".to_vec()));
        assert_eq!(next(), Some(b"three".to_vec()));
        assert_eq!(next(), None);
        let long = read_line(&mut &b"123456\n"[..], 5);
        std::assert_matches!(long, Err(Failure::LineTooLong { limit_bytes: 5 }));
    }

    #[test]
    fn history_file_is_private() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("state/conuresh/history");
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let modes = || (mode(&path), mode(path.parent().unwrap()));
        make_private(&path).unwrap();
        assert_eq!(modes(), (0o600, 0o700));
        for (path, mode) in [(&*path, 0o644), (path.parent().unwrap(), 0o755)] {
            std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
        make_private(&path).unwrap();
        assert_eq!(modes(), (0o600, 0o700));
    }
}
