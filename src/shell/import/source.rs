//! Opening the input of an import: the choice of its format.

use std::io::Read;

use serde::de::IgnoredAny;

use super::ImportOptions;
use crate::shell::exit::Failure;
use crate::shell::files::Input;
use crate::shell::formats::table::Layout;
use crate::shell::formats::{self, Format, Reading};
use crate::text::NotText;

/// The length of the beginning from which a format is recognized.
const HEAD_BYTES: u64 = 64 * 1024;

/// The most lines that are searched for a record, if `--from-line` skips lines of another kind.
const MAX_SKIPPED_LINES: u64 = 1_000;

/// Returns the input, and its interpretation unless it is JSON Lines.
pub(crate) fn open(options: &ImportOptions) -> Result<(Input, Option<Reading>), Failure> {
    let mut input = Input::open(&options.file)?;
    let head = head(&input)?;
    if head.starts_with(b"PK\x03\x04") {
        return Err(options.refusal("it is a workbook or a ZIP archive; save the sheet as CSV"));
    }
    // Values may have a NUL, so no parser would refuse UTF-16 without a byte-order mark.
    if head.iter().take(2).any(|byte| *byte == 0) {
        return Err(options.refusal(&NotText { line: 1 }.to_string()));
    }
    let table = (options.layout != Layout::default()).then_some(Format::Csv);
    let implied = table.or(Format::of_file(&options.file));
    // Records are recognized under any name, because `export` writes them to `all.json` too.
    let is_detected = options.format.or(table).is_none();
    let is_json_lines = |input: &Input| -> Result<bool, Failure> {
        Ok(options.format.or(implied) == Some(Format::JsonLines)
            || (is_detected && has_records(input, options.from_line)?))
    };
    // Only one record per line can be stored before a pipe has ended.
    if input.len_bytes().is_none()
        && (head.trim_ascii().starts_with(b"[") || !is_json_lines(&input)?)
    {
        input.complete()?;
    }
    if is_json_lines(&input)? {
        return Ok((input, None));
    }
    input.complete()?;
    let reading = formats::interpret(&input, options.format, implied, options.layout);
    Ok((input, Some(reading.map_err(|problem| options.refusal(&problem))?)))
}

fn head(input: &Input) -> Result<Vec<u8>, Failure> {
    let mut head = Vec::new();
    input.reader().take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| input.failure(error))?;
    Ok(head)
}

/// Returns whether the input, as far as it has arrived, consists of records.
fn has_records(input: &Input, from_line: u64) -> Result<bool, Failure> {
    // With CR as the line ending, a whole table would be read as one line.
    if from_line <= 1 && !matches!(head(input)?.trim_ascii(), [] | [b'{' | b'[', ..]) {
        return Ok(false);
    }
    let mut file = input.lines();
    let mut next_line = || -> Result<Vec<u8>, Failure> {
        while let Some(line) = file.read_line()? {
            let line = line.trim_ascii();
            if !line.is_empty() {
                return Ok(line.to_vec());
            }
        }
        Ok(Vec::new())
    };
    let first = next_line()?;
    let is_array = first
        .strip_prefix(b"[")
        .is_some_and(|rest| !rest.first().is_some_and(u8::is_ascii_alphabetic));
    if (first.is_empty() && input.len_bytes().is_some()) || is_array || formats::is_record(&first) {
        return Ok(true);
    }
    if first.starts_with(b"{") && serde_json::from_slice::<IgnoredAny>(&first).is_ok() {
        return Ok(next_line()?.starts_with(b"{"));
    }
    if first != b"{" && from_line <= MAX_SKIPPED_LINES {
        for _ in 1..from_line {
            if formats::is_record(&next_line()?) {
                return Ok(true);
            }
        }
    }
    let mut document = Vec::new();
    if first.starts_with(b"{") {
        input.lines().read_rest(&mut document)?;
    }
    Ok(formats::is_record(&document))
}
