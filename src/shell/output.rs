//! The three output formats.
//!
//! | `-o` | Format |
//! |---|---|
//! | `plain` | tab-separated lines, and the exact bytes for `get`; the default for a pipe or file |
//! | `table` | columns under headings; the default for a terminal |
//! | `json` | one document per command, or one per line if there can be many; errors as JSON on standard error |
//!
//! `conuresh -o` sets the format for all commands, and `-o` among the words of a command sets it for that command. If a
//! command accepts arbitrary words, as `txn` does, the option must directly follow its name.

use std::io::{self, IsTerminal};

use clap::ValueEnum;

use super::command::UsageError;
use super::lexer::{Word, escape};

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Tab-separated fields, one item per line
    Plain,
    /// Aligned columns with headings
    Table,
    /// One JSON document per command, or one per line for lists and streams
    Json,
}

/// The format names, as completion offers them.
pub(crate) const NAMES: [&str; 3] = ["json", "table", "plain"];

/// Removes `-o FORMAT`, `--output FORMAT` and `--output=FORMAT` from the words of a command, up to a `--`, and returns the
/// format. If `takes_any_words` is set, the command accepts arbitrary words, and the option is recognized only directly
/// after the command's name.
pub(crate) fn extract_option(
    words: &mut Vec<Word>,
    takes_any_words: bool,
) -> Result<Option<Output>, UsageError> {
    let mut found = None;
    let mut at = 1;
    while at < words.len() {
        let word = &words[at];
        if is_bare(word, b"--") || (takes_any_words && at > 1) {
            break;
        }
        let attached = word.bytes.strip_prefix(b"--output=").filter(|_| word.bare);
        let (format_name, word_count) = match attached {
            Some(format_name) => (escape(format_name), 1),
            None if is_bare(word, b"-o") || is_bare(word, b"--output") => {
                (words.get(at + 1).map(|word| escape(&word.bytes)).unwrap_or_default(), 2)
            }
            None => {
                at += 1;
                continue;
            }
        };
        found = Some(
            Output::from_str(&format_name, false)
                .map_err(|_| UsageError::InvalidOutputFormat(format_name))?,
        );
        words.drain(at..(at + word_count).min(words.len()));
    }
    Ok(found)
}

fn is_bare(word: &Word, text: &[u8]) -> bool {
    word.bare && word.bytes == text
}

/// Selects the wording of an output: `terminal` if standard output is a terminal, and `script` otherwise. Scripts parse
/// and compare the `script` text, so it must not change between releases (docs/COMPATIBILITY.md).
pub fn for_terminal_or_script<T>(terminal: T, script: T) -> T {
    if io::stdout().is_terminal() { terminal } else { script }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::lexer::split;

    fn read(line: &str) -> (Result<Option<Output>, UsageError>, String) {
        let mut words = split(line.as_bytes()).unwrap();
        let output = extract_option(&mut words, line.starts_with("txn"));
        (output, words.iter().map(|word| escape(&word.bytes)).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn output_option_is_accepted_anywhere() {
        for line in ["get k -o json", "get -o json k", "get --output=json k", "get k --output json"]
        {
            assert_eq!(read(line), (Ok(Some(Output::Json)), "get k".to_owned()), "{line}");
        }
        assert_eq!(read("scan -o plain -o table"), (Ok(Some(Output::Table)), "scan".to_owned()));
    }

    #[test]
    fn quoted_or_late_output_option_is_an_argument() {
        for line in ["put k '-o'", "put -- -o json", "txn then put -o json commit"] {
            assert_eq!(read(line).0, Ok(None), "{line}");
        }
        assert_eq!(read("txn -o json then get a").0, Ok(Some(Output::Json)));
        assert_eq!(read("get k -o").0, Err(UsageError::InvalidOutputFormat(String::new())));
        assert_eq!(read("get k -o xml").0, Err(UsageError::InvalidOutputFormat("xml".to_owned())));
    }
}
