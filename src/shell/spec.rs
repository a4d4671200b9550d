//! Command specifications, and their lookup by name.

use std::ops::RangeInclusive;
use std::vec::IntoIter;

use super::command::args::CommandArgs;
use super::command::{Command, UsageError};
use super::command_table::{COMMANDS, PARSERS};
use super::lexer::Word;

/// The specification of a command. Upper-case words in `usage` are placeholders; tab completion fetches the candidates
/// for KEY, PREFIX and ID from the server.
pub struct Spec {
    pub name: &'static str,
    pub aliases: &'static [&'static str],
    /// The command's syntax, as `help` shows it. `|` separates alternatives.
    pub usage: &'static str,
    /// The description. The list of commands shows it up to the first colon or semicolon.
    pub about: &'static str,
    pub options: &'static [Opt],
    /// The allowed number of positional arguments.
    pub arguments: RangeInclusive<usize>,
    pub examples: &'static [&'static str],
}

/// An option of a command.
pub struct Opt {
    pub name: &'static str,
    /// The placeholder for the option's value, if it takes one.
    pub value: Option<&'static str>,
    pub about: &'static str,
}

/// The parser for the words after a command's name.
#[derive(Clone, Copy)]
pub(crate) enum Parser {
    /// Takes arguments and options, split according to the command's [`Spec`].
    Args(fn(&mut CommandArgs) -> Result<Command, UsageError>),
    /// Takes the raw words.
    RawWords(fn(&'static Spec, IntoIter<Word>) -> Result<Command, UsageError>),
}

impl Spec {
    pub(crate) fn is_called(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }

    /// Returns whether the command accepts any number of arbitrary words, which `]…` in its usage indicates.
    pub(crate) fn takes_anything(&self) -> bool {
        self.usage.contains("]…")
    }
}

/// Returns the command with this name or alias.
pub(crate) fn find(name: &str) -> Option<&'static Spec> {
    find_with_parser(name).map(|(spec, _)| spec)
}

/// Like `find`, but also returns the command's parser.
pub(crate) fn find_with_parser(name: &str) -> Option<(&'static Spec, Parser)> {
    let index = COMMANDS.iter().position(|spec| spec.is_called(name))?;
    Some((&COMMANDS[index], PARSERS[index]))
}

/// The commands of other stores and shells, each with its counterpart.
const COUNTERPARTS: &[(&[&str], &str)] = &[
    (&["list", "dir", "range", "find", "search", "select", "mget", "getall"], "scan"),
    (&["keys"], "scan --keys-only"),
    (&["incr", "inc", "increment"], "add KEY 1"),
    (&["decr", "dec", "decrement"], "add KEY -1"),
    (&["incrby", "decrby"], "add KEY AMOUNT"),
    (&["cat", "read", "show"], "get"),
    (&["exists", "stat"], "get KEY --meta"),
    (&["write", "insert", "update", "create"], "put"),
    (&["setnx"], "put KEY VALUE --if-absent"),
    (&["setex"], "put KEY VALUE --ttl DURATION"),
    (&["unlink", "unset"], "delete"),
    (&["flushdb", "flushall"], "delete --prefix ''"),
    (&["expire"], "touch KEY TTL"),
    (&["move"], "rename"),
    (&["count", "dbsize", "size"], "du"),
    (&["multi", "begin", "mset"], "txn"),
    (&["subscribe"], "watch"),
    (&["rollback", "revert", "undelete"], "undo"),
    (&["ping"], "health"),
    (&["info", "endpoint", "version"], "status"),
    (&["member", "peers"], "members"),
    (&["snapshot", "save"], "backup"),
    (&["dump"], "export"),
    (&["defrag"], "compact"),
    (&["auth"], "login"),
];

/// Returns the counterpart of another store's command, or else the command closest to a misspelled name.
pub(crate) fn suggest(name: &str) -> Option<&'static str> {
    let name = name.to_lowercase();
    if let Some((_, command)) = COUNTERPARTS.iter().find(|(words, _)| words.contains(&&*name)) {
        return Some(command);
    }
    let known = COMMANDS.iter().flat_map(|spec| spec.aliases.iter().chain([&spec.name]));
    let distances = known.map(|known| (strsim::osa_distance(&name, known), *known));
    let near = distances.filter(|(distance, known)| *distance <= known.len() / 3);
    near.min().map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::super::extra::Vocabulary;
    use super::*;
    use crate::shell::lexer::split;

    #[test]
    fn every_example_parses() {
        for spec in COMMANDS {
            for example in spec.examples {
                let words = split(example.as_bytes()).unwrap();
                let invocation = Vocabulary::default().read(words);
                assert!(invocation.unwrap_or_else(|why| panic!("{example}: {why}")).is_some());
            }
        }
    }

    #[test]
    fn only_txn_and_lock_take_arbitrary_words() {
        let specs = COMMANDS.iter().filter(|spec| spec.takes_anything());
        assert_eq!(specs.map(|spec| spec.name).collect::<Vec<_>>(), ["txn", "lock"]);
    }

    #[test]
    fn names_and_aliases_are_distinct() {
        let mut names: Vec<_> =
            COMMANDS.iter().flat_map(|spec| spec.aliases.iter().chain([&spec.name])).collect();
        names.sort();
        let all = names.len();
        names.dedup();
        assert_eq!(names.len(), all);
    }

    #[test]
    fn counterparts_are_commands_and_the_foreign_words_are_not() {
        for (words, counterpart) in COUNTERPARTS {
            assert!(counterpart.split(' ').next().and_then(find).is_some(), "{counterpart}");
            assert!(words.iter().all(|word| find(word).is_none()), "{words:?}");
        }
    }

    #[test]
    fn misspelled_command_gets_suggestion() {
        for (typed, known) in [
            ("putt", Some("put")),
            ("GET", Some("get")),
            ("sacn", Some("scan")),
            ("list", Some("scan")),
            ("KEYS", Some("scan --keys-only")),
            ("incr", Some("add KEY 1")),
            ("fetch", None),
            ("", None),
        ] {
            assert_eq!(suggest(typed), known, "{typed}");
        }
    }
}
