//! After a power cut of all three machines, one file of one node is damaged. The others keep the data and the users, and the
//! damaged node never serves without them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use conure_node::actors::raft::members::directory::find_fault;
use conure_node::actors::raft::members::recover::Survivor;
use conure_node::actors::raft::state_machine::stored_members;
use conure_simulation::client as clients;
use conure_simulation::environment::options;
use conure_simulation::world::World;
use conure_storage::storage::disk::{Calls, Disk, Fault, MemDisk};
use conure_storage::storage::identity::{self, Identity};
use conure_storage::storage::kv::{self, Kv, KvSnapshot};
use tokio::time::sleep;

use super::{
    NAMES, add_first_user, listed_options, other_nodes, put_eventually, start_three_nodes,
};

const SEGMENT: &str = "log-0000000000000001.seg";
const COMMIT: &str = "commit";

type Disks = BTreeMap<&'static str, MemDisk>;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Damage {
    Missing,
    Empty,
    CutShort,
    /// Cut short, and extended again.
    Zeroed,
    Corrupt,
    OfOtherMember,
    OfOtherCluster,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Age {
    /// As release 0.6 leaves a young cluster: without a checkpoint, and without an extent in the commit file.
    BeforeCheckpoint,
    /// The checkpoint has the members, but no users.
    AfterCheckpoint,
    /// The log has lost its beginning to a purge.
    AfterPurge,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Resumed,
    Replaced,
    Refused,
    /// It runs, but as a node of a cluster that it cannot reach.
    Isolated,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    file: &'static str,
    damage: Damage,
    age: Age,
    victim: &'static str,
    starts_first: bool,
}

async fn start(world: &World, name: &str, age: Age) -> bool {
    let mut options = listed_options(name, false);
    options.timing.keep_entries = if age == Age::AfterPurge { 10 } else { 1_000 };
    world.try_start(name, options).await.is_ok()
}

/// Returns the disks of a stopped cluster that has a key and a user.
fn cluster(seed: u64, age: Age) -> Disks {
    let script = async |world: World| {
        for name in NAMES {
            assert!(start(&world, name, age).await);
        }
        clients::wait_for_voters(&world, &NAMES, 3).await;
        sleep(Duration::from_secs(1)).await;
        for _ in 0..if age == Age::AfterPurge { 60 } else { 1 } {
            put_eventually(&world, "n1", "owner", &seed.to_le_bytes()).await;
        }
        add_first_user(&world, "n1").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        NAMES.iter().for_each(|name| world.kill(name));
        Disks::from(NAMES.map(|name| (name, world.disk(name).unwrap())))
    };
    let disks = World::run(seed, script).0;
    for disk in disks.values().filter(|_| age == Age::BeforeCheckpoint) {
        Kv::open(Arc::new(disk.clone()), Default::default()).unwrap().wipe().unwrap();
        disk.open(COMMIT).unwrap().set_len(36).unwrap();
    }
    disks
}

fn copy(disk: &MemDisk) -> Arc<dyn Disk> {
    Arc::new(disk.fork())
}

fn checkpoint(world: &World, name: &str) -> KvSnapshot {
    Kv::open(copy(&world.disk(name).unwrap()), Default::default()).unwrap().reader().snapshot()
}

impl Case {
    fn damaged_disk(self, own: &Disks, other: &Disks) -> MemDisk {
        let read = |disk: &MemDisk| disk.contents().remove(self.file).unwrap();
        let disk = own[self.victim].fork();
        let bytes = read(&disk);
        disk.remove(self.file).unwrap();
        let bytes = match self.damage {
            Damage::Missing => return disk,
            Damage::Empty => Vec::new(),
            Damage::CutShort => bytes[..4_096.min(bytes.len() / 2)].to_vec(),
            Damage::Zeroed => {
                let kept = 4_096.min(bytes.len() / 2);
                [&bytes[..kept], &vec![0; bytes.len() - kept]].concat()
            }
            Damage::Corrupt => bytes.iter().map(|byte| !byte).collect(),
            Damage::OfOtherMember => read(&own["n3"]),
            Damage::OfOtherCluster => read(&other[self.victim]),
        };
        disk.open(self.file).unwrap().write_at(0, &bytes).unwrap();
        disk
    }

