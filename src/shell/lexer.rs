//! The shell's lexer and its inverse, quoting. Any byte sequence can be typed as a word.
//!
//! ```text
//! put greeting "hello world"     whitespace separates words, except within quotes
//! put 'a\b' "two\nlines"         '…' is literal, "…" interprets escapes
//! put bin\x00key \xff\xfe        an unquoted word interprets escapes too
//! ```
//!
//! The escapes are `\n \r \t \0 \\ \' \"`, a backslash before a space, and `\xNN` for any byte. Any other letter after
//! a backslash is an error, so that new escapes can be added. As in a Unix shell, a backslash at the end of a line
//! joins it with the next, and a line that begins with `#` is a comment. [`quote`] is the inverse of [`split`].
//! Variables, globs and other features of Unix shells are not supported.

use std::fmt::Write;
use std::ops::Range;

/// A word of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    pub bytes: Vec<u8>,
    /// Whether the word was typed without quotes and escapes. Only such a word can be an option, so `put k "--x"`
    /// stores the literal value.
    pub bare: bool,
}

/// An error while splitting text into words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    #[error("unclosed quote {0}: the rest of the input is inside the quote and was not run")]
    OpenQuote(char),
    #[error("the line ends with a backslash; write \\\\ for a literal backslash")]
    LoneBackslash,
    #[error(
        "unknown escape \\{0}; valid escapes are \\n \\r \\t \\0 \\\\ \\' \\\" and \\xNN, such as \\x00"
    )]
    UnknownEscape(String),
    #[error(
        "the quotes inside a word that starts with {0} would be removed; put the whole word in single quotes, \
         such as '{{\"a\": 1}}'"
    )]
    LostQuotes(char),
    #[error(
        "an apostrophe, as in don't, opened a quote that continues past the end of the line; write \\' or put \
         the word in double quotes"
    )]
    Apostrophe,
}

/// An incremental lexer that is fed whole lines. It continues after an invalid escape, so that it still finds the
/// closing quote and thus the start of the next command.
#[derive(Default)]
pub(crate) struct Lexer {
    words: Vec<Word>,
    /// The byte range of each word in the text.
    spans: Vec<Range<usize>>,
    word: Option<Word>,
    word_start: usize,
    /// The open quote character and the line on which it opened, counted from 0.
    quote: Option<(u8, u64)>,
    /// Whether that quote is an apostrophe between two letters, which is unlikely to start a multi-line value.
    is_apostrophe: bool,
    ends_with_backslash: bool,
    /// Whether the current line has no word yet, so that `#` starts a comment.
    is_new_line: bool,
    /// The first error, other than an open quote or a trailing backslash.
    error: Option<SplitError>,
    /// The positions of the carriage returns of CR LF line endings within quotes, each as the index of the word and the
    /// offset in that word.
    carriage_returns: Vec<(usize, usize)>,
    consumed_bytes: usize,
    line: u64,
}

impl Lexer {
    pub(crate) fn new() -> Lexer {
        Lexer { is_new_line: true, ..Lexer::default() }
    }

