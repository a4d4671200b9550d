//! `conuresh`: a shell on top of the client, which runs interactively, from a pipe, or for a single command.
//!
//! ```text
//!   one-shot  conuresh get k      pipe  conuresh < file      prompt  conuresh
//!        │                          │                          │ editor.rs (reedline), complete.rs
//!        └── arguments as the OS    └─── script.rs, lexer.rs ──┘
//!            passed them                           │ words
//!                       extra.rs                   ▼ an Invocation: the command and its output format (output.rs)
//!                       command.rs                 a Command, parsed according to command_table.rs
//!                       run.rs                     calls the client, prints (print.rs, json.rs, files.rs)
//!                       reads.rs                   get, ttl, scan, watch
//!                       history.rs                 history and diff, which need several requests
//!                       bulk.rs, import.rs         backup, export, compact; import (export_format.rs, formats.rs, progress.rs)
//!                       txn.rs                     transactions
//!                       health.rs                  health checks
//!                       top.rs                     live view of all members
//!                       rollout.rs                 rolling removals and restarts
//!                       leases.rs, locks.rs        leases; locks and elections
//!                       access.rs                  users, roles, tokens (tokens.rs; password.rs reads passwords)
//!                       process_tree.rs            the process tree of a program that runs under a lock
//!                       waiting.rs                 notes on what a slow command waits for
//!                       type_ahead.rs              type-ahead while a command runs
//! ```
//!
//! The three modes (one-shot, pipe and interactive prompt) share everything except how words are read, so a command
//! does the same in each. They differ only where a person and a program need different things:
//!
//! * A value is written to a terminal as text, with a final newline and with non-text bytes
//!   escaped. A pipe or file gets the exact bytes in one-shot mode. In the other modes a newline
//!   is appended, to separate the value from the output of the next command.
//! * A failing command ends one-shot mode with its exit code. Pipe mode continues and exits with the code of the first
//!   failure (or stops there, with `--exit-on-error`). The prompt continues.
//! * A terminal gets tables, a program gets tab-separated lines, and `-o json` selects JSON ([`Output`]).
//! * A broken pipe on the output (`conuresh scan | head`) is a normal exit.
//!
//! The program that embeds the shell may add its own commands ([`Extra`]).

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use tokio::runtime::Runtime;
use tokio::signal::unix::SignalKind;

use self::signals::signal;
use crate::client::Client;

mod access;
pub mod backup;
mod bulk;
pub mod columns;
mod command;
mod command_table;
mod complete;
mod delete;
mod editor;
pub mod exit;
mod export_format;
mod extra;
mod files;
mod formats;
mod health;
mod help;
mod highlight;
mod history;
mod import;
mod json;
mod leases;
mod lexer;
mod locks;
mod membership;
mod modify;
mod output;
mod password;
mod print;
mod process_tree;
mod progress;
mod reads;
mod rollout;
mod run;
mod script;
pub mod signals;
mod spec;
mod teams;
pub mod tokens;
mod top;
mod txn;
mod type_ahead;
mod undo;
mod usage;
mod waiting;

pub use self::progress::Progress;

use command::Command;
use exit::Failure;
use extra::{Action, Invocation};
use lexer::{SplitError, Word};
use run::{Mode, Session};
use script::Script;
use type_ahead::TypeAhead;

pub use command_table::COMMANDS;
pub use extra::{Done, Extra, Vocabulary};
pub use help::command_index;
pub use output::{Output, for_terminal_or_script};
pub use password::{prompt_new_password, warn_about_piped_password};
pub use process_tree::guard;
pub use spec::{Opt, Spec};

/// Returns the list of all commands, for `--help`.
pub fn overview() -> String {
    Vocabulary::default().overview()
}

/// A configured shell that can be run in any of the three modes.
pub struct Shell<'a> {
    pub runtime: &'a Runtime,
    pub client: Client,
    /// The output format. `None` selects it by whether the output is a terminal.
    pub output: Option<Output>,
    pub vocabulary: Vocabulary,
    /// The source of unpredictable random numbers, for generated passwords.
    pub random: fn() -> u128,
}

