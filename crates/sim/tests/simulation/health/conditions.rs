//! The conditions into which the table test brings a cluster.

use std::sync::Arc;
use std::time::Duration;

use conure_base::config::Config;
use conure_node::actors::backup::BackupOptions;
use conure_node::actors::node::{NextStart, Protection, Secret};
use conure_simulation::backups::bucket::Bucket;
use conure_simulation::client as clients;
use conure_simulation::world::World;
use conure_storage::storage::encryption::Keyring;
use conure_storage::storage::kv;
use conuredb::env::Clock;
use conuredb::types::{Alarm, AlarmKind, Operation};
use tokio::time::{Instant, sleep};

use self::Condition::*;
use crate::corruption::{corrupt_marks, put_marked};
use crate::full_leader::fill_disks;
use crate::{NAMES, isolate, listed_options, set_hung};

type Names = &'static [&'static str];

/// A condition of a cluster that `n1` leads.
#[derive(Debug, Clone, Copy)]
pub enum Condition {
    Intact,
    Down(Names),
    Hung(Names),
    Stalled(Names),
    Full(Names),
    /// `n2` is cut off from these.
    CutOff(Names),
    /// Nothing that the first sends reaches the second.
    OneWayCut(&'static str, &'static str),
    /// The open connections between the two work.
    NoNewConnections(&'static str, &'static str),
    /// The round-trip time between `n2` and `n3`.
    SlowLink {
        ms: u64,
    },
    /// The time of an fsync on `n2` and `n3`.
    SlowDisks {
        ms: u64,
    },
    StoreStalled(Names),
    /// The disk of `n2` is full, and the store of `n3` has stalled.
    FullBesideStalledStore,
    /// A firewall rejects the connections between `n1` and `n2`.
    RefusedByLeader,
    Empty(Names),
    /// The next start of `n3` finds another cluster secret.
    SecretChanged,
    /// `n3` still has `--force-new-cluster`.
    Forced,
    Lagging,
    Removed,
    QuotaUsed {
        percent: u64,
    },
    SmallQuotaOnFollower,
    QuotaOnFollowerOnly,
    Alarmed(AlarmKind),
    Corrupt,
    BackupOn(Names),
    BucketDown,
    BucketLocked,
    FollowerCannotUpload,
    FollowerHasOtherDirectory,
    FollowerLacksBackupKey,
    CertificateLeft {
        days: i64,
    },
    OtherKey,
}

/// A cluster in a condition.
pub struct Site {
    pub world: World,
    condition: Condition,
    is_etcd_mode: bool,
    bucket: Bucket,
}

impl Site {
    pub async fn create(world: World, condition: Condition, is_etcd_mode: bool) -> Site {
        let site =
            Site { bucket: Bucket::new(world.random.clone()), world, condition, is_etcd_mode };
        site.bring_about().await;
        site
    }

    /// Starts a node with the settings that it has in this condition.
    pub async fn start(&self, name: &str) {
        let (world, mut options) = (&self.world, listed_options(name, self.is_etcd_mode));
        options.rules.replace_damaged = false;
        match self.condition {
            Lagging if world.start_count(name) == 0 => {
                options.timing.snapshot_bytes_per_second = 1_000
            }
            SecretChanged if name == "n3" && world.start_count(name) > 0 => {
                options.secret = Secret::new("other")
            }
            _ => {}
        }
        world.protect(name, self.protection(name));
        world.try_start(name, options).await.unwrap();
    }

    /// Keeps up a condition that needs a task. Never returns.
    pub async fn maintain(&self) {
        if let SlowDisks { ms } = self.condition {
            self.world
                .slow_down_disks(&["n2", "n3"], Duration::from_millis(ms), in_an_hour())
                .await;
        }
        std::future::pending().await
    }