    /// Consumes lines including their terminators. The last line may lack one.
    pub(crate) fn feed(&mut self, lines: &[u8]) {
        self.ends_with_backslash = false;
        let mut rest = lines;
        while let Some((&byte, after)) = rest.split_first() {
            let at = self.consumed_bytes + lines.len() - rest.len();
            let was_new_line = std::mem::replace(&mut self.is_new_line, false);
            rest = after;
            self.line += u64::from(byte == b'\n');
            match (self.quote, byte) {
                (None, b'#') if was_new_line => {
                    // CR also ends a comment. A file with bare CR line endings is read as one line, and would otherwise
                    // be a comment from the first `#` on.
                    let end = rest.iter().position(|byte| b"\r\n".contains(byte));
                    rest = &rest[end.unwrap_or(rest.len())..];
                }
                (None, byte) if byte.is_ascii_whitespace() => {
                    self.end_word(at);
                    self.is_new_line = was_new_line || byte == b'\n';
                }
                (None, b'\'' | b'"') => {
                    self.quote = Some((byte, self.line));
                    let letter = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphabetic);
                    let before = self.word.as_ref().map(|word| &word.bytes[..]).unwrap_or_default();
                    self.is_apostrophe =
                        byte == b'\'' && letter(before.last()) && letter(rest.first());
                    // A word that starts with `{` or `[` is probably JSON that the user did not quote. Its inner
                    // quotes would be removed silently, so report an error.
                    let first = before.first().copied();
                    if let Some(open @ (b'{' | b'[')) = first.filter(|_| self.word(at).bare) {
                        self.error.get_or_insert(SplitError::LostQuotes(open.into()));
                    }
                    self.word(at).bare = false;
                }
                (Some((open, _)), _) if open == byte => self.quote = None,
                (None | Some((b'"', _)), b'\\') => rest = self.consume_escape(at, rest),
                (Some(_), b'\r') if rest.starts_with(b"\n") => {
                    let offset = self.word(at).bytes.len();
                    self.carriage_returns.push((self.words.len(), offset));
                    self.word(at).bytes.push(byte);
                }
                _ => {
                    if byte == b'\n' && self.is_apostrophe {
                        self.error.get_or_insert(SplitError::Apostrophe);
                    }
                    self.word(at).bytes.push(byte);
                }
            }
        }
        self.consumed_bytes += lines.len();
    }

    /// Consumes the escape after a backslash, and returns the remaining input.
    fn consume_escape<'a>(&mut self, at: usize, rest: &'a [u8]) -> &'a [u8] {
        let (byte, consumed) = match rest {
            // The line continues on the next.
            [] | [b'\r'] | [b'\n'] | [b'\r', b'\n'] => {
                self.ends_with_backslash = true;
                self.line += u64::from(rest.ends_with(b"\n"));
                return &[];
            }
            [b'\n', ..] | [b'\r', b'\n', ..] => {
                self.line += 1;
                return &rest[if rest[0] == b'\r' { 2 } else { 1 }..];
            }
            [b'n', ..] => (Some(b'\n'), 1),
            [b'r', ..] => (Some(b'\r'), 1),
            [b't', ..] => (Some(b'\t'), 1),
            [b'0', ..] => (Some(0), 1),
            [byte @ (b'\\' | b'\'' | b'"' | b' '), ..] => (Some(*byte), 1),
            [b'x', digits @ ..] => match parse_hex_byte(digits) {
                Some(byte) => (Some(byte), 3),
                None => (None, 1),
            },
            _ => (None, 1),
        };
        let word = self.word(at);
        word.bare = false;
        word.bytes.extend(byte);
        if byte.is_none() {
            let shown_bytes = if rest[0] == b'x' { rest.len().min(3) } else { 1 };
            self.error.get_or_insert(SplitError::UnknownEscape(escape(&rest[..shown_bytes])));
        }
        &rest[consumed..]
    }

    /// Returns the current word, starting one at `at` if there is none.
    fn word(&mut self, at: usize) -> &mut Word {
        if self.word.is_none() {
            self.word_start = at;
        }
        self.word.get_or_insert(Word { bytes: Vec::new(), bare: true })
    }

    fn end_word(&mut self, at: usize) {
        if let Some(word) = self.word.take() {
            self.words.push(word);
            self.spans.push(self.word_start..at);
        }
    }

    /// Returns whether the input continues on the next line: a quote is open, or the last line ends with a backslash.
    pub(crate) fn is_open(&self) -> bool {
        self.quote.is_some() || self.ends_with_backslash
    }

    /// Returns the completed words. After a whole line these are all words, unless the input continues on the next
    /// line.
    pub(crate) fn words(&self) -> &[Word] {
        &self.words
    }

    /// Returns the line on which the open quote began, counted from 0.
    pub(crate) fn open_quote_line(&self) -> Option<u64> {
        self.quote.map(|(_, line)| line)
    }

    /// Converts CR LF within quotes to newlines.
    pub(crate) fn normalize_crlf(&mut self) {
        let mut carriage_returns =
            std::mem::take(&mut self.carriage_returns).into_iter().peekable();
        for (number, word) in self.words.iter_mut().chain(&mut self.word).enumerate() {
            if carriage_returns.peek().is_some_and(|(word_number, _)| *word_number == number) {
                let mut offsets = 0..;
                word.bytes.retain(|_| {
                    let offset = offsets.next().unwrap_or_default();
                    carriage_returns.next_if_eq(&(number, offset)).is_none()
                });
            }
        }
    }

    /// Returns all words, or the error in the input.
    pub(crate) fn finish(mut self) -> Result<Vec<Word>, SplitError> {
        if let Some((quote, _)) = self.quote {
            return Err(SplitError::OpenQuote(quote.into()));
        }
        if self.ends_with_backslash {
            return Err(SplitError::LoneBackslash);
        }
        self.end_word(self.consumed_bytes);
        self.error.map_or(Ok(self.words), Err)
    }
}

