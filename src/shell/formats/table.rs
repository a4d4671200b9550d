//! CSV and TSV as spreadsheets save them: finding the separator, the header and the columns.

use std::time::UNIX_EPOCH;

use super::Parsed;
use super::rows::{self, Row};
use crate::shell::export_format::Line;
use crate::shell::print;
use crate::text;

pub const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

const MAX_TITLE_ROWS: usize = 10;

/// The headings of the two main columns, in order of preference.
const KEY_HEADINGS: &[&str] =
    &["key", "keys", "name", "setting", "variable", "parameter", "property", "path"];
const VALUE_HEADINGS: &[&str] = &["value", "values", "val"];

/// The options that override the detection of a table's layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    pub separator: Option<char>,
    pub has_header: Option<bool>,
}

pub fn parse(text: &str, layout: Layout, separators: &[char]) -> Result<Parsed, String> {
    // Excel's `sep=;` line.
    let first_line = text.lines().next().unwrap_or_default().trim_matches('"');
    let declared = first_line.strip_prefix("sep=").and_then(|rest| rest.parse().ok());
    let text = if declared.is_some() { text.trim_start_matches(|c| c != '\n') } else { text };
    let chosen = layout.separator.or(declared);
    let separators = if chosen.is_some() { chosen.as_slice() } else { separators };
    let mut candidates = Vec::new();
    for &separator in separators.iter().filter(|separator| text.contains(**separator)) {
        let mut rows = Vec::new();
        let syntax = rows::split(text, separator, &mut rows);
        let is_header = |row| column(row, KEY_HEADINGS).and(column(row, VALUE_HEADINGS)).is_some();
        let header = rows.iter().take(MAX_TITLE_ROWS + 1).position(is_header);
        if let Some(header) = header.filter(|_| layout.has_header != Some(false)) {
            return syntax.and_then(|()| read_named(&rows, header));
        }
        let pairs = rows.iter().filter(|row| row.cells.len() > 1).count();
        candidates.push((
            pairs,
            separator,
            syntax.and_then(|()| read_unnamed(&rows, layout.has_header)),
        ));
    }
    candidates.sort_by_key(|(pairs, _, result)| (*pairs, result.is_ok()));
    match (candidates.pop(), candidates.pop()) {
        (Some((best, one, Ok(_))), Some((second, other, Ok(_)))) if best == second => Err(format!(
            "both {one:?} and {other:?} could separate the columns; choose with --separator"
        )),
        (Some((.., result)), _) => result,
        (None, _) => Err(format!(
            "none of the separators {separators:?} occurs; give another with --separator"
        )),
    }
}

/// Returns whether an export puts an apostrophe before `text`, which an import removes: a spreadsheet would run it as a
/// formula or lose digits of it, or an import would take it for a heading.
pub fn needs_apostrophe(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    let loses_digits = text.len() > 15 || (text.len() > 1 && text.starts_with('0'));
    text.trim_start().starts_with(['=', '+', '-', '@'])
        || (loses_digits && text.bytes().all(|byte| byte.is_ascii_digit()))
        || text == "key"
}

fn column(header: &Row, headings: &[&str]) -> Option<usize> {
    let position = |name: &&str| {
        header.cells.iter().position(|cell| text::trimmed(&cell.text).eq_ignore_ascii_case(name))
    };
    headings.iter().find_map(position)
}

/// The meaning of a table's columns.
#[derive(Default)]
struct Columns {
    key: usize,
    value: usize,
    ttl: Option<usize>,
    expires_at: Option<usize>,
    encoding: Option<usize>,
    /// The number of columns that may have content.
    width: usize,
    /// Whether the cells are padded with spaces, as in `key, value`.
    is_padded: bool,
}

fn read_named(rows: &[Row], header_index: usize) -> Result<Parsed, String> {
    let (titles, header, body) =
        (&rows[..header_index], &rows[header_index], &rows[header_index + 1..]);
    if let Some(row) = titles.iter().find(|row| row.filled().count() > 1) {
        return Err(format!(
            "line {} has data, but line {} looks like the header; remove one, or use --no-header",
            row.line, header.line
        ));
    }
    let named = [KEY_HEADINGS, VALUE_HEADINGS, &["ttl"], &["expires_at"], &["encoding"]]
        .map(|names| column(header, names));
    let [key, value, ttl, expires_at, encoding] = named;
    let (key, value) = (key.unwrap_or_default(), value.unwrap_or_default());
    let is_padded = header.cells[value].trimmed() != header.cells[value].text;
    let width = header.filled().last().unwrap_or_default() + 1;
    // Concatenated files repeat their header.
    let is_data = |row: &&Row| {
        !row.cells.iter().map(rows::Cell::trimmed).eq(header.cells.iter().map(rows::Cell::trimmed))
    };
    let mut parsed = Columns { key, value, ttl, expires_at, encoding, width, is_padded }
        .read(titles, body.iter().filter(is_data))?;
    for index in header.filled().filter(|index| !named.contains(&Some(*index))) {
        let name = header.cells[index].trimmed();
        if column(header, &[name]).is_some_and(|first| named.contains(&Some(first))) {
            return Err(format!("two columns are named {name:?}; rename one"));
        }
        parsed.notes.push(format!("ignored the column {name:?}"));
    }
    Ok(parsed)
}

