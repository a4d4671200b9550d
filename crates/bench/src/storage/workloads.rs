//! The workloads of `conure-bench storage`: their names, units, and whether higher is better. crates/bench/README.md
//! and the sibling modules describe each.

use clap::ValueEnum;
use clap::builder::PossibleValue;

/// The direction in which a measurement is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Better {
    Higher,
    Lower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    Get1t,
    Get2t,
    Snapget1t,
    Snapget2t,
    Scan100On1t,
    Scan100On2t,
    Fullscan,
    LoadRandom,
    LoadSorted,
    Apply100Nosync,
    LogAppend1,
    LogAppend100,
    LogApply100P50,
    FileRandom,
    FileSorted,
    WriteAmp,
    GrowthChurn,
    GrowthReader,
    ReopenKill,
    ReopenReplay,
    CompactRatio,
    ApplyP99Checkpoint,
    SnapshotPin,
    SnapshotStream,
    RssPeak,
}

impl Workload {
    /// All workloads, in output order.
    pub const ALL: [Workload; 25] = [
        Workload::Get1t,
        Workload::Get2t,
        Workload::Snapget1t,
        Workload::Snapget2t,
        Workload::Scan100On1t,
        Workload::Scan100On2t,
        Workload::Fullscan,
        Workload::LoadRandom,
        Workload::LoadSorted,
        Workload::Apply100Nosync,
        Workload::LogAppend1,
        Workload::LogAppend100,
        Workload::LogApply100P50,
        Workload::FileRandom,
        Workload::FileSorted,
        Workload::WriteAmp,
        Workload::GrowthChurn,
        Workload::GrowthReader,
        Workload::ReopenKill,
        Workload::ReopenReplay,
        Workload::CompactRatio,
        Workload::ApplyP99Checkpoint,
        Workload::SnapshotPin,
        Workload::SnapshotStream,
        Workload::RssPeak,
    ];

    fn row(self) -> (&'static str, &'static str, Better) {
        use Better::{Higher, Lower};
        match self {
            Workload::Get1t => ("get_1t", "ops/s", Higher),
            Workload::Get2t => ("get_2t", "ops/s", Higher),
            Workload::Snapget1t => ("snapget_1t", "ops/s", Higher),
            Workload::Snapget2t => ("snapget_2t", "ops/s", Higher),
            Workload::Scan100On1t => ("scan100_1t", "scans/s", Higher),
            Workload::Scan100On2t => ("scan100_2t", "scans/s", Higher),
            Workload::Fullscan => ("fullscan", "keys/s", Higher),
            Workload::LoadRandom => ("load_random", "keys/s", Higher),
            Workload::LoadSorted => ("load_sorted", "keys/s", Higher),
            Workload::Apply100Nosync => ("apply100_nosync", "keys/s", Higher),
            Workload::LogAppend1 => ("log_append1", "us", Lower),
            Workload::LogAppend100 => ("log_append100", "us", Lower),
            Workload::LogApply100P50 => ("log_apply100_p50", "ms", Lower),
            Workload::FileRandom => ("file_random", "B/B", Lower),
            Workload::FileSorted => ("file_sorted", "B/B", Lower),
            Workload::WriteAmp => ("write_amp", "B/B", Lower),
            Workload::GrowthChurn => ("growth_churn", "MB", Lower),
            Workload::GrowthReader => ("growth_reader", "MB", Lower),
            Workload::ReopenKill => ("reopen_kill", "ms", Lower),
            Workload::ReopenReplay => ("reopen_replay", "ms", Lower),
            Workload::CompactRatio => ("compact_ratio", "B/B", Lower),
            Workload::ApplyP99Checkpoint => ("apply_p99_checkpoint", "ms", Lower),
            Workload::SnapshotPin => ("snapshot_pin", "us", Lower),
            Workload::SnapshotStream => ("snapshot_stream", "GB/s", Higher),
            Workload::RssPeak => ("rss_peak", "B/B", Lower),
        }
    }

    pub fn name(self) -> &'static str {
        self.row().0
    }

    pub fn unit(self) -> &'static str {
        self.row().1
    }

    pub fn better(self) -> Better {
        self.row().2
    }
}

impl ValueEnum for Workload {
    fn value_variants<'a>() -> &'a [Workload] {
        &Workload::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.name()))
    }
}