/// Parses two hexadecimal digits.
pub(crate) fn parse_hex_byte(digits: &[u8]) -> Option<u8> {
    let digits = digits.get(..2).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
    u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

/// Splits `text`, one line or several, into words.
pub(crate) fn split(text: &[u8]) -> Result<Vec<Word>, SplitError> {
    let mut lexer = Lexer::new();
    lexer.feed(text);
    lexer.finish()
}

/// Returns the byte ranges of the words in a partially typed line. An open quote extends to the end.
pub(crate) fn spans(line: &str) -> Vec<Range<usize>> {
    let mut lexer = Lexer::new();
    lexer.feed(line.as_bytes());
    lexer.end_word(line.len());
    lexer.spans
}

/// Parses a single, possibly incomplete word, closing an open quote. Returns `None` if it ends inside an escape.
pub(crate) fn parse_partial(text: &str) -> Option<Word> {
    // Unlike `Lexer::new`, `default` does not start at the beginning of a line, so `#` is an ordinary character.
    let mut lexer = Lexer::default();
    lexer.feed(text.as_bytes());
    lexer.end_word(text.len());
    let is_valid = !lexer.ends_with_backslash && lexer.error.is_none();
    let word = lexer.words.pop().unwrap_or(Word { bytes: Vec::new(), bare: true });
    is_valid.then_some(word)
}

/// Quotes `bytes` as one word that [`split`] reads back as the same bytes, and that is not taken for an option.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"._/:@%+=,-".contains(byte);
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && !text.starts_with('-') && bytes.iter().all(plain) => {
            text.to_owned()
        }
        _ => format!("\"{}\"", escape(bytes).replace('"', "\\\"")),
    }
}

/// Formats `bytes` as a single line that is safe on a terminal, escaping everything that is not a printable character.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let as_hex = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            write!(text, "\\x{byte:02x}").expect("writing to a String cannot fail");
        }
    };
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                '\\' => text.push_str("\\\\"),
                safe if is_safe(safe) => text.push(safe),
                other => as_hex(&mut text, other.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        as_hex(&mut text, chunk.invalid());
    }
    text
}

