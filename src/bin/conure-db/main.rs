//! `conure-db`: the server, and the offline tools for a stopped node's data.
//!
//! ```text
//! serve             reads the settings and runs a node (the default without a subcommand)
//! help              lays out the short and the long help
//! running           starts and stops a node and its servers
//! keys              loads the encryption keys
//! preparation       answers probes during long work before a node starts
//! start_check       checks that a running node could start again
//! listen            binds the client ports of a node
//! exposure          refuses to start a node that its peers or clients could no longer reach, and logs who can
//! bound_network     binds the ports for peers before the node starts
//! parent            reports the addresses to a parent process, and sets up a temporary node
//! etcd_port         keeps the etcd port open only while the node is a cluster member
//! directory_checks  refuses to start a node on the wrong kind of data directory
//! foreign_files     recognizes the data files of the programs that this one replaces
//! options           derives the node's options from the settings and the machine's memory
//! check             verifies a data directory and reports corruption
//! inspect           dumps the pages and log records of a data directory
//! offline           opens a data directory read-only for the offline tools
//! backup            verifies and restores backups
//! location          lists, verifies and restores a continuous backup
//! replica_restore   restores an empty KVS node before it starts
//! from_etcd         restores from an etcd snapshot
//! init              writes the settings files of a secure cluster
//! cert              issues certificates for nodes and users
//! recover           builds a single-node cluster from a survivor after a permanent loss of quorum
//! metastore         runs a node with the flags, files and API of metaStore, another key-value store
//! kvs               runs a node with the configuration file and API of KVS, an eventually consistent store
//! etcd              runs a node with etcd's flags, variables and configuration file
//! eventual          starts an eventually consistent store, standalone or alongside a Raft node
//! workers           chooses the number of threads that serve clients
//! demo              runs several nodes in this process, with a shell that kills and partitions them
//! ```
//!
//! A node exits with 0 after a graceful shutdown, 1 if it could not start or had to stop, and 2 for invalid settings.
//! The other subcommands exit with 0 if the data is intact or the work is done, 1 on corruption, and 2 if their input
//! is missing or cannot be opened.
// Only library code must be deterministic; a binary may use the OS directly.
#![allow(clippy::disallowed_methods)]

mod backup;
mod bound_network;
mod capacity;
mod cert;
mod check;
mod confirm_recovery;
mod demo;
mod directory_checks;
mod etcd;
mod etcd_port;
mod eventual;
mod exposure;
mod foreign_files;
mod from_etcd;
mod help;
mod init;
mod inspect;
mod keys;
mod kvs;
mod listen;
mod location;
mod metastore;
mod offline;
mod options;
mod parent;
mod preparation;
mod recover;
mod replica_restore;
mod running;
mod secret_files;
mod serve;
mod start_check;
mod workers;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use conure_base::config::Cli;
use conure_base::platform::signals;
use conure_storage::storage::engine;
use conuredb::os::flags::{ignore_empty_variables, with_two_dashes};
use conuredb::os::heap::{self, NodeAllocator};
use conuredb::os::manpages::{Completions, Man};
use conuredb::os::process;

#[global_allocator]
static ALLOCATOR: NodeAllocator = NodeAllocator;

/// Run a node of ConureDB, a distributed key-value store.
///
/// Settings come from four sources, each overriding the previous ones: the defaults, the configuration file,
/// environment variables (such as CONURE_NODE_ID or CONURE_LIMITS__MAX_VALUE_BYTES), and flags.
#[derive(Parser)]
#[command(name = "conure-db", version)]
struct Program {
    #[command(flatten)]
    node: Cli,
    #[command(flatten)]
    parent: parent::ParentFlags,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    Demo(demo::Args),
    Init(init::Args),
    Etcd(etcd::Args),
    Kvs(kvs::Args),
    Metastore(metastore::Args),
    Backups(location::ListArgs),
    VerifyBackup(backup::VerifyArgs),
    Restore(backup::RestoreArgs),
    Check(check::Args),
    Inspect(inspect::Args),
    Recover(recover::Args),
    ConfirmRecovery(confirm_recovery::Args),
    Cert(cert::Args),
    Completions(Completions),
    Man(Man),
}

fn main() -> ExitCode {
    process::explain_exhausted_limits("conure-db");
    // The demo and the offline tools need this as much as a node.
    conuredb::os::files::raise();
    heap::begin_with_small_pages(workers::thread_count(workers::MIN_DEFAULT));
    heap::keep_freed_memory();
    conure_storage::storage::disk::set_memory_bytes(process::memory_bytes().unwrap_or(0));
    // The demo's shell supports `lock`, which starts this binary again as the guard process that supervises the
    // program under the lock.
    if let Some(code) = conure_shell::shell::guard() {
        return code;
    }
    signals::install();
    let code = run(parse());
    engine::before_exit();
    code
}

fn command() -> clap::Command {
    help::grouped(Program::command())
}

/// Parses the arguments of this process, and exits if they are invalid.
fn parse() -> Program {
    let arguments = kvs::insert_subcommand(metastore::arguments(std::env::args_os()));
    let arguments = accept_go_flags(etcd::insert_subcommand(arguments));
    let command = metastore::with_usage(ignore_empty_variables(command()), &arguments);
    let command = help::with_short_help(command, &arguments);
    Program::from_arg_matches(&command.get_matches_from(arguments))
        .unwrap_or_else(|error| error.exit())
}

/// Accepts the flags of the Go ConureDB with a single dash, unless a subcommand comes first.
fn accept_go_flags(arguments: Vec<OsString>) -> Vec<OsString> {
    const FLAGS: &[&str] = &[
        "config",
        "node-id",
        "data-dir",
        "raft-addr",
        "http-addr",
        "bootstrap",
        "barrier-timeout",
    ];
    if !arguments.get(1).is_some_and(|first| first.as_encoded_bytes().starts_with(b"-")) {
        return arguments;
    }
    Vec::from_iter(arguments.into_iter().map(|word| with_two_dashes(word, FLAGS)))
}

fn run(program: Program) -> ExitCode {
    match program.command {
        None => serve::run(&program.node, program.parent),
        Some(_) if program.node.has_flags() || program.parent != Default::default() => {
            eprintln!(
                "conure-db: node flags cannot be combined with a subcommand; put the subcommand's own flags after its name"
            );
            ExitCode::from(2)
        }
        Some(Command::Check(args)) => check::run(&args),
        Some(Command::Inspect(args)) => inspect::run(&args),
        Some(Command::Backups(args)) => location::run_list(&args),
        Some(Command::VerifyBackup(args)) => backup::run_verify(&args),
        Some(Command::Restore(args)) => backup::run_restore(&args.named_as_configured()),
        Some(Command::Init(args)) => init::run(&args),
        Some(Command::Cert(args)) => cert::run(&args),
        Some(Command::Recover(args)) => recover::run(&args),
        Some(Command::ConfirmRecovery(args)) => confirm_recovery::run(&args),
        Some(Command::Metastore(args)) => metastore::run(&args),
        Some(Command::Kvs(args)) => kvs::run(&args),
        Some(Command::Etcd(args)) => etcd::run(&args),
        Some(Command::Demo(args)) => demo::run(&args),
        Some(Command::Completions(args)) => args.run(command()),
        Some(Command::Man(args)) => args.run(command()),
    }
}
