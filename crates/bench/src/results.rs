//! The measurements of a run and their medians over rounds.
//!
//! A ratio is the median of the per-round ratios, not the ratio of the medians, because noise on the machine during a
//! round affects all engines of that round.

use crate::engines::EngineKind;
use crate::stats::median;
use crate::storage::workloads::{Better, Workload};

/// Measurements are clamped to this minimum in ratios, to avoid dividing by zero, as when a file does not grow in the
/// `growth_*` workloads.
const MIN_RATIO_OPERAND: f64 = 0.1;

/// All measurements of a run.
pub struct Results {
    samples: Vec<Sample>,
}

struct Sample {
    engine: EngineKind,
    workload: Workload,
    round: u32,
    value: f64,
}

impl Results {
    pub fn new() -> Results {
        Results { samples: Vec::new() }
    }

    /// Records a measurement and prints it to standard error.
    pub fn record(&mut self, round: u32, workload: Workload, engine: EngineKind, value: f64) {
        let text = crate::table::format_number(value);
        eprintln!(
            "round {}: {:<20} {engine:<9} {text} {}",
            round + 1,
            workload.name(),
            workload.unit()
        );
        self.samples.push(Sample { engine, workload, round, value });
    }

    fn values(&self, workload: Workload, engine: EngineKind) -> impl Iterator<Item = &Sample> {
        self.samples
            .iter()
            .filter(move |sample| sample.workload == workload && sample.engine == engine)
    }

    /// Returns the workloads that have measurements, in the order of `Workload::ALL`.
    pub fn workloads(&self) -> impl Iterator<Item = Workload> {
        Workload::ALL
            .into_iter()
            .filter(|workload| self.samples.iter().any(|it| it.workload == *workload))
    }

    /// Returns the engines that have measurements, ConureDB first.
    pub fn engines(&self) -> impl Iterator<Item = EngineKind> {
        EngineKind::ALL.into_iter().filter(|kind| self.samples.iter().any(|it| it.engine == *kind))
    }

    pub fn median(&self, workload: Workload, engine: EngineKind) -> Option<f64> {
        median(&self.values(workload, engine).map(|sample| sample.value).collect::<Vec<_>>())
    }

    /// Returns the ratio between ConureDB and the engine `peer`. Above 1 means that ConureDB is better, whatever the
    /// unit.
    pub fn ratio(&self, workload: Workload, peer: EngineKind) -> Option<f64> {
        let ours = self.values(workload, EngineKind::Conure);
        let pairs = ours.filter_map(|ours| {
            let theirs = self.values(workload, peer).find(|theirs| theirs.round == ours.round)?;
            Some((ours.value.max(MIN_RATIO_OPERAND), theirs.value.max(MIN_RATIO_OPERAND)))
        });
        let ratios = pairs.map(|(ours, theirs)| match workload.better() {
            Better::Higher => ours / theirs,
            Better::Lower => theirs / ours,
        });
        median(&ratios.collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_above_one_favours_conuredb_in_every_unit() {
        let mut results = Results::new();
        for (round, workload, ours, theirs) in [
            (0, Workload::Get1t, 300.0, 100.0),
            (1, Workload::Get1t, 30.0, 15.0),
            (2, Workload::Get1t, 500.0, 100.0),
            (0, Workload::WriteAmp, 5.0, 50.0),
            (0, Workload::GrowthChurn, 0.0, 10.0),
        ] {
            results.record(round, workload, EngineKind::Conure, ours);
            results.record(round, workload, EngineKind::Btreemap, theirs);
        }
        assert_eq!(results.ratio(Workload::Get1t, EngineKind::Btreemap), Some(3.0));
        assert_eq!(results.median(Workload::Get1t, EngineKind::Conure), Some(300.0));
        assert_eq!(results.ratio(Workload::WriteAmp, EngineKind::Btreemap), Some(10.0));
        assert_eq!(results.ratio(Workload::GrowthChurn, EngineKind::Btreemap), Some(100.0));
        assert_eq!(results.ratio(Workload::Get1t, EngineKind::Raw), None);
    }
}
