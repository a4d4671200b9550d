//! The results as one line of JSON:
//! `{"results":[{"engine":…,"work":…,"value":…,"unit":…}],"ratios":{"<work>":{"<peer>":…}}}`.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::engines::EngineKind;
use crate::results::Results;

#[derive(Serialize)]
struct Report {
    results: Vec<Row>,
    ratios: BTreeMap<&'static str, BTreeMap<&'static str, f64>>,
}

#[derive(Serialize)]
struct Row {
    engine: &'static str,
    work: &'static str,
    value: f64,
    unit: &'static str,
}

/// Formats the results, without a newline.
pub fn line(results: &Results) -> String {
    let mut report = Report { results: Vec::new(), ratios: BTreeMap::new() };
    for workload in results.workloads() {
        let mut ratios = BTreeMap::new();
        for engine in results.engines() {
            if let Some(value) = results.median(workload, engine) {
                let (engine, workload, unit) = (engine.name(), workload.name(), workload.unit());
                report.results.push(Row { engine, work: workload, value, unit });
            }
            if engine != EngineKind::Conure
                && let Some(ratio) = results.ratio(workload, engine)
            {
                ratios.insert(engine.name(), ratio);
            }
        }
        if !ratios.is_empty() {
            report.ratios.insert(workload.name(), ratios);
        }
    }
    serde_json::to_string(&report)
        .expect("the report should contain only strings and finite numbers")
}
