//! Splits typed or piped input into commands.
//!
//! A command is one line, and continues on the next line while:
//!
//! * a quote is open, so that a value may have several lines;
//! * the line ends with a backslash;
//! * a transaction has begun and has no `commit` yet.
//!
//! Interactive mode and pipe mode both use this module, so they agree on where a command ends.

use std::io::{BufReader, Read};

use super::exit::Failure;
use super::lexer::{Lexer, SplitError, Word};
use super::{command, files};
use crate::text;

/// Maximum length of a command: the largest value with every byte written as a four-byte escape (`\xNN`), plus room for
/// the other words.
const MAX_COMMAND_BYTES: u64 = 4 * files::MAX_VALUE_BYTES + 64 * 1024;

/// Returns whether the input continues on the next line.
pub(crate) fn is_incomplete(typed: &str) -> bool {
    let mut lexer = Lexer::new();
    lexer.feed(format!("{typed}\n").as_bytes());
    is_open(&lexer)
}

fn is_open(lexer: &Lexer) -> bool {
    lexer.is_open() || command::is_incomplete(lexer.words())
}

/// The commands of a pipe or file.
pub(crate) struct Script<'a> {
    reader: BufReader<Box<dyn Read + 'a>>,
    /// Number of lines read.
    lines: u64,
    /// Whether the last command ended with CR LF. In such a file, CR LF within a quote also means a newline.
    is_crlf: bool,
}

/// A command split into words, not yet parsed.
pub(crate) struct RawCommand {
    /// The number of its first line, from 1. For an unclosed quote, the line on which the quote opens.
    pub line: u64,
    pub words: Result<Vec<Word>, SplitError>,
}

