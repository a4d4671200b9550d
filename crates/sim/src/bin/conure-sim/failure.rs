//! The explanation of a failed seed: its configuration, and the smallest set of features with which it still fails.

use std::io;
use std::time::Instant;

use crate::cli::Selection;
use crate::pool::{Pool, PoolOptions};
use crate::repeat::REPORT_TIMEOUT;
use crate::worker::Scenario;

pub fn explain(
    seed: u64,
    scenario: &Scenario,
    plant: Option<&str>,
    shrinks: bool,
) -> io::Result<()> {
    println!("  replay it with: {}", replay_command(seed, scenario, plant));
    let Scenario::Cluster(selection) = scenario else { return Ok(()) };
    println!("  {}", selection.overrides().describe(seed));
    if shrinks {
        let smallest = shrink(seed, selection.clone(), |candidate| {
            fails(seed, Scenario::Cluster(candidate.clone()), plant)
        })?;
        println!(
            "  it still fails with only the features {:?}:",
            smallest.overrides().features_of(seed)
        );
        println!("  {}", replay_command(seed, &Scenario::Cluster(smallest), plant));
    }
    Ok(())
}

/// Turns features off until the seed would pass without any one of the rest.
fn shrink(
    seed: u64,
    mut selection: Selection,
    fails: impl Fn(&Selection) -> io::Result<bool>,
) -> io::Result<Selection> {
    loop {
        let removed = selection.without.len();
        for feature in selection.overrides().features_of(seed) {
            let mut smaller = selection.clone();
            smaller.with.retain(|name| name != feature);
            smaller.without.push(feature.to_owned());
            if smaller.overrides().check().is_ok() && fails(&smaller)? {
                selection = smaller;
            }
        }
        if selection.without.len() == removed {
            return Ok(selection);
        }
    }
}

/// Runs a seed in a new process, and returns whether it failed.
pub fn fails(seed: u64, scenario: Scenario, plant: Option<&str>) -> io::Result<bool> {
    let plant = plant.map(str::to_owned);
    let mut pool =
        Pool::start(PoolOptions { from: seed, end: seed + 1, jobs: 1, plant, scenario })?;
    Ok(matches!(pool.next(Instant::now() + REPORT_TIMEOUT)?, Some(Ok(report)) if report.failed()))
}

fn replay_command(seed: u64, scenario: &Scenario, plant: Option<&str>) -> String {
    let mut arguments = match scenario {
        Scenario::Cluster(selection) => selection.arguments(),
        Scenario::Replicas => vec!["replicas".to_owned()],
    };
    arguments.push(format!("--seed {seed}"));
    arguments.extend(plant.map(|name| format!("--plant {name}")));
    let features = if plant.is_some() { " --features planted-bugs" } else { "" };
    format!("cargo run --release -p conure-sim{features} -- {} --trace", arguments.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_only_the_features_that_the_failure_needs() {
        let with = ["users", "quota", "scrub", "http"].map(str::to_owned).into();
        let fails = |candidate: &Selection| {
            let has = |feature| candidate.overrides().features_of(1).contains(&feature);
            // `http` can go only in a second pass, after `scrub`.
            Ok(has("users") && has("quota") && (has("http") || !has("scrub")))
        };
        let smallest = shrink(1, Selection { with, without: Vec::new() }, fails).unwrap();
        assert_eq!(smallest.overrides().features_of(1), ["users", "quota"]);
    }

    #[test]
    fn replay_command_enables_the_planted_bug() {
        assert_eq!(
            replay_command(7, &Scenario::Cluster(Selection::default()), None),
            "cargo run --release -p conure-sim -- --seed 7 --trace"
        );
        assert_eq!(
            replay_command(7, &Scenario::Replicas, Some("bug")),
            "cargo run --release -p conure-sim --features planted-bugs -- replicas --seed 7 --plant bug --trace"
        );
    }
}
