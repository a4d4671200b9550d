//! The problems that a member's report shows, with their remedies.

use super::history;
use crate::actors::raft::report::{FullPrefix, Leadership, Report};
use crate::actors::raft::voters::majority_of;
use crate::api::health::Severity::{Critical, Notice, Warning};
use crate::api::health::{ClusterHealth, HealthProblem, MemberHealth, Severity, Verdict};
use crate::health_code::HealthCode as Code;
use crate::metrics::{BackupState, BackupStatus, ReachedLimit};
use crate::types::AlarmKind;

const HOUR_SECONDS: i64 = 3_600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;

// The thresholds that deploy/prometheus/alerts.yml also has are equal.
const LOW_DISK_BYTES: u64 = 1 << 30;
const SLOW_FSYNC_MS: u64 = 100;

const DISK_REMEDY: &str =
    "Enlarge the volume, or delete keys. Reads and deletes continue on reserved space.";
const LOG_DISK_REMEDY: &str =
    "Check the disk of its log. Do not restart or remove another voter meanwhile.";
const STORE_DISK_REMEDY: &str =
    "Check the disk of its data directory. Do not restart or remove another voter meanwhile.";
const RETENTION_REMEDY: &str =
    "Allow its credentials to delete objects. For a locked bucket, set `backup.retention` to `0s`.";
pub(crate) const LAG_REMEDY: &str = "If it does not catch up, check its disk and its network.";

/// The problems found so far.
#[derive(Default)]
pub(crate) struct Problems(Vec<HealthProblem>);

/// The answer to whether writes commit, with a sentence that explains it.
pub(crate) enum Writes {
    Commit { failures_tolerated: usize, reason: String },
    Fail { summary: String },
    Unknown { summary: String },
}

impl Problems {
    /// Adds a problem of the whole cluster.
    pub(crate) fn add(&mut self, code: Code, severity: Severity, detail: String, remedy: &str) {
        self.0.push(HealthProblem::new(code.as_str(), severity, detail, remedy));
    }

    /// Returns a function that adds a problem of one member.
    pub(crate) fn of(&mut self, member: &str) -> impl FnMut(Code, Severity, String, &str) {
        move |code, severity, detail, remedy| {
            let mut problem = HealthProblem::new(code.as_str(), severity, detail, remedy);
            problem.member = Some(member.to_owned());
            self.0.push(problem);
        }
    }

    pub(crate) fn append(&mut self, other: Problems) {
        self.0.extend(other.0);
    }

    pub(crate) fn into_list(self) -> Vec<HealthProblem> {
        self.0
    }

    /// Adds the problems that a member has found itself, as no more severe than `worst`.
    pub(crate) fn add_reported(&mut self, problems: &[HealthProblem], worst: Severity) {
        for mut problem in problems.iter().cloned() {
            problem.severity = problem.severity.max(worst);
            self.0.push(problem);
        }
    }

    pub(crate) fn add_alarm(&mut self, member: Option<&str>, kind: AlarmKind) {
        let (alarm, severity) = match kind {
            AlarmKind::NoSpace => ("NOSPACE", Critical),
            AlarmKind::Corrupt => ("CORRUPT", Warning),
        };
        let detail = format!("The alarm {alarm} is active");
        let remedy = "Remove its cause, then run `etcdctl alarm disarm`.";
        match member {
            Some(member) => self.of(member)(Code::Alarm, severity, detail, remedy),
            None => self.add(Code::Alarm, severity, detail, remedy),
        }
    }

    pub(crate) fn add_empty(&mut self, name: &str) {
        let detail = format!("{name} runs with an empty or another data directory");
        let remedy = "If its volume is not mounted, mount it and restart it. Otherwise it must rejoin, which needs a quorum.";
        self.of(name)(Code::MemberEmpty, Warning, detail, remedy);
    }

    /// Adds the loss of the quorum, if the voters that are not empty are no majority.
    pub(crate) fn add_if_quorum_is_lost(&mut self, empty: usize, voters: usize) -> Option<Writes> {
        if empty == 0 || voters - empty >= majority_of(voters) {
            return None;
        }
        let detail = format!("{empty} of {voters} voters run without their data");
        let remedy = "If that data is lost for certain, stop the other members, run `conure-db recover` on the most recent \
            one, and start it on the new directory. In etcd mode, start it once with `--force-new-cluster` instead.";
        let summary = format!("No quorum: {detail}, and cannot rejoin.");
        self.add(Code::NoQuorum, Critical, detail, remedy);
        Some(Writes::Fail { summary })
    }

    pub(crate) fn add_not_ready(&mut self, name: &str, severity: Severity, reason: &str) {
        let detail = format!("{name} is not ready: {reason}");
        self.of(name)(
            Code::MemberNotReady,
            severity,
            detail,
            "If this lasts, check its log and its network.",
        );
    }

