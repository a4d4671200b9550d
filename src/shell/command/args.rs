//! Splits the words of a command into arguments and options.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use super::{UsageError, ValueSource};
use crate::client::ReadOptions;
use crate::shell::files::FileArg;
use crate::shell::lexer::{Word, escape, quote};
use crate::shell::spec::Spec;
use crate::text;
use crate::types::{Condition, parse_counter};

/// Commands that take a value to store. Such a value may begin with a dash and be mistaken for an option.
const VALUE_COMMANDS: [&str; 2] = ["put", "cas"];

/// Maximum length of a word that is quoted in an error.
const MAX_SHOWN_WORD_BYTES: usize = 40;

/// The arguments and options that follow a command's name.
pub(crate) struct CommandArgs {
    pub spec: &'static Spec,
    pub arguments: Vec<Word>,
    pub options: Vec<(&'static str, Vec<u8>)>,
}

impl CommandArgs {
    /// Splits `words` into arguments and options. Returns whether help was requested. After `--` no word is an option.
    pub(crate) fn parse(
        &mut self,
        mut words: impl Iterator<Item = Word>,
    ) -> Result<bool, UsageError> {
        let mut options_end = false;
        while let Some(mut word) = words.next() {
            let is_option = word.bare && word.bytes.len() > 1 && word.bytes.starts_with(b"-");
            let is_amount =
                self.spec.name == "add" && word.bytes.get(1).is_some_and(u8::is_ascii_digit);
            if options_end || !is_option || is_amount {
                word.bare &= !options_end;
                self.arguments.push(word);
            } else if word.bytes == b"--" {
                options_end = true;
            } else if word.bytes == b"--help" || word.bytes == b"-h" {
                return Ok(true);
            } else {
                self.parse_option(&word.bytes, &mut words)?;
            }
        }
        let expected = &self.spec.arguments;
        match self.arguments.len() {
            count if count < *expected.start() => {
                Err(self.usage_error("an argument is missing".to_owned()))
            }
            count if count > *expected.end() && ["login", "user"].contains(&self.spec.name) => {
                let problem = "too many arguments (a password is typed at a prompt, or read with --password-file)";
                Err(self.usage_error(problem.to_owned()))
            }
            count if count > *expected.end() => {
                let first = escape(&self.arguments[*expected.end()].bytes);
                Err(self.usage_error(format!(
                    "unexpected argument {first:?} (quote values that contain spaces)"
                )))
            }
            _ => Ok(false),
        }
    }

    /// Parses an option: `--name value`, `--name=value` or `--name`.
    pub(crate) fn parse_option(
        &mut self,
        word: &[u8],
        words: &mut impl Iterator<Item = Word>,
    ) -> Result<(), UsageError> {
        let equals = word.iter().position(|&byte| byte == b'=');
        let (name, attached) = word.split_at(equals.unwrap_or(word.len()));
        let known = self.spec.options.iter().find(|option| option.name.as_bytes() == name);
        let Some(option) = known else {
            return Err(self.unknown_option(name, word));
        };
        if self.options.iter().any(|(option_name, _)| *option_name == option.name) {
            return Err(UsageError::DuplicateOption {
                command: self.spec.name,
                option: option.name,
            });
        }
        let value = match (option.value, attached) {
            (None, []) => Vec::new(),
            (None, _) => return Err(self.usage_error(format!("{} takes no value", option.name))),
            (Some(_), [_, value @ ..]) => value.to_vec(),
            (Some(placeholder), []) => match words.next() {
                Some(value) => value.bytes,
                None => {
                    return Err(self
                        .usage_error(format!("{} requires a value ({placeholder})", option.name)));
                }
            },
        };
        self.options.push((option.name, value));
        Ok(())
    }

    /// Returns the error for an unknown option.
    fn unknown_option(&self, name: &[u8], word: &[u8]) -> UsageError {
        let command = self.spec.name;
        if !VALUE_COMMANDS.contains(&command) {
            return UsageError::UnknownOption { command, option: escape(name) };
        }
        let before: String = self.arguments.iter().map(|word| quote(&word.bytes) + " ").collect();
        // A long word is probably a certificate or a private key, which must not end up in a log.
        match word.len() <= MAX_SHOWN_WORD_BYTES {
            true => {
                let instead = format!("{before}-- {}", escape(word));
                UsageError::ValueLooksLikeOption { command, option: escape(name), instead }
            }
            false => {
                let option = escape(&name[..name.len().min(MAX_SHOWN_WORD_BYTES / 2)]) + "…";
                UsageError::ValueLooksLikeOption {
                    command,
                    option,
                    instead: format!("{before}-- VALUE"),
                }
            }
        }
    }

