//! Opening the input of an import: its encoding, and whether it is streamed or parsed as a whole.

use serde::de::IgnoredAny;

use super::ImportOptions;
use crate::shell::exit::Failure;
use crate::shell::files::InFile;
use crate::shell::formats::table::Layout;
use crate::shell::formats::{self, Format, Parsed};
use crate::text::{self, NotText};

/// The most lines that are searched for a record, if `--from-line` skips lines of another kind.
const MAX_SKIPPED_LINES: u64 = 1_000;

pub enum Source {
    JsonLines(InFile),
    Parsed(Parsed),
}

pub fn open(options: &ImportOptions) -> Result<Source, Failure> {
    let not_text = |why| Failure::NotText { what: options.file.to_string(), why };
    let mut file = InFile::open(&options.file)?;
    let mut head = file.read_line()?.unwrap_or_default();
    match text::decode(&head) {
        _ if head.starts_with(b"PK\x03\x04") => {
            return Err(options.refusal("it is a workbook or a ZIP archive; save the sheet as CSV"));
        }
        Err(NotText::Gzip) => return Err(not_text(NotText::Gzip)),
        Err(NotText::Utf16) => {
            file.read_rest(&mut head)?;
            head = text::decode_saved(&head).map_err(not_text)?.into_owned().into();
        }
        _ => {}
    }
    file.unread(std::mem::take(&mut head));
    let chosen = options.format.or((options.layout != Layout::default()).then_some(Format::Csv));
    let format = chosen.or(Format::of_file(&options.file));
    // Records are recognized under any name, because `export` writes them to `all.json` too.
    if format == Some(Format::JsonLines)
        || (chosen.is_none() && has_records(&mut file, &mut head, options.from_line)?)
    {
        file.unread(head);
        return Ok(Source::JsonLines(file));
    }
    file.read_rest(&mut head)?;
    let parsed = formats::parse(text::decode(&head).map_err(not_text)?, format, options.layout);
    parsed.map(Source::Parsed).map_err(|problem| options.refusal(&problem))
}

/// Returns whether the input consists of records. Appends what it had to read to `head`.
fn has_records(file: &mut InFile, head: &mut Vec<u8>, from_line: u64) -> Result<bool, Failure> {
    let mut next_line = || -> Result<Vec<u8>, Failure> {
        while let Some(line) = file.read_line()? {
            head.extend(&line);
            let line = text::strip_bom(&line).trim_ascii();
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
    if first.is_empty() || is_array || formats::is_record(&first) {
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
    file.read_rest(head)?;
    Ok(formats::is_record(head))
}
