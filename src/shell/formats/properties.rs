//! Java's `.properties` files, as `java.util.Properties` reads them from UTF-8.

use std::iter::Peekable;
use std::str::Chars;

use super::Reader;
use super::lines::{Lines, check_length};
use crate::shell::export_format::Line;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

pub(crate) struct Properties {
    lines: Lines,
    /// The first line whose value is in quotes.
    quoted: Option<u64>,
}

impl Reader for Properties {
    fn next(&mut self) -> Result<Option<(u64, Line)>, String> {
        while let Some(line) = self.lines.next()? {
            let (number, line) = (self.lines.number, line.trim_start_matches(BLANKS));
            if line.starts_with('\u{feff}') {
                return Err(format!("line {number}: it starts with a byte-order mark; remove it"));
            }
            if !line.is_empty() && !line.starts_with(['#', '!']) {
                let entry = self.join(line).and_then(|text| parse_entry(&text));
                let entry = entry.map_err(|why| format!("line {number}: {why}"))?;
                if entry.value.as_ref().is_some_and(|value| value.starts_with(['"', '\''])) {
                    self.quoted.get_or_insert(number);
                }
                return Ok(Some((number, entry)));
            }
        }
        Ok(None)
    }

    fn notes(&self) -> Vec<String> {
        Vec::from_iter(self.quoted.map(|number| format!("quotes such as those in line {number} are part of the value, as in Java; --format env removes them")))
    }
}

impl Properties {
    pub(crate) fn new(lines: Lines) -> Properties {
        Properties { lines, quoted: None }
    }

    /// Appends the lines that continue `first`.
    fn join(&mut self, first: &str) -> Result<String, String> {
        let (mut text, mut start) = (first.to_owned(), 0);
        while text[start..].bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            text.pop();
            start = text.len();
            text.push_str(self.lines.next()?.unwrap_or_default().trim_start_matches(BLANKS));
            check_length(text.len())?;
        }
        Ok(text)
    }
}

fn parse_entry(text: &str) -> Result<Line, String> {
    let (mut rest, is_separator) = (text.chars().peekable(), |c: &char| matches!(c, '=' | ':'));
    let skip_blanks =
        |rest: &mut Peekable<Chars<'_>>| while rest.next_if(|c| BLANKS.contains(c)).is_some() {};
    let key = unescape_until(&mut rest, |c| is_separator(c) || BLANKS.contains(c))?;
    skip_blanks(&mut rest);
    rest.next_if(is_separator);
    skip_blanks(&mut rest);
    Ok(Line::text(key, unescape_until(&mut rest, |_| false)?))
}

fn unescape_until(
    rest: &mut Peekable<Chars<'_>>,
    is_end: impl Fn(&char) -> bool,
) -> Result<String, &'static str> {
    let mut text = String::new();
    while let Some(character) = rest.next_if(|c| !is_end(c)) {
        text.push(match rest.next_if(|_| character == '\\') {
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('f') => '\x0c',
            Some('u') => code_point(rest).ok_or(
                r"invalid \u escape; write four hexadecimal digits, or \\ for a backslash",
            )?,
            escaped => escaped.unwrap_or(character),
        });
    }
    Ok(text)
}

/// Reads the digits after `\u`, and the second half of a surrogate pair.
fn code_point(rest: &mut Peekable<Chars<'_>>) -> Option<char> {
    let unit = |rest: &mut Peekable<Chars<'_>>| {
        (0..4).try_fold(0, |unit, _| Some(unit << 4 | rest.next()?.to_digit(16)? as u16))
    };
    let first = unit(rest)?;
    char::from_u32(first.into()).or_else(|| {
        let second = if rest.take(2).eq(['\\', 'u']) { unit(rest)? } else { 0 };
        char::decode_utf16([first, second]).next()?.ok()
    })
}
