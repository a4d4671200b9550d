//! `conure-bench bulk`: the time that `conuresh` takes to import, export and back up all keys of one node.
//!
//! The export must match the import line by line.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use clap::Args;
use serde_json::{Map, Value};
use tokio::process::Command;
use tokio::time::Instant;

use crate::cluster::args::{RunArgs, System, Via};
use crate::cluster::error::ClusterError;
use crate::cluster::keys::Keys;
use crate::cluster::{conure, create_temp_dir, run_single_threaded};
use crate::data::Rng;
use crate::stats::median;
use crate::table::{format_number, render};

const VALUE_BYTES: usize = 150;

#[derive(Args)]
pub struct BulkArgs {
    /// Number of keys, each with a 150-byte value
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub keys: u32,
    /// Number of exports and of backups, which alternate; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

pub fn run(args: &BulkArgs) -> Result<(), ClusterError> {
    run_single_threaded(measure(args))
}

async fn measure(args: &BulkArgs) -> Result<(), ClusterError> {
    let dir = create_temp_dir(&args.run)?;
    let nodes = conure::start(1, dir.path(), Via::Http, &[]).await?;
    let (node, file) = (&nodes.addresses[0], &dir.path().join("keys"));
    let remove = || std::fs::remove_file(file).map_err(ClusterError::io("remove a file"));
    write(file, lines(args)).map_err(ClusterError::io("write the import file"))?;
    let imports = vec![shell(node, "import", file).await?];
    let (mut exports, mut backups) = (Vec::new(), Vec::new());
    for _ in 0..args.rounds {
        remove()?;
        exports.push(shell(node, "export", file).await?);
        compare(file, lines(args))?;
        remove()?;
        backups.push(shell(node, "backup", file).await?);
    }
    let mut rows = vec![vec!["workload".into(), "unit".into(), "conure".into()]];
    let mut document = Map::new();
    for (workload, times) in [("import", imports), ("export", exports), ("backup", backups)] {
        let seconds = median(&times).unwrap_or_default();
        rows.push(vec![workload.into(), "s".into(), format_number(seconds)]);
        document.insert(format!("{workload}_s"), seconds.into());
    }
    println!("{}", render(&rows));
    if args.run.json {
        println!("{}", Value::Object(document));
    }
    Ok(())
}

/// Generates the lines for all keys, in the order and format of an export.
fn lines(args: &BulkArgs) -> impl Iterator<Item = String> {
    let mut rng = Rng::new(args.run.seed, 0);
    (0..args.keys as usize).map(move |number| {
        format!(r#"{{"key":"{}","value":"{:0VALUE_BYTES$}"}}"#, Keys::name(number), rng.next())
    })
}

fn write(file: &Path, mut lines: impl Iterator<Item = String>) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(file)?);
    lines.try_for_each(|line| writeln!(file, "{line}"))?;
    file.into_inner()?.sync_data()
}

fn compare(file: &Path, lines: impl Iterator<Item = String>) -> Result<(), ClusterError> {
    let file = File::open(file).map_err(ClusterError::io("open the export"))?;
    let mut exported = BufReader::new(file).lines();
    for (number, line) in lines.map(Some).chain([None]).enumerate() {
        let found = exported.next().transpose().map_err(ClusterError::io("read the export"))?;
        if found != line {
            let (system, key) = (System::Conure, Keys::name(number));
            let reason =
                format!("the export contains {}", found.as_deref().unwrap_or("no further lines"));
            return Err(ClusterError::WrongData { system, key, reason });
        }
    }
    Ok(())
}

/// Runs a `conuresh` command and returns its duration in seconds.
async fn shell(node: &str, workload: &str, file: &Path) -> Result<f64, ClusterError> {
    let mut command = Command::new(conure::program()?.with_file_name("conuresh"));
    command.env_clear().kill_on_drop(true).arg(format!("--server=http://{node}"));
    let started = Instant::now();
    let output = command.arg(workload).arg(file).output().await;
    let output =
        output.map_err(ClusterError::io("run conuresh from the directory of conure-bench"))?;
    match output.status.success() {
        true => Ok(started.elapsed().as_secs_f64()),
        false => Err(ClusterError::Exited {
            node: format!("conuresh {workload}"),
            status: output.status.to_string(),
            output: String::from_utf8_lossy(&output.stderr).into_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compare_rejects_different_line_or_length() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = |text: &'static str| text.chars().map(String::from);
        write(file.path(), lines("ab")).expect("the file should be written");
        let matches =
            ["ab", "a", "abc", "ac"].map(|text| compare(file.path(), lines(text)).is_ok());
        assert_eq!(matches, [true, false, false, false]);
    }
}
