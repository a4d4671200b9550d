//! Parses words into a command, validating as much as possible without a server.

pub(crate) mod access;
pub(crate) mod args;
pub(crate) mod leases;
pub(crate) mod parsers;
pub(crate) mod teams;
#[cfg(test)]
mod tests;
pub(crate) mod txn;

use std::path::PathBuf;
use std::time::Duration;

use glob::Pattern;

use self::access::Access;
use self::args::CommandArgs;
pub(crate) use self::leases::Lease;
use self::teams::{QuotaCommand, Team};
use super::files::FileArg;
use super::formats::writer::Writer;
use super::import::ImportOptions;
use super::lexer::{Word, escape};
use super::spec::{self, Parser};
use crate::api::top::{Grouping, Measure};
use crate::client::{CopyOptions, Join, Moment, ReadOptions, Scan, Watch};
use crate::types::{Condition, ExtendedTxn, Increment, Lifetime};

/// The maximum number of items that `scan` or `history` lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// No `--limit` was given. About two screens of items are listed on a terminal, and all items otherwise.
    Default,
    AtMost(usize),
}

/// A parsed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Put {
        key: Vec<u8>,
        value: ValueSource,
        /// `None` keeps the key's expiry.
        lifetime: Option<Lifetime>,
        condition: Condition,
    },
    Get {
        key: Vec<u8>,
        read: ReadOptions,
        /// A time instead of the revision in `read`.
        at: Option<String>,
        show: GetOutput,
    },
    Delete {
        key: Vec<u8>,
        condition: Condition,
    },
    DeletePrefix {
        prefix: Vec<u8>,
        /// Skip the confirmation, even if all keys are removed.
        confirmed: bool,
        is_batched: bool,
    },
    /// Shows the size of a prefix and of its folders.
    Usage {
        scan: Scan,
        at: Option<String>,
        delimiter: Vec<u8>,
        limit: Limit,
    },
    /// Lists keys. `limit` applies to all pages together.
    Scan {
        scan: Scan,
        limit: Limit,
        substring: Option<Vec<u8>>,
        at: Option<String>,
        /// Whether lines have the time and the user.
        with_meta: bool,
    },
    /// Lists the versions of a key.
    History {
        key: Vec<u8>,
        read: ReadOptions,
        at: Option<String>,
        limit: Limit,
        with_meta: bool,
    },
    /// Lists the differences between two states.
    Diff {
        prefix: Vec<u8>,
        from: Moment,
        /// `None` is the current state.
        to: Option<Moment>,
        with_meta: bool,
    },
    /// Shows the remaining TTL of a key.
    TimeToLive {
        key: Vec<u8>,
    },
    Add {
        key: Vec<u8>,
        increment: Increment,
    },
    Touch {
        key: Vec<u8>,
        ttl: Duration,
    },
    Copy {
        from: Vec<u8>,
        to: Vec<u8>,
        options: CopyOptions,
        is_rename: bool,
    },
    Txn(ExtendedTxn),
    /// Compare-and-swap: stores `new` if the current value is `old`.
    CompareAndSwap {
        key: Vec<u8>,
        old: Vec<u8>,
        new: Vec<u8>,
    },
    Watch {
        watch: Watch,
        with_meta: bool,
    },
    /// Prints the current keys, and then their changes.
    WatchWithInitialKeys {
        watch: Watch,
        with_meta: bool,
    },
    Lease(Lease),
    /// Runs a program under a lock.
    Lock {
        name: Vec<u8>,
        ttl: Duration,
        program: Vec<Vec<u8>>,
        waits: bool,
    },
    Campaign {
        name: Vec<u8>,
        value: Vec<u8>,
        ttl: Duration,
    },
    Observe {
        name: Vec<u8>,
    },
    Status,
    /// Checks readiness, or only liveness.
    Doctor,
    Health {
        live: bool,
    },
    Members,
    Join(Join),
    Remove {
        id: String,
        is_forced: bool,
    },
    /// Removes all members whose names match, except the listed ones.
    RemoveMatching {
        pattern: Pattern,
        except: Vec<String>,
        is_forced: bool,
    },
    /// `spare`: checks that these nodes can be restarted in order without losing the quorum.
    CheckRestartOrder {
        order: Vec<String>,
    },
    Transfer {
        id: String,
    },
    Undo(super::undo::UndoOptions),
    UndoKey(super::undo::key::UndoKeyOptions),
    /// Saves a backup of the whole store.
    Backup(super::backup::BackupOptions),
    /// Writes keys as JSON lines.
    Export {
        prefix: Vec<u8>,
        file: FileArg,
        writer: Writer,
        /// Whether the file's name suggests a format that only `import` supports.
        is_misnamed: bool,
    },
    Import(ImportOptions),
    /// Declares the server a store of its own.
    Standalone {
        id: String,
    },
    /// Makes the server shrink its file, and optionally waits for it to finish.
    Compact {
        wait: bool,
    },
    /// Shows a node's log filter, or sets it if one is given.
    LogLevel(Option<String>),
    Access(Access),
    Quota(QuotaCommand),
    AddTeam(Team),
    Help(Option<&'static str>),
    Exit,
    /// Shows a live view of the members.
    Top {
        once: bool,
        interval: Duration,
    },
    /// Shows a live view of who or what causes the load.
    TopBy(Ranking),
}

