//! Single-bit corruption of pages and log records at rest.
//!
//! Each trial copies the data directory that a `node` workload left, and flips one bit. A node then starts on that
//! copy, replays the log and reads everything. The node must either report an error or read exactly what was written.
//! If it reads the correct data, either the offline check (an inspection of the files of a stopped node) detects the
//! flip, or the bit is in unused bytes.

use std::process::ExitCode;

use clap::Args;
use conure_storage::storage::disk::MemDisk;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use super::images::{Failure, Workload};
use super::node::{Node, State, offline_check, start};

#[derive(Args)]
pub struct FlipsArgs {
    /// Number of bits to flip, each in a separate copy of the data directory
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    flips: u64,
    /// Seed of the first flip
    #[arg(long, default_value_t = 0, value_name = "S")]
    from: u64,
    /// Ends the output with one line of JSON
    #[arg(long)]
    json: bool,
}

/// The number of flips tried on the files of one workload.
const FLIPS_PER_WORKLOAD: u64 = 500;

/// The flips counted by outcome; printed as the last line with `--json`.
#[derive(Debug, Default, Serialize)]
struct Report {
    flips: u64,
    /// Startup or a read reported the corruption.
    refused: u64,
    /// Only the offline check detected the corruption; no data that was read is affected.
    found_by_check: u64,
    /// All data is intact and the check finds nothing: the byte is not in use.
    unused: u64,
    /// Corrupt data was served: the data read differs from the data written.
    served: u64,
}

pub fn flip(args: &FlipsArgs) -> ExitCode {
    let report = match flip_all(args.from..args.from.saturating_add(args.flips)) {
        Ok(report) => report,
        Err(error) => {
            eprintln!("conure-sim: workload failed before any bit was flipped: {error}");
            return ExitCode::FAILURE;
        }
    };
    let Report { flips, refused, found_by_check, unused, served } = report;
    println!(
        "{flips} flips: {refused} rejected by the node, {found_by_check} detected only by the offline check, \
         {unused} in unused bytes, {served} served as data"
    );
    if args.json {
        println!("{}", serde_json::to_string(&report).expect("failed to serialize the report"));
    }
    if served == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn flip_all(seeds: std::ops::Range<u64>) -> Result<Report, Failure> {
    let mut report = Report::default();
    let mut seeds = seeds.peekable();
    while let Some(&first) = seeds.peek() {
        let workload = first / FLIPS_PER_WORKLOAD;
        let recorded = Workload::<Node>::record(workload)?;
        let (disk, state) = recorded.final_state()?;
        if let Some(finding) = offline_check(&disk.fork())?.first() {
            return Err(
                format!("offline check failed before any bit was flipped: {finding:?}").into()
            );
        }
        while let Some(seed) = seeds.next_if(|seed| seed / FLIPS_PER_WORKLOAD == workload) {
            report.run_trial(seed, &disk, state);
        }
    }
    Ok(report)
}

impl Report {
    fn run_trial(&mut self, seed: u64, disk: &MemDisk, state: &State) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let disk = disk.fork();
        let (name, offset, bit) = choose_bit(&disk, rng);
        disk.flip_bit(&name, offset, bit);
        self.flips += 1;
        // Run the offline check first, and on a copy of the disk, because startup may repair the corruption.
        let is_detected = !offline_check(&disk.fork()).is_ok_and(|findings| findings.is_empty());
        match (start(&disk), is_detected) {
            (Ok(recovered), _) if recovered != *state => {
                self.served += 1;
                println!(
                    "flip {seed}: corrupt data was served after flipping bit {bit} of byte {offset} of {name}"
                );
            }
            (Err(_), _) => self.refused += 1,
            (Ok(_), true) => self.found_by_check += 1,
            (Ok(_), false) => self.unused += 1,
        }
    }
}

/// Chooses a random bit: in the store file half of the time, otherwise in a log segment.
fn choose_bit(disk: &MemDisk, rng: &mut StdRng) -> (String, u64, u8) {
    let contents = disk.contents();
    let in_store: bool = rng.random();
    let files: Vec<(&String, usize)> = contents
        .iter()
        .filter(|(name, content)| name.ends_with(".db") == in_store && !content.is_empty())
        .map(|(name, content)| (name, content.len()))
        .collect();
    let mut offset = rng.random_range(0..files.iter().map(|(_, len)| len).sum());
    for (name, len) in files {
        if offset < len {
            return (name.clone(), offset as u64, rng.random_range(0..8));
        }
        offset -= len;
    }
    unreachable!("the offset is below the total size of the files")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_data_is_rejected_and_never_served() {
        let report = flip_all(0..400).unwrap();
        assert_eq!((report.flips, report.served), (400, 0), "{report:?}");
        assert!(report.refused > 40, "{report:?}");
        assert!(report.unused > 40, "{report:?}");
    }
}