/// Reads a table of two columns whose headings, if it has any, are unknown.
fn read_unnamed(rows: &[Row], has_header: Option<bool>) -> Result<Parsed, String> {
    let is_title = |row: &&Row| {
        if has_header == Some(true) { row.filled().count() < 2 } else { row.cells.len() < 2 }
    };
    let (titles, rows) =
        rows.split_at(rows.iter().take(MAX_TITLE_ROWS).take_while(is_title).count());
    let (first, others) = rows.split_first().ok_or("no row has two columns")?;
    let body = if has_header == Some(true) { others } else { rows };
    let is_padded = rows
        .iter()
        .filter_map(|row| row.cells.get(1))
        .all(|cell| cell.is_quoted || cell.text.starts_with(' '));
    let mut parsed = Columns { value: 1, width: 2, is_padded, ..Columns::default() }
        .read(titles, body.iter())?;
    if has_header.is_none() {
        if may_be_heading(first, others) {
            return Err(format!(
                "line {} could be a heading or data; use --header or --no-header, or name the columns key and value",
                first.line
            ));
        }
        parsed.notes.push(format!("found no header, so line {} is data", first.line));
    }
    Ok(parsed)
}

/// Returns whether the first row consists of words that stand out from the other rows. All have at least two cells.
fn may_be_heading(first: &Row, others: &[Row]) -> bool {
    let is_words = |text: &str| text.chars().all(|c| c.is_alphabetic() || " _()".contains(c));
    let is_capitalized = |text: &str| !text.starts_with(char::is_lowercase);
    let (key, value) = (first.cells[0].trimmed(), first.cells[1].trimmed());
    let stands_out = (is_capitalized(key) && is_capitalized(value))
        || key.to_lowercase().contains("key")
        || value.to_lowercase().contains("value")
        || (!others.is_empty() && !others.iter().any(|row| is_words(row.cells[0].trimmed())));
    (value.is_empty() && key.contains(' ')) || (is_words(key) && is_words(value) && stands_out)
}

impl Columns {
    fn read<'a>(
        &self,
        titles: &[Row],
        body: impl Iterator<Item = &'a Row>,
    ) -> Result<Parsed, String> {
        let mut notes = Vec::from_iter(
            titles.iter().map(|row| format!("skipped line {} as a title", row.line)),
        );
        let (mut lines, mut apostrophes) = (Vec::new(), 0);
        for row in body {
            let line = self.read_row(row, &mut apostrophes);
            lines.push((row.line, line.map_err(|why| format!("line {}: {why}", row.line))?));
        }
        if apostrophes > 0 {
            notes.push(format!(
                "removed the apostrophe that marks text from {}",
                print::count(apostrophes, "cell")
            ));
        }
        Ok(Parsed { lines, notes })
    }

    fn read_row(&self, row: &Row, apostrophes: &mut u64) -> Result<Line, String> {
        if row.filled().any(|index| index >= self.width) {
            return Err(format!(
                "more than {} columns; quote a value that contains the separator, or add a header with key and value",
                self.width
            ));
        }
        let (Some(key), Some(value)) = (row.cells.get(self.key), row.cells.get(self.value)) else {
            return Err("a column is missing; add it, or remove the line".to_owned());
        };
        let value = if self.is_padded { value.trimmed() } else { &value.text };
        let [key, value] = [key.trimmed(), value].map(|text| {
            let unmarked = text.strip_prefix('\'').filter(|rest| needs_apostrophe(rest));
            *apostrophes += u64::from(unmarked.is_some());
            Some(unmarked.unwrap_or(text).to_owned())
        });
        let optional = |index: Option<usize>| {
            Some(row.cells.get(index?)?.text.trim()).filter(|text| !text.is_empty())
        };
        let expires_at_ms = optional(self.expires_at).map(unix_ms).transpose()?;
        let line =
            Line { ttl: optional(self.ttl).map(str::to_owned), expires_at_ms, ..Line::default() };
        match optional(self.encoding) {
            None => Ok(Line { key, value, ..line }),
            Some("base64") => Ok(Line { key_base64: key, value_base64: value, ..line }),
            Some(other) => Err(format!("unknown encoding {other:?}; write base64, or nothing")),
        }
    }
}

fn unix_ms(text: &str) -> Result<u64, String> {
    let since_epoch = humantime::parse_rfc3339(text.trim_start_matches('\''))
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let invalid =
        || format!("invalid expires_at {text:?}; write a UTC time such as 2030-01-31T12:00:00Z");
    since_epoch.map(|time| time.as_millis() as u64).ok_or_else(invalid)
}
