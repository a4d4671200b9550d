//! Decoding and trimming of text input, shared by settings, secrets, environment variables, command files and
//! line-based files.
//!
//! This does not apply to the values of keys, which are stored byte for byte.

use std::borrow::Cow;
use std::io::{self, Read};
use std::time::Duration;

use encoding_rs::{Decoder, DecoderResult, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

/// The error for bytes that are not text, such as Latin-1, gzip, or UTF-16 without a byte-order mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8 text; save the file as UTF-8, without compression")]
pub struct NotText {
    pub line: u64,
}

/// The error for an invalid duration.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum DurationError {
    #[error("the unit M is ambiguous; write m for minutes, or give months in days, such as 30d")]
    Ambiguous,
    #[error("{}", explain(.0))]
    Bad(#[from] humantime::DurationError),
}

/// Replaces humantime's "expected number at 0", which is misleading for a TTL that a program has computed as `-5s`.
fn explain(error: &humantime::DurationError) -> String {
    match error {
        humantime::DurationError::NumberExpected(0) => {
            "a duration starts with a digit and cannot be negative".to_owned()
        }
        other => other.to_string(),
    }
}

/// Strips the byte-order mark that RFC 8259, section 8.1, allows before the body of a request.
pub fn strip_bom(bytes: &[u8]) -> &[u8] {
    bytes.trim_prefix("\u{feff}".as_bytes())
}

/// Decodes a whole file: UTF-8, or UTF-16 with a byte-order mark. The result has no mark.
///
/// # Errors
///
/// Fails on an invalid byte, and on a NUL.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    match text.find(|it| it == '\0' || is_malformed && it == char::REPLACEMENT_CHARACTER) {
        Some(at) => Err(NotText { line: text[..at].split('\n').count() as u64 }),
        None => Ok(text),
    }
}

/// Reads a file in one of the same encodings as UTF-8 without a mark. Malformed UTF-16 is an error. Other bytes pass unchanged, for
/// the file's parser to judge.
pub fn decode_stream<R: Read>(source: R) -> impl Read + use<R> {
    let source = ValidUtf16 { source, decoder: Some(UTF_8.new_decoder()) };
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// Fails at malformed UTF-16, which `encoding_rs_io` would silently replace with U+FFFD.
struct ValidUtf16<R> {
    source: R,
    /// `None` once the input has ended, or is known not to be UTF-16.
    decoder: Option<Decoder>,
}

impl<R: Read> Read for ValidUtf16<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = self.source.read(bytes)?;
        let Some(mut decoder) = self.decoder.take() else { return Ok(len) };
        let capacity = decoder.max_utf8_buffer_length_without_replacement(len);
        let mut text = String::with_capacity(capacity.unwrap_or_default());
        let (result, _) =
            decoder.decode_to_string_without_replacement(&bytes[..len], &mut text, len == 0);
        match (decoder.encoding() == UTF_8, result) {
            (false, DecoderResult::Malformed(..)) => {
                let problem = "it is UTF-16 that is cut off or mixed with other bytes; save it again as UTF-8";
                return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
            }
            (is_utf8, DecoderResult::InputEmpty) if len > 0 && (!is_utf8 || text.is_empty()) => {
                self.decoder = Some(decoder);
            }
            _ => {}
        }
        Ok(len)
    }
}

/// Strips surrounding whitespace, line breaks and byte-order marks from a name, path or secret.
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Returns the [`trimmed`] text without one pair of surrounding quotes. Intended for settings files, env files and
/// variables: Docker keeps the quotes of an env file.
pub fn unquoted(text: &str) -> &str {
    let text = trimmed(text);
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).map_or(text, trimmed)
}

/// Parses a duration with a unit: `500ms`, `5s`, `1m 30s`, `2h`, `3 days`. `M` is refused, because it could mean
/// minutes or months.
pub fn duration(text: &str) -> Result<Duration, DurationError> {
    let is_ambiguous = |unit: &str| unit == "M";
    if text.split(|c: char| !c.is_ascii_alphabetic()).any(is_ambiguous) {
        return Err(DurationError::Ambiguous);
    }
    Ok(humantime::parse_duration(trimmed(text))?)
}

