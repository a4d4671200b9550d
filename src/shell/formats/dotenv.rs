//! `.env` files. Unlike the dotenv libraries, this never expands `$NAME`: that would damage passwords, and copy the
//! shell's own environment into the store.

use super::lines::{Lines, check_length};
use super::{Reader, exhaust};
use crate::shell::export_format::Line;
use crate::shell::files::Input;

/// The characters that a backslash escapes in double quotes.
const ESCAPED: [char; 7] = ['n', 'r', 't', '"', '\\', '$', '`'];

pub(crate) struct Dotenv {
    lines: Lines,
    /// The first line that a shell would expand.
    unexpanded: Option<u64>,
    has_escapes_of_properties: bool,
}

/// Returns whether a value without quotes has a backslash that would be an escape in a `.properties` file.
pub(crate) fn has_escapes_of_properties(input: &Input) -> bool {
    let mut file = Dotenv::new(input);
    exhaust(&mut file).is_ok() && file.has_escapes_of_properties
}

impl Reader for Dotenv {
    fn next(&mut self) -> Result<Option<(u64, Line)>, String> {
        while let Some(line) = self.lines.next()? {
            let (number, line) = (self.lines.number, line.trim_start());
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (name, value) =
                self.parse_entry(line).map_err(|why| format!("line {number}: {why}"))?;
            let mut after_dollars = value.split('$').skip(1);
            if line.contains('`')
                || after_dollars
                    .any(|rest| rest.starts_with(|c| matches!(c, '{' | '(' | 'A'..='Z')))
            {
                self.unexpanded.get_or_insert(number);
            }
            return Ok(Some((number, Line::text(name.to_owned(), value))));
        }
        Ok(None)
    }

    fn notes(&self) -> Vec<String> {
        Vec::from_iter(self.unexpanded.map(|number| format!("variables and commands such as that in line {number} are stored as written, not expanded, and enclosing backticks count as quotes")))
    }
}

impl Dotenv {
    pub(crate) fn new(input: &Input) -> Dotenv {
        Dotenv { lines: Lines::new(input), unexpanded: None, has_escapes_of_properties: false }
    }

    fn parse_entry<'a>(&mut self, line: &'a str) -> Result<(&'a str, String), String> {
        let (name, value) = line.split_once('=').ok_or("expected NAME=VALUE")?;
        let name = match name.trim().split_once(char::is_whitespace) {
            Some(("export", name)) => name.trim(),
            _ => name.trim(),
        };
        if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-/:".contains(c)) {
            return Err("expected NAME=VALUE, with a name of letters, digits and _ . - / :".into());
        }
        let mut characters = value.trim_start().chars();
        match characters.next() {
            Some(quote @ ('"' | '\'' | '`')) => {
                Ok((name, self.unquote(quote, characters.as_str())?))
            }
            Some('“' | '‘' | '„') => {
                Err("the value is in typographic quotes; use straight ones".into())
            }
            Some('$') if characters.as_str().starts_with('\'') => {
                Err("only a shell reads $'…'; use double quotes".into())
            }
            _ => {
                let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
                let value = value[..comment.unwrap_or(value.len())].trim();
                if value.ends_with(" \\") {
                    return Err(
                        "only a shell continues a line after a backslash; quote the value".into()
                    );
                }
                let has_second = value.split_whitespace().skip(1).any(|word| word.contains('='));
                if line.starts_with("export ") && (has_second || value.ends_with(';')) {
                    return Err("a shell would end the value earlier; quote it, and write one variable per line".into());
                }
                let is_escape =
                    |rest: &str| rest.chars().next().is_none_or(|c| ":=#! fnrtu".contains(c));
                self.has_escapes_of_properties |= value.split('\\').skip(1).any(is_escape);
                Ok((name, value.to_owned()))
            }
        }
    }

    /// Reads up to the closing quote, which may be on a following line.
    fn unquote(&mut self, quote: char, first: &str) -> Result<String, String> {
        let has_escapes = quote == '"' && !is_windows_path(first)?;
        let (mut value, mut line) = (String::new(), first.to_owned());
        loop {
            let mut characters = line.chars();
            while let Some(character) = characters.next() {
                match character {
                    _ if character == quote => {
                        return match characters.as_str().trim_start().chars().next() {
                            None | Some('#') => Ok(value),
                            _ => Err("text follows the closing quote; quote the whole value".into()),
                        };
                    }
                    '\\' if has_escapes => match characters.next() {
                        Some('n') => value.push('\n'),
                        Some('r') => value.push('\r'),
                        Some('t') => value.push('\t'),
                        Some(escaped) if ESCAPED.contains(&escaped) => value.push(escaped),
                        None => return Err(r"a line ends in a backslash, which programs read differently; remove it, or write \\".into()),
                        Some(other) => value.extend(['\\', other]),
                    },
                    _ => value.push(character),
                }
            }
            value.push('\n');
            check_length(value.len())?;
            line = self.lines.next()?.ok_or("a quote is never closed; close it")?;
        }
    }
}

/// Returns whether the text after an opening double quote is a path such as `C:\Users\tom`, which has no escapes. It
/// may also begin with `\\host`, `%NAME%`, `.` or `..`.
fn is_windows_path(text: &str) -> Result<bool, &'static str> {
    let unc = text.strip_prefix(r"\\");
    let Some((root, path)) = unc.unwrap_or(text).split_once('\\') else { return Ok(false) };
    let is_name = |name: &[u8]| {
        !name.is_empty()
            && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte))
    };
    let is_root = match root.as_bytes() {
        host if unc.is_some() => is_name(host),
        [drive, b':'] => drive.is_ascii_alphabetic(),
        [b'%', name @ .., b'%'] => is_name(name),
        other => matches!(other, b"." | b".."),
    };
    let path = path.split('"').next().unwrap_or_default();
    // A semicolon separates the paths of a list.
    if !is_root
        || path.starts_with('\\')
        || path.split(';').next().is_some_and(|first| first.contains([':', '?', '<', '>', '|']))
    {
        return Ok(false);
    }
    if path.split('\\').all(|name| name.starts_with(ESCAPED)) {
        return Err(
            "the value could be a Windows path or have escapes; put a path in single quotes, and write a line break or tab as such",
        );
    }
    Ok(true)
}
