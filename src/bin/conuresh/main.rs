//! The `conuresh` binary. The shell itself is in `conure_shell::shell`; this file has the process-level parts: the flags,
//! the runtime, and the source of randomness for the client id and for generated passwords.
// Only library code must be deterministic; a binary may use the OS directly.
#![allow(clippy::disallowed_methods)]

mod credentials;
mod describe;
mod profile;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use conure_shell::shell::{self, Output, Shell, Vocabulary, exit::Failure};
use conuredb::client::{Client, ClientOptions, Tls};
use conuredb::os::flags::{ignore_empty_variables, with_two_dashes};
use conuredb::os::heap::{self, Allocator};
use conuredb::os::manpages::{Completions, Man};
use conuredb::os::tls::{TlsError, read_ca, read_identity};

/// A custom allocator, because an import or export allocates several times per key.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The expected number of threads: the shell's own, and those that do its file I/O.
const THREADS: usize = 4;

/// Time for which to retry when no server is listening: long enough for a node restart, but not too long for a user who
/// forgot to start one.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The command-line shell for ConureDB.
///
/// With a command, runs it and exits. Without one, reads commands from standard input, one per line. On a terminal,
/// opens an interactive prompt with history and tab completion.
#[derive(Parser)]
#[command(
    name = "conuresh",
    version,
    after_help = after_help(),
    disable_help_subcommand = true,
    subcommand_help_heading = "Documentation",
    subcommand_value_name = "DOC_COMMAND",
    args_conflicts_with_subcommands = true
)]
struct Cli {
    /// The operator's folder that `conure-db init` wrote; supplies the servers, the CA and an admin's certificate
    #[arg(long, value_name = "DIR", env = "CONURE_PROFILE")]
    profile: Option<PathBuf>,

    /// URLs of the servers of one cluster; comma-separated or repeated
    #[arg(
        long,
        value_name = "URL",
        env = "CONURE_SERVER",
        hide_env_values = true,
        value_delimiter = ',',
        default_value = "http://127.0.0.1:8081"
    )]
    server: Vec<String>,

    /// Use the servers' eventually consistent store instead of the Raft store
    #[arg(long)]
    eventual: bool,

    /// CA certificate file (ca.crt) for verifying servers whose CA the system does not trust
    #[arg(long, value_name = "FILE", env = "CONURE_CA")]
    ca: Option<PathBuf>,

    /// Client certificate file to authenticate with
    #[arg(long, value_name = "FILE", env = "CONURE_CERT", requires = "key")]
    cert: Option<PathBuf>,

    /// Private key file of the client certificate
    #[arg(long, value_name = "FILE", env = "CONURE_KEY", requires = "cert")]
    key: Option<PathBuf>,

    /// File with the token to authenticate with [default: CONURE_TOKEN, CONURE_USER with CONURE_PASSWORD, the token saved by `login`, or else CONURE_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// Timeout of a command, including all retries
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = conure_storage::text::duration)]
    timeout: Duration,

    /// Output format [default: table on a terminal, otherwise plain]
    #[arg(short, long, value_name = "FORMAT", value_enum)]
    output: Option<Output>,

    /// Stop at the first failing command when reading commands from a pipe
    #[arg(short = 'e', long)]
    exit_on_error: bool,

    /// Command to run; all words after it are its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<OsString>,

    #[command(subcommand)]
    doc_command: Option<DocCommand>,
}

/// Subcommands that do not contact a server.
#[derive(Subcommand)]
enum DocCommand {
    Completions(Completions),
    Man(Man),
}

fn after_help() -> String {
    format!("{}\n{}", shell::overview(), shell::exit::CODES)
}

