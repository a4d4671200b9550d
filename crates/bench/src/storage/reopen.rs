//! `reopen_kill` and `reopen_replay`: the time to open a database after its process was killed.
//!
//! A child process loads the engine and makes durable commits. It is killed while idle, so nothing is closed cleanly. A
//! second process opens the engine and prints the time for that and a first get. ConureDB is opened twice: first only
//! its tree, which serves reads, and then the whole state machine, which replays the log.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use std::time::Instant;

use super::child::{child_command, run_for_number};
use super::model::Model;
use super::round::{Round, engine_error, options, remove};
use super::workloads::Workload;
use super::writes::BATCH_KEYS;
use crate::cli::{EngineArgs, FillArgs, OpenArgs};
use crate::data::Data;
use crate::engines::{self, Durability, EngineKind, Order};
use crate::error::BenchError;

pub const WORKLOADS: [Workload; 2] = [Workload::ReopenKill, Workload::ReopenReplay];

/// The minimum number of commits after the load.
const COMMITS: u64 = 50;

/// The size of the log to replay: `REPLAYED_BYTES_PER_KEY` for each key, up to this maximum.
const REPLAYED_BYTES: u64 = 64 << 20;
const REPLAYED_BYTES_PER_KEY: u64 = 67;

/// The line that the child prints when it is ready to be killed.
const FILLED: &str = "filled";

pub fn run(round: &mut Round<'_>) -> Result<(), BenchError> {
    let mut engines = round.engines.clone();
    engines.retain(|kind| kind.has_files());
    for turn in round.rotation(Workload::ReopenKill, engines.len()) {
        let kind = engines[turn];
        if kind != EngineKind::Conure && !round.workloads.contains(&Workload::ReopenKill) {
            continue;
        }
        let dir = round.create_dir(&format!("{kind}-killed"))?;
        fill_and_kill(round, kind, &dir)?;
        let opened_ms = open_ms(round, kind, &dir, false)?;
        round.record(Workload::ReopenKill, kind, opened_ms);
        if kind == EngineKind::Conure && round.workloads.contains(&Workload::ReopenReplay) {
            let replayed_ms = open_ms(round, kind, &dir, true)?;
            round.record(Workload::ReopenReplay, kind, replayed_ms);
        }
        remove(&dir)?;
    }
    Ok(())
}

fn fill_and_kill(round: &Round<'_>, kind: EngineKind, dir: &Path) -> Result<(), BenchError> {
    let commit_bytes = match kind {
        EngineKind::Conure => REPLAYED_BYTES.min(round.data.len() as u64 * REPLAYED_BYTES_PER_KEY),
        _ => 0,
    };
    let mut command = child_command(round, "fill", kind, dir)?;
    command.arg("--commit-bytes").arg(commit_bytes.to_string());
    let failed = || BenchError::io("run a child process for", dir);
    let mut child = command.spawn().map_err(failed())?;
    let mut stdout = String::new();
    let out = child.stdout.take().expect("stdout should be piped");
    let read = BufReader::new(out).read_line(&mut stdout);
    child.kill().map_err(failed())?;
    let status = child.wait().map_err(failed())?;
    read.map_err(failed())?;
    match stdout.trim_end() {
        FILLED => Ok(()),
        _ => {
            Err(BenchError::Child { task: "loads the engine", status: status.to_string(), stdout })
        }
    }
}

/// Implements the hidden subcommand `fill`.
pub fn fill_until_killed(args: &FillArgs) -> Result<(), BenchError> {
    let EngineArgs { data, engine, dir } = &args.on;
    let to_error = engine_error(*engine, Workload::ReopenKill);
    let (data, options) = (Data::new(data), options(data, false));
    let mut tree = engines::open_tree(*engine, dir, options).map_err(&to_error)?;
    let numbers = data.sorted();
    let mut pairs = numbers.iter().map(|number| data.pair(*number as usize, 0));
    tree.load(&mut pairs, Order::Sorted).map_err(&to_error)?;
    drop(tree);

    let durability = Durability::EachCommit;
    let machine = engines::open_machine(*engine, dir, options, durability).map_err(&to_error)?;
    let mut model = Model::new(&data);
    let (mut commits, mut bytes) = (0, 0);
    while commits < COMMITS || bytes < args.commit_bytes {
        let batch = model.overwrites(&data, BATCH_KEYS);
        machine.commit(&batch).map_err(&to_error)?;
        commits += 1;
        bytes += batch.iter().map(|pair| (pair.key.len() + pair.value.len()) as u64).sum::<u64>();
    }
    println!("{FILLED}");
    // Block until killed, or until the parent exits and closes stdin.
    let waited = io::stdin().read(&mut [0]);
    waited.map(drop).map_err(BenchError::io("wait on", "standard input".as_ref()))
}

fn open_ms(
    round: &Round<'_>,
    kind: EngineKind,
    dir: &Path,
    replay: bool,
) -> Result<f64, BenchError> {
    let mut command = child_command(round, "timed-open", kind, dir)?;
    if replay {
        command.arg("--replay");
    }
    run_for_number(command, "opens the engine", dir)
}

/// Implements the hidden subcommand `timed-open`.
pub fn print_open_ms(args: &OpenArgs) -> Result<(), BenchError> {
    let EngineArgs { data, engine, dir } = &args.on;
    let to_error = engine_error(*engine, Workload::ReopenKill);
    let (data, options) = (Data::new(data), options(data, false));
    let (key, mut is_found) = (data.key(0), false);
    let mut visit = |_: &[u8]| is_found = true;
    let started = Instant::now();
    if args.replay {
        let durability = Durability::EachCommit;
        let machine =
            engines::open_machine(*engine, dir, options, durability).map_err(&to_error)?;
        machine.get(key, &mut visit).map_err(&to_error)?;
    } else {
        let tree = engines::open_tree(*engine, dir, options).map_err(&to_error)?;
        tree.get_fresh(key, &mut visit).map_err(&to_error)?;
    }
    let elapsed_ms = started.elapsed().as_secs_f64() * 1e3;
    if !is_found {
        let (engine, reason) = (*engine, "the key is missing");
        let workload = Workload::ReopenKill.name();
        return Err(BenchError::WrongData { engine, workload, key: key.to_vec(), reason });
    }
    let out = writeln!(io::stdout(), "{elapsed_ms}");
    out.map_err(BenchError::io("write to", "standard output".as_ref()))
}
