//! The output of `conuresh scan`: a key, a tab and a value, with backslash escapes and without quotes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::lines::Lines;
use super::{Reader, Reading, exhaust, table};
use crate::shell::export_format::Line;
use crate::shell::files::Input;
use crate::shell::lexer::parse_hex_byte;

pub(crate) struct Scan(pub Lines);

impl Reader for Scan {
    fn next(&mut self) -> Result<Option<(u64, Line)>, String> {
        while let Some(text) = self.0.next()? {
            if text.is_empty() {
                continue;
            }
            let number = self.0.number;
            let invalid = || {
                format!(
                    r"line {number}: expected a key, one tab and a value, with only the escapes \\ \n \r \t \xHH"
                )
            };
            let (key, value) = text
                .split_once('\t')
                .and_then(|(key, value)| unescape(key).zip(unescape(value)))
                .ok_or_else(invalid)?;
            let [(key, key_base64), (value, value_base64)] =
                [key, value].map(|bytes| match String::from_utf8(bytes) {
                    Ok(text) => (Some(text), None),
                    Err(error) => (None, Some(STANDARD.encode(error.as_bytes()))),
                });
            return Ok(Some((
                number,
                Line { key, key_base64, value, value_base64, ..Line::default() },
            )));
        }
        Ok(None)
    }
}

/// Refuses a detected `reading` if the file could be the output of `scan`, and would then mean something else.
pub(crate) fn rule_out(input: &Input, reading: Result<Reading, String>) -> Result<Reading, String> {
    let first = Lines::new(input).next().ok().flatten().unwrap_or_default();
    if first.split(' ').filter(|word| !word.is_empty()).eq(["KEY", "VALUE"]) {
        return Err(
            "it is a table for display, whose values may be shortened; save the keys with `export`"
                .to_owned(),
        );
    }
    let has_header =
        first.split_once('\t').is_some_and(|(one, other)| table::are_headings(one, other));
    if exhaust(&mut Scan(Lines::new(input))).is_err()
        || (has_header && !is_sorted_with_escapes(input)?)
    {
        return reading;
    }
    let with_hint =
        |problem| format!("{problem}\n  for the output of `conuresh scan`, use --format scan");
    let reading = reading.map_err(with_hint)?;
    let (mut scan, mut other) = (Scan(Lines::new(input)), reading(input));
    while let Some((number, line)) = scan.next()? {
        if other.next().map_err(with_hint)?.is_none_or(|(_, other)| other != line) {
            return Err(format!(
                "line {number} means one thing in the output of `conuresh scan` and another in a table; choose with --format scan or --format tsv"
            ));
        }
    }
    Ok(reading)
}

/// Returns whether even a first line that looks like a header may be a key of a scan.
fn is_sorted_with_escapes(input: &Input) -> Result<bool, String> {
    let (mut lines, mut last, mut has_escapes) = (Lines::new(input), String::new(), false);
    while let Some(line) = lines.next()? {
        if line < last {
            return Ok(false);
        }
        has_escapes |= line.contains('\\');
        last = line;
    }
    Ok(has_escapes)
}

fn unescape(text: &str) -> Option<Vec<u8>> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.bytes());
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'\t' => return None,
            b'\\' => match rest.next()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'\\' => b'\\',
                b'x' => parse_hex_byte(&[rest.next()?, rest.next()?])?,
                _ => return None,
            },
            _ => byte,
        });
    }
    Some(bytes)
}
