//! `conure-sim rules`: the rules of the eventually consistent store, over nodes that are maps.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use clap::{Args, ValueEnum};
use conure_simulation::rules::{self, BrokenRule, Faults, Rules};

use crate::cli::Jobs;

/// Failures after which a run ends.
const MOST_FAILURES: u64 = 5;

/// Seeds of one kind of faults in a row, while a broken rule is looked for.
const TURN_SEEDS: u64 = 200;

#[derive(Args)]
pub struct RulesArgs {
    /// How many seeds to run with each kind of faults
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    seeds: u64,
    /// The first of them
    #[arg(long, default_value_t = 0, value_name = "S")]
    from: u64,
    /// Runs this seed alone, and prints what happens in it
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "from", "prove"], requires = "faults")]
    seed: Option<u64>,
    /// Which faults there are; without it each kind is run
    #[arg(long, value_name = "KIND")]
    faults: Option<Faults>,
    /// Breaks this rule
    #[arg(long = "break", value_name = "RULE", conflicts_with = "prove")]
    broken: Option<BrokenRule>,
    /// Breaks one rule after the other, and looks whether that is found
    #[arg(long)]
    prove: bool,
    /// Has the real state machine go along
    #[arg(long)]
    stores: bool,
    #[command(flatten)]
    jobs: Jobs,
}

/// True when the rules hold; with `--prove` when each broken one was found.
pub fn run(args: &RulesArgs) -> io::Result<bool> {
    let kinds =
        || Faults::value_variants().iter().filter(|kind| args.faults.is_none_or(|it| it == **kind));
    let seeds = args.from..args.from + args.seeds;
    if args.prove {
        let found = BrokenRule::value_variants().iter().filter(|broken| {
            // The kinds take turns, since some rules show under one of them alone.
            let turns = seeds.clone().step_by(TURN_SEEDS as usize);
            let mut turns = turns.flat_map(|from| kinds().map(move |faults| (from, *faults)));
            let seen = turns.find_map(|(from, faults)| {
                let rules = Rules { faults, broken: Some(**broken), ..Rules::default() };
                fail(rules, from..seeds.end.min(from + TURN_SEEDS), &args.jobs, 1)
                    .into_iter()
                    .next()
            });
            match &seen {
                Some((seed, why)) => println!("found  {broken:?} by seed {seed}: {}", cut(why)),
                None => println!("MISSED {broken:?}"),
            }
            seen.is_some()
        });
        let (found, all) = (found.count(), BrokenRule::value_variants().len());
        println!("{found} of {all} broken rules were found");
        return Ok(found == all);
    }
    let mut is_good = true;
    for faults in kinds() {
        let (is_told, has_stores) = (args.seed.is_some(), args.stores);
        let rules = Rules { faults: *faults, broken: args.broken, has_stores, is_told };
        let failures = match args.seed {
            Some(seed) => {
                rules::run(seed, rules).err().map(|why| (seed, why)).into_iter().collect()
            }
            None => fail(rules, seeds.clone(), &args.jobs, MOST_FAILURES),
        };
        for (seed, why) in &failures {
            println!("{faults:?}, seed {seed}: {}", cut(why));
        }
        let seeds = if args.seed.is_some() { 1 } else { args.seeds };
        println!("{faults:?}: {seeds} seeds, {} failed", failures.len());
        is_good &= failures.is_empty();
    }
    Ok(is_good)
}

/// The seeds that fail, and why, up to `most` of them.
fn fail(rules: Rules, seeds: Range<u64>, jobs: &Jobs, most: u64) -> Vec<(u64, String)> {
    let (next, failed) = (AtomicU64::new(seeds.start), AtomicU64::new(0));
    let work = || {
        let mut failures = Vec::new();
        while failed.load(Ordering::Relaxed) < most {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            if let Err(why) = rules::run(seed, rules) {
                failed.fetch_add(1, Ordering::Relaxed);
                failures.push((seed, why));
            }
        }
        failures
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.count()).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().expect("a run does not panic"))
            .collect()
    })
}

fn cut(why: &str) -> String {
    why.chars().take(240).collect()
}
