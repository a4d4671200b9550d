//! A real directory that accompanies a memory disk, for RocksDB, which opens its own files.
//!
//! A simulated crash and `MemDisk::fork` both continue in a copy of the directory. A RocksDB store that is still open
//! keeps using the original. The copy contains all writes, synced or not.

/// The directory and its copies from before each crash. Empty in a build without RocksDB.
#[derive(Default)]
pub(crate) struct RealDir {
    /// The last directory is the current one.
    #[cfg(feature = "rocksdb")]
    directories: Vec<tempfile::TempDir>,
}

#[cfg(not(feature = "rocksdb"))]
impl RealDir {
    pub(crate) fn crash(&mut self) {}

    pub(crate) fn fork(&self) -> RealDir {
        RealDir {}
    }
}

#[cfg(feature = "rocksdb")]
mod real {
    use std::fs;
    use std::io;
    use std::path::{Path, PathBuf};

    use super::RealDir;

    impl RealDir {
        /// Returns the path of the directory. It is created on first use and removed with the disk.
        pub fn path(&mut self) -> io::Result<PathBuf> {
            if self.directories.is_empty() {
                self.directories.push(tempfile::tempdir()?);
            }
            Ok(self.directories[self.directories.len() - 1].path().to_owned())
        }

        pub fn crash(&mut self) {
            let copy = self.fork();
            self.directories.extend(copy.directories);
        }

        pub fn fork(&self) -> RealDir {
            let copy = |source: &tempfile::TempDir| {
                let copy = tempfile::tempdir()?;
                for folder in fs::read_dir(source.path())? {
                    let folder = folder?;
                    copy_folder(&folder.path(), &copy.path().join(folder.file_name()))?;
                }
                io::Result::Ok(copy)
            };
            let copies = self.directories.last().map(copy).into_iter().collect();
            RealDir { directories: io::Result::expect(copies, "failed to copy the directory") }
        }
    }

    /// Copies the files of a directory in which RocksDB may be running. RocksDB creates a file before any other file
    /// refers to it, and removes it only once no file refers to it any more. The copy is therefore consistent if no
    /// file was added or removed while it was made; otherwise it is made again.
    fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
        let names = || -> io::Result<Vec<_>> {
            let mut names: Vec<_> =
                fs::read_dir(from)?.map(|file| Ok(file?.file_name())).collect::<io::Result<_>>()?;
            names.sort();
            Ok(names)
        };
        loop {
            let before = names()?;
            fs::create_dir(to)?;
            let copied = before
                .iter()
                .try_for_each(|name| fs::copy(from.join(name), to.join(name)).map(drop));
            if names()? == before {
                return copied;
            }
            fs::remove_dir_all(to)?;
        }
    }
}
