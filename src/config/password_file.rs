//! The reader of password files, for `root_password_file`, `kvs add-user` and `conuresh`.
//!
//! The password is the first line that is not empty, in UTF-8 or in UTF-16 with a byte-order mark.

use std::io::{self, BufRead, Read};
use std::path::Path;

use crate::text;

/// The limit on what is read. No request header could carry a longer password.
const MAX_BYTES: u64 = 256 * 1024;

/// The contents of a password file.
pub struct PasswordFile(Vec<u8>);

impl PasswordFile {
    #[allow(clippy::disallowed_methods, reason = "the user names the file")]
    pub fn open(path: &Path) -> io::Result<PasswordFile> {
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
        Ok(PasswordFile(bytes))
    }

    /// Reads up to the end of the password, so that a terminal or an open pipe need not be closed.
    pub fn from_stream(stream: impl BufRead) -> io::Result<PasswordFile> {
        let (mut stream, mut file) = (stream.take(MAX_BYTES), PasswordFile(Vec::new()));
        while stream.read_until(b'\n', &mut file.0)? > 0 {
            let is_utf16 = matches!(file.0[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
            if !is_utf16 && !text::strip_bom(&file.0).trim_ascii().is_empty() {
                break;
            }
        }
        Ok(file)
    }

    /// Returns the lines that are not empty, with any spaces around them.
    pub(super) fn lines(&self) -> Result<Vec<String>, text::NotText> {
        let text = text::decode_saved(&self.0)?;
        let lines = text.split(['\r', '\n']).map(|line| line.trim_matches('\u{feff}'));
        Ok(lines.filter(|line| !line.trim().is_empty()).map(String::from).collect())
    }

    /// Returns the password without the spaces around it.
    pub fn password(&self) -> io::Result<String> {
        // The lines after the password may have any encoding.
        let lines = PasswordFile::from_stream(&self.0[..])?.lines().map_err(io::Error::other)?;
        let line = lines
            .first()
            .ok_or_else(|| io::Error::other("it is empty; write the password on its first line"))?;
        Ok(text::trimmed(line).to_owned())
    }

    /// Returns every password that this file may have set, the most likely first. The root password includes the spaces
    /// around it, and before release 0.7 `conuresh` took the bytes of any encoding for UTF-8.
    pub fn candidates(&self) -> Vec<String> {
        let with_spaces = self.lines().ok().and_then(|lines| lines.into_iter().next());
        let undecoded =
            String::from_utf8_lossy(&self.0).lines().next().map(|it| text::trimmed(it).to_owned());
        let mut candidates = Vec::new();
        for password in [self.password().ok(), with_spaces, undecoded].into_iter().flatten() {
            if !password.is_empty() && !candidates.contains(&password) {
                candidates.push(password);
            }
        }
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> PasswordFile {
        PasswordFile::from_stream(bytes).unwrap()
    }

    #[test]
    fn editors_do_not_change_the_password() {
        for text in ["pä ss", "pä ss\n", "pä ss \r\n", "\npä ss\rnote\r", "pä ss\nnote\n"] {
            let marked = format!("\u{feff}{text}");
            let utf16 =
                |order: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(order));
            for bytes in [
                text.into(),
                marked.clone().into(),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ] {
                assert_eq!(read(&bytes).password().unwrap(), "pä ss", "{}", bytes.escape_ascii());
            }
        }
        for (bytes, cause) in
            [(&b" \r\n"[..], "empty"), (b"caf\xe9", "invalid UTF-8"), (b"p\0w\0", "UTF-16")]
        {
            assert!(read(bytes).password().unwrap_err().to_string().contains(cause));
        }
    }

    #[test]
    fn login_tries_what_earlier_readers_made_of_the_file() {
        assert_eq!(read(b"pw\r\n").candidates(), ["pw"]);
        assert_eq!(PasswordFile(b"pw\ncaf\xe9".into()).password().unwrap(), "pw");
        assert_eq!(read(b"pw \r\n").candidates(), ["pw", "pw "]);
        assert_eq!(read(b"caf\xe9\n").candidates(), ["caf\u{fffd}"]);
        assert_eq!(read(b"\xff\xfep\0\r\0\n\0").candidates(), ["p", "\u{fffd}\u{fffd}p\0\r\0"]);
    }
}
