//! The syntax of CSV (RFC 4180), with any separator and line ending.
//!
//! The `csv` crate accepts every input by design: after a missing quote it would store the rest of the file as one value.

use super::lines::{Lines, check_length};

/// As many as a spreadsheet has.
const MAX_COLUMNS: usize = 16_384;

pub(crate) struct Row {
    pub line: u64,
    pub cells: Vec<Cell>,
}

pub(crate) struct Cell {
    pub text: String,
    pub is_quoted: bool,
}

impl Row {
    /// Returns the indexes of the cells that are not blank.
    pub(crate) fn filled(&self) -> impl Iterator<Item = usize> {
        (0..self.cells.len()).filter(|&index| !self.cells[index].trimmed().is_empty())
    }
}

impl Cell {
    /// Returns the text without the padding that is outside of quotes.
    pub(crate) fn trimmed(&self) -> &str {
        if self.is_quoted { &self.text } else { crate::text::trimmed(&self.text) }
    }
}

pub(crate) struct Rows {
    lines: Lines,
    separator: char,
    /// The current line with its ending, and the length of the part that has been read.
    text: String,
    at: usize,
}

impl Rows {
    pub(crate) fn new(lines: Lines, separator: char) -> Rows {
        Rows { lines, separator, text: String::new(), at: 0 }
    }

    /// Returns the next row that is not blank.
    pub(crate) fn next(&mut self) -> Result<Option<Row>, String> {
        while self.advance()? {
            let mut row = Row { line: self.lines.number, cells: Vec::new() };
            while row.cells.is_empty() || self.skip(self.separator) {
                let line = self.lines.number;
                row.cells.push(self.next_cell().map_err(|why| format!("line {line}: {why}"))?);
                if row.cells.len() > MAX_COLUMNS {
                    return Err(format!(
                        "line {line}: more than {MAX_COLUMNS} columns; quote a value that contains the separator"
                    ));
                }
            }
            if row.filled().next().is_some() {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    fn advance(&mut self) -> Result<bool, String> {
        (self.text, self.at) = (self.lines.next_with_ending()?.unwrap_or_default(), 0);
        Ok(!self.text.is_empty())
    }

    fn skip(&mut self, character: char) -> bool {
        let is_next = self.text[self.at..].starts_with(character);
        self.at += usize::from(is_next) * character.len_utf8();
        is_next
    }

    fn take_until(&mut self, ends: &[char]) -> &str {
        let rest = &self.text[self.at..];
        let len = rest.find(ends).unwrap_or(rest.len());
        self.at += len;
        &rest[..len]
    }

    fn next_cell(&mut self) -> Result<Cell, String> {
        let (start, ends) = (self.at, [self.separator, '\r', '\n']);
        while self.skip(' ') {}
        if !self.skip('"') {
            self.at = start;
            return Ok(Cell { text: self.take_until(&ends).to_owned(), is_quoted: false });
        }
        let mut text = String::new();
        loop {
            text.push_str(self.take_until(&['"']));
            check_length(text.len())?;
            if self.skip('"') {
                if !self.skip('"') {
                    break;
                }
                text.push('"');
            } else if !self.advance()? {
                return Err("a quote is never closed; close it".into());
            }
        }
        if self.take_until(&ends).contains(|c| c != ' ') {
            return Err(
                "text follows a closing quote; quote the whole cell, and double the quotes in it"
                    .into(),
            );
        }
        Ok(Cell { text, is_quoted: true })
    }
}