    fn expected(self) -> Outcome {
        let is_young = self.age == Age::BeforeCheckpoint;
        match (self.file, self.damage) {
            (identity::FILE, Damage::OfOtherCluster) if is_young => Outcome::Isolated,
            (identity::FILE, _) => Outcome::Refused,
            (SEGMENT, _) => Outcome::Replaced,
            (kv::FILE, Damage::Missing) if self.age != Age::AfterPurge => Outcome::Resumed,
            (kv::FILE, Damage::OfOtherMember) => Outcome::Resumed,
            // An empty store needs only one meta page, and is the same in every cluster.
            (kv::FILE, Damage::CutShort | Damage::Zeroed | Damage::OfOtherCluster) if is_young => {
                Outcome::Resumed
            }
            (kv::FILE, _) => Outcome::Replaced,
            (COMMIT, Damage::OfOtherMember | Damage::OfOtherCluster) if is_young => {
                Outcome::Replaced
            }
            _ => Outcome::Resumed,
        }
    }

    async fn run(self, world: &World, own: &Disks, damaged: MemDisk) -> Outcome {
        let (victim, mut running) = (self.victim, other_nodes(self.victim));
        world.set_up(victim, damaged);
        let mut has_started = self.starts_first && self.start_victim(world).await;
        for name in &running {
            world.set_up(name, own[name].fork());
            assert!(start(world, name, self.age).await);
        }
        if !self.starts_first {
            clients::leader(world, &running).await;
            has_started = self.start_victim(world).await;
        }
        let cluster_of = |name| Some((world.gateway(name)?.state)().cluster_id);
        let is_member = cluster_of(victim) == cluster_of("n3");
        running.extend(is_member.then_some(victim));
        clients::wait_for(world, &format!("{self:?}"), async |world| {
            self.assert_not_open(world);
            clients::are_healthy(world, &running, 3).await.then_some(())
        })
        .await;
        let node_id = |disk: &MemDisk| Identity::load(&copy(disk)).unwrap().unwrap().node_id;
        let is_new = |name: &str| node_id(&world.disk(name).unwrap()) != node_id(&own[name]);
        for name in running {
            let owner = clients::get(world, name, "owner").await.unwrap().unwrap();
            assert_eq!(owner[..], 1_u64.to_le_bytes(), "{self:?}");
            assert!(!world.gateway(name).unwrap().security.access().is_open(), "{self:?}");
            assert!(name == victim || !is_new(name), "{self:?}");
        }
        if !has_started {
            Outcome::Refused
        } else if !is_member {
            clients::get(world, victim, "owner").await.unwrap_err();
            Outcome::Isolated
        } else if is_new(victim) {
            Outcome::Replaced
        } else {
            Outcome::Resumed
        }
    }

    async fn start_victim(self, world: &World) -> bool {
        let has_started = start(world, self.victim, self.age).await;
        for _ in 0..100 {
            self.assert_not_open(world);
            sleep(Duration::from_millis(10)).await;
        }
        has_started
    }

    fn assert_not_open(self, world: &World) {
        let gateway = world.gateway(self.victim).filter(|it| it.has_access_rules());
        assert!(gateway.is_none_or(|it| !it.security.access().is_open()), "{self:?}");
    }
}

