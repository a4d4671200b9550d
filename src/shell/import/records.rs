//! One pass over JSON Lines. Each element of a JSON array counts as one line, as does each key in the output of `etcdctl`.

use std::vec::IntoIter;

use crate::shell::exit::Failure;
use crate::shell::export_format::{Document, Line, Put};
use crate::shell::files::InFile;

use super::{ImportOptions, unix_ms};

pub(crate) struct Records<'a> {
    pub file: InFile,
    /// Whether the last document was a page that others follow.
    pub has_more: bool,
    options: &'a ImportOptions,
    document: IntoIter<Line>,
    number: u64,
}

impl Records<'_> {
    pub(crate) fn new(file: InFile, options: &ImportOptions) -> Records<'_> {
        Records { file, has_more: false, options, document: IntoIter::default(), number: 0 }
    }

    /// Returns the next line from `--from-line` on. Its put is `None` if the key has expired or has a lease.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, Option<Put>)>, Failure> {
        loop {
            self.number += 1;
            let (number, is_skipped) = (self.number, self.number < self.options.from_line);
            let bad_line = |problem| Failure::BadLine { number, problem };
            if self.document.len() == 0 {
                let Some(mut text) = self.file.read_line()? else { return Ok(None) };
                let start = text.trim_ascii();
                if start.is_empty() {
                    continue;
                }
                // An array, or an object that is indented as `jq` prints it.
                let is_multiline = start.starts_with(b"[") || (number == 1 && start == b"{");
                if is_multiline {
                    self.file.read_rest(&mut text)?;
                }
                match Document::decode(&text) {
                    Ok(Document { lines, has_more }) => {
                        (self.document, self.has_more) = (lines.into_iter(), has_more)
                    }
                    Err(_) if is_skipped && !is_multiline => {}
                    Err(problem) => return Err(bad_line(problem)),
                }
            }
            if let Some(line) = self.document.next().filter(|_| !is_skipped) {
                return Ok(Some((
                    number,
                    line.into_put(&self.options.prefix, unix_ms()).map_err(bad_line)?,
                )));
            }
        }
    }
}
