//! The report: medians over all rounds of the measurements and of each pair's ratios.

use serde::Serialize;

use super::args::Workload;
use super::workloads::WorkloadResult;
use crate::cluster::window::Measurement;
use crate::stats::median;
use crate::table;

/// The results of the clients without and with a workload, and of the workload itself.
pub struct Comparison {
    pub baseline: Measurement,
    pub loaded: Measurement,
    pub background_result: WorkloadResult,
}

#[derive(Default)]
pub struct Report {
    comparisons: Vec<(Workload, Comparison)>,
}

/// A row of the report. The field names are JSON keys: `work` is the workload, and `_alone` marks the baseline without
/// it. A throughput ratio above 1 or a p99 ratio below 1 means that the clients were faster with the workload.
#[derive(Serialize)]
struct Row {
    work: &'static str,
    puts_per_s_alone: f64,
    puts_per_s: f64,
    throughput_ratio: f64,
    p99_us_alone: f64,
    p99_us: f64,
    p99_ratio: f64,
    work_per_s: f64,
    work_unit: &'static str,
    memory_grew_bytes: f64,
}

impl Report {
    pub fn record(&mut self, number: u32, rounds: u32, workload: Workload, comparison: Comparison) {
        eprintln!(
            "round {} of {rounds}: {}: {:.0} puts/s alone, {:.0} with the workload; p99 {:.1} and {:.1} ms",
            number + 1,
            workload.name(),
            comparison.baseline.ops_per_s,
            comparison.loaded.ops_per_s,
            comparison.baseline.p99_us / 1e3,
            comparison.loaded.p99_us / 1e3,
        );
        self.comparisons.push((workload, comparison));
    }

    fn rows(&self) -> Vec<Row> {
        let mut workloads: Vec<Workload> = Vec::new();
        for (workload, _) in &self.comparisons {
            if !workloads.contains(workload) {
                workloads.push(*workload);
            }
        }
        workloads.into_iter().map(|workload| self.row(workload)).collect()
    }

    fn row(&self, workload: Workload) -> Row {
        let median_of = |metric: fn(&Comparison) -> f64| {
            let comparisons = self.comparisons.iter().filter(|(other, _)| *other == workload);
            let values: Vec<f64> = comparisons.map(|(_, comparison)| metric(comparison)).collect();
            median(&values).expect("every row should have at least one round")
        };
        Row {
            work: workload.name(),
            puts_per_s_alone: median_of(|comparison| comparison.baseline.ops_per_s),
            puts_per_s: median_of(|comparison| comparison.loaded.ops_per_s),
            throughput_ratio: median_of(|comparison| {
                comparison.loaded.ops_per_s / comparison.baseline.ops_per_s
            }),
            p99_us_alone: median_of(|comparison| comparison.baseline.p99_us),
            p99_us: median_of(|comparison| comparison.loaded.p99_us),
            p99_ratio: median_of(|comparison| {
                comparison.loaded.p99_us / comparison.baseline.p99_us
            }),
            work_per_s: median_of(|comparison| comparison.background_result.rate_per_s),
            work_unit: workload.unit(),
            memory_grew_bytes: median_of(|comparison| {
                comparison.background_result.memory_growth_bytes
            }),
        }
    }

    pub fn table(&self) -> String {
        let header = [
            "workload",
            "unit",
            "rate",
            "puts/s baseline",
            "puts/s loaded",
            "ratio",
            "p99 baseline, ms",
            "p99 loaded, ms",
            "ratio",
            "memory growth, MB",
        ];
        let mut rows = vec![header.map(str::to_owned).to_vec()];
        for row in self.rows() {
            let numbers = [
                row.work_per_s,
                row.puts_per_s_alone,
                row.puts_per_s,
                row.throughput_ratio,
                row.p99_us_alone / 1e3,
                row.p99_us / 1e3,
                row.p99_ratio,
                row.memory_grew_bytes / 1e6,
            ];
            let labels = [row.work.to_owned(), row.work_unit.to_owned()];
            rows.push(labels.into_iter().chain(numbers.map(table::format_number)).collect());
        }
        table::render(&rows)
    }

    /// Formats the report as one line of JSON, without a newline.
    pub fn json(&self) -> String {
        let document = serde_json::json!({ "results": self.rows() });
        document.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_computed_within_each_round() {
        let measurement = |ops_per_s: f64, p99_us: f64| Measurement {
            ops_per_s,
            p50_us: 1.0,
            p99_us,
            ..Measurement::default()
        };
        let mut report = Report::default();
        for (baseline, loaded) in [(100.0, 50.0), (900.0, 90.0), (200.0, 180.0)] {
            let (baseline, loaded) =
                (measurement(baseline, 10.0), measurement(loaded, baseline / 10.0));
            let background_result =
                WorkloadResult { rate_per_s: baseline.ops_per_s, memory_growth_bytes: 0.0 };
            report.record(
                0,
                3,
                Workload::Watch,
                Comparison { baseline, loaded, background_result },
            );
        }
        let row = report.row(Workload::Watch);
        assert_eq!((row.throughput_ratio, row.p99_ratio), (0.5, 2.0));
        assert_eq!((row.puts_per_s_alone, row.work_per_s), (200.0, 200.0));
        assert_eq!(report.rows().len(), 1);
    }
}
