//! Command-line parsing that both programs share.

use std::ffi::{OsStr, OsString};

use clap::{Arg, Command};

/// Makes the flags of `command` and of its subcommands treat an empty environment variable as unset, as the settings of a
/// node do. Compose files turn `${NAME:-}` into an empty variable.
pub fn ignore_empty_variables(command: Command) -> Command {
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let unbind = |flag: Arg| {
        if flag.get_env().is_some_and(is_empty) { flag.env(None::<&'static str>) } else { flag }
    };
    command.mut_args(unbind).mut_subcommands(ignore_empty_variables)
}

/// Gives a word a second dash if it is one of these flags with a single dash, which Go programs accept.
pub fn with_two_dashes(word: OsString, names: &[&str]) -> OsString {
    let flag = word.as_encoded_bytes().strip_prefix(b"-").unwrap_or_default();
    let name = flag.split(|byte| *byte == b'=').next().unwrap_or_default();
    if !names.iter().any(|known| known.as_bytes() == name) {
        return word;
    }
    let mut long = OsString::from("-");
    long.push(word);
    long
}
