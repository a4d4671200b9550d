//! The end of some runs: the cluster is lost, and the operator creates a new one on the same machines.
//!
//! Its data comes from a survivor, from a backup file or from the continuous backup. The other nodes join under faults, and
//! after a recovery the machines that were taken for lost return. The new cluster must have the expected records and
//! every write that it acknowledges, issue only higher revisions, and continue the backup.

use std::cell::RefCell;

use conure_node::actors::messages::Consistency;
use conure_storage::storage::kv::model::State;
use conuredb::api::health::Verdict;
use conuredb::types::{ClusterId, Expiry, NEWEST_LEVEL};
use tokio::time::{Duration, sleep};

use crate::backups::restores::records_of;
use crate::client;
use crate::coverage::Condition;
use crate::faults::{Faults, Plan};
use crate::features::{Choose, Feature};
use crate::final_state::check_no_plaintext;
use crate::http::{Method, Request};
use crate::operator::Operator;
use crate::operator::changes::add_member;
use crate::operator::convergence::{CONVERGENCE_TIMEOUT, converge};
use crate::operator::settings::Settings;
use crate::probe::{PREFIX, Probe};
use crate::recovery;
use crate::restores::{self, BackupFile};
use crate::slow_links::adjust_deadline;
use crate::timeline::Timeline;
use crate::trial::FOREVER;

/// The prefix of the keys whose TTL or lease outlasts the run.
const LONG_LIVED: &str = "long-lived/";

/// The machine that joins a recovered cluster, and was no member of the old one.
const NEW_MEMBER: &str = "r1";

/// Writes a key with a TTL and one with a lease, which a new cluster must keep.
pub async fn write_long_lived_keys(operator: &Operator) -> Result<(), String> {
    let (probe, node) = (Probe::new(operator, 0), &operator.names()[0]);
    let send = async |method: Method, target: String| {
        let request = Request::new(method, target).body("");
        probe.until("a write", async || probe.send(node, request.clone()).await).await
    };
    let granted = send(Method::POST, "/leases?ttl=1h".into()).await?;
    let lease = granted.json["id"].as_str().ok_or("a new lease has no ID")?;
    send(Method::PUT, format!("/kv/{LONG_LIVED}leased?lease={lease}")).await?;
    send(Method::PUT, format!("/kv/{LONG_LIVED}expiring?ttl=1h")).await.map(drop)
}

pub struct Disaster<'a> {
    operator: &'a Operator,
    plan: Plan,
    probe: Probe<'a>,
    /// The keys that the new cluster has acknowledged.
    written: RefCell<Vec<String>>,
}

