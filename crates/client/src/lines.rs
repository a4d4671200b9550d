//! Incremental splitting of a byte stream into lines.

use bytes::{Buf, Bytes, BytesMut};

/// The most bytes that one byte of a key or value takes in JSON, as in `\u0000`.
pub const MAX_ESCAPED_BYTES: usize = 6;

/// A line exceeds the reader's limit.
#[derive(Debug, PartialEq, Eq)]
pub struct LineTooLong;

/// A buffer that accepts chunks of bytes and yields complete lines.
pub struct LineReader {
    buffer: BytesMut,
    /// The length of the buffer prefix that is known to contain no newline.
    searched: usize,
    limit_bytes: usize,
}

impl LineReader {
    pub fn new(limit_bytes: usize) -> LineReader {
        LineReader { buffer: BytesMut::new(), searched: 0, limit_bytes }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete line without its newline, if one is buffered.
    pub fn next_line(&mut self) -> Result<Option<Bytes>, LineTooLong> {
        let end = memchr::memchr(b'\n', &self.buffer[self.searched..]);
        if let Some(offset) = end {
            let line = self.buffer.split_to(self.searched + offset);
            self.buffer.advance(1);
            self.searched = 0;
            return Ok(Some(line.freeze()));
        }
        self.searched = self.buffer.len();
        match self.searched > self.limit_bytes {
            true => Err(LineTooLong),
            false => Ok(None),
        }
    }

    /// Returns whether a partial line is buffered.
    pub fn has_partial_line(&self) -> bool {
        !self.buffer.is_empty()
    }
}
