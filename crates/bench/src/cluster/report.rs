//! The report of all rounds: medians, and ratios that are above 1 where ConureDB is better.
//!
//! A ratio is the median of the per-round ratios: see [`crate::results`].

use std::collections::BTreeMap;

use serde::Serialize;

use super::args::System;
use super::error::ClusterError;
use super::etcd;
use super::window::Measurement;
use crate::stats::{median, median_interval};
use crate::table;

/// A reported metric.
struct Metric {
    name: &'static str,
    unit: &'static str,
    /// The factor that converts a measurement to the table's unit.
    scale: f64,
    extract: fn(&Measurement) -> Option<f64>,
    /// The metric's name among the ratios, and whether higher is better.
    ratio: Option<(&'static str, bool)>,
}

const METRICS: [Metric; 10] = [
    Metric {
        name: "throughput",
        unit: "ops/s",
        scale: 1.0,
        extract: |measurement| Some(measurement.ops_per_s),
        ratio: Some(("throughput", true)),
    },
    Metric {
        name: "p50",
        unit: "ms",
        scale: 1e-3,
        extract: |measurement| Some(measurement.p50_us),
        ratio: Some(("p50", false)),
    },
    Metric {
        name: "p99",
        unit: "ms",
        scale: 1e-3,
        extract: |measurement| Some(measurement.p99_us),
        ratio: Some(("p99", false)),
    },
    Metric {
        name: "cpu of all nodes",
        unit: "us/op",
        scale: 1.0,
        extract: |measurement| measurement.cpu_us_per_op,
        ratio: Some(("cpu_per_op", false)),
    },
    Metric {
        name: "cpu of the clients",
        unit: "us/op",
        scale: 1.0,
        extract: |measurement| Some(measurement.client_cpu_us_per_op),
        ratio: None,
    },
    Metric {
        name: "memory of a node",
        unit: "MiB",
        scale: 1.0 / 1_048_576.0,
        extract: |measurement| measurement.rss_bytes,
        ratio: Some(("rss", false)),
    },
    Metric {
        name: "disk writes",
        unit: "B/B",
        scale: 1.0,
        extract: |measurement| measurement.written_per_byte,
        ratio: Some(("written_per_byte", false)),
    },
    Metric {
        name: "p50 of a page",
        unit: "ms",
        scale: 1e-3,
        extract: |measurement| measurement.page_p50_us,
        ratio: Some(("page_p50", false)),
    },
    Metric {
        name: "p50 of a cached get",
        unit: "ms",
        scale: 1e-3,
        extract: |measurement| measurement.cached_get_p50_us,
        ratio: Some(("cached_get_p50", false)),
    },
    Metric {
        name: "p50 of /livez",
        unit: "ms",
        scale: 1e-3,
        extract: |measurement| measurement.livez_p50_us,
        ratio: Some(("livez_p50", false)),
    },
];

/// The results of the rounds so far.
#[derive(Default)]
pub struct Report {
    rounds: Vec<(System, Measurement)>,
    etcd_version: Option<String>,
}

impl Report {
    /// Returns an empty report, which names the version of etcd if that is among `systems`.
    pub fn new(systems: &[System]) -> Result<Report, ClusterError> {
        Ok(Report { rounds: Vec::new(), etcd_version: etcd::version(systems)? })
    }

    /// Records a round and prints it to standard error.
    pub fn record(&mut self, round: u32, rounds: u32, system: System, measurement: Measurement) {
        let cells: Vec<String> = METRICS
            .iter()
            .filter_map(|metric| {
                let value = table::format_number((metric.extract)(&measurement)? * metric.scale);
                Some(format!("{} {value} {}", metric.name, metric.unit))
            })
            .collect();
        eprintln!("round {}/{rounds}: {system:<7} {}", round + 1, cells.join(", "));
        self.rounds.push((system, measurement));
    }

    fn values(&self, system: System, metric: &Metric) -> Vec<f64> {
        let ours = self.rounds.iter().filter(|(measured, _)| *measured == system);
        ours.filter_map(|(_, measurement)| (metric.extract)(measurement)).collect()
    }

    fn median(&self, system: System, metric: &Metric) -> Option<f64> {
        median(&self.values(system, metric))
    }

    /// Returns the leader's CPU time per operation, by thread name.
    fn thread_medians(&self, system: System) -> BTreeMap<String, f64> {
        let mut times = BTreeMap::<_, Vec<f64>>::new();
        for (_, measurement) in self.rounds.iter().filter(|(measured, _)| *measured == system) {
            for (name, time) in &measurement.leader_us_per_op {
                times.entry(name.clone()).or_default().push(*time);
            }
        }
        times.into_iter().filter_map(|(name, times)| Some((name, median(&times)?))).collect()
    }

    /// Returns the ratio of each round.
    fn ratios(&self, peer: System, metric: &Metric) -> Vec<f64> {
        let Some((_, more_is_better)) = metric.ratio else { return Vec::new() };
        let ours = self.values(System::Conure, metric);
        let pairs = ours.into_iter().zip(self.values(peer, metric));
        let ratios = pairs.map(|(ours, theirs)| match more_is_better {
            true => ours / theirs,
            false => theirs / ours,
        });
        ratios.filter(|ratio| ratio.is_finite()).collect()
    }