/// Returns whether a terminal merely displays the character. This excludes control characters and bidirectional
/// controls, which can disguise text.
pub fn is_displayable(character: char) -> bool {
    let is_bidi_control = matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    !character.is_control() && !is_bidi_control
}

/// Replaces each character that could control a terminal, other than a line feed or tab, with its JSON escape. A JSON document
/// keeps its meaning.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    let is_kept = |character: char| is_displayable(character) || matches!(character, '\n' | '\t');
    if text.chars().all(is_kept) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_kept(character) {
            escaped.push(character);
        } else {
            escaped += &format!("\\u{:04x}", u32::from(character));
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_as_in_json() {
        let escaped = escape_controls("é\u{1b}[2J\u{7f}\u{9b}\u{202e}\r\t\n");
        assert_eq!(escaped, "é\\u001b[2J\\u007f\\u009b\\u202e\\u000d\t\n");
    }

    #[test]
    fn every_encoding_with_a_mark_gives_the_same_text() {
        let (text, marked) = ("a: ü\r\n\u{fffd}", "\u{feff}a: ü\r\n\u{fffd}");
        let utf16 =
            |order: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(order));
        for bytes in [text.into(), marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
        {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
            assert_eq!(std::io::read_to_string(decode_stream(&bytes[..])).unwrap(), text);
        }
    }

    #[test]
    fn stream_fails_at_malformed_utf16_and_passes_other_bytes() {
        let read = |bytes: &[u8]| {
            let mut read = Vec::new();
            // The source delivers the mark in two pieces.
            let source = bytes[..1].chain(&bytes[1..]);
            decode_stream(source).read_to_end(&mut read).map(|_| read).map_err(|error| error.kind())
        };
        let long = [&b"\xff\xfe"[..], &b"a\0".repeat(100_000), b"b"].concat();
        for bytes in [&b"\xff\xfea\0b"[..], b"\xfe\xff\xd8\0\0a", b"\xff\xfe\0\xd8", &long] {
            assert_eq!(read(bytes), Err(io::ErrorKind::InvalidData));
        }
        for bytes in [&b"caf\xe9 \xff\xfe"[..], b"\xff", b"\xffa\0"] {
            assert_eq!(read(bytes).as_deref(), Ok(bytes));
        }
    }

    #[test]
    fn other_bytes_are_an_error_with_their_line() {
        let cases: [(&[u8], u64); 4] =
            [(b"a\0:\0", 1), (b"\xff\xfea\0b", 1), (b"\x1f\x8b\x08", 1), (b"a\ncaf\xe9", 2)];
        for (bytes, line) in cases {
            assert_eq!(decode(bytes), Err(NotText { line }), "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn trimmed_strips_whitespace_and_bom() {
        for text in ["a b", "a b\n", "\u{feff}a b\r\n", " \ta b ", "\u{a0}a b\u{feff}"] {
            assert_eq!(trimmed(text), "a b", "{text:?}");
        }
    }

    #[test]
    fn unquoted_strips_only_matching_quotes() {
        for text in ["a b", "\"a b\"", "'a b'", " \"a b\"\r\n", "\u{feff}'a b '"] {
            assert_eq!(unquoted(text), "a b", "{text:?}");
        }
        for text in ["\"a", "a'", "\"", "'a\"", "a\"b\"c", ""] {
            assert_eq!(unquoted(text), text);
        }
    }

    #[test]
    fn negative_duration_is_explained() {
        let message = |text| duration(text).unwrap_err().to_string();
        for text in ["-1000ms", " -5s", "-1"] {
            assert!(message(text).contains("cannot be negative"), "{}", message(text));
        }
        assert!(message("5 apples").contains("unknown time unit"));
    }

    #[test]
    fn ambiguous_unit_m_is_rejected() {
        assert_eq!(duration("5m"), Ok(Duration::from_mins(5)));
        assert_eq!(duration(" 1h 30m\n"), Ok(Duration::from_mins(90)));
        assert_eq!(duration("3 sec"), Ok(Duration::from_secs(3)));
        assert_eq!(duration("2d"), Ok(Duration::from_hours(48)));
        for ambiguous in ["5M", "1h 5M", "5 M", "30M 5s"] {
            assert_eq!(duration(ambiguous), Err(DurationError::Ambiguous), "{ambiguous}");
        }
        assert!(duration("5").is_err());
        assert!(duration("5 apples").is_err());
    }
}