impl<'a> Script<'a> {
    pub(crate) fn new(source: impl Read + 'a) -> Script<'a> {
        Script {
            reader: BufReader::new(Box::new(text::decode_stream(source))),
            lines: 0,
            is_crlf: false,
        }
    }

    /// Returns the next command, or `None` at the end. An error, which includes its line number, ends the script.
    pub(crate) fn next(&mut self) -> Result<Option<RawCommand>, (u64, Failure)> {
        let mut lexer = Lexer::new();
        let mut remaining_bytes = MAX_COMMAND_BYTES;
        let first_line = self.lines + 1;
        loop {
            let open_quote_line = lexer.open_quote_line();
            let line = first_line + open_quote_line.unwrap_or_default();
            let read = files::read_line(&mut self.reader, remaining_bytes)
                .map_err(|failure| (line, failure))?;
            let Some(mut read) = read else {
                let typed = RawCommand { line, words: lexer.finish() };
                return Ok((self.lines >= first_line).then_some(typed));
            };
            self.lines += 1;
            remaining_bytes = remaining_bytes.saturating_sub(read.len() as u64);
            let is_crlf = match read.ends_with(b"\n") {
                true => read.ends_with(b"\r\n"),
                false => {
                    read.push(b'\n');
                    self.is_crlf
                }
            };
            lexer.feed(&read);
            if !is_open(&lexer) {
                self.is_crlf = is_crlf;
                if is_crlf {
                    lexer.normalize_crlf();
                }
                return Ok(Some(RawCommand { line: first_line, words: lexer.finish() }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the line number of each command, with its words or its error.
    fn read(text: &[u8]) -> Vec<(u64, Result<Vec<String>, SplitError>)> {
        let mut script = Script::new(text);
        let mut commands = Vec::new();
        while let Some(typed) =
            script.next().map_err(|(line, why)| format!("{line}: {why}")).unwrap()
        {
            let words = typed.words.map(|words| {
                let text = |word: Word| String::from_utf8(word.bytes).unwrap();
                words.into_iter().map(text).collect::<Vec<_>>()
            });
            if words != Ok(Vec::new()) {
                commands.push((typed.line, words));
            }
        }
        commands
    }

    fn words(line: u64, words: &[&str]) -> (u64, Result<Vec<String>, SplitError>) {
        (line, Ok(words.iter().map(|word| word.to_string()).collect()))
    }

    #[test]
    fn lines_inside_quotes_are_not_commands() {
        for quote in ['"', '\''] {
            let text = format!("get a\nput k {quote}one\n\ndelete b\n# three{quote}\nget c");
            let value = "one\n\ndelete b\n# three";
            let expected =
                [words(1, &["get", "a"]), words(2, &["put", "k", value]), words(6, &["get", "c"])];
            assert_eq!(read(text.as_bytes()), expected);
        }
        // An error inside a quote does not end the quote.
        let unknown = SplitError::UnknownEscape("q".to_owned());
        let text = b"put k \"\\q\ndelete b\n\"\nget c\n";
        assert_eq!(read(text), [(1, Err(unknown)), words(4, &["get", "c"])]);
    }

    #[test]
    fn apostrophe_spanning_lines_is_an_error() {
        let text = b"put a don't\nput b 2\nput c won't\nget d\n";
        assert_eq!(read(text), [(1, Err(SplitError::Apostrophe)), words(4, &["get", "d"])]);
        let value = "name=two\nlines";
        assert_eq!(read(b"put a name='two\nlines'\n"), [words(1, &["put", "a", value])]);
    }

    #[test]
    fn unclosed_quote_reports_its_line_and_runs_nothing_after() {
        let text = b"get a\ntxn if a absent\nthen put a \"1\ndelete b\ncommit\n";
        let expected = [words(1, &["get", "a"]), (3, Err(SplitError::OpenQuote('"')))];
        assert_eq!(read(text), expected);
    }

    #[test]
    fn trailing_backslash_joins_lines() {
        let expected = [words(1, &["put", "k", "ab", "--ttl", "3s"]), words(4, &["get", "c"])];
        assert_eq!(read(b"put k \\\n  a\\\nb --ttl 3s\nget c\n"), expected);
        assert_eq!(read(b"put k \\\r\n  a\\\r\nb --ttl 3s\r\nget c\r\n"), expected);
        assert_eq!(read(b"put k a\\"), [(1, Err(SplitError::LoneBackslash))]);
    }

    #[test]
    fn comments_are_allowed_between_commands_and_in_transactions() {
        let text =
            b"# don't\n  # do\ntxn if a absent\n  # it's new\nthen put a #1\ncommit\nget c #2";
        let txn = ["txn", "if", "a", "absent", "then", "put", "a", "#1", "commit"];
        assert_eq!(read(text), [words(3, &txn), words(7, &["get", "c", "#2"])]);
        assert_eq!(read(b"# old\rget a\r"), [words(1, &["get", "a"])]);
    }

    #[test]
    fn crlf_line_endings_are_normalized_in_values() {
        let value = |text: &[u8]| read(text)[0].1.clone().unwrap()[2].clone();
        assert_eq!(value(b"put k \"one\r\ntwo\r\n\"\r\n"), "one\ntwo\n");
        assert_eq!(value(b"put k \"one\\r\ntwo\"\r\n"), "one\r\ntwo");
        // The file's lines end with a bare newline, so the carriage return belongs to the value.
        assert_eq!(value(b"put k 'one\r\ntwo'\n"), "one\r\ntwo");
        assert_eq!(value(b"put k 'one\r\ntwo'"), "one\r\ntwo");
        let last = read(b"get a\r\nput k 'one\r\ntwo'").pop().unwrap().1.unwrap();
        assert_eq!(last[2], "one\ntwo");
    }

    #[test]
    fn script_may_have_any_encoding_with_a_mark() {
        let (text, expected) =
            ("\u{feff}get ä\r\nget b", [words(1, &["get", "ä"]), words(2, &["get", "b"])]);
        assert_eq!(read(text.as_bytes()), expected);
        assert_eq!(read(&Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))), expected);
    }

    #[test]
    fn prompt_detects_incomplete_commands() {
        for open in ["put k \"a", "put k a\\", "put k \"\\q", "txn if a exists", "txn\n# it's"] {
            assert!(is_incomplete(open), "{open}");
        }
        for complete in
            ["put k \"a\"", "put k \\q", "# don't", "txn if a exists\nthen get a\ncommit", ""]
        {
            assert!(!is_incomplete(complete), "{complete}");
        }
    }
}
