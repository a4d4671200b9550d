//! CSV and TSV as spreadsheets save them: finding the separator, the header and the columns.

use std::time::UNIX_EPOCH;

use super::lines::Lines;
use super::rows::{Cell, Row, Rows};
use super::{Reader, Reading};
use crate::shell::export_format::Line;
use crate::shell::files::Input;
use crate::shell::print;
use crate::text;

pub(crate) const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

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

pub(crate) fn detect(
    input: &Input,
    layout: Layout,
    separators: &[char],
) -> Result<Reading, String> {
    // Excel's `sep=;` line.
    let first_line = Lines::new(input).next()?.unwrap_or_default();
    let declared =
        first_line.trim_matches('"').strip_prefix("sep=").and_then(|rest| rest.parse().ok());
    let rows = move |input: &Input, separator| {
        let mut lines = Lines::new(input);
        if declared.is_some() {
            drop(lines.next());
        }
        Rows::new(lines, separator)
    };
    let reading = |separator, columns: Columns| -> Reading {
        Box::new(move |input| {
            Box::new(Table {
                rows: rows(input, separator),
                columns: columns.clone(),
                apostrophes: 0,
            })
        })
    };
    let chosen = layout.separator.or(declared);
    let separators = if chosen.is_some() { chosen.as_slice() } else { separators };
    for &separator in separators.iter().filter(|_| layout.has_header != Some(false)) {
        if let Some(columns) = named_columns(rows(input, separator))? {
            return Ok(reading(separator, columns));
        }
    }
    let mut candidates = Vec::new();
    for &separator in separators {
        if occurs(input, separator)? {
            let mut all = rows(input, separator);
            let pairs =
                std::iter::from_fn(|| all.next().ok()?).filter(|row| row.cells.len() > 1).count();
            let columns = unnamed_columns(rows(input, separator), layout.has_header);
            candidates.push((pairs, separator, columns.map(|columns| reading(separator, columns))));
        }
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
pub(crate) fn needs_apostrophe(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    let loses_digits = text.len() > 15 || (text.len() > 1 && text.starts_with('0'));
    text.trim_start().starts_with(['=', '+', '-', '@'])
        || (loses_digits && text.bytes().all(|byte| byte.is_ascii_digit()))
        || text == "key"
}

/// Returns whether two cells are the headings of the key and the value.
pub(crate) fn are_headings(one: &str, other: &str) -> bool {
    let cells =
        [one, other].map(|text| Cell { text: text.trim_matches('"').to_owned(), is_quoted: false });
    is_header(&Row { line: 1, cells: cells.into() })
}

fn is_header(row: &Row) -> bool {
    column(row, KEY_HEADINGS).and(column(row, VALUE_HEADINGS)).is_some()
}

fn occurs(input: &Input, separator: char) -> Result<bool, String> {
    let mut lines = Lines::new(input);
    while let Some(line) = lines.next()? {
        if line.contains(separator) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn column(header: &Row, headings: &[&str]) -> Option<usize> {
    let position = |name: &&str| {
        header.cells.iter().position(|cell| text::trimmed(&cell.text).eq_ignore_ascii_case(name))
    };
    headings.iter().find_map(position)
}

/// The meaning of a table's columns.
#[derive(Clone, Default)]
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
    /// The rows before this line are titles and the header.
    first_line: u64,
    /// Concatenated files repeat their header.
    headings: Vec<String>,
    notes: Vec<String>,
}

fn title_note(row: &Row) -> String {
    format!("skipped line {} as a title", row.line)
}

/// Returns the columns of a table that has a header with known headings.
fn named_columns(mut rows: Rows) -> Result<Option<Columns>, String> {
    let mut titles = Vec::new();
    let header = &loop {
        match rows.next() {
            Ok(Some(row)) if is_header(&row) => break row,
            Ok(Some(row)) if titles.len() < MAX_TITLE_ROWS => titles.push(row),
            _ => return Ok(None),
        }
    };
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
    let headings = header.cells.iter().map(|cell| cell.trimmed().to_owned()).collect();
    let (first_line, mut notes) = (header.line + 1, Vec::from_iter(titles.iter().map(title_note)));
    for index in header.filled().filter(|index| !named.contains(&Some(*index))) {
        let name = header.cells[index].trimmed();
        if column(header, &[name]).is_some_and(|first| named.contains(&Some(first))) {
            return Err(format!("two columns are named {name:?}; rename one"));
        }
        notes.push(format!("ignored the column {name:?}"));
    }
    Ok(Some(Columns {
        key,
        value,
        ttl,
        expires_at,
        encoding,
        width,
        is_padded,
        first_line,
        headings,
        notes,
    }))
}

/// Checks a table of two columns whose headings, if it has any, are unknown.
fn unnamed_columns(mut rows: Rows, has_header: Option<bool>) -> Result<Columns, String> {
    let is_title = |row: &Row| {
        if has_header == Some(true) { row.filled().count() < 2 } else { row.cells.len() < 2 }
    };
    let mut columns = Columns { value: 1, width: 2, ..Columns::default() };
    let first = loop {
        let row = rows.next()?.ok_or("no row has two columns")?;
        if !is_title(&row) || columns.notes.len() == MAX_TITLE_ROWS {
            break row;
        }
        columns.notes.push(title_note(&row));
    };
    let is_padded = |row: &Row| {
        row.cells.get(1).is_none_or(|cell| cell.is_quoted || cell.text.starts_with(' '))
    };
    (columns.first_line, columns.is_padded) = (first.line, is_padded(&first));
    if has_header == Some(true) {
        columns.first_line += 1;
    } else {
        columns.read(&first, &mut 0)?;
    }
    let mut has_words_below = None;
    while let Some(row) = rows.next()? {
        columns.read(&row, &mut 0)?;
        columns.is_padded &= is_padded(&row);
        *has_words_below.get_or_insert(false) |= is_words(row.cells[0].trimmed());
    }
    if has_header.is_none() {
        if may_be_heading(&first, has_words_below) {
            return Err(format!(
                "line {} could be a heading or data; use --header or --no-header, or name the columns key and value",
                first.line
            ));
        }
        columns.notes.push(format!("found no header, so line {} is data", first.line));
    }
    Ok(columns)
}

fn is_words(text: &str) -> bool {
    text.chars().all(|c| c.is_alphabetic() || " _()".contains(c))
}

/// Returns whether the first row, which has at least two cells, consists of words that stand out from any other keys.
fn may_be_heading(first: &Row, has_words_below: Option<bool>) -> bool {
    let is_capitalized = |text: &str| !text.starts_with(char::is_lowercase);
    let (key, value) = (first.cells[0].trimmed(), first.cells[1].trimmed());
    let stands_out = (is_capitalized(key) && is_capitalized(value))
        || key.to_lowercase().contains("key")
        || value.to_lowercase().contains("value")
        || has_words_below == Some(false);
    (value.is_empty() && key.contains(' ')) || (is_words(key) && is_words(value) && stands_out)
}

struct Table {
    rows: Rows,
    columns: Columns,
    apostrophes: u64,
}

impl Reader for Table {
    fn next(&mut self) -> Result<Option<(u64, Line)>, String> {
        while let Some(row) = self.rows.next()? {
            if row.line >= self.columns.first_line
                && !row.cells.iter().map(Cell::trimmed).eq(&self.columns.headings)
            {
                return Ok(Some((row.line, self.columns.read(&row, &mut self.apostrophes)?)));
            }
        }
        Ok(None)
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = self.columns.notes.clone();
        if self.apostrophes > 0 {
            notes.push(format!(
                "removed the apostrophe that marks text from {}",
                print::count(self.apostrophes, "cell")
            ));
        }
        notes
    }
}

impl Columns {
    fn read(&self, row: &Row, apostrophes: &mut u64) -> Result<Line, String> {
        self.read_row(row, apostrophes).map_err(|why| format!("line {}: {why}", row.line))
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