impl Shell<'_> {
    /// Runs the single command in `arguments`.
    pub fn one_shot(self, arguments: Vec<Vec<u8>>) -> ExitCode {
        let words = arguments.into_iter().map(|bytes| Word { bytes, bare: true }).collect();
        let mut session = self.session(Mode::OneShot);
        let mut format = self.output;
        let result = self.vocabulary.read(words).map_err(Failure::from).and_then(|invocation| {
            match invocation {
                Some(invocation) => {
                    format = invocation.output.or(format);
                    self.runtime.block_on(session.execute(invocation))
                }
                None => Ok(()),
            }
        });
        match result {
            Ok(()) => ExitCode::SUCCESS,
            Err(failure) => fail_with_format(failure, format),
        }
    }

    /// Runs the commands on standard input, each as it would run at the prompt.
    pub fn lines(self, exit_on_error: bool) -> ExitCode {
        let mut session = self.session(Mode::Pipe);
        let mut script = Script::new(io::stdin().lock());
        let (mut first_failure, mut is_output_closed) = (None, false);
        loop {
            let input = match script.next() {
                Ok(None) => break,
                Ok(Some(input)) => input,
                Err((line, failure)) => {
                    print::failure(&failure, Some(line), self.output);
                    return failure.exit_code();
                }
            };
            let mut format = self.output;
            match self.parse(input.words).and_then(|invocation| match invocation {
                Some(Invocation { action: Action::BuiltIn(Command::Exit), .. }) => Ok(true),
                Some(_) if is_output_closed || session.is_output_closed() => {
                    Err(Failure::ScriptCutOff)
                }
                Some(invocation) => {
                    format = invocation.output.or(format);
                    self.runtime.block_on(session.execute(invocation)).map(|()| false)
                }
                None => Ok(false),
            }) {
                Ok(false) => {}
                Ok(true) => break,
                Err(failure) if failure.is_broken_pipe() => is_output_closed = true,
                Err(failure) => {
                    print::failure(&failure, Some(input.line), format);
                    let code = failure.exit_code();
                    let code = *first_failure.get_or_insert(code);
                    if exit_on_error || matches!(failure, Failure::ScriptCutOff) {
                        return code;
                    }
                }
            }
        }
        first_failure.unwrap_or(ExitCode::SUCCESS)
    }

    /// Runs the interactive prompt.
    pub fn prompt(self) -> ExitCode {
        let completion_source =
            complete::ServerSource::new(self.client.clone(), self.runtime.handle().clone());
        let mut editor = match editor::Editor::new(self.vocabulary.clone(), completion_source) {
            Ok(editor) => editor,
            Err(failure) => return fail(failure),
        };
        let mut session = self.session(Mode::Interactive);
        // With this handler installed, Ctrl-C interrupts only the command. Without it, Ctrl-C would kill the process
        // and leave the terminal modes unrestored.
        let _interrupt_handler = {
            let _entered = self.runtime.enter();
            signal(SignalKind::interrupt())
        };
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            restore_terminal();
            default_hook(panic);
        }));
        let mut type_ahead = TypeAhead::enable();
        print::welcome();
        loop {
            let status = self.runtime.block_on(session.prompt_status());
            let line = match editor.read_line(status) {
                Ok(Some(line)) => line,
                Ok(None) => return ExitCode::SUCCESS,
                Err(failure) => return fail(failure),
            };
            match self.parse(lexer::split(line.as_bytes())).and_then(
                |invocation| match invocation {
                    Some(Invocation { action: Action::BuiltIn(Command::Exit), .. }) => Ok(true),
                    Some(invocation) => {
                        let _suspended = invocation.runs_a_program().then(|| type_ahead.suspend());
                        self.runtime.block_on(session.run_until_ctrl_c(invocation)).map(|()| false)
                    }
                    None => Ok(false),
                },
            ) {
                Ok(false) => {}
                Ok(true) => return ExitCode::SUCCESS,
                Err(failure) => print::failure(&failure, None, self.output),
            }
        }
    }

    fn session(&self, mode: Mode) -> Session {
        Session::new(self.client.clone(), mode, self.output, self.vocabulary.clone(), self.random)
    }

    fn parse(&self, words: Result<Vec<Word>, SplitError>) -> Result<Option<Invocation>, Failure> {
        Ok(self.vocabulary.read(words?)?)
    }
}

/// Prints a failure and returns its exit code.
pub fn fail(failure: Failure) -> ExitCode {
    fail_with_format(failure, None)
}

/// Like `fail`, in the given output format. A program run by `lock` has already printed its own errors.
fn fail_with_format(failure: Failure, format: Option<Output>) -> ExitCode {
    if !matches!(failure, Failure::Program { .. }) {
        print::failure(&failure, None, format);
    }
    failure.exit_code()
}

/// Returns whether standard input is a terminal.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal()
}

/// Restores the terminal to its state before the first prompt. Call this if the process exits while the prompt or a
/// command is active.
pub fn restore_terminal() {
    top::leave_screen();
    type_ahead::restore_modes();
}