impl<'a> Disaster<'a> {
    pub fn new(operator: &'a Operator, plan: &Plan, probe: Probe<'a>) -> Disaster<'a> {
        Disaster { operator, plan: plan.without_changes(), probe, written: RefCell::default() }
    }

    /// Loses all machines but one, and recovers from that. `expected` is the current state.
    pub async fn recover(&self, expected: &State) -> Result<(), String> {
        let Disaster { operator, probe, .. } = self;
        let (world, mut lost) = (&operator.world, operator.names());
        let survivor = lost.remove(world.random.below(lost.len() as u64) as usize);
        let are_disks_lost = world.random.one_in(3);
        if are_disks_lost {
            self.check_verdict_without_disks(&survivor).await?;
        }
        self.stop_cluster(true);
        let files = world.copy_files(&survivor).map_err(|error| error.to_string())?;
        operator.wipe(&survivor);
        recovery::recover_onto(world, &files, &survivor)?;
        operator.findings.record_fault("recovered_from_survivor");
        let cluster_id = self.start_first(&survivor).await?;

        lost.iter().for_each(|name| operator.give_up(name));
        let is_calm = world.random.one_in(2);
        if is_calm && !are_disks_lost {
            for name in &lost {
                sleep(Duration::from_millis(world.random.below(300))).await;
                operator.start(name).await;
            }
            for name in &lost {
                if client::view(world, name, Consistency::Linearizable).await.is_ok() {
                    return Err(format!(
                        "{name} serves the old cluster after the recovery of {survivor}"
                    ));
                }
            }
            probe
                .put(&survivor, "first")
                .await
                .map_err(|error| format!("the recovered node stopped serving: {error}"))?;
        }
        // Old members that cannot reach their successor go on with their own backup.
        self.rebuild(|id| id == cluster_id, expected, is_calm || are_disks_lost).await
    }

    /// Recovers while proxies hide whether the other machines run. A new member joins before any client has written, and the
    /// others return. Exactly one of the two clusters must then take writes.
    pub async fn recover_behind_proxies(&self) -> Result<(), String> {
        let Disaster { operator, probe, .. } = self;
        let (world, mut lost) = (&operator.world, operator.names());
        let survivor = lost.remove(world.random.below(lost.len() as u64) as usize);
        self.stop_cluster(true);
        let files = world.copy_files(&survivor).map_err(|error| error.to_string())?;
        operator.wipe(&survivor);
        recovery::recover_onto(world, &files, &survivor)?;
        operator.findings.record_fault("recovered_behind_proxies");
        world.network.add_proxies();
        operator.start(&survivor).await;
        probe
            .until("the recovered node", async || {
                probe.send(&survivor, Request::get("/readyz")).await
            })
            .await?;

        operator.prepare(NEW_MEMBER, Settings { is_learner: true, ..operator.settings(&survivor) });
        operator.start(NEW_MEMBER).await;
        let join = async || {
            add_member(operator, &survivor, NEW_MEMBER).await.map_err(|error| error.to_string())
        };
        probe.until("a new member", join).await?;
        for name in &lost {
            operator.give_up(name);
            operator.start(name).await;
        }
        sleep(adjust_deadline(world, Duration::from_secs(5))).await;
        if !lost.is_empty() && Probe::new(operator, 0).put_anywhere(&lost, "old").await.is_ok() {
            return Err(format!(
                "{lost:?} take writes, although the recovered {survivor} has admitted a member"
            ));
        }
        probe
            .until("a put in the new cluster", async || probe.put(&survivor, "new").await)
            .await
            .map(drop)
    }

    /// Loses all disks, and restores a file on one machine. `timeline` is the history of the original cluster.
    pub async fn restore_file(
        &self,
        file: &BackupFile,
        expected: &State,
        timeline: &Timeline,
    ) -> Result<(), String> {
        let (operator, newest) = (self.operator, self.probe.newest());
        let (world, names) = (&operator.world, operator.names());
        self.stop_cluster(true);
        names.iter().for_each(|name| operator.wipe(name));
        let first = world.random.pick(&names);
        file.restore_onto(world, &first)?;
        operator.findings.record_fault("restored_from_backup");
        self.start_first(&first).await?;
        self.rebuild(|_| true, expected, true).await?;
        // A disk that was full counts as such for a moment longer.
        self.probe.until("a put", async || self.probe.put(&first, "next").await).await?;
        file.remove_quotas(world, &first).await?;
        restores::check_remembered_revisions(
            world,
            [&first, &names[0]],
            file.revision,
            timeline,
            newest,
        )
        .await?;
        self.probe.put(&first, "last").await.map(drop)
    }

    /// Loses all disks, and starts empty nodes with `backup.restore_if_empty`.
    pub async fn restore_continuous_backup(&self, expected: &State) -> Result<(), String> {
        let (operator, names) = (self.operator, self.operator.names());
        self.stop_cluster(false);
        operator.set_initial_cluster(&names);
        for name in &names {
            operator.wipe(name);
            operator.change_settings(name, |settings| settings.restores_if_empty = true);
        }
        operator.cut_power_during_recovery(&names[0], operator.world.random.below(200));
        operator.start(&names[0]).await;
        operator.findings.record_fault("restored_from_continuous_backup");
        self.rebuild(|_| true, expected, true).await
    }

    /// Restarts the other voters with empty disks. The survivor must then report that the quorum is lost.
    async fn check_verdict_without_disks(&self, survivor: &str) -> Result<(), String> {
        let (operator, level) = (self.operator, self.operator.level());
        let others = Vec::from_iter(operator.names().into_iter().filter(|name| name != survivor));
        others.iter().for_each(|name| operator.wipe(name));
        let voters = operator.actual_voters();
        if voters.len() < 3 || !voters.iter().any(|name| name == survivor) || level < NEWEST_LEVEL {
            return Ok(());
        }
        operator.update_initial_cluster();
        operator.start_all().await;
        sleep(Duration::from_secs(5)).await;
        let health = self.probe.health(survivor).await?;
        operator.findings.record_coverage("verdict_without_disks");
        if health.verdict != Verdict::Unavailable {
            return Err(format!(
                "{others:?} have lost their disks, but {survivor} said {:?}",
                health.summary
            ));
        }
        Ok(())
    }

    /// Cuts the power of all machines, and prepares their settings for the new cluster.
    fn stop_cluster(&self, may_forget_backup: bool) {
        let operator = self.operator;
        let forgets_backup = may_forget_backup && operator.world.random.one_in(4);
        for name in operator.machines() {
            operator.take_down(&name, true, FOREVER);
            operator.change_settings(&name, |settings| {
                (settings.level, settings.is_learner, settings.is_odd) =
                    (NEWEST_LEVEL, false, false);
                settings.has_backup &= !forgets_backup;
            });
        }
        operator.update_initial_cluster();
        self.written.take();
    }

    /// Starts the first node of the new cluster, and returns that cluster's ID once it serves.
    async fn start_first(&self, name: &str) -> Result<ClusterId, String> {
        self.operator.start(name).await;
        self.probe
            .until("the first node of the new cluster", async || {
                self.probe.put(name, "first").await
            })
            .await?;
        self.cluster_of(name).ok_or_else(|| format!("{name} has stopped"))
    }

    /// Lets the other machines join under faults, and checks the result.
    async fn rebuild(
        &self,
        is_new: impl Fn(ClusterId) -> bool,
        expected: &State,
        is_only_writer: bool,
    ) -> Result<(), String> {
        let (operator, world) = (self.operator, &self.operator.world);
        for name in operator.names().iter().filter(|name| !world.is_running(name)) {
            operator.take_down(name, true, Duration::from_millis(world.random.below(1_500)));
        }
        tokio::select! {
            biased;
            () = Faults::new(operator, self.plan.clone()).run() => {}
            () = self.keep_writing(is_new) => {}
        }
        converge(operator, 3 * CONVERGENCE_TIMEOUT, "the loss of the old cluster").await?;
        for name in operator.names() {
            self.check_records(&name, expected)?;
        }
        check_no_plaintext(operator, expected)?;
        if is_only_writer && operator.settings(&operator.names()[0]).has_backup {
            operator.backup.check_new_cluster(operator).await?;
        }
        Ok(())
    }

    async fn keep_writing(&self, is_new: impl Fn(ClusterId) -> bool) {
        let operator = self.operator;
        for number in 0..u64::MAX {
            sleep(Duration::from_millis(100)).await;
            let node = operator.world.random.pick(&operator.names());
            if !self.cluster_of(&node).is_some_and(&is_new) {
                continue;
            }
            let lacks_backup =
                operator.features.has(Feature::Backup) && !operator.settings(&node).has_backup;
            operator.findings.meets_if(Condition::SettingMissingAfterRestore, lacks_backup);
            // The list describes how to found the lost cluster, unless the operator wrote it for the restore.
            let has_old_list = operator.is_in_initial_cluster(&node)
                && !operator.settings(&node).restores_if_empty;
            operator.findings.meets_if(Condition::SettingLeftOver, has_old_list);
            if self.probe.put(&node, &number.to_string()).await.is_ok() {
                self.written.borrow_mut().push(format!("{PREFIX}{number}"));
                self.probe.read(&node).await;
            }
        }
    }

    fn check_records(&self, name: &str, expected: &State) -> Result<(), String> {
        let state = self.operator.world.state(name).ok_or("a node has stopped")?;
        let records = records_of(&state)?;
        let (found, expected) = (lasting_records(&records), lasting_records(expected));
        let mut keys = found.keys().chain(expected.keys());
        if let Some(key) = keys.find(|key| found.get(*key) != expected.get(*key)) {
            return Err(format!(
                "{name} of the new cluster has {:?} for {}, but its source had {:?}",
                found.get(key),
                key.escape_ascii(),
                expected.get(key)
            ));
        }
        match self.written.borrow().iter().find(|key| !records.contains_key(key.as_bytes())) {
            Some(key) => Err(format!("{name} of the new cluster lacks the acknowledged key {key}")),
            None => Ok(()),
        }
    }

    fn cluster_of(&self, name: &str) -> Option<ClusterId> {
        Some((self.operator.world.gateway(name)?.state)().cluster_id)
    }
}

/// Returns the clients' records that cannot have expired. A new cluster may move their deadlines.
fn lasting_records(state: &State) -> State {
    let mut records = state.clone();
    records.retain(|key, record| {
        if let Expiry::At { ms } = &mut record.end {
            *ms = 0;
        }
        key.starts_with(LONG_LIVED.as_bytes())
            || record.end == Expiry::Never && !key.starts_with(PREFIX.as_bytes())
    });
    records
}
