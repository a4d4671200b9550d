//! Where a long output goes. It depends on what the name leads to:
//!
//! | There is | |
//! |---|---|
//! | nothing | a new file, for its owner alone: it may hold all of a store |
//! | a regular file | replaced when the new one is whole; its owner and its mode stay |
//! | a device or a pipe | written to as the bytes come |
//! | what standard output is | standard output |
//!
//! Links are followed: they stay as they are.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};

use super::{BUFFER_BYTES, FileArg};
use crate::shell::exit::Failure;

/// Links that are followed one after the other, as many as Linux does.
const MOST_LINKS: usize = 40;

/// After each so many bytes the disk begins to take a file. Else all of it would wait for the sync at its end, in memory that a
/// node on this machine may need.
const WRITE_BEHIND_BYTES: usize = 16 << 20;

/// What takes a long output. A regular file has its name when it is whole; until then, and if it is given up, the
/// name leads to what was there before.
pub struct OutFile {
    to: Box<dyn Write + Send>,
    /// `None` of standard output.
    file: Option<Written>,
    /// Written since the disk was last told to begin.
    behind_bytes: usize,
}

/// What is being written.
struct Written {
    file: File,
    path: PathBuf,
    /// The name that a new file gets in the end.
    name: Option<PathBuf>,
}

impl FileArg {
    /// Standard output may have names, such as /dev/stdout. Then it is one place with what else is said there.
    pub fn or_standard(self) -> FileArg {
        let FileArg::File(path) = &self else { return self };
        let own = io::stdout().as_fd().try_clone_to_owned().map(File::from);
        let own = own.and_then(|own| own.metadata()).map(|own| (own.dev(), own.ino()));
        let named = fs::metadata(path).map(|there| (there.dev(), there.ino()));
        match (own, named) {
            (Ok(own), Ok(named)) if own == named => FileArg::Standard,
            _ => self,
        }
    }
}

impl OutFile {
    /// Waits for a reader where the place is a pipe.
    pub fn create(place: &FileArg) -> Result<OutFile, Failure> {
        let FileArg::File(path) = place else {
            let to = Box::new(BufWriter::with_capacity(BUFFER_BYTES, io::stdout()));
            return Ok(OutFile { to, file: None, behind_bytes: 0 });
        };
        let written = Written::open(path)?;
        let to = written.file.try_clone().map_err(|why| written.failed(why))?;
        let to = Box::new(BufWriter::with_capacity(BUFFER_BYTES, to));
        Ok(OutFile { to, file: Some(written), behind_bytes: 0 })
    }

    /// What an error of a write means.
    pub fn failed(&self, source: io::Error) -> Failure {
        match &self.file {
            None => Failure::Output(source),
            Some(written) => written.failed(source),
        }
    }

    /// All was written: makes a file durable and gives it its name.
    pub fn finish(mut self) -> Result<(), Failure> {
        self.to.flush().map_err(|why| self.failed(why))?;
        if let Some(written) = &mut self.file {
            written.finish().map_err(|why| written.failed(why))?;
        }
        Ok(())
    }
}

impl Write for OutFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(written) = &self.file
            && self.behind_bytes >= WRITE_BEHIND_BYTES
        {
            self.behind_bytes = 0;
            // A pipe refuses it.
            let _ = fadvise(&written.file, 0, None, Advice::DontNeed);
        }
        self.to.write(bytes).inspect(|len_bytes| self.behind_bytes += len_bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

impl Written {
    fn open(path: &Path) -> Result<Written, Failure> {
        let failed = |path: &Path, source| cannot_write(path, source);
        let there = match fs::metadata(path) {
            Ok(there) => Some(there),
            Err(why) if why.kind() == ErrorKind::NotFound => None,
            Err(why) => return Err(failed(path, why)),
        };
        if there.as_ref().is_some_and(|there| !there.is_file()) {
            let file =
                OpenOptions::new().write(true).open(path).map_err(|why| failed(path, why))?;
            return Ok(Written { file, path: path.to_owned(), name: None });
        }
        let name = followed(path).map_err(|why| failed(path, why))?;
        let mut part = name.clone().into_os_string();
        part.push(".part");
        let part = PathBuf::from(part);
        // One that was given up by force has another owner or mode, perhaps.
        let _ = fs::remove_file(&part);
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let file = options.open(&part).map_err(|why| failed(&part, why))?;
        let written = Written { file, path: part, name: Some(name) };
        if let Some(there) = there {
            // Only root may give a file away.
            let _ = fchown(&written.file, Some(there.uid()), Some(there.gid()));
            let kept = written.file.set_permissions(there.permissions());
            kept.map_err(|why| written.failed(why))?;
        }
        Ok(written)
    }

    fn finish(&mut self) -> io::Result<()> {
        match (self.file.sync_all(), &self.name) {
            // Pipes and most devices have nothing to make durable.
            (Err(why), None) if why.kind() == ErrorKind::InvalidInput => {}
            (synced, None) => synced?,
            (synced, Some(name)) => {
                synced?;
                fs::rename(&self.path, name)?;
                self.name = None;
            }
        }
        Ok(())
    }

    fn failed(&self, source: io::Error) -> Failure {
        cannot_write(&self.path, source)
    }
}

impl Drop for Written {
    fn drop(&mut self) {
        if self.name.is_some() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn cannot_write(path: &Path, source: io::Error) -> Failure {
    Failure::File { doing: "write", path: path.to_owned(), source }
}

/// The path behind all links, be there something or not.
fn followed(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..MOST_LINKS {
        match fs::read_link(&path) {
            // A link is read from the directory in which it stands.
            Ok(next) => path = path.parent().unwrap_or(Path::new("")).join(next),
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::other("too many links, one after the other"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn write(path: &Path, text: &str) -> Result<(), Failure> {
        let mut out = OutFile::create(&FileArg::File(path.to_owned()))?;
        out.write_all(text.as_bytes()).map_err(|why| out.failed(why))?;
        out.finish()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn a_new_file_is_its_owners_and_a_replaced_one_keeps_its_mode() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("new");
        write(&path, "one").unwrap();
        assert_eq!((fs::read_to_string(&path).unwrap().as_str(), mode(&path)), ("one", 0o600));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        write(&path, "two").unwrap();
        assert_eq!((fs::read_to_string(&path).unwrap().as_str(), mode(&path)), ("two", 0o640));
        let given_up = OutFile::create(&FileArg::File(path.clone())).unwrap();
        drop(given_up);
        assert_eq!(fs::read_to_string(&path).unwrap(), "two");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "and nothing beside it");
    }

    #[test]
    fn links_stay_and_what_they_lead_to_is_written() {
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
    fn a_pipe_stays_one_and_its_reader_gets_the_bytes() {
        let home = tempfile::tempdir().unwrap();
        let pipe = home.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        std::thread::scope(|threads| {
            let reader = threads.spawn(|| fs::read_to_string(&pipe).unwrap());
            write(&pipe, "all of it").unwrap();
            assert_eq!(reader.join().unwrap(), "all of it");
        });
        assert!(!fs::metadata(&pipe).unwrap().is_file());
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }
}
