//! The verdict on a cluster in each condition, compared with what a write does.

use std::sync::Arc;
use std::time::Duration;

use conure_simulation::backups::bucket::Bucket;
use conure_simulation::client as clients;
use conure_simulation::world::World;
use conuredb::actors::backup::BackupOptions;
use conuredb::actors::node::Protection;
use conuredb::api::health::Verdict::{self, Degraded, Healthy, Unavailable, Unknown};
use conuredb::api::health::{ClusterHealth, Severity};
use conuredb::config::Config;
use conuredb::env::Clock;
use conuredb::storage::encryption::Keyring;
use conuredb::storage::kv;
use conuredb::types::{Alarm, AlarmKind, Operation};
use tokio::time::{Instant, sleep};

use self::Condition::*;
use super::corruption::{corrupt_marks, put_marked};
use super::full_leader::fill_disks;
use super::{NAMES, isolate, listed_options, set_hung};

type Names = &'static [&'static str];

/// A condition of a cluster that `n1` leads.
#[derive(Debug, Clone, Copy)]
enum Condition {
    Intact,
    Down(Names),
    Hung(Names),
    Stalled(Names),
    Full(Names),
    /// `n2` is cut off from these.
    CutOff(Names),
    Lagging,
    Removed,
    QuotaUsed {
        percent: u64,
    },
    SmallQuotaOnFollower,
    Alarmed(AlarmKind),
    Corrupt,
    BackupOn(Names),
    BucketDown,
    CertificateLeft {
        days: i64,
    },
    OlderRelease(&'static str),
    OtherKey,
}

/// The condition; then the verdict of `n2`, the failures tolerated, and the problems that are more than notices.
#[rustfmt::skip]
const TABLE: &[(Condition, Verdict, Option<u64>, &str)] = &[
    (Intact, Healthy, Some(1), ""),
    (Down(&["n3"]), Degraded, Some(0), "member_down n3"),
    (Down(&["n1"]), Degraded, Some(0), "member_down n1"),
    (Down(&["n1", "n3"]), Unavailable, Some(0), "no_quorum, member_down n1, member_not_ready n2, member_down n3"),
    (Hung(&["n3"]), Degraded, Some(0), "member_unreachable n3"),
    (Hung(&["n1", "n3"]), Unknown, None, "cut_off n2, member_unreachable n1, member_not_ready n2, member_unreachable n3"),
    (Stalled(&["n3"]), Degraded, Some(0), "member_not_storing n3"),
    (Stalled(&["n2", "n3"]), Unavailable, Some(0), "no_quorum, member_not_storing n2, member_not_storing n3"),
    (Full(&["n3"]), Degraded, Some(0), "disk_full n3"),
    (Full(&["n2", "n3"]), Unavailable, Some(0), "disk_full n2, disk_full n3"),
    (CutOff(&["n1"]), Unknown, None, "cut_off n2, member_unreachable n1, member_not_ready n2"),
    (CutOff(&["n3"]), Degraded, Some(0), "member_unreachable n3"),
    (Lagging, Degraded, Some(0), "member_lagging n3"),
    (Removed, Unknown, None, "not_a_member n2"),
    (QuotaUsed { percent: 90 }, Degraded, Some(1), "quota_near n1"),
    (QuotaUsed { percent: 150 }, Unavailable, Some(0), "quota_reached n1"),
    (SmallQuotaOnFollower, Degraded, Some(1), "quota_reached n3"),
    (Alarmed(AlarmKind::NoSpace), Unavailable, Some(0), "alarm"),
    (Alarmed(AlarmKind::Corrupt), Degraded, Some(1), "alarm"),
    (Corrupt, Degraded, Some(1), "corruption n3"),
    (BackupOn(&NAMES), Healthy, Some(1), ""),
    (BackupOn(&["n1", "n2"]), Degraded, Some(1), "backup_location_mismatch n3"),
    (BackupOn(&["n2", "n3"]), Degraded, Some(1), "backup_not_running n1, backup_location_mismatch n1"),
    (BucketDown, Degraded, Some(1), "backup_failing n1"),
    (CertificateLeft { days: 90 }, Healthy, Some(1), ""),
    (CertificateLeft { days: 5 }, Degraded, Some(1), "certificate_expiring n3"),
    (CertificateLeft { days: -1 }, Degraded, Some(1), "certificate_expired n3"),
    (OlderRelease("n1"), Unknown, None, "release_mismatch n1"),
    (OlderRelease("n3"), Degraded, Some(1), "release_mismatch n3"),
    (OtherKey, Degraded, Some(1), "encryption_key_mismatch n3"),
];

#[test]
fn verdict_matches_what_a_write_does() {
    for is_etcd_mode in [false, true] {
        for &(condition, verdict, tolerated, problems) in TABLE {
            World::run(1, |world| async move {
                condition.create(&world, is_etcd_mode).await;
                sleep(Duration::from_secs(3)).await;
                let asked_at = Instant::now();
                let health = world.gateway("n2").unwrap().health().await;
                let context = format!("{condition:?} (etcd mode: {is_etcd_mode}): {health:#?}");
                assert!(asked_at.elapsed() < Duration::from_millis(2_200), "{context}");
                let found = (health.verdict, health.failures_tolerated, list(&health));
                assert_eq!(found, (verdict, tolerated, problems.to_owned()), "{context}");
                assert_eq!(world.metrics("n2").unwrap().cluster_health.get(), verdict as u64);
                let put = clients::put(&world, "n2", "k", b"v", None).await;
                let succeeds =
                    matches!(verdict, Healthy | Degraded) || matches!(condition, OlderRelease(_));
                assert_eq!(put.is_ok(), succeeds, "{put:?} under {context}");
            });
        }
    }
}

fn list(health: &ClusterHealth) -> String {
    let problems = health.problems.iter().filter(|problem| problem.severity != Severity::Notice);
    let problems = problems
        .map(|it| it.member.as_ref().map_or(it.code.clone(), |name| format!("{} {name}", it.code)));
    Vec::from_iter(problems).join(", ")
}

impl Condition {
    async fn create(self, world: &World, is_etcd_mode: bool) {
        let bucket = Bucket::new(world.random.clone());
        let start = async |name: &str| {
            let mut options = listed_options(name, is_etcd_mode);
            options.rules.replace_damaged = false;
            options.timing.snapshot_bytes_per_second = 1_000;
            // The first node sets the cluster's level.
            if matches!(self, OlderRelease(older) if older == name || world.start_count("n1") == 0)
            {
                options.newest_level = 9;
            }
            world.protect(name, self.protection(name, &bucket));
            world.try_start(name, options).await.unwrap();
        };
        for name in NAMES {
            start(name).await;
        }
        clients::wait_for_voters(world, &NAMES, 3).await;
        sleep(Duration::from_secs(1)).await;
        match self {
            Down(names) => names.iter().for_each(|name| world.kill(name)),
            Hung(names) => names.iter().for_each(|name| set_hung(world, name, true)),
            Stalled(names) => names.iter().for_each(|name| world.set_paused(name, true)),
            Full(names) => fill_disks(world, names).await,
            CutOff(names) => isolate(world, "n2", names),
            Removed => clients::remove(world, "n1", "n2").await.unwrap(),
            Lagging => {
                world.kill("n3");
                sleep(Duration::from_secs(5)).await;
                put_marked(world, "n1", 300).await;
                sleep(Duration::from_secs(1)).await;
                start("n3").await;
            }
            QuotaUsed { percent } => {
                let used_bytes = world.metrics("n1").unwrap().db_live_bytes.get();
                world.set_quota("n1", used_bytes * 100 / percent);
            }
            SmallQuotaOnFollower => world.set_quota("n3", 1),
            Alarmed(kind) => {
                let alarm = Operation::SetAlarm { alarm: Alarm { kind, node_id: 0 }, is_on: true };
                clients::write(world, "n1", alarm, None).await.unwrap();
            }
            Corrupt => {
                put_marked(world, "n3", 60).await;
                world.kill("n3");
                corrupt_marks(&world.disk("n3").unwrap(), kv::FILE);
                start("n3").await;
                clients::wait_for_voters(world, &NAMES, 3).await;
                clients::get(world, "n3", "marked").await.unwrap_err();
            }
            BucketDown => {
                bucket.state().is_down = true;
                clients::put(world, "n1", "k", b"v", None).await.unwrap();
            }
            CertificateLeft { days } => {
                let now = world.clock("n3").unwrap().unix_ms() / 1_000;
                world
                    .metrics("n3")
                    .unwrap()
                    .tls_expires_seconds
                    .set(now.saturating_add_signed(days * 86_400));
            }
            OlderRelease("n3") => {
                clients::transfer(world, "n1", "n2").await.unwrap();
                world.kill("n1");
                start("n1").await;
            }
            Intact | BackupOn(_) | OlderRelease(_) | OtherKey => {}
        }
    }

    fn protection(self, name: &str, bucket: &Bucket) -> Protection {
        let backup =
            BackupOptions::new(Arc::new(bucket.clone()), Config::default().backup, Duration::ZERO);
        let key = format!("{:064}", 1 + u8::from(name == "n3"));
        match self {
            BackupOn(names) if !names.contains(&name) => Protection::default(),
            BackupOn(_) | BucketDown => {
                Protection { backup: Some(backup), ..Protection::default() }
            }
            OtherKey => Protection {
                keys: Keyring::parse(key.as_bytes(), || [7; 32]).unwrap(),
                backup: None,
            },
            _ => Protection::default(),
        }
    }
}
