//! Planted bugs: each is enabled on its own, and must be detected within the seeds of a normal run.

#[cfg(feature = "planted-bugs")]
pub use built::{plant_by_name, run};

/// Returns an error, because this build has no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
pub fn run(_: &crate::cli::PlantedArgs) -> std::io::Result<bool> {
    Err(std::io::Error::other(
        "this build has no planted bugs; run: cargo run --release -p conure-sim --features planted-bugs -- planted",
    ))
}

#[cfg(not(feature = "planted-bugs"))]
pub fn plant_by_name(_: &str) -> std::io::Result<()> {
    Err(std::io::Error::other(
        "this build has no planted bugs; --plant requires a build with --features planted-bugs",
    ))
}

#[cfg(feature = "planted-bugs")]
mod built {
    use std::collections::BTreeMap;
    use std::ops::Range;
    use std::path::Path;
    use std::time::Instant;
    use std::{fs, io};

    use conure_storage::planted_bugs::PlantedBug;

    use crate::cli::{PlantedArgs, Selection};
    use crate::failure::fails;
    use crate::pool::{Pool, PoolOptions};
    use crate::repeat::REPORT_TIMEOUT;
    use crate::worker::Scenario;

    fn all() -> impl Iterator<Item = PlantedBug> {
        PlantedBug::ALL.iter().copied()
    }

    fn find_bug(name: &str) -> io::Result<PlantedBug> {
        all().find(|bug| bug.name() == name).ok_or_else(|| {
            let names = Vec::from_iter(all().map(PlantedBug::name)).join(", ");
            io::Error::other(format!("unknown planted bug {name}; expected one of {names}"))
        })
    }

    /// Searches for each bug, and returns whether all were detected.
    pub fn run(args: &PlantedArgs) -> io::Result<bool> {
        let bugs = match &args.only {
            Some(name) => vec![find_bug(name)?],
            None => all().collect(),
        };
        let mut known_seeds =
            args.known_seeds.as_deref().map(read_seeds).transpose()?.unwrap_or_default();
        let mut found = 0;
        for bug in &bugs {
            let started_at = Instant::now();
            let mut detection = None;
            if let Some(&seed) = known_seeds.get(bug.name()).filter(|seed| **seed < args.seeds) {
                detection = find_detecting_seed(*bug, seed..seed + 1, args)?;
            }
            if detection.is_none() {
                detection = find_detecting_seed(*bug, 0..args.seeds, args)?;
            }
            let seconds = started_at.elapsed().as_secs();
            match detection {
                Some((seed, summary)) => {
                    found += 1;
                    known_seeds.insert(bug.name().to_owned(), seed);
                    if let Some(path) = &args.known_seeds {
                        write_seeds(path, &known_seeds)?;
                    }
                    let summary: String = summary.chars().take(160).collect();
                    println!("found  {} by seed {seed} after {seconds} s: {summary}", bug.name());
                }
                None => println!("MISSED {} in {} seeds, {seconds} s", bug.name(), args.seeds),
            }
        }
        println!("{found} of {} planted bugs were found", bugs.len());
        if args.json {
            println!("{{\"planted\":{},\"found\":{found}}}", bugs.len());
        }
        Ok(found == bugs.len())
    }

