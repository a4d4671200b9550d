//! `conure-bench bulk`: how long `conuresh` takes to import, export and back up all keys of one node.
//!
//! What was exported has to be what was imported, line by line.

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
use crate::cluster::{conure, directory, on_one_thread};
use crate::data::Rng;
use crate::stats::median;
use crate::table::{draw, figure};

const VALUE_BYTES: usize = 150;

#[derive(Args)]
pub struct BulkArgs {
    /// Keys, each with a value of 150 bytes
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub keys: u32,
    /// Exports and backups, in turns; medians are printed
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

pub fn run(args: &BulkArgs) -> Result<(), ClusterError> {
    on_one_thread(measure(args))
}

async fn measure(args: &BulkArgs) -> Result<(), ClusterError> {
    let dir = directory(&args.run)?;
    let nodes = conure::start(1, dir.path(), Via::Http, &[]).await?;
    let (node, file) = (&nodes.addresses[0], &dir.path().join("keys"));
    let remove = || std::fs::remove_file(file).map_err(ClusterError::io("remove a file"));
    write(file, lines(args)).map_err(ClusterError::io("write the lines"))?;
    let imports = vec![shell(node, "import", file).await?];
    let (mut exports, mut backups) = (Vec::new(), Vec::new());
    for _ in 0..args.rounds {
        remove()?;
        exports.push(shell(node, "export", file).await?);
        compare(file, lines(args))?;
        remove()?;
        backups.push(shell(node, "backup", file).await?);
    }
    let mut rows = vec![vec!["work".into(), "unit".into(), "conure".into()]];
    let mut document = Map::new();
    for (work, times) in [("import", imports), ("export", exports), ("backup", backups)] {
        let seconds = median(&times).unwrap_or_default();
        rows.push(vec![work.into(), "s".into(), figure(seconds)]);
        document.insert(format!("{work}_s"), seconds.into());
    }
    println!("{}", draw(&rows));
    if args.run.json {
        println!("{}", Value::Object(document));
    }
    Ok(())
}

/// All keys in their order, as an export has them.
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
            let what = format!("the export has {}", found.as_deref().unwrap_or("ended before it"));
            return Err(ClusterError::WrongBytes { system, key, what });
        }
    }
    Ok(())
}

/// Runs a command of the shell, and returns the seconds that it took.
async fn shell(node: &str, work: &str, file: &Path) -> Result<f64, ClusterError> {
    let mut command = Command::new(conure::program()?.with_file_name("conuresh"));
    command.env_clear().kill_on_drop(true).arg(format!("--server=http://{node}"));
    let begun = Instant::now();
    let done = command.arg(work).arg(file).output().await;
    let done = done.map_err(ClusterError::io("run the conuresh beside conure-bench"))?;
    match done.status.success() {
        true => Ok(begun.elapsed().as_secs_f64()),
        false => Err(ClusterError::Ended {
            node: format!("conuresh {work}"),
            status: done.status.to_string(),
            said: String::from_utf8_lossy(&done.stderr).into_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_with_another_line_or_another_length_is_wrong() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let lines = |text: &'static str| text.chars().map(String::from);
        write(file.path(), lines("ab")).expect("room for it");
        let fits = ["ab", "a", "abc", "ac"].map(|text| compare(file.path(), lines(text)).is_ok());
        assert_eq!(fits, [true, false, false, false]);
    }
}
