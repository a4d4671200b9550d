//! Additional commands supplied by the program that embeds the shell. `conure-db demo` adds some to control its nodes.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::Value;

use super::command::{Command, UsageError, parse};
use super::command_table;
use super::help;
use super::lexer::{Word, escape};
use super::output::{self, Output};
use super::spec::{self, Spec};

/// The commands that an embedding program adds to the shell.
pub trait Extra: Send + Sync {
    /// Returns the additional commands. They take arguments but no options.
    fn commands(&self) -> &'static [Spec];

    /// Runs one of the additional commands. An error message should include what to do next.
    fn run(
        &self,
        command: &'static str,
        arguments: Vec<String>,
    ) -> BoxFuture<'_, Result<Done, String>>;
}

/// The result of an additional command, as text and as JSON.
pub struct Done {
    pub text: String,
    pub json: Value,
}

/// The set of commands that a shell knows: the built-in ones, and those of the embedding program. Cheap to clone.
#[derive(Clone, Default)]
pub struct Vocabulary {
    pub extra: Option<Arc<dyn Extra>>,
}

/// A parsed line.
pub struct Invocation {
    pub action: Action,
    /// The output format, if the line specifies one.
    pub output: Option<Output>,
}

impl Invocation {
    /// Returns whether the command starts another program, which then uses the terminal.
    pub(crate) fn runs_a_program(&self) -> bool {
        matches!(self.action, Action::BuiltIn(Command::Lock { .. }))
    }
}

#[expect(clippy::large_enum_variant, reason = "nearly every action is built in")]
pub enum Action {
    BuiltIn(Command),
    Extra {
        command: &'static str,
        arguments: Vec<String>,
    },
    /// Help for an additional command.
    Help(&'static Spec),
}

impl Vocabulary {
    fn extra_commands(&self) -> &'static [Spec] {
        self.extra.as_ref().map_or(&[], |extra| extra.commands())
    }

    pub fn all(&self) -> impl Iterator<Item = &'static Spec> {
        command_table::COMMANDS.iter().chain(self.extra_commands())
    }

    fn find_extra(&self, name: &str) -> Option<&'static Spec> {
        self.extra_commands().iter().find(|spec| spec.is_called(name))
    }

    /// Returns the command with this name or alias.
    pub fn find(&self, name: &str) -> Option<&'static Spec> {
        self.find_extra(name).or_else(|| spec::find(name))
    }

    /// Returns the list of all commands, one per line.
    pub fn overview(&self) -> String {
        help::overview(self.all())
    }

    /// Parses `words` as a command. Returns `None` if there are no words.
    pub fn read(&self, mut words: Vec<Word>) -> Result<Option<Invocation>, UsageError> {
        let spec = words.first().and_then(|name| self.find(&escape(&name.bytes)));
        let output = output::extract_option(&mut words, spec.is_some_and(Spec::takes_anything))?;
        let action = match self.parse_extra(&words)? {
            Some(action) => action,
            None => match parse(words)? {
                Some(command) => Action::BuiltIn(command),
                None => return Ok(None),
            },
        };
        Ok(Some(Invocation { action, output }))
    }

    fn parse_extra(&self, words: &[Word]) -> Result<Option<Action>, UsageError> {
        let Some((name, arguments)) = words.split_first() else { return Ok(None) };
        let arguments: Vec<String> = arguments.iter().map(|word| escape(&word.bytes)).collect();
        let name = escape(&name.bytes);
        if let ("help" | "?", [topic]) = (name.as_str(), &arguments[..]) {
            return Ok(self.find_extra(topic).map(Action::Help));
        }
        let Some(spec) = self.find_extra(&name) else { return Ok(None) };
        if arguments.iter().any(|word| word == "--help" || word == "-h") {
            return Ok(Some(Action::Help(spec)));
        }
        if !spec.arguments.contains(&arguments.len()) {
            let problem = format!("wrong number of arguments: got {}", arguments.len());
            return Err(UsageError::InvalidArguments {
                command: spec.name,
                problem,
                usage: spec.usage,
            });
        }
        Ok(Some(Action::Extra { command: spec.name, arguments }))
    }
}
