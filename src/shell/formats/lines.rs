//! The lines of a text, with any line ending.

use std::io::{BufRead, Read};

use crate::shell::files::{Input, MAX_VALUE_BYTES};
use crate::text::{self, NotText};

/// The limit on a line, and on a value of several lines: the largest value, with room for base64 or escapes.
const MAX_TEXT_BYTES: usize = 2 * MAX_VALUE_BYTES as usize;

pub(crate) struct Lines {
    reader: Box<dyn BufRead + Send>,
    /// The number of the last line.
    pub number: u64,
}

impl Lines {
    pub(crate) fn new(input: &Input) -> Lines {
        Lines { reader: Box::new(input.reader()), number: 0 }
    }

    /// Returns the next line without its ending.
    pub(crate) fn next(&mut self) -> Result<Option<String>, String> {
        Ok(self.next_with_ending()?.map(|mut line| {
            line.truncate(line.trim_end_matches(['\r', '\n']).len());
            line
        }))
    }

    pub(crate) fn next_with_ending(&mut self) -> Result<Option<String>, String> {
        let mut line = Vec::new();
        while line.last() != Some(&b'\n') {
            let buffer = self.reader.fill_buf().map_err(|error| error.to_string())?;
            if buffer.is_empty() || (line.last() == Some(&b'\r') && buffer[0] != b'\n') {
                break;
            }
            let len = memchr::memchr2(b'\r', b'\n', buffer).map_or(buffer.len(), |end| end + 1);
            line.extend_from_slice(&buffer[..len]);
            self.reader.consume(len);
            check_length(line.len())?;
        }
        self.number += 1;
        let line =
            String::from_utf8(line).map_err(|_| NotText { line: self.number }.to_string())?;
        Ok(Some(line).filter(|line| !line.is_empty()))
    }
}

pub(crate) fn check_length(len_bytes: usize) -> Result<(), String> {
    if len_bytes > MAX_TEXT_BYTES {
        return Err(format!(
            "a line or value exceeds {} MiB; is a quote never closed?",
            MAX_TEXT_BYTES >> 20
        ));
    }
    Ok(())
}

/// Passes the whole text to `parse`, for a format that is not line-based.
pub(crate) fn with_text<T>(
    input: &Input,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, String> {
    let mut bytes = Vec::with_capacity(input.len_bytes().unwrap_or_default() as usize);
    input.reader().read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    parse(&text::decode(&bytes).map_err(|why| why.to_string())?)
}