/// Returns the output of `-h`, which fits on one screen.
fn short_help() -> String {
    format!(
        "\
The command-line shell for ConureDB

Usage: conuresh [OPTIONS] [COMMAND]...

Without a command, it opens a prompt, or reads commands from a pipe.

Examples:
  conuresh put app/color blue      store a value
  conuresh scan app/               list the keys with a prefix
  conuresh --server db1:8081 doctor
                                   check a cluster, and get remedies

Commands:
{}
Options:
  --server URL          servers, comma-separated [default: 127.0.0.1:8081]
  --profile DIR         operator's folder that `conure-db init` wrote
  --ca FILE             CA certificate, for servers with TLS
  --token-file FILE     token to authenticate with; or run `login` once
  --timeout DURATION    timeout of a command, with all retries [default: 15s]
  -o FORMAT             output as plain, table or json

`conuresh help COMMAND` describes a command, with examples. `conuresh --help`
lists all options, commands and exit codes.",
        shell::command_index()
    )
}

/// Reads the certificates that the flags name.
fn tls(cli: &Cli) -> Result<Tls, TlsError> {
    let [ca, certificate, key] = [&cli.ca, &cli.cert, &cli.key].map(Option::as_deref);
    let identity = certificate.zip(key).map(|(certificate, key)| read_identity(certificate, key));
    Ok(Tls { ca: ca.map(read_ca).transpose()?, identity: identity.transpose()? })
}

fn main() -> ExitCode {
    conuredb::os::process::explain_exhausted_limits("conuresh");
    heap::begin_with_small_pages(THREADS);
    if let Some(code) = shell::guard() {
        return code;
    }
    conure_base::platform::signals::install();
    let mut command = ignore_empty_variables(Cli::command());
    if std::env::args_os().any(|argument| argument == "-h") {
        command = command.override_help(short_help());
    }
    let mut arguments = Vec::from_iter(std::env::args_os());
    // The only flag of the Go ConureDB's shell. A later word may be the argument of a command.
    if let Some(first) = arguments.get_mut(1) {
        *first = with_two_dashes(std::mem::take(first), &["server"]);
    }
    let matches = command.get_matches_from(arguments);
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match &cli.doc_command {
        Some(DocCommand::Completions(args)) => return args.run(describe::full_command()),
        Some(DocCommand::Man(args)) => return args.run(describe::full_command()),
        None => {}
    }
    // Unlike one that is named, a profile's certificate gives way to a login.
    let prefers_certificate = cli.cert.is_some();
    let has_servers = matches.value_source("server") != Some(ValueSource::DefaultValue);
    if let Err(failure) = profile::apply(&mut cli, has_servers) {
        return shell::fail(failure);
    }
    let mut options = ClientOptions::new(rand::random());
    options.timeout = cli.timeout;
    options.patience = RECONNECT_TIMEOUT;
    options.tls = match tls(&cli) {
        Ok(tls) => tls,
        Err(error) => return shell::fail(Failure::Extra(error.to_string())),
    };
    // Allows a trailing comma.
    let servers: Vec<String> =
        cli.server.into_iter().filter(|server| !server.trim().is_empty()).collect();
    let has_certificate = options.tls.identity.is_some();
    if has_certificate
        && servers.iter().all(|server| server.trim().to_lowercase().starts_with("http://"))
    {
        let message = "a client certificate requires an https:// server; give one with --server";
        return shell::fail(Failure::Extra(message.to_owned()));
    }
    let client = match Client::new(servers, options) {
        Ok(client) if cli.eventual => client.eventual(),
        Ok(client) => client,
        Err(error) => return shell::fail(error.into()),
    };
    let client = match credentials::find(cli.token_file.as_deref(), prefers_certificate, &client) {
        Ok(Some(credentials)) => client.with_credentials(&credentials),
        Ok(None) => client,
        Err(failure) => return shell::fail(failure),
    };
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build() {
            Ok(runtime) => runtime,
            Err(why) => return shell::fail(Failure::Runtime(why)),
        };
    let vocabulary = Vocabulary::default();
    let shell =
        Shell { runtime: &runtime, client, output: cli.output, vocabulary, random: rand::random };
    let code = if !cli.command.is_empty() {
        shell.one_shot(cli.command.into_iter().map(OsString::into_vec).collect())
    } else if shell::is_interactive() {
        shell.prompt()
    } else {
        shell.lines(cli.exit_on_error)
    };
    // Do not wait for background requests for the member list.
    runtime.shutdown_background();
    code
}