    fn ratio(&self, peer: System, metric: &Metric) -> Option<f64> {
        median(&self.ratios(peer, metric))
    }

    /// Formats a ratio, with its confidence interval if there are enough rounds.
    fn ratio_cell(&self, peer: System, metric: &Metric) -> String {
        let ratios = self.ratios(peer, metric);
        match (median(&ratios), median_interval(&ratios)) {
            (Some(ratio), Some((low, high))) => format!("{ratio:.3} ({low:.3} to {high:.3})"),
            (ratio, _) => ratio.map_or(String::new(), table::format_number),
        }
    }

    /// Formats the report as a table.
    pub fn table(&self, systems: &[System]) -> String {
        let mut rows = vec![vec!["median".to_owned(), "unit".to_owned()]];
        rows[0].extend(systems.iter().map(ToString::to_string));
        rows[0].extend(systems[1..].iter().map(|peer| format!("× {peer}")));
        let is_known =
            |metric: &&Metric| self.rounds.iter().any(|(_, it)| (metric.extract)(it).is_some());
        for metric in METRICS.iter().filter(is_known) {
            let cell = |value: Option<f64>| value.map_or(String::new(), table::format_number);
            let mut row = vec![metric.name.to_owned(), metric.unit.to_owned()];
            let scaled = |system| self.median(system, metric).map(|value| value * metric.scale);
            row.extend(systems.iter().map(|system| cell(scaled(*system))));
            row.extend(systems[1..].iter().map(|peer| self.ratio_cell(*peer, metric)));
            rows.push(row);
        }
        let table = table::render(&rows);
        match &self.etcd_version {
            Some(version) => format!("etcd {version}\n{table}"),
            None => table,
        }
    }

    /// Formats the report as one line of JSON, without a newline.
    pub fn json(&self, op: &'static str, clients: u32, systems: &[System]) -> String {
        let median = |system, index: usize| self.median(system, &METRICS[index]);
        let results = systems.iter().map(|&system| Row {
            system: system.name(),
            op,
            clients,
            throughput_per_s: median(system, 0),
            p50_us: median(system, 1),
            p99_us: median(system, 2),
            cpu_us_per_op: median(system, 3),
            client_cpu_us_per_op: median(system, 4),
            rss_bytes: median(system, 5),
            written_per_byte: median(system, 6),
            page_p50_us: median(system, 7),
            cached_get_p50_us: median(system, 8),
            livez_p50_us: median(system, 9),
            leader_us_per_op: self.thread_medians(system),
        });
        let peers = systems[1..].iter();
        let ratios = peers.flat_map(|&peer| {
            METRICS.iter().filter_map(move |metric| {
                Some((metric.ratio?.0, serde_json::Value::from(self.ratio(peer, metric)?)))
            })
        });
        let ratios = ratios.map(|(name, ratio)| (name.to_owned(), ratio)).collect();
        let etcd_version = self.etcd_version.clone();
        let document = Document { results: results.collect(), ratios, etcd_version };
        serde_json::to_string(&document)
            .expect("the report should contain only strings and finite numbers")
    }
}

#[derive(Serialize)]
struct Document {
    results: Vec<Row>,
    ratios: serde_json::Map<String, serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etcd_version: Option<String>,
}

#[derive(Serialize)]
struct Row {
    system: &'static str,
    op: &'static str,
    clients: u32,
    throughput_per_s: Option<f64>,
    p50_us: Option<f64>,
    p99_us: Option<f64>,
    cpu_us_per_op: Option<f64>,
    client_cpu_us_per_op: Option<f64>,
    rss_bytes: Option<f64>,
    written_per_byte: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    page_p50_us: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cached_get_p50_us: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    livez_p50_us: Option<f64>,
    leader_us_per_op: BTreeMap<String, f64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_above_one_favours_conuredb() {
        let measurement = |factor: f64| Measurement {
            ops_per_s: 100.0 * factor,
            p50_us: 10.0 * factor,
            p99_us: 10.0,
            cpu_us_per_op: Some(5.0),
            client_cpu_us_per_op: 1.0,
            ..Measurement::default()
        };
        let mut report = Report::default();
        for (ours, theirs) in [(2.0, 1.0), (9.0, 3.0), (8.0, 1.0)] {
            report.record(0, 3, System::Conure, measurement(ours));
            report.record(0, 3, System::Etcd, measurement(theirs));
        }
        assert_eq!(report.ratio(System::Etcd, &METRICS[0]), Some(3.0));
        assert_eq!(report.ratio(System::Etcd, &METRICS[1]), Some(1.0 / 3.0));
        assert_eq!(report.ratio(System::Etcd, &METRICS[3]), Some(1.0));
        assert_eq!(report.ratio(System::Etcd, &METRICS[4]), None, "client CPU time has no ratio");
        assert_eq!(report.ratio(System::Etcd, &METRICS[5]), None, "never measured");
    }
}