fn run_matrix(age: Age) {
    use Damage::*;
    let (own, other) = (cluster(1, age), cluster(2, age));
    for file in [identity::FILE, SEGMENT, kv::FILE, COMMIT, "reserve"] {
        for damage in [Missing, Empty, CutShort, Zeroed, Corrupt, OfOtherMember, OfOtherCluster] {
            for (victim, starts_first) in [("n1", true), ("n1", false), ("n2", true), ("n2", false)]
            {
                let case = Case { file, damage, age, victim, starts_first };
                let disk = case.damaged_disk(&own, &other);
                let is_intact = matches!(find_fault(copy(&disk)), Ok(None));
                let is_recoverable = Survivor::open(&copy(&disk), Default::default()).is_ok();
                let outcome = World::run(3, async |world| case.run(&world, &own, disk).await).0;
                assert_eq!(outcome, case.expected(), "{case:?}");
                // Without an extent, the files of a joiner may simply predate its membership.
                if (file, age) != (identity::FILE, Age::BeforeCheckpoint)
                    || !matches!(damage, OfOtherMember | OfOtherCluster)
                {
                    assert_eq!(is_recoverable, outcome == Outcome::Resumed, "{case:?}");
                    assert_eq!(
                        is_intact,
                        is_recoverable && (file, damage) != (kv::FILE, Missing),
                        "{case:?}"
                    );
                }
            }
        }
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn any_file_is_damaged_before_the_first_checkpoint() {
    run_matrix(Age::BeforeCheckpoint);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn any_file_is_damaged_after_a_checkpoint() {
    run_matrix(Age::AfterCheckpoint);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn any_file_is_damaged_after_a_purge() {
    run_matrix(Age::AfterPurge);
}

/// Fails each read of a start in turn, which covers every file.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn unreadable_file_stops_the_start_and_loses_nothing() {
    for age in [Age::BeforeCheckpoint, Age::AfterPurge] {
        let own = cluster(1, age);
        for victim in ["n1", "n2"] {
            let mut refusals = 0;
            for nth in 0..20 {
                let case = Case {
                    file: "",
                    damage: Damage::Missing,
                    age,
                    victim,
                    starts_first: nth % 2 == 0,
                };
                World::run(3, async |world| {
                    let disk = own[victim].fork();
                    disk.fail(Calls::Read, nth, Fault::Error(ErrorKind::PermissionDenied));
                    world.set_up(victim, disk.clone());
                    refusals += u32::from(!case.start_victim(&world).await);
                    disk.clear_faults();
                    world.kill(victim);
                    let outcome = case.run(&world, &own, world.disk(victim).unwrap()).await;
                    assert_eq!(outcome, Outcome::Resumed, "{case:?}");
                });
            }
            assert!(refusals >= 8, "{refusals}");
        }
    }
}

#[test]
fn founder_without_seeds_finds_its_peers_in_the_remaining_file() {
    for file in [SEGMENT, kv::FILE] {
        World::run(1, async |world| {
            start_three_nodes(&world).await;
            sleep(Duration::from_secs(1)).await;
            world.kill("n1");
            world.disk("n1").unwrap().open(file).unwrap().set_len(0).unwrap();
            world.start("n1", &[]).await;
            clients::wait_for_voters(&world, &NAMES, 3).await;
        });
    }
}

#[test]
fn only_node_refuses_without_its_log_and_its_checkpoint_is_recent() {
    World::run(1, async |world| {
        world.start("n1", &[]).await;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(stored_members(&checkpoint(&world, "n1")).unwrap().len(), 1);
        put_eventually(&world, "n1", "k", b"v").await;
        sleep(Duration::from_secs(125)).await;
        let state = world.state("n1").unwrap();
        world.kill("n1");
        let disk = world.disk("n1").unwrap();
        disk.remove(SEGMENT).unwrap();
        let files = disk.contents();
        let error = world.try_start("n1", options("n1", &[])).await.unwrap_err();
        assert!(error.to_string().contains("the log is missing"), "{error}");
        assert!(disk.contents() == files);
        assert_eq!(
            Survivor::salvage(&copy(&disk), Default::default()).unwrap().0.checkpoint,
            state.applied()
        );
    });
}

#[test]
fn only_node_with_an_older_segment_refuses_and_its_valid_entries_are_salvaged() {
    for has_extent in [true, false] {
        World::run(1, async |world| {
            world.start("n1", &[]).await;
            sleep(Duration::from_secs(1)).await;
            put_eventually(&world, "n1", "kept", b"").await;
            let older = world.disk("n1").unwrap().contents().remove(SEGMENT).unwrap();
            let kept = world.state("n1").unwrap().applied();
            put_eventually(&world, "n1", "lost", b"").await;
            sleep(Duration::from_secs(1)).await;
            world.kill("n1");
            let disk = world.disk("n1").unwrap();
            disk.open(SEGMENT).unwrap().write_at(0, &older).unwrap();
            if !has_extent {
                disk.open(COMMIT).unwrap().set_len(36).unwrap();
            }
            world.try_start("n1", options("n1", &[])).await.unwrap_err();
            assert_eq!(
                Some(Survivor::salvage(&copy(&disk), Default::default()).unwrap().0.last),
                kept
            );
        });
    }
}

#[test]
fn majority_without_logs_is_reported_as_a_lost_quorum() {
    let disks = cluster(1, Age::AfterCheckpoint);
    World::run(1, async |world| {
        for (name, disk) in disks {
            if name != "n3" {
                disk.remove(SEGMENT).unwrap();
            }
            world.set_up(name, disk);
            assert!(start(&world, name, Age::AfterCheckpoint).await);
        }
        sleep(Duration::from_secs(2)).await;
        assert_eq!(world.gateway("n3").unwrap().health().await.problems[0].code, "no_quorum");
    });
}