/// The options of `top --by`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ranking {
    pub(super) by: Grouping,
    pub(super) sort: Measure,
    pub(super) once: bool,
    pub(super) interval: Duration,
}

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueSource {
    Word(Vec<u8>),
    File(PathBuf),
    Stdin,
}

/// The output of `get`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GetOutput {
    Value,
    Meta,
    Out(PathBuf),
}

/// Returns whether the words are an incomplete command that continues on the next line.
pub(crate) fn is_incomplete(words: &[Word]) -> bool {
    txn::is_incomplete(words)
}

/// An error while parsing a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsageError {
    #[error("unknown command {0:?}{hint} `help` to list the commands", hint = suggestion(.0))]
    UnknownCommand(String),
    #[error("unknown option {0:?} before the command; run `conuresh --help` to list the options")]
    UnknownLeadingOption(String),
    #[error("{command}: unknown option {option}; run `help {command}` to list the options")]
    UnknownOption { command: &'static str, option: String },
    #[error(
        "{command}: unknown option {option}; to pass a value that starts with a dash, put it after --: `{command} {instead}`"
    )]
    ValueLooksLikeOption { command: &'static str, option: String, instead: String },
    #[error("{command}: {option} is given more than once")]
    DuplicateOption { command: &'static str, option: &'static str },
    #[error("invalid output format {0:?}; -o takes json, table or plain")]
    InvalidOutputFormat(String),
    #[error("{command}: {problem}; usage: {usage}")]
    InvalidArguments { command: &'static str, problem: String, usage: &'static str },
}

fn suggestion(name: &str) -> String {
    spec::suggest(name)
        .map_or_else(|| "; run".into(), |known| format!(", did you mean `{known}`? Run"))
}

impl UsageError {
    fn unknown(name: String) -> UsageError {
        match name.starts_with('-') {
            // Its value may be a password.
            true => UsageError::UnknownLeadingOption(
                name.split('=').next().unwrap_or_default().to_owned(),
            ),
            false => UsageError::UnknownCommand(name),
        }
    }
}

/// Parses `words` as a command. Returns `None` if there are no words.
pub(crate) fn parse(words: Vec<Word>) -> Result<Option<Command>, UsageError> {
    let mut words = words.into_iter();
    let Some(name) = words.next() else { return Ok(None) };
    let name = escape(&name.bytes);
    let (spec, parser) = spec::find_with_parser(&name).ok_or_else(|| UsageError::unknown(name))?;
    let parse_fn = match parser {
        Parser::RawWords(parse_fn) => return parse_fn(spec, words).map(Some),
        Parser::Args(parse_fn) => parse_fn,
    };
    let mut args = CommandArgs { spec, arguments: Vec::new(), options: Vec::new() };
    let wants_help = args.parse(words)?;
    if wants_help {
        return Ok(Some(Command::Help(Some(spec.name))));
    }
    parse_fn(&mut args).map(Some)
}

impl Command {
    /// Returns whether the command only prints, and may print without end.
    pub(crate) fn is_listing(&self) -> bool {
        matches!(
            self,
            Command::Scan { .. }
                | Command::Usage { .. }
                | Command::History { .. }
                | Command::Diff { .. }
                | Command::Watch { .. }
                | Command::WatchWithInitialKeys { .. }
                | Command::Observe { .. }
                | Command::Lease(Lease::Show(_) | Lease::List)
                | Command::Quota(QuotaCommand::List)
                | Command::Top { .. }
                | Command::TopBy(_)
        )
    }

    /// Returns whether the command may have changed something if it is interrupted.
    pub(crate) fn may_write(&self) -> bool {
        !self.is_listing()
            && !matches!(
                self,
                Command::Get { .. }
                    | Command::TimeToLive { .. }
                    | Command::Status
                    | Command::Health { .. }
                    | Command::Doctor
                    | Command::Members
                    | Command::CheckRestartOrder { .. }
                    | Command::Backup(_)
                    | Command::Export { .. }
                    | Command::Compact { .. }
                    | Command::LogLevel(None)
                    | Command::Access(
                        Access::WhoAmI | Access::Users | Access::Roles | Access::Tokens
                    )
            )
    }
}
