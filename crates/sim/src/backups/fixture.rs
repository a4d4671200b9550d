//! A cluster with a continuous backup and one writer, for scripts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use conure_base::config::BackupSettings;
use conure_node::actors::backup::BackupOptions;
use conure_node::actors::node::{NodeOptions, Protection};
use conure_storage::storage::encryption::Keyring;
use conuredb::env::Clock;
use conuredb::metrics::Metrics;
use conuredb::types::{
    Condition, ExtendedOp, ExtendedTxn, Increment, KeyRange, Lifetime, Modification, NestedTxn,
    Operation, Outcome, Revision, TxnPart,
};
use tokio::time::{Duration, sleep, timeout};

use super::bucket::Bucket;
use super::restores::{Restores, Truth};
use crate::client::{self, key_of};
use crate::environment::{keyring, options};
use crate::report::Findings;
use crate::world::World;

/// Part of every key and value.
pub const MARKER: &str = "classified";
/// The machine of the copy of a single-node cluster.
pub const COPY: &str = "copy";

pub struct Run {
    pub world: World,
    pub findings: Findings,
    pub names: Vec<&'static str>,
    pub bucket: Bucket,
    pub options: BackupOptions,
    /// The number of the current key; 0 without encryption.
    pub key: Cell<u64>,
    /// The error of all wall clocks, if they were ever stepped.
    pub clock_error_ms: Cell<Option<i64>>,
    /// The wall-clock times at which each successful put was sent and acknowledged.
    pub puts: RefCell<BTreeMap<Revision, (u64, u64)>>,
}

impl Run {
    /// Three nodes with the default settings.
    pub fn new(world: World) -> Run {
        let bucket = Bucket::new(world.random.clone());
        let options =
            BackupOptions::new(Arc::new(bucket.clone()), BackupSettings::default(), Duration::ZERO);
        let (findings, key, clock_error_ms, puts) = Default::default();
        Run {
            world,
            findings,
            names: vec!["n1", "n2", "n3"],
            bucket,
            options,
            key,
            clock_error_ms,
            puts,
        }
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.world.random.below(bound)
    }

    /// Returns the true time.
    pub fn wall_ms(&self) -> u64 {
        self.world
            .clock("n1")
            .map_or(0, |clock| clock.unix_ms())
            .saturating_sub_signed(self.clock_error_ms.get().unwrap_or(0))
    }

    pub fn keys(&self) -> Keyring {
        keyring(&self.world.random, (1..=self.key.get()).rev())
    }

    pub async fn start(&self, machine: &str) -> Result<(), String> {
        self.start_with(machine, self.keys()).await
    }

    pub async fn start_with(&self, machine: &str, keys: Keyring) -> Result<(), String> {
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

    pub async fn start_all(&self) -> Result<(), String> {
        for name in &self.names {
            self.start(name).await?;
        }
        client::wait_for_voters(&self.world, &self.names, self.names.len()).await;
        Ok(())
    }

    pub fn isolate(&self, name: &str) {
        for other in self.names.iter().filter(|other| **other != name) {
            self.world.network.cut(name, other);
            self.world.network.cut(other, name);
        }
    }

    pub async fn write_for(&self, seconds: u64) {
        let _ = timeout(Duration::from_secs(seconds), self.write()).await;
    }

    async fn write(&self) {
        let mut last = 1;
        loop {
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

    pub fn verified_leader(&self, names: &[&str], state: u64) -> Option<Arc<Metrics>> {
        names.iter().find_map(|name| {
            self.world.metrics(name).filter(|it| {
                it.backup_state.get() == state
                    && it.backup_verifications.get() > 0
                    && it.backup_verified_timestamp.get() > 0
            })
        })
    }

    /// Waits until a leader has this state and has backed up everything, and verified it.
    pub async fn settle(&self, names: &[&str], state: u64) -> Result<(), String> {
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

    /// Waits up to a minute for a state of the first node.
    pub async fn until_state(&self, state: u64) -> Result<(), String> {
        for _ in 0..1_200 {
            if self.world.metrics("n1").is_some_and(|it| it.backup_state.get() == state) {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(format!("the backup did not reach state {state}"))
    }

    pub async fn restores(&self) -> Result<Restores, String> {
        let newest = self
            .names
            .iter()
            .filter_map(|name| self.world.state(name))
            .max_by_key(|it| it.revision());
        let truth = Truth::Stores(newest.into_iter().chain(self.world.state(COPY)).collect());
        Restores::new(&self.bucket, self.keys(), truth).await
    }
}
