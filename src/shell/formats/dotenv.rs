//! `.env` files. Unlike the dotenv libraries, this never expands `$NAME`: that would damage passwords, and copy the
//! shell's own environment into the store.

use super::Parsed;
use crate::shell::export_format::Line;

pub fn parse(text: &str) -> Result<Parsed, String> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let (mut lines, mut parsed) = ((1..).zip(text.lines()), Parsed::default());
    while let Some((number, line)) = lines.next() {
        let line = line.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let entry = parse_entry(line, lines.by_ref().map(|(_, line)| line));
        let (name, value) = entry.map_err(|why| format!("line {number}: {why}"))?;
        if value.contains("${") && parsed.notes.is_empty() {
            parsed.notes.push(format!(
                "variables such as that in line {number} are stored as written, not expanded"
            ));
        }
        parsed.lines.push((number, Line::text(name.to_owned(), value)));
    }
    Ok(parsed)
}

fn parse_entry<'a>(
    line: &'a str,
    following: impl Iterator<Item = &'a str>,
) -> Result<(&'a str, String), &'static str> {
    let (name, value) = line.split_once('=').ok_or("expected NAME=VALUE")?;
    let name = match name.trim().split_once(char::is_whitespace) {
        Some(("export", name)) => name.trim(),
        _ => name.trim(),
    };
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-/:".contains(c)) {
        return Err("expected NAME=VALUE, with a name of letters, digits and _ . - / :");
    }
    let mut characters = value.trim_start().chars();
    match characters.next() {
        Some(quote @ ('"' | '\'')) => Ok((name, unquote(quote, characters.as_str(), following)?)),
        Some('“' | '‘' | '„') => Err("the value is in typographic quotes; use straight ones"),
        _ => {
            let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
            Ok((name, value[..comment.unwrap_or(value.len())].trim().to_owned()))
        }
    }
}

/// Reads up to the closing quote, which may be on a following line.
fn unquote<'a>(
    quote: char,
    first: &'a str,
    following: impl Iterator<Item = &'a str>,
) -> Result<String, &'static str> {
    // `"C:\new"` is a Windows path without a line break.
    let is_path = first.get(1..3) == Some(":\\") && first.get(3..4) != Some("\\");
    let mut value = String::new();
    for line in [first].into_iter().chain(following) {
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            match character {
                _ if character == quote => {
                    return match characters.as_str().trim_start().chars().next() {
                        None | Some('#') => Ok(value),
                        _ => Err("text follows the closing quote; quote the whole value"),
                    };
                }
                '\\' if quote == '"' && !is_path => match characters.next() {
                    Some('n') => value.push('\n'),
                    Some('r') => value.push('\r'),
                    Some('t') => value.push('\t'),
                    Some(escaped @ ('"' | '\\' | '$')) => value.push(escaped),
                    other => value.extend(['\\'].into_iter().chain(other)),
                },
                _ => value.push(character),
            }
        }
        value.push('\n');
    }
    Err("a quote is never closed; close it")
}
