//! A cluster that backs up continuously, under faults of its machines, its network, its clocks and its location.
//!
//! Half of the seeds encrypt, and rotate the key under power cuts. Some start a copy of the cluster that writes to the
//! same location. At the end all disks are dropped, and `verify` restores from the location alone.

pub mod bucket;
mod faults;
mod scripts;
#[cfg(test)]
mod tests;
mod verify;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use conuredb::actors::backup::BackupOptions;
use conuredb::actors::node::{NodeOptions, Protection};
use conuredb::config::BackupSettings;
use conuredb::env::Clock;
use conuredb::metrics::Metrics;
use conuredb::storage::encryption::Keyring;
use conuredb::types::{
    Condition, ExtendedOp, ExtendedTxn, Increment, KeyRange, Lifetime, Modification, NestedTxn,
    Operation, Outcome, Revision, TxnPart,
};
use futures_util::future::{join, join_all};
use tokio::time::{Duration, sleep, timeout};

use self::bucket::Bucket;
use crate::client::{self, key_of};
use crate::environment::options;
use crate::report::{Findings, SeedReport};
use crate::world::{TraceListener, World};

/// Part of every key and value.
const MARKER: &str = "classified";
/// The machine of the copy of a single-node cluster.
const COPY: &str = "copy";
/// Values of `conuredb_backup_state`.
const OK: u64 = 2;
const REFUSED: u64 = 5;
const SHARED: u64 = 6;

struct Run {
    world: World,
    findings: Findings,
    names: Vec<&'static str>,
    bucket: Bucket,
    options: BackupOptions,
    /// The number of the current key; 0 without encryption.
    key: Cell<u64>,
    is_stopping: Cell<bool>,
    has_damage: Cell<bool>,
    /// For each node, the number of verifications from which one has begun after the last damage.
    trusted_from: RefCell<BTreeMap<String, u64>>,
    /// The error of all wall clocks, if they were ever stepped.
    clock_error_ms: Cell<Option<i64>>,
    /// The wall-clock times at which each successful put was sent and acknowledged.
    puts: RefCell<BTreeMap<Revision, (u64, u64)>>,
    /// The revisions that a leader reported as backed up, with the first such time.
    reported: RefCell<BTreeMap<Revision, u64>>,
}

/// Runs a seed. `listener` receives each line of the trace.
pub fn run(seed: u64, listener: TraceListener) -> SeedReport {
    let scenario = async |world: World| {
        let mut run = Run::generate(world);
        let result = match run.below(30) {
            0 => run.corrupt_snapshot().await,
            1 => run.equal_blank_entries().await,
            2 => run.wrong_key_and_flipped_bits().await,
            _ => run.scenario().await,
        };
        if let Err(violation) = result {
            run.bucket.state().objects.keys().for_each(|name| run.world.trace(name));
            run.findings.violation(&run.world, violation);
        }
        run.findings.into_report(seed, run.world.now_ms())
    };
    let (report, trace) = World::run_with_listener(listener, seed, scenario);
    report.with_digest(&trace)
}

impl Run {
    /// Three nodes with the default settings.
    fn new(world: World) -> Run {
        let bucket = Bucket::new(world.random.clone());
        let options =
            BackupOptions::new(Arc::new(bucket.clone()), BackupSettings::default(), Duration::ZERO);
        let (findings, key, is_stopping, has_damage, puts, reported) = Default::default();
        let names = vec!["n1", "n2", "n3"];
        Run {
            world,
            findings,
            names,
            bucket,
            options,
            key,
            is_stopping,
            has_damage,
            puts,
            reported,
            trusted_from: RefCell::default(),
            clock_error_ms: Cell::new(None),
        }
    }

