//! The shell's command line. What it does is in `conuredb::shell`; here stands what belongs to a
//! process: flags, the runtime, and the only randomness, which names this client's writes.
#![allow(clippy::disallowed_methods)] // a binary is the outermost layer

mod describe;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use conuredb::client::{Client, ClientOptions, Credentials, Tls};
use conuredb::os::heap::{self, Allocator};
use conuredb::os::pages::{Completions, Man};
use conuredb::os::tls::{TlsError, read_ca, read_identity};
use conuredb::shell::{self, Output, Shell, Vocabulary, exit::Failure, tokens};
use conuredb::text;

/// An import or an export allocates several times for each key.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The shell's own, and those that read and write files for it.
const THREADS: usize = 4;

/// How long to look for a server where none listens: enough for a node that is being restarted, and
/// not too long for a person who forgot to start one.
const PATIENCE: Duration = Duration::from_secs(2);

/// A shell for ConureDB.
///
/// With a command, does that one and exits. Without one, reads commands from standard input, one a
/// line; at a terminal it is a prompt with history and completion.
#[derive(Parser)]
#[command(
    name = "conuresh",
    version,
    after_help = after_help(),
    disable_help_subcommand = true,
    subcommand_help_heading = "About this program",
    subcommand_value_name = "PAGES",
    args_conflicts_with_subcommands = true
)]
struct Cli {
    /// Servers of one cluster; repeatable, or with commas between
    #[arg(
        long,
        value_name = "URL",
        env = "CONURE_SERVER",
        value_delimiter = ',',
        default_value = "http://127.0.0.1:8081"
    )]
    server: Vec<String>,

    /// Work on the eventually consistent store that the servers have beside the cluster's
    #[arg(long)]
    eventual: bool,

    /// File with the certificates that sign the servers' (ca.crt), where the system does not know them
    #[arg(long, value_name = "FILE", env = "CONURE_CA")]
    ca: Option<PathBuf>,

    /// File with the certificate by which you sign in
    #[arg(long, value_name = "FILE", env = "CONURE_CERT", requires = "key")]
    cert: Option<PathBuf>,

    /// File with its key
    #[arg(long, value_name = "FILE", env = "CONURE_KEY", requires = "cert")]
    key: Option<PathBuf>,

    /// File with the token by which you sign in; else it is that in CONURE_TOKEN, or the one that `login` has kept
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// How long a command may take, with all retries
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = conuredb::text::duration)]
    timeout: Duration,

    /// The form of answers: table at a terminal, else plain
    #[arg(short, long, value_name = "FORM", value_enum)]
    output: Option<Output>,

    /// In commands from a pipe, stop at the first that fails
    #[arg(short = 'e', long)]
    exit_on_error: bool,

    /// One command and its arguments; all that follows the command belongs to it
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<OsString>,

    #[command(subcommand)]
    pages: Option<Pages>,
}

/// What talks to no server.
#[derive(Subcommand)]
enum Pages {
    Completions(Completions),
    Man(Man),
}

fn after_help() -> String {
    format!("{}\n{}", shell::overview(), shell::exit::CODES)
}

/// The certificates that the flags name. An empty variable is none.
fn tls(cli: &Cli) -> Result<Tls, TlsError> {
    let [ca, certificate, key] = [&cli.ca, &cli.cert, &cli.key]
        .map(|path| path.as_deref().filter(|path| !path.as_os_str().is_empty()));
    let identity = certificate.zip(key).map(|(certificate, key)| read_identity(certificate, key));
    Ok(Tls { ca: ca.map(read_ca).transpose()?, identity: identity.transpose()? })
}

/// By which token to sign in, if by one. Whoever names a certificate is not taken for whoever `login` has kept.
fn token(
    file: Option<&Path>,
    has_certificate: bool,
    client: &Client,
) -> Result<Option<String>, Failure> {
    let token_in = |text: &str| Some(text::unquoted(text).to_owned()).filter(|it| !it.is_empty());
    if let Some(path) = file {
        let read = std::fs::read_to_string(path);
        let path = path.to_owned();
        let text = read.map_err(|source| Failure::File { doing: "read", path, source })?;
        let empty = || Failure::Extra("--token-file names a file without a token".to_owned());
        return token_in(&text).map(Some).ok_or_else(empty);
    }
    let given = std::env::var("CONURE_TOKEN").ok().and_then(|text| token_in(&text));
    let kept = || if has_certificate { None } else { tokens::kept(&client.servers()) };
    Ok(given.or_else(kept))
}

fn main() -> ExitCode {
    heap::begin_with_small_pages(THREADS);
    if let Some(code) = shell::guard() {
        return code;
    }
    let cli = Cli::parse();
    match &cli.pages {
        Some(Pages::Completions(wanted)) => return wanted.run(describe::whole()),
        Some(Pages::Man(wanted)) => return wanted.run(describe::whole()),
        None => {}
    }
    let mut options = ClientOptions::new(rand::random());
    options.timeout = cli.timeout;
    options.patience = PATIENCE;
    options.tls = match tls(&cli) {
        Ok(tls) => tls,
        Err(error) => return shell::fail(Failure::Extra(error.to_string())),
    };
    // An empty CONURE_SERVER, or a comma at the end, is no server.
    let servers: Vec<String> =
        cli.server.into_iter().filter(|server| !server.trim().is_empty()).collect();
    let has_certificate = options.tls.identity.is_some();
    if has_certificate && !servers.iter().any(|server| server.trim().starts_with("https://")) {
        let why =
            "a certificate signs you in at a server with https:// alone; name one by --server";
        return shell::fail(Failure::Extra(why.to_owned()));
    }
    let client = match Client::new(servers, options) {
        Ok(client) if cli.eventual => client.eventual(),
        Ok(client) => client,
        Err(error) => return shell::fail(error.into()),
    };
    let client = match token(cli.token_file.as_deref(), has_certificate, &client) {
        Ok(Some(token)) => client.signed_in(&Credentials::Token(token)),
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
    // Requests in the background (the members') have no use any more.
    runtime.shutdown_background();
    code
}
