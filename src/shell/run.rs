//! Command execution: calls the client and prints the response.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use super::columns::Columns;
use super::command::{Command, Ranking, ValueSource};
use super::editor::NodeState;
use super::exit::Failure;
use super::extra::{Action, Invocation, Vocabulary};
use super::files::FileArg;
use super::output::Output;
use super::{editor, files, help, json, print, signals, spec, waiting};
use crate::client::Client;
use crate::client::pending::PendingCalls;
use crate::text::escape_controls;
use crate::types::Lifetime;

/// Timeout for fetching the status that the prompt shows. A longer wait would be noticeable.
const PROMPT_STATUS_TIMEOUT: Duration = Duration::from_millis(250);

/// The source of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One command, from the process arguments.
    OneShot,
    /// Commands from standard input, which is a pipe or a file.
    Pipe,
    /// Commands typed at the prompt.
    Interactive,
}

/// A shell session: a client and its output settings.
pub(crate) struct Session {
    pub(super) client: Client,
    /// The calls of `client` that have no result yet.
    pub(super) pending: PendingCalls,
    pub(super) mode: Mode,
    vocabulary: Vocabulary,
    /// Whether standard output is a terminal.
    pub(super) is_terminal: bool,
    /// The output format for commands that do not specify one.
    default_output: Output,
    /// The output format of the current command.
    pub(super) output: Output,
    /// The first line of the current import that may not have been stored.
    pub(super) import_resume_line: Arc<AtomicU64>,
    /// The random source for generated passwords.
    pub(super) random: fn() -> u128,
    /// Whether the current command ends when nothing reads its output. Others run to their end, so that the exit status is theirs.
    is_listing: bool,
    is_output_closed: AtomicBool,
}

impl Session {
    pub(crate) fn new(
        client: Client,
        mode: Mode,
        default_output: Option<Output>,
        vocabulary: Vocabulary,
        random: fn() -> u128,
    ) -> Session {
        let is_terminal = io::stdout().is_terminal();
        let default_output =
            default_output.unwrap_or(if is_terminal { Output::Table } else { Output::Plain });
        let import_resume_line = Arc::default();
        let pending = PendingCalls::default();
        Session {
            client: if waiting::is_observed() { client.reporting_to(&pending) } else { client },
            pending,
            mode,
            vocabulary,
            is_terminal,
            default_output,
            output: default_output,
            import_resume_line,
            random,
            is_listing: false,
            is_output_closed: AtomicBool::new(false),
        }
    }