    /// Returns the source of a put's value: the second argument, or the file given by `--file`.
    pub(crate) fn value_source(&mut self) -> Result<ValueSource, UsageError> {
        let word = if self.arguments.len() == 2 { self.arguments.pop() } else { None };
        match (word, self.value("--file")) {
            (None, None) => Err(self.usage_error("a value is missing".to_owned())),
            (Some(_), Some(_)) => {
                Err(self.usage_error("a value and --file are mutually exclusive".to_owned()))
            }
            (Some(word), None) if word.bare && word.bytes == b"-" => Ok(ValueSource::Stdin),
            (Some(word), None) => Ok(ValueSource::Word(word.bytes)),
            (None, Some(path)) => Ok(ValueSource::File(path_from_bytes(path))),
        }
    }

    /// Pops the last argument as a file. `parse` has checked the number of arguments.
    pub(crate) fn pop_file_arg(&mut self) -> FileArg {
        match self.arguments.pop() {
            Some(word) if !(word.bare && word.bytes == b"-") => {
                FileArg::File(path_from_bytes(word.bytes))
            }
            _ => FileArg::Stdio,
        }
    }

    pub(crate) fn condition(&self) -> Result<Condition, UsageError> {
        match (self.flag("--if-absent"), self.number("--if-revision")?) {
            (true, Some(_)) => {
                Err(self
                    .usage_error("--if-absent and --if-revision are mutually exclusive".to_owned()))
            }
            (true, None) => Ok(Condition::Absent),
            (false, Some(revision)) => Ok(Condition::ModRevision(revision)),
            (false, None) => Ok(Condition::None),
        }
    }

    pub(crate) fn read_options(&self) -> Result<ReadOptions, UsageError> {
        let revision = self.number("--revision")?;
        Ok(ReadOptions { stale: self.flag("--stale"), max_stale: None, revision })
    }

    /// Returns the time that `--at` gives instead of a revision.
    pub(crate) fn time(&self) -> Result<Option<String>, UsageError> {
        if self.flag("--at") && self.flag("--revision") {
            return Err(self.usage_error("give either --revision or --at".to_owned()));
        }
        Ok(self.value("--at").map(|time| String::from_utf8_lossy(&time).into_owned()))
    }

    /// Pops the last argument as a key. `parse` has checked the number of arguments.
    pub(crate) fn pop_key(&mut self) -> Result<Vec<u8>, UsageError> {
        match self.arguments.pop() {
            Some(word) if !word.bytes.is_empty() => Ok(word.bytes),
            _ => Err(self.usage_error("the argument must not be empty".to_owned())),
        }
    }

    /// Pops the last argument as escaped text. Names and addresses are ASCII anyway.
    pub(crate) fn pop_text(&mut self) -> Result<String, UsageError> {
        self.pop_key().map(|bytes| escape(&bytes))
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.options.iter().any(|(option_name, _)| *option_name == name)
    }

    pub(crate) fn value(&self, name: &str) -> Option<Vec<u8>> {
        self.options
            .iter()
            .find(|(option_name, _)| *option_name == name)
            .map(|(_, value)| value.clone())
    }

    /// Splits an option's value at commas and trims each item. Empty items are kept.
    pub(crate) fn items(&self, name: &str) -> Option<Vec<String>> {
        let text = escape(&self.value(name)?);
        Some(text.split(',').map(|item| item.trim().to_owned()).collect())
    }

    /// Returns the comma-separated node names of an option.
    pub(crate) fn names(&self, name: &str) -> Option<Vec<String>> {
        let items = self.items(name)?;
        Some(items.into_iter().filter(|name| !name.is_empty()).collect())
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, UsageError> {
        let Some(value) = self.value(name) else { return Ok(None) };
        let text = escape(&value);
        match text.parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) => Err(self.usage_error(format!(
                "invalid value {text:?} for {name}: expected a non-negative integer"
            ))),
        }
    }

    /// Parses a signed integer. `name` is the argument or option that has it.
    pub(crate) fn integer(&self, name: &str, word: &[u8]) -> Result<i64, UsageError> {
        parse_counter(word).ok_or_else(|| {
            self.usage_error(format!(
                "invalid value {:?} for {name}: expected a signed 64-bit integer",
                escape(word)
            ))
        })
    }

    pub(crate) fn duration(&self, name: &str) -> Result<Option<Duration>, UsageError> {
        let Some(value) = self.value(name) else { return Ok(None) };
        let text = escape(&value);
        match text::duration(&text) {
            Ok(duration) => Ok(Some(duration)),
            Err(why) => {
                Err(self.usage_error(format!("invalid duration {text:?} for {name}: {why}")))
            }
        }
    }

    pub(crate) fn usage_error(&self, problem: String) -> UsageError {
        UsageError::InvalidArguments { command: self.spec.name, problem, usage: self.spec.usage }
    }
}

pub(crate) fn path_from_bytes(bytes: Vec<u8>) -> PathBuf {
    PathBuf::from(OsString::from_vec(bytes))
}