    async fn bring_about(&self) {
        let (world, bucket) = (&self.world, &self.bucket);
        match self.condition {
            SecretChanged => world.set_next_start(
                "n3",
                Ok(NextStart::new(Secret::new("other"), world.network.host("n3"))),
            ),
            Forced => {
                let mut next =
                    NextStart::new(listed_options("n3", false).secret, world.network.host("n3"));
                next.drops_other_members = true;
                world.set_next_start("n3", Ok(next));
            }
            _ => {}
        }
        for name in NAMES {
            self.start(name).await;
        }
        clients::wait_for_voters(world, &NAMES, 3).await;
        sleep(Duration::from_secs(1)).await;
        match self.condition {
            Down(names) => names.iter().for_each(|name| world.kill(name)),
            Hung(names) => names.iter().for_each(|name| set_hung(world, name, true)),
            Stalled(names) => names.iter().for_each(|name| world.set_paused(name, true)),
            Full(names) => fill_disks(world, names).await,
            CutOff(names) => isolate(world, "n2", names),
            OneWayCut(from, to) => world.network.cut(from, to),
            NoNewConnections(one, other) => {
                world.gateway("n2").unwrap().health().await;
                world.network.refuse_new(one, other);
            }
            SlowLink { ms } => {
                world.network.set_round_trip("n2", "n3", Duration::from_millis(ms));
                world.network.reset("n2", "n3");
                sleep(Duration::from_secs(10)).await;
            }
            StoreStalled(names) => {
                names.iter().for_each(|name| world.stall_store(name, in_an_hour()));
                let _ = clients::put(world, "n2", "k", b"v", None).await;
                sleep(Duration::from_secs(6)).await;
            }
            FullBesideStalledStore => {
                world.stall_store("n3", in_an_hour());
                clients::put(world, "n1", "k", b"v", None).await.unwrap();
                fill_disks(world, &["n2"]).await;
                sleep(Duration::from_secs(6)).await;
            }
            RefusedByLeader => world.network.refuse("n1", "n2"),
            Empty(names) => {
                names.iter().for_each(|name| world.kill(name));
                for name in names {
                    world.lose_disk(name);
                    self.start(name).await;
                }
            }
            FollowerHasOtherDirectory => {
                for leader in ["n3", "n1"] {
                    clients::transfer(world, "n2", leader).await.unwrap();
                    sleep(Duration::from_secs(8)).await;
                }
            }
            BucketLocked => {
                bucket.state().is_write_once = true;
                for _ in 0..10 {
                    clients::put(world, "n1", "k", b"v", None).await.unwrap();
                    sleep(Duration::from_secs(3)).await;
                }
            }
            FollowerCannotUpload | FollowerLacksBackupKey | BackupOn(_) => {
                sleep(Duration::from_secs(8)).await
            }
            Removed => clients::remove(world, "n1", "n2").await.unwrap(),
            Lagging => {
                world.kill("n3");
                sleep(Duration::from_secs(5)).await;
                put_marked(world, "n1", 300).await;
                sleep(Duration::from_secs(1)).await;
                self.start("n3").await;
            }
            QuotaUsed { percent } => {
                let used_bytes = world.metrics("n1").unwrap().db_live_bytes.get();
                world.set_quota("n1", used_bytes * 100 / percent);
                ["n2", "n3"].into_iter().for_each(|name| world.set_quota(name, 1 << 30));
            }
            SmallQuotaOnFollower => {
                ["n1", "n2"].into_iter().for_each(|name| world.set_quota(name, 1 << 30));
                world.set_quota("n3", 1);
            }
            QuotaOnFollowerOnly => world.set_quota("n3", 1),
            Alarmed(kind) => {
                let alarm = Operation::SetAlarm { alarm: Alarm { kind, node_id: 0 }, is_on: true };
                clients::write(world, "n1", alarm, None).await.unwrap();
            }
            Corrupt => {
                put_marked(world, "n3", 60).await;
                world.kill("n3");
                corrupt_marks(&world.disk("n3").unwrap(), kv::FILE);
                self.start("n3").await;
                clients::wait_for_voters(world, &NAMES, 3).await;
                clients::get(world, "n3", "marked").await.unwrap_err();
            }
            BucketDown => {
                bucket.state().is_down = true;
                clients::put(world, "n1", "k", b"v", None).await.unwrap();
            }
            CertificateLeft { days } => {
                let now = world.clock("n3").unwrap().unix_ms() / 1_000;
                let (metrics, in_days) = (world.metrics("n3").unwrap(), |days: i64| {
                    now.saturating_add_signed(days * 86_400)
                });
                metrics.tls_expires_seconds.set(in_days(days));
                metrics.tls_renew_by_seconds.set(in_days(days - 30));
            }
            SlowDisks { .. } => {
                let measure = async {
                    for _ in 0..16 {
                        sleep(Duration::from_millis(60)).await;
                        world.gateway("n1").unwrap().health().await;
                    }
                };
                tokio::select! { () = measure => {}, () = self.maintain() => {} }
            }
            Intact | OtherKey | SecretChanged | Forced => {}
        }
    }

    fn protection(&self, name: &str) -> Protection {
        let (mut bucket, mut settings) = (self.bucket.clone(), Config::default().backup);
        match (self.condition, name) {
            (FollowerCannotUpload, "n3") => bucket.is_read_only = true,
            (FollowerHasOtherDirectory, "n3") => bucket = Bucket::new(self.world.random.clone()),
            (BucketLocked, _) => {
                settings.retention = Duration::from_secs(4);
                settings.snapshot_interval = Duration::from_secs(1);
            }
            _ => {}
        }
        let backup = Some(BackupOptions::new(Arc::new(bucket), settings, Duration::ZERO));
        let key = format!("{:064}", 1 + u8::from(name == "n3"));
        let keys = Keyring::parse(key.as_bytes(), || [7; 32]).unwrap();
        match self.condition {
            BackupOn(names) if !names.contains(&name) => Protection::default(),
            BackupOn(_)
            | BucketDown
            | BucketLocked
            | FollowerCannotUpload
            | FollowerHasOtherDirectory => Protection { backup, ..Protection::default() },
            OtherKey => Protection { keys, backup: None },
            FollowerLacksBackupKey => Protection { keys, backup },
            _ => Protection::default(),
        }
    }
}

fn in_an_hour() -> Instant {
    Instant::now() + Duration::from_hours(1)
}