    /// Adds the problems of a member's limits, disk and certificate. `if_full` is the severity of a full disk there.
    pub(crate) fn add_of_member(&mut self, name: &str, report: &Report, if_full: Severity) {
        if let Some(backup) = &report.eventual_backup {
            self.add_of_backup(
                name,
                &format!("The backup of the eventual store on {name}"),
                backup,
            );
        }
        let mut add = self.of(name);
        for setting in &report.changed_files {
            let detail =
                format!("The {setting} of {name} has changed, and is read only at a start");
            let remedy = if setting == "cluster_secret_file" {
                "Set `former_cluster_secret_file` to a file with the previous secret, and restart the members one at a time. Without \
                 it, a restarted member is cut off."
            } else {
                "Restart the members one at a time."
            };
            add(Code::RestartNeeded, Notice, detail, remedy);
        }
        for ReachedLimit { description, remedy, seconds_ago, is_blocking } in &report.reached_limits
        {
            let detail = format!("{name} reached its limit on {description} {seconds_ago} s ago");
            add(Code::LimitReached, if *is_blocking { Warning } else { Notice }, detail, remedy);
        }
        if let Some(error) = &report.store_error {
            let remedy = if report.is_stalled { STORE_DISK_REMEDY } else { LOG_DISK_REMEDY };
            add(
                Code::MemberNotStoring,
                Warning,
                format!("{name} is not storing entries: {error}"),
                remedy,
            );
        } else if let Some(error) = &report.store_disk_error {
            add(
                Code::StoreDiskFailing,
                Warning,
                format!("The disk of the store on {name} is failing: {error}"),
                STORE_DISK_REMEDY,
            );
        } else if report.fsync_ms > SLOW_FSYNC_MS {
            let detail = format!("An fsync on {name} takes {} ms", report.fsync_ms);
            add(
                Code::DiskSlow,
                Notice,
                detail,
                "Give its log a faster disk with `storage.log_dir`.",
            );
        }
        if report.is_full {
            add(Code::DiskFull, if_full, format!("The disk of {name} is full"), DISK_REMEDY);
        } else if let Some(bytes) = report.free_bytes.filter(|bytes| *bytes < LOW_DISK_BYTES) {
            let detail = format!("{name} has {} MiB of disk left", bytes >> 20);
            add(Code::DiskLow, Notice, detail, "Enlarge the volume, or delete keys.");
        }
        if report.is_corrupt {
            let remedy = "Check its disk. If other members are healthy and do not replace its data, stop it, move its \
                data directory (for an eventual store, only the folder `eventual`) away and let it rejoin. If its files \
                were only misplaced, put them back and start it once with `membership.replace_damaged: false`. \
                Otherwise recover from an intact member, or restore a backup.";
            add(Code::Corruption, Warning, format!("{name} has corrupt data"), remedy);
        }
        if report.is_eventual_store_apart {
            let detail =
                format!("The eventual store on {name} refuses requests until an operator decides");
            let remedy = "`conuresh --eventual doctor` there has the remedy. Add --eventual to its commands.";
            add(Code::NotAMember, Warning, detail, remedy);
        }
        if report.is_eventual_store_corrupt {
            let detail = format!("The eventual store on {name} has corrupt data");
            add(Code::Corruption, Warning, detail, "`conuresh --eventual doctor` has the remedy.");
        }
        let remedy = "Renew it, for example with `conure-db cert node NAME HOST --force`, and replace the files. The node reloads them.";
        match report.certificate_seconds {
            Some(..=0) => add(
                Code::CertificateExpired,
                Warning,
                format!("A certificate of {name} has expired"),
                remedy,
            ),
            Some(seconds) if report.renewal_seconds.is_some_and(|left| left < 0) => {
                let (unit, noun) = if seconds > DAY_SECONDS {
                    (DAY_SECONDS, "day")
                } else {
                    (HOUR_SECONDS, "hour")
                };
                let time = count(((seconds - 1) / unit + 1) as usize, noun);
                add(
                    Code::CertificateExpiring,
                    Warning,
                    format!("A certificate of {name} expires within {time}"),
                    remedy,
                );
            }
            _ => {}
        }
    }

    /// Adds the problems of a member's quota. Only that of the leader stops puts.
    pub(crate) fn add_of_quota(&mut self, name: &str, report: &Report, if_reached: Severity) {
        let mut add = self.of(name);
        let usage = format!("{} of {} bytes", report.used_bytes, report.quota_bytes);
        let remedy = "Delete keys, or raise `quota_bytes` (`--quota-backend-bytes` in etcd mode) on all members. `conuresh du` and the console's Keys page show the largest prefixes.";
        if report.is_quota_reached {
            add(
                Code::QuotaReached,
                if_reached,
                format!("The store has reached its quota on {name} ({usage})"),
                remedy,
            );
        } else if report.is_quota_near {
            add(
                Code::QuotaNear,
                Warning,
                format!("The store is near its quota on {name} ({usage})"),
                remedy,
            );
        }
    }

    pub(crate) fn add_full_quorum(&mut self) {
        self.add(Code::DiskFull, Critical, "No quorum has free disk space".into(), DISK_REMEDY);
    }