    fn generate(world: World) -> Run {
        let (random, mut run) = (world.random.clone(), Run::new(world));
        let pick = |values: [u64; 3]| values[random.below(3) as usize];
        run.names.truncate(pick([1, 3, 3]) as usize);
        run.key.set(random.below(2));
        run.bucket.state().delay_ms = pick([1, 20, 100]);
        run.options.object_bytes = pick([1_000, 16_000, 4 << 20]) as usize;
        run.options.merge_count = pick([3, 8, 1_000]) as usize;
        run.options.rival_interval = Duration::from_secs(2);
        let settings = &mut run.options.settings;
        settings.interval = Duration::from_millis(pick([30, 200, 500]));
        settings.retention = Duration::from_secs(pick([0, 4, 15]));
        settings.snapshot_interval = Duration::from_secs(pick([2, 7, 3_600]));
        settings.max_log_bytes = pick([0, 1 << 30, 1 << 30]);
        settings.verify_interval = Duration::from_secs(pick([1, 3, 8]));
        run.bucket.state().is_write_once = settings.retention.is_zero() && random.below(3) > 0;
        run.bucket.state().page_names = pick([7, 50, 0]) as usize;
        run.world.trace(format_args!("{:?}, key {:?}, {settings:?}", run.names, run.key));
        run
    }

    fn below(&self, bound: u64) -> u64 {
        self.world.random.below(bound)
    }

    /// Returns the true time.
    fn wall_ms(&self) -> u64 {
        self.world
            .clock("n1")
            .map_or(0, |clock| clock.unix_ms())
            .saturating_sub_signed(self.clock_error_ms.get().unwrap_or(0))
    }

    fn keys(&self) -> Keyring {
        self.keyring((1..=self.key.get()).rev())
    }

    fn keyring(&self, keys: impl IntoIterator<Item = u64>) -> Keyring {
        let (random, lines) =
            (self.world.random.clone(), keys.into_iter().map(|key| format!("{key:064}\n")));
        let salts = move || std::array::from_fn(|_| random.next_u64() as u8);
        Keyring::parse(String::from_iter(lines).as_bytes(), salts).unwrap_or_default()
    }

    async fn start(&self, machine: &str) -> Result<(), String> {
        self.start_with(machine, self.keys()).await
    }

    async fn start_with(&self, machine: &str, keys: Keyring) -> Result<(), String> {
        self.trusted_from.borrow_mut().remove(machine);
        self.world.protect(machine, Protection { keys, backup: Some(self.options.clone()) });
        let options = match machine {
            "n1" | COPY => NodeOptions { name: "n1".into(), ..options(machine, &[]) },
            _ => options(machine, &["n1"]),
        };
        self.world
            .try_start(machine, options)
            .await
            .map_err(|error| format!("{machine} failed to start: {error}"))
    }

    async fn start_all(&self) -> Result<(), String> {
        for name in &self.names {
            self.start(name).await?;
        }
        client::wait_for_voters(&self.world, &self.names, self.names.len()).await;
        Ok(())
    }

    async fn scenario(&self) -> Result<(), String> {
        self.start_all().await?;
        self.settle(&self.names, OK).await?;
        let faults = async {
            let result = self.inject_faults().await;
            self.is_stopping.set(true);
            result
        };
        let work = async {
            join(faults, join_all((0..3).map(|_| self.write()))).await.0?;
            if self.world.is_running(COPY) {
                self.settle(&[COPY], SHARED).await?;
                return self.settle(&self.names, SHARED).await;
            }
            self.settle(&self.names, OK).await
        };
        tokio::select! {
            biased;
            violation = self.observe() => return Err(violation),
            result = work => result?,
        }
        self.verify().await
    }

    async fn write_for(&self, seconds: u64) {
        let _ = timeout(Duration::from_secs(seconds), self.write()).await;
    }

    async fn write(&self) {
        let mut last = 1;
        while !self.is_stopping.get() {
            // Clients that wake together share log entries.
            sleep(Duration::from_millis(100 - self.world.now_ms() % 100)).await;
            let is_copy = self.world.is_running(COPY) && self.below(2) == 0;
            let node = if is_copy {
                COPY
            } else {
                self.names[self.below(self.names.len() as u64) as usize]
            };
            let sent_ms = self.wall_ms();
            if let Ok(Outcome::Put { revision, .. }) =
                client::write(&self.world, node, self.operation(last), None).await
            {
                self.puts.borrow_mut().insert(revision, (sent_ms, self.wall_ms()));
                last = revision;
            }
        }
    }