    /// Reads the seeds by the names of their bugs. A missing file has none.
    #[allow(clippy::disallowed_methods, reason = "the file is not part of a simulation")]
    fn read_seeds(path: &Path) -> io::Result<BTreeMap<String, u64>> {
        let parse =
            |bytes: Vec<u8>| Ok(serde_json::from_slice(conure_storage::text::strip_bom(&bytes))?);
        match fs::read(path).and_then(parse) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(error) => Err(io::Error::other(format!(
                "cannot read the seeds in {}: {error}; delete the file, or name another",
                path.display()
            ))),
            seeds => seeds,
        }
    }

    #[allow(clippy::disallowed_methods, reason = "the file is not part of a simulation")]
    fn write_seeds(path: &Path, seeds: &BTreeMap<String, u64>) -> io::Result<()> {
        fs::write(path, serde_json::to_vec_pretty(seeds)?).map_err(|error| {
            io::Error::other(format!("cannot save the seeds in {}: {error}", path.display()))
        })
    }

    /// Returns the first seed that fails only with a bug, and the summary of its failure.
    fn find_detecting_seed(
        bug: PlantedBug,
        seeds: Range<u64>,
        args: &PlantedArgs,
    ) -> io::Result<Option<(u64, String)>> {
        let with = |names: &str| {
            Scenario::Cluster(Selection {
                with: names.split(',').map(String::from).collect(),
                without: Vec::new(),
            })
        };
        let scenario = match bug {
            _ if bug.is_of_replicas() => Scenario::Replicas,
            PlantedBug::TimelineWithoutTerm
            | PlantedBug::DeleteBeforeReadBack
            | PlantedBug::SingleMark => with("backup_script"),
            PlantedBug::BackupLeaderUnconfirmed
            | PlantedBug::ParentChosenByTerm
            | PlantedBug::UncommittedUploaded
            | PlantedBug::HistoryDroppedBeforeReplay
            | PlantedBug::ObjectEndsWithBlank
            | PlantedBug::WrongKeyIsCorruption => with("backup"),
            PlantedBug::WritesWaitInConnection => with("noisy_client"),
            PlantedBug::AppendTimesOutWhileMoving
            | PlantedBug::LookupCountsAsConnecting
            | PlantedBug::StuckLogUnnoticed
            | PlantedBug::AbandonedWriteOvertaken => with("bad_network"),
            PlantedBug::AdmissionConfirmsNothing | PlantedBug::ClosedTakenForRejected => {
                with("bad_network,recovery")
            }
            PlantedBug::ExpiredKeyKeepsQuota => with("prefix_quotas"),
            PlantedBug::AuthorOfEarlierWrite => with("users"),
            PlantedBug::LeadershipIdIgnored => with("revert"),
            PlantedBug::FounderIgnoresCaller => with("wipe"),
            PlantedBug::FoundersNotCompared => with("member_list,reordered_lists"),
            PlantedBug::ResumedAtWrongKey => with("interrupted_snapshots"),
            PlantedBug::TrimmedByStoredLength => with("small_history"),
            PlantedBug::MissingLogTakenForEmpty => with("file_lost"),
            PlantedBug::IncarnationNotChecked => with("bit_flip_page,scrub"),
            PlantedBug::OutdatedMetricsTrusted => with("delayed_tasks,leader_transfer"),
            PlantedBug::FailedLeaderRenewsLease => with("delayed_tasks"),
            // A replaced leader must keep a follower. Lease reads would delay its successor.
            PlantedBug::FollowerTermIsQuorum => Scenario::Cluster(Selection {
                with: vec!["five_nodes".into(), "connections_refused".into()],
                without: vec!["lease_reads".into()],
            }),
            _ => Scenario::Cluster(Selection::default()),
        };
        let (jobs, plant) = (args.jobs.count(), Some(bug.name().into()));
        let mut pool = Pool::start(PoolOptions {
            from: seeds.start,
            end: seeds.end,
            jobs,
            plant,
            scenario: scenario.clone(),
        })?;
        while let Some(next) = pool.next(Instant::now() + REPORT_TIMEOUT)? {
            if let Ok(report) = next
                && report.failed()
                && !fails(report.seed, scenario.clone(), None)?
            {
                return Ok(Some((report.seed, report.summary())));
            }
        }
        Ok(None)
    }

    /// Plants a bug in this thread. Fails if the name is unknown.
    pub fn plant_by_name(name: &str) -> io::Result<()> {
        conure_storage::planted_bugs::plant(Some(find_bug(name)?));
        Ok(())
    }
}