/// Returns whether a terminal merely displays the character.
pub(crate) fn is_safe(character: char) -> bool {
    crate::text::is_displayable(character)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn words(line: &str) -> Vec<Vec<u8>> {
        split(line.as_bytes()).unwrap().into_iter().map(|word| word.bytes).collect()
    }

    #[test]
    fn whitespace_separates_words_outside_quotes() {
        assert_eq!(words("  put a\tb  "), [&b"put"[..], b"a", b"b"]);
        assert_eq!(words("a\"b c\"'d e'f"), [b"ab cd ef"]);
        assert_eq!(words("'' \"\""), [b"", b""]);
        assert_eq!(words(""), Vec::<Vec<u8>>::new());
    }

    #[test]
    fn escapes_work_except_in_single_quotes() {
        assert_eq!(
            words(r#"\x00\xFf "\n\r\t\0\\\"" \' a\ b"#),
            [&b"\x00\xff"[..], b"\n\r\t\0\\\"", b"'", b"a b"]
        );
        assert_eq!(words(r"'\x00\'"), [br"\x00\"]);
    }

    #[test]
    fn only_a_word_without_quotes_and_escapes_is_bare() {
        let bare = |line: &str| split(line.as_bytes()).unwrap()[0].bare;
        assert!(bare("--limit"));
        assert!(!bare("\"--limit\""));
        assert!(!bare("-'-limit'"));
        assert!(!bare(r"\x2d-limit"));
    }

    #[test]
    fn open_quotes_and_unknown_escapes_are_errors() {
        let error = |line: &str| split(line.as_bytes()).unwrap_err();
        assert_eq!(error("'a"), SplitError::OpenQuote('\''));
        assert_eq!(error("\"a"), SplitError::OpenQuote('"'));
        assert_eq!(error("a\\"), SplitError::LoneBackslash);
        assert_eq!(error(r"\q"), SplitError::UnknownEscape("q".to_owned()));
        for digits in ["", "0", "g0", "+1", "é"] {
            assert_eq!(
                error(&format!("\\x{digits}")),
                SplitError::UnknownEscape(format!("x{digits}"))
            );
        }
    }

    #[test]
    fn unquoted_json_is_rejected() {
        for line in
            [r#"put k {"a":1}"#, r#"put k ["a"]"#, r#"put k {"a": [1, "b"]}"#, "put k {'a':1}"]
        {
            assert!(
                matches!(split(line.as_bytes()), Err(SplitError::LostQuotes('{' | '['))),
                "{line}"
            );
        }
        assert_eq!(words(r#"put k '{"a": 1}'"#)[2], br#"{"a": 1}"#);
        assert_eq!(words(r#"put k "{\"a\":1}""#)[2], br#"{"a":1}"#);
        assert_eq!(words(r#"{\"a\":1} {a} a{"b"}"#), [&br#"{"a":1}"#[..], b"{a}", b"a{b}"]);
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape(b"a\x1b[31m\x7f\xc2\x9b\xff"), r"a\x1b[31m\x7f\xc2\x9b\xff");
        assert_eq!(escape("käse \u{202e}".as_bytes()), r"käse \xe2\x80\xae");
        assert_eq!(quote(b"a/b-c_1.2"), "a/b-c_1.2");
        assert_eq!(quote(b"--limit"), "\"--limit\"");
        assert_eq!(quote(b""), "\"\"");
        assert_eq!(quote(b"say \"x\""), r#""say \"x\"""#);
    }

    #[test]
    fn partial_word_is_parsed() {
        let last = |line: &str| {
            let span = spans(line).pop().unwrap();
            (span.start, parse_partial(&line[span]).map(|word| word.bytes))
        };
        assert_eq!(last("get use"), (4, Some(b"use".to_vec())));
        assert_eq!(last("get \"two wo"), (4, Some(b"two wo".to_vec())));
        assert_eq!(last("get 'two wo"), (4, Some(b"two wo".to_vec())));
        assert_eq!(last(r"get two\ wo"), (4, Some(b"two wo".to_vec())));
        assert_eq!(last(r"get a\"), (4, None));
    }

    proptest! {
        #[test]
        fn spans_match_words(line: String) {
            if let Ok(words) = split(line.as_bytes()) {
                let in_spans: Vec<Word> =
                    spans(&line).into_iter().filter_map(|span| parse_partial(&line[span])).collect();
                prop_assert_eq!(in_spans, words);
            }
        }

        #[test]
        fn quote_round_trips(bytes: Vec<u8>, more: Vec<u8>) {
            let line = format!("{} {}", quote(&bytes), quote(&more));
            let read = split(line.as_bytes()).unwrap();
            prop_assert_eq!(read.len(), 2);
            prop_assert_eq!(&read[0].bytes, &bytes);
            prop_assert_eq!(&read[1].bytes, &more);
            prop_assert!(!read[0].bytes.starts_with(b"-") || !read[0].bare);
        }

        #[test]
        fn split_never_panics(line: Vec<u8>) {
            let _ = split(&line);
        }
    }
}
