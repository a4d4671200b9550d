//! `conure-db`: a node, and what looks into a node's data while it does not run.
//!
//! ```text
//! serve     without a subcommand: reads the settings, runs a node
//! check     says whether a data directory is sound, and what of it is not
//! inspect   shows what its files hold     inspect/page   one page     inspect/log   segments and records
//! offline   the data directory of the two, opened so that nothing changes
//! backup    verify-backup and restore: a backup checked, and made a data directory again     from_etcd   one of etcd
//! cert      certificates for nodes and users
//! recover   a cluster of one node from a survivor, when the quorum is lost for good
//! metastore a node with the flags, files and API of metaStore
//! eventual  such a node, alone or beside one of a Raft cluster
//! kvs       a node of an eventually consistent store, with the file and the API of KVS
//! demo      several nodes in this process, and a shell that kills and parts them
//! ```
//!
//! Exit status of a node: 0 after an ordered close, 1 when it could not start or had to stop, 2 for bad
//! settings. Of the others: 0 sound or done, 1 damaged, 2 what they need cannot be opened or is not there.
#![allow(clippy::disallowed_methods)] // a binary is the outermost layer

mod backup;
mod cert;
mod check;
mod demo;
mod eventual;
mod from_etcd;
mod inspect;
mod kinds;
mod kvs;
mod listen;
mod metastore;
mod offline;
mod recover;
mod serve;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use conuredb::config::Cli;
use conuredb::os::heap::{self, Allocator};
use conuredb::os::pages::{Completions, Man};
use conuredb::storage::engine;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Those of a node (docs/ARCHITECTURE.md), and a few that come and go.
const THREADS: usize = 16;

/// A node of ConureDB, a distributed key-value store.
///
/// Settings come from defaults, overruled by the file, by the environment (CONURE_NODE_ID,
/// CONURE_LIMITS__MAX_VALUE_BYTES) and by flags, in this order.
#[derive(Parser)]
#[command(name = "conure-db", version)]
struct Program {
    #[command(flatten)]
    node: Cli,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    Check(check::Args),
    Inspect(inspect::Args),
    VerifyBackup(backup::VerifyArgs),
    Restore(backup::RestoreArgs),
    Cert(cert::Args),
    Recover(recover::Args),
    Metastore(metastore::Args),
    Kvs(kvs::Args),
    Demo(demo::Args),
    Completions(Completions),
    Man(Man),
}

fn main() -> ExitCode {
    heap::begin_with_small_pages(THREADS);
    heap::keep_freed_memory();
    // The demo's prompt runs programs under locks.
    if let Some(code) = conuredb::shell::guard() {
        return code;
    }
    let code = run(Program::parse_from(kvs::arguments(metastore::arguments(std::env::args_os()))));
    engine::before_exit();
    code
}

fn run(program: Program) -> ExitCode {
    match program.command {
        None => serve::run(&program.node),
        Some(_) if program.node.has_flags() => {
            eprintln!(
                "conure-db: flags of a node stand without a subcommand; those of one, behind it"
            );
            ExitCode::from(2)
        }
        Some(Command::Check(args)) => check::run(&args),
        Some(Command::Inspect(args)) => inspect::run(&args),
        Some(Command::VerifyBackup(args)) => backup::run_verify(&args),
        Some(Command::Restore(args)) => backup::run_restore(&args),
        Some(Command::Cert(args)) => cert::run(&args),
        Some(Command::Recover(args)) => recover::run(&args),
        Some(Command::Metastore(args)) => metastore::run(&args),
        Some(Command::Kvs(args)) => kvs::run(&args),
        Some(Command::Demo(args)) => demo::run(&args),
        Some(Command::Completions(wanted)) => wanted.run(Program::command()),
        Some(Command::Man(wanted)) => wanted.run(Program::command()),
    }
}