    fn operation(&self, last: Revision) -> Operation {
        let name = format!("{MARKER}/{}", self.below(40));
        let (key, range, condition) = (key_of(&name), KeyRange::prefix(name), Condition::None);
        let copies = if self.below(30) == 0 { 400 } else { 1 };
        let value = format!("{MARKER}{}", self.below(1_000_000)).repeat(copies).into();
        let modify = |key, modification| Operation::Modify {
            key,
            condition,
            modification: Box::new(modification),
        };
        let counter = key_of(&format!("{MARKER}/n{}", self.below(2)));
        let increment = Increment::by(1).at_most(3).with_ttl(Duration::from_secs(1));
        match self.below(17) {
            12 => modify(counter, Modification::Add(increment)),
            13 => modify(key, Modification::Touch { ttl_ms: 900 }),
            14 => modify(
                counter,
                Modification::Copy { to: key, overwrites: true, is_rename: self.below(2) == 0 },
            ),
            15 => {
                let success = vec![
                    ExtendedOp::PutKeepingExpiry { key, value },
                    ExtendedOp::Add { key: counter, increment },
                ];
                Operation::ExtendedTxn(
                    ExtendedTxn::new(Vec::new(), success, Vec::new()).expect("the keys differ"),
                )
            }
            0 => Operation::DeleteRange { range },
            11 => Operation::DeleteRangeUpTo { range, limit: 2 },
            1 => Operation::LeaseGrant { ttl_ms: 1_000 },
            2 => Operation::Put { key, value, condition, lifetime: Lifetime::Ttl { ms: 700 } },
            // This put takes effect only if the history still has the revision.
            3 => {
                let put = TxnPart::Put {
                    key,
                    value: Some(value),
                    lifetime: Some(Lifetime::Unbounded),
                    with_previous: false,
                };
                let success = vec![TxnPart::Read { range, revision: Some(last / 2 + 1) }, put];
                Operation::Nested(Box::new(TxnPart::Txn(NestedTxn {
                    success,
                    ..NestedTxn::default()
                })))
            }
            4 => Operation::PutKeepingExpiry { key, value, condition },
            _ => Operation::Put { key, value, condition, lifetime: Lifetime::Unbounded },
        }
    }

    /// Records what leaders report, until one reports a rival that does not exist.
    async fn observe(&self) -> String {
        loop {
            for metrics in self.names.iter().filter_map(|name| self.world.metrics(name)) {
                self.reported
                    .borrow_mut()
                    .entry(metrics.backup_revision.get())
                    .or_insert(self.wall_ms());
                if metrics.backup_state.get() == SHARED && self.world.disk(COPY).is_none() {
                    return "the location is reported as shared, but has one writer".into();
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn verified_leader(&self, names: &[&str], state: u64) -> Option<Arc<Metrics>> {
        names.iter().find_map(|name| {
            let needed = self.trusted_from.borrow().get(*name).copied().unwrap_or(1);
            self.world.metrics(name).filter(|it| {
                it.backup_state.get() == state
                    && it.backup_verifications.get() >= needed
                    && it.backup_verified_timestamp.get() > 0
            })
        })
    }

    /// Waits until a leader has this state and has backed up everything, and verified it since the last damage.
    async fn settle(&self, names: &[&str], state: u64) -> Result<(), String> {
        sleep(Duration::from_secs(2)).await;
        for _ in 0..6_000 {
            if self
                .verified_leader(names, state)
                .is_some_and(|it| it.backup_revision.get() == it.revision.get())
            {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(format!("the backup of {names:?} did not catch up in state {state}"))
    }
}
