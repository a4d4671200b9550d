//! The syntax of CSV (RFC 4180), with any separator and line ending.
//!
//! The `csv` crate accepts every input by design: after a missing quote it would store the rest of the file as one value.

pub struct Row {
    pub line: u64,
    pub cells: Vec<Cell>,
}

pub struct Cell {
    pub text: String,
    pub is_quoted: bool,
}

impl Row {
    /// Returns the indexes of the cells that are not blank.
    pub fn filled(&self) -> impl Iterator<Item = usize> {
        (0..self.cells.len()).filter(|&index| !self.cells[index].trimmed().is_empty())
    }
}

impl Cell {
    /// Returns the text without the padding that is outside of quotes.
    pub fn trimmed(&self) -> &str {
        if self.is_quoted { &self.text } else { crate::text::trimmed(&self.text) }
    }
}

/// Appends the rows that are not blank to `rows`, up to any error.
pub fn split(mut rest: &str, separator: char, rows: &mut Vec<Row>) -> Result<(), String> {
    let mut line = 1;
    while !rest.is_empty() {
        let mut row = Row { line, cells: Vec::new() };
        loop {
            let cell =
                next_cell(&mut rest, separator).map_err(|why| format!("line {line}: {why}"))?;
            line += cell.text.matches('\n').count() as u64;
            row.cells.push(cell);
            let Some(after) = rest.strip_prefix(separator) else { break };
            rest = after;
        }
        rest = rest.strip_prefix("\r\n").or(rest.get(1..)).unwrap_or_default();
        line += 1;
        if row.filled().next().is_some() {
            rows.push(row);
        }
    }
    Ok(())
}

fn next_cell(rest: &mut &str, separator: char) -> Result<Cell, &'static str> {
    let ends = [separator, '\r', '\n'];
    let Some(mut quoted) = rest.trim_start_matches(' ').strip_prefix('"') else {
        let (text, after) = rest.split_at(rest.find(ends).unwrap_or(rest.len()));
        *rest = after;
        return Ok(Cell { text: text.to_owned(), is_quoted: false });
    };
    let mut text = String::new();
    loop {
        let (part, after) = quoted.split_once('"').ok_or("a quote is never closed; close it")?;
        text.push_str(part);
        *rest = after.trim_start_matches(' ');
        match after.strip_prefix('"') {
            Some(after) => quoted = after,
            None if rest.is_empty() || rest.starts_with(ends) => {
                return Ok(Cell { text, is_quoted: true });
            }
            None => {
                return Err(
                    "text follows a closing quote; quote the whole cell, and double the quotes in it",
                );
            }
        }
        text.push('"');
    }
}
