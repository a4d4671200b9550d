//! Input that can be read several times, so that an import can check all of it without holding it in memory.
//!
//! A pipe is first copied to an unnamed temporary file, or to memory if none can be created.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{BUFFER_BYTES, FileArg, InFile, MAX_IMPORT_LINE_BYTES};
use crate::shell::exit::Failure;
use crate::text;

/// The limits on reading ahead in a pipe. JSON Lines may be endless, so an import then starts to store them.
const LOOKAHEAD_TIME: Duration = Duration::from_secs(5);
const LOOKAHEAD_BYTES: u64 = 128 << 20;

/// A smaller copy stays in memory. It is often a file of secrets.
const MEMORY_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(crate) struct Input {
    /// `None` for standard input.
    path: Option<PathBuf>,
    contents: Contents,
    /// The part of a pipe that has not been copied.
    pipe: Option<File>,
}

/// A section of a file or a buffer. Each clone is an independent reader.
#[derive(Clone, Default)]
struct Contents {
    file: Option<Arc<File>>,
    memory: Arc<Vec<u8>>,
    start: u64,
    end: u64,
}

impl Input {
    pub(crate) fn open(file_arg: &FileArg) -> Result<Input, Failure> {
        let (path, file) = match file_arg {
            FileArg::Stdio => (None, io::stdin().as_fd().try_clone_to_owned().map(File::from)),
            FileArg::File(path) => (Some(path.clone()), File::open(path)),
        };
        let mut input = Input { path, ..Input::default() };
        file.and_then(|file| input.attach(file)).map_err(|error| input.failure(error))?;
        Ok(input)
    }

    #[cfg(test)]
    pub(crate) fn of(text: &str) -> Input {
        let mut input = Input::default();
        input.contents.append(text.as_bytes()).unwrap();
        input
    }

    /// Returns the length, unless a pipe has more to come.
    pub(crate) fn len_bytes(&self) -> Option<u64> {
        self.pipe.is_none().then_some(self.contents.end.saturating_sub(self.contents.start))
    }

    /// Copies the rest of a pipe, for a format that has a size limit.
    pub(crate) fn complete(&mut self) -> Result<(), Failure> {
        while self.pipe.is_some() && self.contents.end <= MAX_IMPORT_LINE_BYTES {
            self.copy_chunk().map_err(|error| self.failure(error))?;
        }
        match self.len_bytes() {
            Some(..=MAX_IMPORT_LINE_BYTES) => Ok(()),
            _ => Err(Failure::LongArray { limit_bytes: MAX_IMPORT_LINE_BYTES }),
        }
    }

    /// Reads the text from the start, up to what has been copied.
    pub(crate) fn reader(&self) -> impl BufRead + Send + use<> {
        BufReader::with_capacity(BUFFER_BYTES, text::decode_stream(self.contents.clone()))
    }

    /// Like [`Input::reader`], by lines.
    pub(crate) fn lines(&self) -> InFile {
        InFile { reader: Box::new(self.reader()), path: self.path.clone(), read_bytes: 0 }
    }

    /// Reads from the start to the end of a pipe.
    pub(crate) fn into_lines(self) -> InFile {
        let Some(pipe) = self.pipe else { return self.lines() };
        let reader =
            BufReader::with_capacity(BUFFER_BYTES, text::decode_stream(self.contents.chain(pipe)));
        InFile { reader: Box::new(reader), path: self.path, read_bytes: 0 }
    }

    pub(crate) fn failure(&self, source: io::Error) -> Failure {
        match self.path.clone() {
            None => Failure::Stdin(source),
            Some(path) => Failure::File { doing: "read", path, source },
        }
    }

    fn attach(&mut self, mut file: File) -> io::Result<()> {
        let metadata = file.metadata()?;
        // Files in /proc report a length of 0.
        if metadata.is_file() && metadata.len() > 0 {
            (self.contents.start, self.contents.end) = (file.stream_position()?, metadata.len());
            self.contents.file = Some(Arc::new(file));
            return Ok(());
        }
        self.pipe = Some(file);
        let mut first_line_at: Option<Instant> = None;
        while let Some(pipe) = self.pipe.as_ref().filter(|_| self.contents.end < LOOKAHEAD_BYTES) {
            if first_line_at.is_some_and(|at| !becomes_readable(pipe, at + LOOKAHEAD_TIME)) {
                break;
            }
            if self.copy_chunk()? {
                first_line_at.get_or_insert_with(Instant::now);
            }
        }
        Ok(())
    }

    /// Returns whether the chunk has the end of a line.
    fn copy_chunk(&mut self) -> io::Result<bool> {
        let mut buffer = [0; 64 * 1024];
        let len = self.pipe.as_mut().map_or(Ok(0), |pipe| pipe.read(&mut buffer))?;
        self.pipe.take_if(|_| len == 0);
        self.contents.append(&buffer[..len])?;
        Ok(buffer[..len].contains(&b'\n'))
    }
}

fn becomes_readable(pipe: &File, deadline: Instant) -> bool {
    let timeout = deadline
        .checked_duration_since(Instant::now())
        .and_then(|left| Timespec::try_from(left).ok());
    timeout.is_some() && poll(&mut [PollFd::new(pipe, PollFlags::IN)], timeout.as_ref()) == Ok(1)
}

impl Contents {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let memory = Arc::make_mut(&mut self.memory);
        memory.extend_from_slice(bytes);
        self.end += bytes.len() as u64;
        if self.file.is_none() && self.end > MEMORY_BYTES {
            self.file = tempfile::tempfile().ok().map(Arc::new);
        }
        let Some(file) = &mut self.file else { return Ok(()) };
        file.write_all(&std::mem::take(memory)).map_err(|error| {
            io::Error::other(format!(
                "cannot copy it to a temporary file: {error}; set TMPDIR, or import a file"
            ))
        })
    }
}

impl Read for Contents {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.end.saturating_sub(self.start).min(buffer.len() as u64) as usize;
        let len = match &self.file {
            Some(file) => file.read_at(&mut buffer[..wanted], self.start)?,
            None => (&self.memory[self.start as usize..]).read(buffer)?,
        };
        if len == 0 && wanted > 0 {
            return Err(io::Error::other("the file became shorter during the import"));
        }
        self.start += len as u64;
        Ok(len)
    }
}
