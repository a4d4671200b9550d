//! The verdict on a cluster in each condition, compared with what a write, a failure and a restart do.

mod codes;
mod conditions;

use std::time::Duration;

use conure_simulation::client as clients;
use conure_simulation::world::World;
use conuredb::api::health::Verdict::{self, Degraded, Healthy, Unavailable, Unknown};
use conuredb::api::health::{ClusterHealth, Severity};
use conuredb::types::AlarmKind;
use tokio::time::{Instant, sleep, timeout};

use self::conditions::Condition::{self, *};
use self::conditions::Site;
use super::{NAMES, other_nodes, put_eventually, set_hung};

/// The time within which puts must resume after a failure, and a restarted member must be ready.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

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
    (OneWayCut("n3", "n2"), Degraded, Some(0), "member_unreachable n3"),
    (NoNewConnections("n2", "n3"), Degraded, Some(0), "link_down n2, link_down n3"),
    (NoNewConnections("n1", "n3"), Degraded, Some(0), "link_down n1, cannot_restart n1, link_down n3, cannot_restart n3"),
    (SlowLink { ms: 200 }, Healthy, Some(1), ""),
    (SlowLink { ms: 250 }, Degraded, Some(0), "election_too_slow n2, election_too_slow n3"),
    (SlowDisks { ms: 200 }, Healthy, Some(1), ""),
    (SlowDisks { ms: 700 }, Degraded, Some(0), "election_too_slow n2, election_too_slow n3"),
    (StoreStalled(&["n1"]), Degraded, Some(0), "member_not_storing n1"),
    (StoreStalled(&["n1", "n3"]), Degraded, Some(0), "member_not_storing n1, member_not_storing n3"),
    (FullBesideStalledStore, Degraded, Some(0), "disk_full n2, member_not_storing n3"),
    (RefusedByLeader, Unknown, None, "cut_off n2, member_down n1, member_not_ready n2"),
    (Empty(&["n1", "n3"]), Unavailable, Some(0), "no_quorum, member_empty n1, member_not_ready n2, member_empty n3"),
    (Empty(&["n2", "n3"]), Unavailable, Some(0), "no_quorum, member_empty n2, member_empty n3"),
    (SecretChanged, Degraded, Some(1), "cannot_restart n3"),
    (Forced, Degraded, Some(1), "cannot_restart n3"),
    (Lagging, Degraded, Some(0), "member_lagging n3"),
    (Removed, Unknown, None, "not_a_member n2"),
    (QuotaUsed { percent: 90 }, Degraded, Some(1), "quota_near n1, quota_mismatch n1"),
    (QuotaUsed { percent: 150 }, Unavailable, Some(0), "quota_reached n1, quota_mismatch n1"),
    (SmallQuotaOnFollower, Degraded, Some(0), "quota_reached n3, quota_mismatch n3"),
    (QuotaOnFollowerOnly, Unavailable, Some(0), "quota_reached n1, quota_mismatch n3"),
    (Alarmed(AlarmKind::NoSpace), Unavailable, Some(0), "alarm"),
    (Alarmed(AlarmKind::Corrupt), Degraded, Some(1), "alarm"),
    (Corrupt, Degraded, Some(0), "corruption n3"),
    (BackupOn(&NAMES), Healthy, Some(1), ""),
    (BackupOn(&["n1", "n2"]), Degraded, Some(1), "backup_location_mismatch n3"),
    (BackupOn(&["n2", "n3"]), Degraded, Some(1), "backup_not_running n1, backup_location_mismatch n1"),
    (BucketDown, Degraded, Some(1), "backup_failing n1"),
    (BucketLocked, Degraded, Some(1), "backup_retention_failing n1"),
    (FollowerCannotUpload, Degraded, Some(1), "backup_standby_failing n3"),
    (FollowerHasOtherDirectory, Degraded, Some(1), "backup_standby_failing n3"),
    (FollowerLacksBackupKey, Degraded, Some(1), "backup_standby_failing n3, encryption_key_mismatch n3"),
    (CertificateLeft { days: 90 }, Healthy, Some(1), ""),
    (CertificateLeft { days: 5 }, Degraded, Some(1), "certificate_expiring n3"),
    (CertificateLeft { days: -1 }, Degraded, Some(1), "certificate_expired n3"),
    (OtherKey, Degraded, Some(1), "encryption_key_mismatch n3"),
];

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn verdict_and_predictions_hold() {
    check_table(false, true);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn verdict_and_predictions_hold_in_etcd_mode() {
    check_table(true, conure_harness::test_size(false, true));
}

#[test]
fn node_whose_open_connections_work_reports_no_lost_quorum() {
    World::run(1, async |world| {
        Site::create(world.clone(), Intact, false).await;
        clients::put(&world, "n2", "k", b"v", None).await.unwrap();
        for other in other_nodes("n2") {
            world.network.refuse_new("n2", other);
        }
        let health = world.gateway("n2").unwrap().health().await;
        assert_eq!(health.verdict, Unknown, "{health:?}");
        clients::put(&world, "n2", "k", b"v", None).await.unwrap();
    });
}

#[test]
fn leader_counts_a_voter_that_gives_no_report_while_that_acknowledges_it() {
    World::run(1, async |world| {
        Site::create(world.clone(), Down(&["n1"]), false).await;
        // A new leader has connections for its entries, but none for a survey.
        put_eventually(&world, "n2", "k", b"v").await;
        let (leader, follower) = if world.is_leader("n2") { ("n2", "n3") } else { ("n3", "n2") };
        world.network.refuse_new(leader, follower);
        let health = world.gateway(leader).unwrap().health().await;
        assert_eq!(health.verdict, Unknown, "{health:?}");
        clients::put(&world, leader, "k", b"v", None).await.unwrap();

        set_hung(&world, follower, true);
        sleep(Duration::from_secs(3)).await;
        let health = world.gateway(leader).unwrap().health().await;
        assert_eq!(health.verdict, Unavailable, "{health:?}");
    });
}

/// Returns the verdict of `n2` when it has a disk fault and has lost `n3`, and whether a put at the leader succeeds.
fn verdict_without_n3(disk_fault: Condition, lose_n3: fn(&World)) -> (Verdict, bool) {
    let check = async |world: World| {
        Site::create(world.clone(), disk_fault, false).await;
        lose_n3(&world);
        let verdict = world.gateway("n2").unwrap().health().await.verdict;
        (verdict, clients::put(&world, "n1", "k", b"v", None).await.is_ok())
    };
    World::run(1, check).0
}

#[test]
fn follower_with_a_full_disk_counts_a_voter_that_only_it_cannot_reach() {
    let full = Full(&["n2"]);
    assert_eq!(verdict_without_n3(full, |it| it.network.cut("n2", "n3")), (Degraded, true));
    assert_eq!(verdict_without_n3(full, |it| it.network.refuse("n2", "n3")), (Degraded, true));
}

#[test]
fn follower_with_a_stalled_disk_reports_no_lost_quorum_behind_a_firewall() {
    let stalled = Stalled(&["n2"]);
    assert_eq!(verdict_without_n3(stalled, |it| it.network.refuse("n2", "n3")), (Unknown, true));
}

#[test]
fn follower_with_a_disk_fault_does_not_count_a_voter_that_has_just_failed() {
    assert_eq!(verdict_without_n3(Full(&["n2"]), |it| it.kill("n3")).0, Unavailable);
    assert_eq!(verdict_without_n3(Full(&["n2"]), |it| set_hung(it, "n3", true)).0, Unavailable);
    assert_eq!(verdict_without_n3(Stalled(&["n2"]), |it| it.kill("n3")).0, Unavailable);
}

fn check_table(is_etcd_mode: bool, tries_predictions: bool) {
    for &(condition, verdict, tolerated, problems) in TABLE {
        World::run(1, async |world| {
            let site = Site::create(world.clone(), condition, is_etcd_mode).await;
            let check = async {
                sleep(Duration::from_secs(3)).await;
                let asked_at = Instant::now();
                let health = world.gateway("n2").unwrap().health().await;
                let context = format!("{condition:?}: {health:?}");
                assert!(
                    asked_at.elapsed()
                        < Duration::from_millis(2_200) + 5 * world.network.longest_round_trip(),
                    "{context}"
                );
                let found = (health.verdict, health.failures_tolerated, list(&health));
                assert_eq!(found, (verdict, tolerated, problems.to_owned()), "{context}");
                assert_eq!(world.metrics("n2").unwrap().cluster_health.get(), verdict as u64);
                let put = clients::put(&world, "n2", "k", b"v", None).await;
                let succeeds = matches!(verdict, Healthy | Degraded);
                assert_eq!(put.is_ok(), succeeds, "{put:?} under {context}");
                for name in NAMES.into_iter().filter(|_| tries_predictions) {
                    try_predictions(&site, name, condition).await;
                }
            };
            tokio::select! { () = check => {}, () = site.maintain() => {} }
        });
    }
}

/// Stops and restarts a member if any node predicts that this is harmless.
async fn try_predictions(site: &Site, name: &str, condition: Condition) {
    let (world, mut may_fail, mut may_restart) = (&site.world, false, false);
    for gateway in NAMES.into_iter().filter_map(|it| world.gateway(it)) {
        let health = gateway.health().await;
        if matches!(health.verdict, Healthy | Degraded) {
            let is_approved = health.check_restarts(&[name.into()]).is_ok();
            assert!(
                is_approved || health.verdict == Degraded || health.failures_tolerated == Some(0),
                "{condition:?}: {health:?}"
            );
            may_fail |= health.failures_tolerated > Some(0);
            may_restart |= is_approved;
        }
    }
    if !may_fail && !may_restart {
        return;
    }
    world.crash(name);
    world.network.set_paused(name, false);
    let put =
        async |world: &World| clients::put(world, other_nodes(name)[0], "k", b"v", None).await.ok();
    let resumed = timeout(RECOVERY_TIME, clients::wait_for(world, "a put", put)).await;
    assert!(resumed.is_ok(), "{condition:?}: puts fail without {name}");
    site.start(name).await;
    // These start, and still have to catch up or to be added.
    if may_restart && !matches!(condition, Lagging | Removed) {
        let is_ready = async |world: &World| {
            clients::status(world, name).await?.not_ready.is_empty().then_some(())
        };
        let returned =
            timeout(RECOVERY_TIME, clients::wait_for(world, "readiness", is_ready)).await;
        assert!(returned.is_ok(), "{condition:?}: {name} does not return");
    }
}

fn list(health: &ClusterHealth) -> String {
    let problems = health.problems.iter().filter(|problem| problem.severity != Severity::Notice);
    let problems = problems
        .map(|it| it.member.as_ref().map_or(it.code.clone(), |name| format!("{} {name}", it.code)));
    Vec::from_iter(problems).join(", ")
}