    /// Returns the server's status for the prompt if it arrives quickly, or else a label for the connection state.
    pub(crate) async fn prompt_status(&self) -> Result<NodeState, &'static str> {
        let response = tokio::time::timeout(PROMPT_STATUS_TIMEOUT, self.client.status()).await;
        let status = response.map_err(|_| "no server")?.map_err(|error| {
            if error.is_code("unauthorized") || error.is_code("local_only") {
                "not logged in"
            } else if error.is_code("forbidden") {
                "logged in"
            } else {
                "no server"
            }
        })?;
        let server = self.client.current_server();
        let obstacles = self.client.obstacles_of(&server, PROMPT_STATUS_TIMEOUT).await;
        Ok(NodeState {
            status,
            is_ready: obstacles.is_err() || obstacles.is_ok_and(|it| it.not_ready.is_empty()),
        })
    }

    /// Runs a command until it completes or Ctrl-C is pressed.
    pub(crate) async fn run_until_ctrl_c(&mut self, invocation: Invocation) -> Result<(), Failure> {
        if let Action::BuiltIn(Command::Lock { .. } | Command::Campaign { .. }) = invocation.action
        {
            // These commands handle Ctrl-C themselves, so that they can release the lock or the leadership.
            return self.execute(invocation).await;
        }
        let runs_until_interrupted = matches!(
            invocation.action,
            Action::BuiltIn(
                Command::Watch { .. }
                    | Command::WatchWithInitialKeys { .. }
                    | Command::Observe { .. }
                    | Command::Top { .. }
                    | Command::TopBy(_)
            )
        );
        let is_import = matches!(&invocation.action, Action::BuiltIn(Command::Import(options)) if !options.is_dry_run);
        let may_write = match &invocation.action {
            Action::BuiltIn(command) => command.may_write(),
            Action::Extra { .. } | Action::Help(_) => false,
        };
        tokio::select! {
            result = self.execute(invocation) => result,
            _ = signals::ctrl_c() => {
                // Echo is disabled, so print what the terminal would have shown.
                print::note("^C");
                if runs_until_interrupted {
                    // Ctrl-C is the normal way to end these commands.
                    return Ok(());
                }
                match is_import {
                    true => Err(self.import_failure(Failure::Interrupted { writes: false })),
                    false => Err(Failure::Interrupted { writes: may_write }),
                }
            }
        }
    }

    /// Runs a command and prints its result in the requested format.
    pub(crate) async fn execute(&mut self, invocation: Invocation) -> Result<(), Failure> {
        self.is_listing =
            matches!(&invocation.action, Action::BuiltIn(command) if command.is_listing());
        self.output = invocation.output.unwrap_or(self.default_output);
        match invocation.action {
            // These draw the whole screen, and show the members that do not respond.
            Action::BuiltIn(
                command @ (Command::Top { once: false, .. }
                | Command::TopBy(Ranking { once: false, .. })),
            ) => self.run(command).await,
            Action::BuiltIn(command) if waiting::is_observed() => {
                let (client, pending) = (self.client.clone(), self.pending.clone());
                tokio::select! {
                    biased;
                    result = self.run(command) => result,
                    never = waiting::explain_slow_calls(&client, &pending) => never,
                }
            }
            Action::BuiltIn(command) => self.run(command).await,
            Action::Help(spec) => {
                self.print_result(|| help::describe(spec), || json::command(spec))
            }
            Action::Extra { command, arguments } => {
                let Some(extra) = self.vocabulary.extra.clone() else { return Ok(()) };
                let result = extra.run(command, arguments).await.map_err(Failure::Extra)?;
                self.print_result(|| format!("{}\n", result.text), || result.json.clone())
            }
        }
    }

    async fn run(&mut self, command: Command) -> Result<(), Failure> {
        match command {
            Command::Put { key, value, lifetime, condition } => {
                let value = match value {
                    ValueSource::Word(bytes) => bytes.into(),
                    ValueSource::File(path) => files::read_value(&path)?,
                    ValueSource::Stdin if self.mode == Mode::OneShot => files::read_stdin()?,
                    ValueSource::Stdin => {
                        return Err(Failure::StdinTaken { by: "put KEY -", instead: "use --file" });
                    }
                };
                let client = &self.client;
                let written = match lifetime {
                    None => client.put_keeping_expiry(&key, value, condition).await?,
                    Some(Lifetime::Unbounded) => client.put(&key, value, condition).await?,
                    Some(Lifetime::Ttl { ms }) => {
                        let ttl = Duration::from_millis(ms);
                        client.put_with_ttl(&key, value, ttl, condition).await?
                    }
                    Some(Lifetime::Lease(lease)) => {
                        client.put_with_lease(&key, value, lease, condition).await?
                    }
                };
                self.print_result(
                    || format!("OK revision {}\n", written.revision),
                    || {
                        json!({
                            "revision": written.revision,
                            "create_revision": written.create_revision,
                            "version": written.version,
                        })
                    },
                )
            }
            Command::Get { key, read, at, show } => {
                let read = self.read_at(&key, read, at).await?;
                self.get(key, read, show).await
            }
            Command::Delete { key, condition } => {
                let deleted = self.client.delete(&key, condition).await?;
                let number = u64::from(deleted.existed);
                let suffix = if deleted.existed { "" } else { ", there was no such key" };
                self.print_result(
                    || format!("OK deleted {number}{suffix}\n"),
                    || json!({ "deleted": number, "revision": deleted.revision }),
                )
            }
            Command::DeletePrefix { prefix, confirmed, is_batched } => {
                self.delete_prefix(&prefix, confirmed, is_batched).await
            }
            Command::Usage { scan, at, delimiter, limit } => {
                self.usage(self.scan_at(scan, at).await?, &delimiter, self.max_items(limit)).await
            }
            Command::Scan { scan, limit, substring, at, with_meta } => {
                let scan = self.scan_at(scan, at).await?;
                self.scan(scan, substring, self.max_items(limit), self.line_style(with_meta)).await
            }
            Command::TimeToLive { key } => self.time_to_live(key).await,
            Command::Add { key, increment } => self.add(&key, increment).await,
            Command::Touch { key, ttl } => self.touch(key, ttl).await,
            Command::Copy { from, to, options, is_rename } => {
                self.copy(from, &to, options, is_rename).await
            }
            Command::Txn(txn) => self.txn(&txn).await,
            Command::CompareAndSwap { key, old, new } => self.compare_and_swap(key, old, new).await,
            Command::History { key, read, at, limit, with_meta } => {
                let read = self.read_at(&key, read, at).await?;
                self.history(&key, read, self.max_items(limit), self.line_style(with_meta)).await
            }
            Command::Diff { prefix, from, to, with_meta } => {
                self.diff(prefix.into(), from, to, self.line_style(with_meta)).await
            }
            Command::Watch { watch, with_meta } => {
                self.watch(watch, self.line_style(with_meta)).await
            }
            Command::WatchWithInitialKeys { watch, with_meta } => {
                self.watch_with_initial_keys(watch, self.line_style(with_meta)).await
            }
            Command::Lease(lease) => self.lease(lease).await,
            Command::Lock { name, ttl, program, waits } => {
                self.lock(&name, ttl, &program, waits).await
            }
            Command::Campaign { name, value, ttl } => self.campaign(&name, value, ttl).await,
            Command::Observe { name } => self.observe(&name).await,
            Command::Status => self.status().await,
            Command::Health { live } => self.health(live).await,
            Command::Doctor => self.doctor().await,
            Command::Members => self.members().await,
            Command::Join(join) => self.join(&join).await,
            Command::Remove { id, is_forced } => {
                self.remove(&id, is_forced).await?;
                self.print_message("OK")
            }
            Command::RemoveMatching { pattern, except, is_forced } => {
                self.remove_matching(&pattern, &except, is_forced).await
            }
            Command::CheckRestartOrder { order } => {
                let check = self.check_restart_order(&order);
                waiting::announce("the members to be ready for a restart", &self.pending, check)
                    .await
            }
            Command::Transfer { id } => {
                self.client.transfer(&id).await?;
                self.print_message("OK")
            }
            Command::Undo(options) => self.undo(&options).await,
            Command::UndoKey(options) => self.undo_key(&options).await,
            Command::Backup(options) => self.backup(options).await,
            Command::Export { prefix, file, writer, is_misnamed } => {
                if is_misnamed {
                    print::note(&format!(
                        "writing JSON Lines to {file}, despite its name; --format also offers json, csv and tsv"
                    ));
                }
                self.export(prefix, file, writer).await
            }
            Command::Import(options)
                if options.file == FileArg::Stdio && self.mode != Mode::OneShot =>
            {
                Err(Failure::StdinTaken { by: "import -", instead: "give a file name" })
            }
            Command::Import(options) => self.import(&options).await,
            Command::Standalone { id } => self.declare_standalone(&id).await,
            Command::Compact { wait } => {
                waiting::announce("the end of the compaction", &self.pending, self.compact(wait))
                    .await
            }
            Command::LogLevel(filter) => {
                let level = match filter {
                    Some(filter) => self.client.set_log_level(&filter).await?,
                    None => self.client.log_level().await?,
                };
                self.print_result(
                    || format!("{} logs {}\n", level.node, level.filter),
                    || json::log_level(&level),
                )
            }
            Command::Access(access) => self.access(access).await,
            Command::Quota(command) => self.quota(command).await,
            Command::AddTeam(team) => self.add_team(team).await,
            Command::Help(None) => self.print_result(
                || self.vocabulary.overview(),
                || self.vocabulary.all().map(json::command).collect(),
            ),
            Command::Help(Some(name)) => match spec::find(name) {
                Some(spec) => self.print_result(|| help::describe(spec), || json::command(spec)),
                None => Ok(()),
            },
            Command::Exit => Ok(()),
            Command::Top { once, interval: every } => self.top(once, every).await,
            Command::TopBy(ranking) => self.top_by(ranking).await,
        }
    }

    /// Prompts for confirmation before deleting all keys. Without a terminal, `--yes` is required instead.
    pub(super) fn confirm(&self, consequence: &str) -> Result<(), Failure> {
        if !self.can_prompt() {
            return Err(Failure::Unsure);
        }
        match editor::prompt_line(&format!("{consequence} Type yes to continue: "))?.as_str() {
            "yes" => Ok(()),
            _ => Err(Failure::Refused),
        }
    }

    pub(super) fn can_prompt(&self) -> bool {
        self.mode != Mode::Pipe && io::stdin().is_terminal()
    }

    /// Prints a result in the current format. `text` must end with a newline; a JSON document gets one.
    pub(super) fn print_result(
        &self,
        text: impl FnOnce() -> String,
        document: impl FnOnce() -> Value,
    ) -> Result<(), Failure> {
        match self.output {
            Output::Json => self.write_lines([document()]),
            Output::Plain | Output::Table => self.write(text().as_bytes()),
        }
    }

    /// Prints a result that is only a message.
    pub(super) fn print_message(&self, text: &str) -> Result<(), Failure> {
        self.print_result(|| format!("{text}\n"), || json!({ "message": text }))
    }

    /// Writes one JSON document per line.
    pub(super) fn write_lines(
        &self,
        documents: impl IntoIterator<Item = Value>,
    ) -> Result<(), Failure> {
        let lines: String = documents.into_iter().map(|document| format!("{document}\n")).collect();
        self.write(escape_controls(&lines).as_bytes())
    }

    /// Writes one block of a table's rows, with the headings above the first block.
    pub(super) fn write_table(
        &self,
        headings: &[&str],
        rows: &[Vec<String>],
        is_first: bool,
    ) -> Result<(), Failure> {
        let columns = Columns::fitting(headings, rows.iter().map(Vec::as_slice));
        let mut text = if is_first { columns.line(headings) } else { String::new() };
        text.extend(rows.iter().map(|row| columns.line(row)));
        self.write(text.as_bytes())
    }

    /// Writes to standard output. On a terminal, whatever could control it is escaped.
    pub(super) fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        let escaped = self.is_terminal.then(|| print::for_terminal(bytes));
        let bytes = escaped.as_ref().map_or(bytes, String::as_bytes);
        let mut out = io::stdout().lock();
        match out.write_all(bytes).and_then(|()| out.flush()).map_err(Failure::Output) {
            Err(failure) if failure.is_broken_pipe() && !self.is_listing => {
                self.is_output_closed.store(true, Ordering::Relaxed);
                Ok(())
            }
            result => result,
        }
    }

    pub(crate) fn is_output_closed(&self) -> bool {
        self.is_output_closed.load(Ordering::Relaxed)
    }
}
