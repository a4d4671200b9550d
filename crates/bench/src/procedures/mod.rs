//! `conure-bench procedures`: what an operator's procedures cost for each gigabyte, in stores of several sizes.
//!
//! ```text
//! site    the nodes and their files
//! meter   counts reads, traffic, disk requests and memory
//! steps   the procedures, and their interruptions
//! ```

mod meter;
mod site;
mod steps;

use clap::Args;
use serde::Serialize;
use serde_json::json;

use self::meter::Usage;
use self::site::Site;
use self::steps::{Operator, PROCEDURES, Procedure};
use crate::cluster::args::RunArgs;
use crate::cluster::error::ClusterError;
use crate::cluster::{create_temp_dir, run_single_threaded};
use crate::table::{format_number, render};

#[derive(Args)]
pub struct ProceduresArgs {
    /// Sizes of the stores in gigabytes; the disk needs 4.5 times the largest
    #[arg(long, value_name = "GB", value_delimiter = ',', default_value = "1,4,16", value_parser = parse_size)]
    pub sizes: Vec<f64>,
    #[command(flatten)]
    pub run: RunArgs,
}

/// The cost of a procedure in a store of one size.
#[derive(Serialize)]
struct Row {
    procedure: Procedure,
    gb: f64,
    seconds: f64,
    read_gb_per_gb: f64,
    sent_gb_per_gb: f64,
    disk_requests_per_gb: Option<f64>,
    peak_mib: f64,
    /// The bytes that an interrupted procedure has moved, relative to its data. The excess over 1 is an upper bound of the repeated work.
    work_ratio: Option<f64>,
}

pub fn run(args: &ProceduresArgs) -> Result<(), ClusterError> {
    run_single_threaded(measure(args))
}

async fn measure(args: &ProceduresArgs) -> Result<(), ClusterError> {
    let mut rows = Vec::new();
    for &gb in &args.sizes {
        let dir = create_temp_dir(&args.run)?;
        eprintln!("loading {gb} GB");
        let site = Site::new(dir.path())?;
        let mut operator = Operator::with_data(site, (gb * 1e9) as u64, args.run.seed).await?;
        for procedure in PROCEDURES {
            let row = Row::new(procedure, gb, operator.measure(procedure).await?);
            eprintln!("{}", row.cells().join("  "));
            rows.push(row);
        }
    }
    rows.sort_by_key(|row| row.procedure);
    let header = [
        "procedure",
        "GB",
        "seconds",
        "read/GB",
        "sent/GB",
        "disk requests/GB",
        "peak, MiB",
        "work",
    ];
    let mut lines = vec![header.map(String::from).to_vec()];
    lines.extend(rows.iter().map(Row::cells));
    println!("{}", render(&lines));
    if args.run.json {
        println!("{}", json!({ "results": rows }));
    }
    Ok(())
}

fn parse_size(text: &str) -> Result<f64, &'static str> {
    let size = text.parse().ok().filter(|gb| (0.01..=10_000.0).contains(gb));
    size.ok_or("expected a number from 0.01 to 10000")
}

impl Row {
    fn new(procedure: Procedure, gb: f64, usage: Usage) -> Row {
        Row {
            procedure,
            gb,
            seconds: usage.elapsed.as_secs_f64(),
            read_gb_per_gb: usage.read_bytes as f64 / 1e9 / gb,
            sent_gb_per_gb: usage.sent_bytes as f64 / 1e9 / gb,
            disk_requests_per_gb: usage.disk_requests.map(|count| count as f64 / gb),
            peak_mib: (usage.peak_bytes >> 20) as f64,
            work_ratio: usage.work_ratio,
        }
    }

    fn cells(&self) -> Vec<String> {
        let name = json!(self.procedure).as_str().unwrap_or_default().to_owned();
        let numbers = [
            Some(self.seconds),
            Some(self.read_gb_per_gb),
            Some(self.sent_gb_per_gb),
            self.disk_requests_per_gb,
            Some(self.peak_mib),
            self.work_ratio,
        ];
        let numbers = numbers.map(|number| number.map_or("-".into(), format_number));
        [name, self.gb.to_string()].into_iter().chain(numbers).collect()
    }
}
