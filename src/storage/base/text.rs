//! Decoding and trimming of text input, shared by settings, secrets, environment variables, command files and
//! line-based files.
//!
//! This does not apply to the values of keys, which are stored byte for byte.

use std::borrow::Cow;
use std::time::Duration;

/// The byte-order mark that Windows editors put before UTF-8 text. YAML 1.2, section 5.2, and RFC 8259, section 8.1,
/// allow a parser to skip it.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The reason why bytes cannot be decoded as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    #[error("the input is UTF-16 text; save it as UTF-8")]
    Utf16,
    #[error("the input is compressed with gzip; decompress it first")]
    Gzip,
    #[error("the input has invalid UTF-8 at byte {at}; save it as UTF-8")]
    NotUtf8 { at: usize },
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

/// Strips a leading UTF-8 byte-order mark.
pub fn strip_bom(bytes: &[u8]) -> &[u8] {
    bytes.trim_prefix(BYTE_ORDER_MARK)
}

/// Decodes a whole file, or its first line, as UTF-8 and strips the byte-order mark.
pub fn decode(bytes: &[u8]) -> Result<&str, NotText> {
    match bytes {
        // UTF-16: either byte-order mark, or no mark and a leading ASCII character.
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=255, 0, ..] | [0, 1..=255, ..] => {
            Err(NotText::Utf16)
        }
        [0x1f, 0x8b, ..] => Err(NotText::Gzip),
        _ => std::str::from_utf8(strip_bom(bytes)).map_err(|error| {
            let mark = bytes.len() - strip_bom(bytes).len();
            NotText::NotUtf8 { at: mark + error.valid_up_to() }
        }),
    }
}

/// Decodes like [`decode`], but also accepts UTF-16 with a byte-order mark, which PowerShell writes and Notepad calls
/// Unicode. A UTF-8 byte-order mark is kept.
pub fn decode_saved(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let units = |join: fn([u8; 2]) -> u16| {
        let units = bytes[2..].chunks(2).map(|unit| <[u8; 2]>::try_from(unit).map(join));
        let units = units.collect::<Result<Vec<u16>, _>>().map_err(|_| NotText::Utf16)?;
        String::from_utf16(&units).map(Cow::Owned).map_err(|_| NotText::Utf16)
    };
    match bytes {
        [0xff, 0xfe, ..] => units(u16::from_le_bytes),
        [0xfe, 0xff, ..] => units(u16::from_be_bytes),
        _ => decode(bytes).map(|_| String::from_utf8_lossy(bytes)),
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
#[doc(hidden)]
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
    fn decode_strips_bom_and_identifies_other_encodings() {
        let utf16: Vec<u8> = "\u{feff}a: 1".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let cases: [(&[u8], Result<&str, NotText>); 9] = [
            (b"a: 1\r\n", Ok("a: 1\r\n")),
            (b"\xef\xbb\xbfa: 1", Ok("a: 1")),
            (b"", Ok("")),
            (b"\xef\xbb\xbf", Ok("")),
            (&utf16, Err(NotText::Utf16)),
            (&utf16[2..], Err(NotText::Utf16)),
            (b"\x1f\x8b\x08\x00", Err(NotText::Gzip)),
            (b"caf\xe9", Err(NotText::NotUtf8 { at: 3 })),
            (b"\xef\xbb\xbfcaf\xe9", Err(NotText::NotUtf8 { at: 6 })),
        ];
        for (bytes, expected) in cases {
            assert_eq!(decode(bytes), expected, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn utf16_with_bom_is_decoded() {
        let units: Vec<u16> = "a: ü\n".encode_utf16().collect();
        let saved = |mark: [u8; 2], split: fn(u16) -> [u8; 2]| {
            [mark.to_vec(), units.iter().copied().flat_map(split).collect()].concat()
        };
        let (little, big) =
            (saved([0xff, 0xfe], u16::to_le_bytes), saved([0xfe, 0xff], u16::to_be_bytes));
        assert_eq!(decode_saved(&little).as_deref(), Ok("a: ü\n"));
        assert_eq!(decode_saved(&big).as_deref(), Ok("a: ü\n"));
        assert_eq!(decode_saved(&little[..5]), Err(NotText::Utf16), "truncated");
        assert_eq!(decode_saved(&little[2..]), Err(NotText::Utf16), "no byte-order mark");
        assert_eq!(decode_saved(b"\xef\xbb\xbfa").as_deref(), Ok("\u{feff}a"));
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
