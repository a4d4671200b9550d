//! Parsing of a YAML settings file, tolerant of the ways in which editors save it.

use std::error::Error;

use config::{FileFormat, Format, Map, Value};

/// Parses a file of `key: value` lines.
pub fn parse_yaml(text: &str) -> Result<Map<String, Value>, Box<dyn Error + Send + Sync>> {
    // YAML 1.2, section 5.4: CRLF and CR are line breaks, and are normalized to a line feed.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // The parser requires a table, so treat a file with only comments as an empty one.
    let is_blank = |line: &str| matches!(line.trim().as_bytes(), [] | [b'#', ..] | b"---");
    if text.lines().all(is_blank) {
        return Ok(Map::new());
    }
    // The parser quotes a document that is not a table, and that may be a secret.
    let parse = |text: &str| {
        FileFormat::Yaml.parse(None, text).map_err(|error| {
            if error.to_string().starts_with("invalid type") {
                "expected a map, in which a space follows each colon".into()
            } else {
                error
            }
        })
    };
    // The parser refuses tabs between a key and its value, although YAML allows them.
    let parsed = parse(&text).or_else(|error| match text.contains('\t') {
        true => parse(&normalize_key_separators(&text)),
        false => Err(error),
    });
    // If the file begins with a line of plain text, such as a title, the parser takes it for the start of a key and
    // reports an error on the following line. Point to the line that is really at fault.
    let first = (1..).zip(text.lines()).find(|(_, line)| !is_blank(line));
    let title = first.filter(|(_, line)| !line.contains([':', '{']));
    // Lines that were copied from a web page may have non-breaking spaces, which look like others.
    let copied = (1..)
        .zip(text.lines())
        .find(|(_, line)| line.chars().take_while(|it| *it != '#').any(|it| it == '\u{a0}'));
    parsed.map_err(|error| match (copied, title) {
        (Some((number, _)), _) => {
            format!("{error}; replace the non-breaking space in line {number}").into()
        }
        (None, Some((number, _))) => {
            format!("{error}; line {number} has no key: remove it, or comment it out with #").into()
        }
        (None, None) => error,
    })
}

fn normalize_key_separators(text: &str) -> String {
    let is_key =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphabetic() || b" ._-".contains(&byte));
    let line = |line: &str| match line.split_once(':') {
        Some((name, value)) if is_key(name) && value.starts_with(['\t', ' ']) => {
            format!("{name}: {}\n", value.trim_start())
        }
        _ => format!("{line}\n"),
    };
    text.lines().map(line).collect()
}
