//! The reader of password files, for `root_password_file`, `kvs add-user` and `conuresh`.

use std::io::{self, BufRead, BufReader, Read};

use crate::text::{self, NotText};

/// The limit on what is read. No request header could carry a longer password.
const MAX_BYTES: u64 = 256 * 1024;

/// Returns the first line that is not blank, with any spaces around it.
///
/// # Errors
///
/// Fails if there is no such line, or if it is not text.
pub fn first_line(file: impl Read) -> io::Result<String> {
    let empty = || io::Error::other("it is empty; write the password on its first line");
    lines(file).next().ok_or_else(empty)?
}

/// Returns the lines that are not blank. It does not read ahead, so a terminal or a pipe may stay open, and may have more input.
pub(super) fn lines(file: impl Read) -> impl Iterator<Item = io::Result<String>> {
    let lines = BufReader::with_capacity(1, text::decode_stream(file.take(MAX_BYTES))).split(b'\n');
    (1..).zip(lines).flat_map(|(line, bytes)| {
        // A password may contain a NUL, but one at its start shows UTF-16 without a byte-order mark.
        let decode = |bytes: Vec<u8>| {
            let text =
                String::from_utf8(bytes).ok().filter(|it| !it.bytes().take(2).any(|it| it == 0));
            text.ok_or_else(|| io::Error::other(NotText { line }))
        };
        match bytes.and_then(decode) {
            Ok(text) => Vec::from_iter(
                text.split('\r')
                    .filter(|it| !text::trimmed(it).is_empty())
                    .map(|it| Ok(it.to_owned())),
            ),
            Err(error) => vec![Err(error)],
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editors_do_not_change_the_password() {
        for text in ["pä ss ", "pä ss \n", "pä ss \r\n", "\npä ss \rnote\r", "pä ss \nnote\n"]
        {
            let marked = format!("\u{feff}{text}");
            let utf16 =
                |order: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(order));
            for bytes in [
                text.into(),
                marked.clone().into(),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ] {
                assert_eq!(first_line(&bytes[..]).unwrap(), "pä ss ", "{}", bytes.escape_ascii());
            }
        }
        for (bytes, cause) in
            [(&b" \r\n"[..], "empty"), (b"caf\xe9", "not UTF-8"), (b"p\0w\0", "not UTF-8")]
        {
            assert!(first_line(bytes).unwrap_err().to_string().contains(cause));
        }
    }

    #[test]
    fn password_may_end_with_a_nul() {
        assert_eq!(first_line(&b"secret\0\n"[..]).unwrap(), "secret\0");
    }

    #[test]
    fn rest_of_the_input_is_left_alone() {
        let mut input = &b"old\nnew\ncaf\xe9"[..];
        assert_eq!([(); 2].map(|()| first_line(&mut input).unwrap()), ["old", "new"]);
    }
}
