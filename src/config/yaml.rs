//! The text of a settings file as a table of values, however editors saved it.

use std::error::Error;

use config::{FileFormat, Format, Map, Value};

/// Reads a file of `key: value` lines.
pub fn parse(text: &str) -> Result<Map<String, Value>, Box<dyn Error + Send + Sync>> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    // YAML 1.2, section 5.4: any of them ends a line, and counts as a line feed.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // The parser wants a table: a file of comments only is one without keys.
    let is_blank = |line: &str| matches!(line.trim().as_bytes(), [] | [b'#', ..] | b"---");
    if text.lines().all(is_blank) {
        return Ok(Map::new());
    }
    let parse = |text: &str| FileFormat::Yaml.parse(None, text);
    // The parser refuses tabs between a key and its value, which YAML allows. Lines copied from a web page have blanks there that
    // do not break.
    let parsed = parse(&text).or_else(|error| match text.contains(['\t', NO_BREAK]) {
        true => parse(&with_blanks_after_keys(&text)),
        false => Err(error),
    });
    // The parser takes a title for the beginning of a key, and blames the line behind it.
    let first = (1..).zip(text.lines()).find(|(_, line)| !is_blank(line));
    let title = first.filter(|(_, line)| !line.contains([':', '{']));
    parsed.map_err(|error| match title {
        Some((number, _)) => {
            format!("{error}; line {number} has no key: remove it, or put # before it").into()
        }
        None => error,
    })
}

const NO_BREAK: char = '\u{a0}';

fn with_blanks_after_keys(text: &str) -> String {
    let is_key =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphabetic() || b" ._-".contains(&byte));
    let line = |line: &str| match line.split_once(':') {
        Some((name, value)) if value.starts_with(['\t', NO_BREAK, ' ']) => {
            let name = name.replace(NO_BREAK, " ");
            match is_key(&name) {
                true => format!("{name}: {}\n", value.trim_start()),
                false => format!("{line}\n"),
            }
        }
        _ => format!("{line}\n"),
    };
    text.lines().map(line).collect()
}