    /// Adds the problems of the node that accepts the writes and runs the backup. `are_all_busy` is whether the other
    /// members have not applied the committed entries either.
    pub(crate) fn add_of_leader(
        &mut self,
        name: &str,
        leadership: &Leadership,
        are_all_busy: bool,
    ) {
        if !leadership.completes_writes && are_all_busy {
            let detail = "All members are still applying an earlier write".to_owned();
            let remedy = "Wait for it. Delete large ranges in batches.";
            self.add(Code::MembersBusy, Critical, detail, remedy);
        }
        if !leadership.completes_writes && !are_all_busy {
            let remedy = "Check the disk of its store. If it does not hand over within seconds, run `conuresh transfer`.";
            self.of(name)(
                Code::LeaderStalled,
                Critical,
                format!("{name} is not applying committed writes"),
                remedy,
            );
        }
        if let Some(backup) = &leadership.backup {
            self.add_of_backup(name, "The backup", backup);
        }
        history::add_backup_fork(name, leadership, self);
        // A full prefix stops only its own writers, so the cluster is still healthy.
        for FullPrefix { prefix, resource, used, limit } in &leadership.fullest_prefixes {
            let detail = format!("The prefix \"{prefix}\" uses {used} of {limit} {resource}");
            let remedy = "Delete keys there, or raise its quota with `conuresh quota set`.";
            self.add(Code::PrefixQuotaNear, Notice, detail, remedy);
        }
    }

    /// Adds the problems of a running backup. `subject` names it at the start of a sentence.
    pub(crate) fn add_of_backup(&mut self, name: &str, subject: &str, backup: &BackupStatus) {
        let mut add = self.of(name);
        if let Some(error) = &backup.retention_error {
            add(
                Code::BackupRetentionFailing,
                Warning,
                format!("{subject} keeps growing: {error}"),
                RETENTION_REMEDY,
            );
        }
        let cause = match backup.state {
            BackupState::Standby | BackupState::Starting | BackupState::Ok => return,
            BackupState::Shared => "another cluster writes to its location".to_owned(),
            BackupState::Behind | BackupState::Refused => {
                backup.error.clone().unwrap_or(format!("it is {} s behind", backup.lag_ms / 1_000))
            }
        };
        let remedy = "Check `backup_to`, its credentials and keys, and that only this cluster uses it; see BACKUP.md.";
        add(Code::BackupFailing, Warning, format!("{subject} is failing: {cause}"), remedy);
    }

    /// Adds what would keep a follower from running the backup, unless the leader has the same trouble.
    pub(crate) fn add_of_standby(
        &mut self,
        name: &str,
        backup: &BackupStatus,
        of_leader: &BackupStatus,
    ) {
        let mut add = self.of(name);
        if !matches!(of_leader.state, BackupState::Ok) {
            return;
        }
        if let Some(error) = &backup.error {
            let remedy = "Give it the leader's credentials, keys and mounts, since any voter may become the leader.";
            add(
                Code::BackupStandbyFailing,
                Warning,
                format!("{name} could not run the backup: {error}"),
                remedy,
            );
        } else if let (Some(error), None) = (&backup.retention_error, &of_leader.retention_error) {
            let detail = format!("{name} could not apply the retention of the backup: {error}");
            add(Code::BackupRetentionFailing, Warning, detail, RETENTION_REMEDY);
        }
    }

    /// Derives the verdict. Even if writes commit, a critical problem means that puts are refused.
    pub(crate) fn conclude(
        mut self,
        name: &str,
        writes: Writes,
        members: Vec<MemberHealth>,
    ) -> ClusterHealth {
        self.0.sort_by_key(|problem| problem.severity);
        let mut health = ClusterHealth::default();
        (health.verdict, health.failures_tolerated, health.summary) = match writes {
            Writes::Unknown { summary } => (Verdict::Unknown, None, summary),
            Writes::Fail { summary } => (Verdict::Unavailable, Some(0), summary),
            Writes::Commit { failures_tolerated, reason } => {
                let tolerated = Some(failures_tolerated as u64);
                match self.0.first().map(|worst| (worst.severity, &worst.detail)) {
                    Some((Critical, detail)) => {
                        (Verdict::Unavailable, Some(0), format!("Puts fail: {detail}."))
                    }
                    Some((Warning, _)) => {
                        (Verdict::Degraded, tolerated, format!("Degraded: {reason}"))
                    }
                    _ => (Verdict::Healthy, tolerated, format!("Healthy: {reason}")),
                }
            }
        };
        (health.node_id, health.problems, health.members) = (name.to_owned(), self.0, members);
        health
    }
}

/// Formats a number with a noun in the singular or plural.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns the remedy for a member that does not respond.
pub(crate) fn absence_remedy(address: &str) -> String {
    format!(
        "Start or restart it, or check the network to `{address}`. If its log says that it is starting, wait instead. \
         If it will not return, remove it and add a replacement."
    )
}
