//! The verdict on a Raft cluster.

use std::collections::BTreeMap;

use super::history;
use super::prediction::Prediction;
use super::problems::{LAG_REMEDY, Problems, Writes, absence_remedy, count};
use crate::actors::messages::Member;
use crate::actors::raft::report::{Lateness, Report};
use crate::actors::raft::survey::{Answer, MAX_LAG, Survey};
use crate::actors::raft::voters::majority_of;
use crate::api::health::Severity::{Critical, Notice, Warning};
use crate::api::health::{ClusterHealth, MemberHealth};
use crate::health_code::HealthCode as Code;
use crate::types::NodeId;

/// The most elections in ten minutes that are normal. A rolling restart of five voters causes that many.
const MAX_RECENT_ELECTIONS: usize = 5;

/// The skew from which a clock is reported. It exceeds the time for which a report can be in transit on an ordinary link.
const MAX_CLOCK_SKEW_MS: u64 = 3_000;

const STUCK_REMEDY: &str = "If much data is crossing a slow link, wait. Otherwise check the disks of the members that are late, and the MTU \
    between them and the leader, with `ping -M do -s 1472 HOST`.";

const NOT_ACKNOWLEDGING: &str = "it does not acknowledge the leader";

/// Returns the verdict of the member `name`, which took the survey.
pub(crate) fn judge(name: &str, survey: &Survey, prediction: &Prediction<'_>) -> ClusterHealth {
    let (mut problems, mut of_members, mut members) =
        (Problems::default(), Problems::default(), Vec::new());
    for member in &survey.members {
        let mut health = judge_member(member, survey, prediction, &mut of_members);
        prediction.judge_member(member, &mut health, &mut of_members);
        members.push(health);
    }
    let writes = judge_split(name, survey, &mut problems)
        .unwrap_or_else(|| judge_writes(name, survey, prediction, &members, &mut problems));
    history::add_problems(survey, &mut problems);
    problems.append(of_members);
    add_leader_problems(survey, &mut problems);
    add_differences(survey, &mut problems);
    add_clock_skew(survey, &mut problems);
    if let Some((_, report)) = survey.reports().find(|(_, it)| !it.old_members.is_empty()) {
        let detail = format!(
            "An earlier cluster of these nodes still runs: {}",
            report.old_members.join(", ")
        );
        let remedy = "Unless this is a rehearsal, stop those nodes, because their clients see other data. If they have the data to keep, \
            see guides/lost-quorum.md.";
        problems.add(Code::OldClusterRunning, Warning, detail, remedy);
    }
    if survey.reports().any(|(_, it)| it.is_recovery_provisional) {
        let detail =
            "The old cluster does not respond, and the first write to this one, or a new member, replaces it"
                .to_owned();
        let remedy = "If this is a rehearsal at the address of an old member, stop it before clients write or members join.";
        problems.add(Code::RecoveryProvisional, Notice, detail, remedy);
    }
    if let Some((member, _)) = survey.reports().find(|(_, it)| it.is_open_despite_password) {
        let detail = format!(
            "Authentication is off, although {} is given a root password, which applies only to a store without users",
            member.name
        );
        let remedy = "Run `etcdctl auth enable`. To keep authentication off, remove `root_password_file` or `ETCD_ROOT_PASSWORD`.";
        problems.add(Code::RootPasswordUnused, Warning, detail, remedy);
    }
    let voters = survey.voters().len();
    if voters > 0 && voters.is_multiple_of(2) {
        let detail = format!("{voters} voters survive no more failures than {}", voters - 1);
        problems.add(Code::EvenVoters, Notice, detail, "Add a voter.");
    }
    problems.conclude(name, writes, members)
}

fn judge_split(name: &str, survey: &Survey, problems: &mut Problems) -> Option<Writes> {
    let reason = survey.report(survey.own_id)?.split.as_ref()?;
    let remedy = "Two clusters cannot be merged. Keep one, and let the nodes of the other join it with empty directories.";
    problems.of(name)(
        Code::SplitCluster,
        Critical,
        format!("{name} refuses requests: {reason}"),
        remedy,
    );
    Some(Writes::Fail { summary: format!("Split cluster: {name} refuses all requests.") })
}

fn judge_writes(
    name: &str,
    survey: &Survey,
    prediction: &Prediction<'_>,
    members: &[MemberHealth],
    problems: &mut Problems,
) -> Writes {
    let voters = survey.voters();
    let count_of =
        |counts: &dyn Fn(NodeId) -> bool| voters.iter().filter(|id| counts(**id)).count();
    let (total, needed) = (voters.len(), majority_of(voters.len()));
    let (reached, storing) =
        (count_of(&|id| survey.has_responded(id)), count_of(&|id| survey.can_store(id)));
    let leader = survey.leader();
    if leader.is_some_and(|(_, _, leadership)| leadership.voters != voters) {
        let summary = format!(
            "State unknown: the voters have changed, and {name} has not caught up with that."
        );
        return Writes::Unknown { summary };
    }
    let acknowledges = |id| survey.can_store(id) || survey.logs_despite_stall(id);
    if leader.is_some_and(|(_, _, leadership)| leadership.quorum().has_quorum(acknowledges)) {
        let failures_tolerated = prediction.failures_tolerated(members);
        let spacious = count_of(&|id| survey.has_space(id));
        let is_reduced = failures_tolerated < spacious.saturating_sub(needed);
        let outlook = match (failures_tolerated, is_reduced) {
            (0, false) => "so one more failure stops writes".to_owned(),
            (0, true) => "but one failure can stop writes".to_owned(),
            (failures, false) => format!("so the cluster survives {}", count(failures, "failure")),
            (failures, true) => {
                format!("but the cluster survives only {}", count(failures, "failure"))
            }
        };
        let space =
            if spacious < storing { format!(", {spacious} with space") } else { String::new() };
        let reason =
            format!("{storing} of {} in service{space}, {outlook}.", count(total, "voter"));
        return Writes::Commit { failures_tolerated, reason };
    }
    let would_store = |id| acknowledges(id) || survey.lateness(id).is_some();
    if leader.is_some_and(|(_, _, leadership)| leadership.quorum().has_quorum(would_store)) {
        problems.add(
            Code::NoQuorum,
            Critical,
            "The leader's entries reach too few voters".into(),
            STUCK_REMEDY,
        );
        return Writes::Fail {
            summary:
                "Writes wait: the leader's entries have not reached a quorum for several seconds."
                    .into(),
        };
    }
    let empty = count_of(&|id| match survey.answers.get(&id) {
        Some(Answer::Report(report)) => report.is_corrupt && !report.participates,
        answer => matches!(answer, Some(Answer::Empty)),
    });
    if let Some(writes) = problems.add_if_quorum_is_lost(empty, total) {
        return writes;
    }
    let followed = followed_leader(survey, prediction);
    if followed.is_some() || may_commit_unseen(survey, prediction) {
        let unseen = if followed.is_some() { "the leader" } else { "a quorum" };
        let remedy = "Ask another member. Either the unreachable members hang, or the network of this one has failed.";
        problems.of(name)(Code::CutOff, Warning, format!("{name} cannot reach {unseen}"), remedy);
        let summary = format!(
            "State unknown: {name} reaches {reached} of {total} voters, and cannot tell whether writes commit."
        );
        return Writes::Unknown { summary };
    }
    if leader.is_none() && survey.quorum.has_quorum(|id| survey.has_responded(id)) {
        let remedy = "If an election does not end within seconds, check the members' logs, disks and network.";
        problems.add(Code::NoLeader, Critical, "No leader is elected".into(), remedy);
        return Writes::Fail { summary: "No leader: writes wait until one is elected.".into() };
    }
    let remedy = "Bring back the missing voters. Only if their disks are lost for certain, stop the rest and run \
        `conure-db recover`.";
    problems.add(Code::NoQuorum, Critical, "Too few voters can store a write".into(), remedy);
    if survey.quorum.sets().len() > 1 || leader.is_some_and(|(_, _, it)| it.is_joint) {
        let summary = "No quorum: the voters are being changed, so writes need a majority of the old voters and of the new ones.";
        return Writes::Fail { summary: summary.into() };
    }
    let state = if reached < needed {
        format!("{name} reaches {reached} of {total} voters")
    } else {
        format!("{storing} of {} in service", count(total, "voter"))
    };
    Writes::Fail { summary: format!("No quorum: {state}, and writes need {needed}.") }
}

/// Returns a leader that a member follows, and that may be running although it gave no report.
fn followed_leader(survey: &Survey, prediction: &Prediction<'_>) -> Option<NodeId> {
    let mut leaders = survey.reports().filter_map(|(_, report)| report.leader);
    leaders.find(|id| match survey.answers.get(id) {
        Some(Answer::Report(_) | Answer::Empty) => false,
        // A firewall may refuse only this node.
        Some(Answer::Down) => prediction.is_running(*id),
        _ => true,
    })
}

/// Returns whether the voters that gave no report may be part of a working quorum. Even for the leader, a voter can
/// be unreachable while it acknowledges entries, because the survey may need a new connection.
fn may_commit_unseen(survey: &Survey, prediction: &Prediction<'_>) -> bool {
    let is_unseen = |id| matches!(survey.answers.get(&id), Some(Answer::Unreachable(_)));
    survey.quorum.has_quorum(is_unseen)
        || survey.leader().is_some_and(|(_, _, it)| {
            it.quorum().has_quorum(|id| {
                survey.can_store(id)
                    || prediction.serves_unseen(id)
                    || is_unseen(id) && it.lags.contains_key(&id)
            })
        })
}

fn judge_member(
    member: &Member,
    survey: &Survey,
    prediction: &Prediction<'_>,
    problems: &mut Problems,
) -> MemberHealth {
    let Member { name, node_id, raft_addr, voter, .. } = member;
    let in_service = Some(survey.can_store(*node_id));
    let mut add_absence = |code, reason: &str| {
        problems.of(name)(
            code,
            Warning,
            format!("{name} is unreachable: {reason}"),
            &absence_remedy(raft_addr),
        );
    };
    match survey.answers.get(node_id) {
        None => add_absence(Code::MemberUnstarted, "it was added, but has not started yet"),
        Some(Answer::Down) => add_absence(Code::MemberDown, "its port refuses connections"),
        Some(Answer::Unreachable(reason)) => add_absence(Code::MemberUnreachable, reason),
        Some(Answer::Empty) => problems.add_empty(name),
        Some(Answer::Report(report)) => {
            let severity = if stops_puts(member, survey, prediction) { Critical } else { Warning };
            problems.add_of_member(name, report, severity);
            add_readiness_problems(member, report, survey, problems);
        }
    }
    let mut health =
        MemberHealth::new(name.clone(), *voter, survey.has_responded(*node_id), in_service);
    health.tasks = survey.report(*node_id).map_or_else(Vec::new, |report| report.tasks.clone());
    health
}

/// Returns whether a full disk on this member makes puts fail.
fn stops_puts(member: &Member, survey: &Survey, prediction: &Prediction<'_>) -> bool {
    survey.leader().is_some_and(|(leader, _, leadership)| {
        let logs_puts = |id| {
            survey.has_space(id)
                || survey.logs_despite_stall(id) && survey.report(id).is_some_and(|it| !it.is_full)
                // If its disk is full, the leader knows.
                || prediction.serves_unseen(id)
        };
        let lacks_space = !leadership.quorum().has_quorum(logs_puts);
        leader == member || member.voter && (lacks_space || leadership.quorum_lacks_space)
    })
}

fn add_readiness_problems(
    member: &Member,
    report: &Report,
    survey: &Survey,
    problems: &mut Problems,
) {
    let (name, leader) = (&member.name, survey.leader());
    if report.store_error.is_some()
        || report.is_diverged
        || report.split.is_some() && member.node_id == survey.own_id
        || report.not_ready.is_empty() && survey.can_store(member.node_id)
    {
        return;
    }
    if let (Some(bytes), Some((_, source, _))) = (report.snapshot_bytes, leader) {
        let detail = format!(
            "{name} is receiving a snapshot: {} MiB so far, of a store that takes {} MiB on the leader",
            bytes >> 20,
            source.used_bytes >> 20
        );
        return problems.of(name)(Code::MemberLagging, Warning, detail, LAG_REMEDY);
    }
    if let Some(Lateness { lag, waited_seconds, is_stuck }) = survey.lateness(member.node_id) {
        let (code, state) = if is_stuck {
            (Code::MemberNotStoring, "is not storing entries")
        } else {
            (Code::MemberLagging, "is lagging")
        };
        let lacking =
            lag.filter(|lag| *lag > MAX_LAG).map(|lag| format!("it lacks {lag} entries, and "));
        let detail = format!(
            "{name} {state}: {}entries have waited {waited_seconds} s for it",
            lacking.unwrap_or_default()
        );
        return problems.of(name)(code, Warning, detail, STUCK_REMEDY);
    }
    let lag =
        leader.and_then(|(_, _, it)| *it.lags.get(&member.node_id)?).filter(|lag| *lag > MAX_LAG);
    if report.leader.is_some() && (report.is_behind || lag.is_some()) {
        let amount = lag
            .map_or_else(|| report.not_ready.join("; "), |lag| format!("it lacks {lag} entries"));
        return problems.of(name)(
            Code::MemberLagging,
            Warning,
            format!("{name} is lagging: {amount}"),
            LAG_REMEDY,
        );
    }
    let reason = report.not_ready.first().map_or(NOT_ACKNOWLEDGING, String::as_str);
    problems.add_not_ready(name, Warning, reason);
}

fn add_leader_problems(survey: &Survey, problems: &mut Problems) {
    let Some((Member { name, .. }, report, leadership)) = survey.leader() else { return };
    let is_busy =
        |it: &Report| it.is_behind && it.store_error.is_none() && it.store_disk_error.is_none();
    let are_all_busy = survey.reports().count() > 1 && survey.reports().all(|(_, it)| is_busy(it));
    problems.add_of_leader(name, leadership, are_all_busy);
    // A member that gave no report may still tell the leader about its disk.
    let is_reported = survey.reports().any(|(member, report)| member.voter && report.is_full);
    if leadership.quorum_lacks_space && !is_reported {
        problems.add_full_quorum();
    }
    problems.add_of_quota(name, report, Critical);
    for (member, other) in survey.reports().filter(|(_, it)| it.quota_bytes != report.quota_bytes) {
        problems.add_of_quota(&member.name, other, Warning);
    }
    for (kind, node_id) in &leadership.alarms {
        let member = survey.members.iter().find(|member| member.node_id == *node_id);
        problems.add_alarm(member.map(|it| &*it.name), *kind);
    }
    if report.backup_location.is_none()
        && survey.reports().any(|(_, it)| it.backup_location.is_some())
    {
        let detail = format!("No backup runs, because the leader, {name}, has no backup location");
        problems.of(name)(
            Code::BackupNotRunning,
            Warning,
            detail,
            "Set `backup_to` on it, and restart it.",
        );
    }
    if let Some(of_leader) = &leadership.backup {
        for (member, other) in survey.reports() {
            other
                .standby_backup
                .iter()
                .for_each(|it| problems.add_of_standby(&member.name, it, of_leader));
        }
    }
    if leadership.recent_elections > MAX_RECENT_ELECTIONS {
        let detail = format!("There were {} elections in ten minutes", leadership.recent_elections);
        let remedy = "Check the network and the disks, or raise `raft.election_timeout_min`.";
        problems.add(Code::FrequentElections, Notice, detail, remedy);
    }
}

/// Adds a problem for each member whose wall clock is far from the median.
fn add_clock_skew(survey: &Survey, problems: &mut Problems) {
    let with_clock = |member: &Member| {
        Some((*survey.clocks_ahead_ms.get(&member.node_id)?, member.name.clone()))
    };
    let mut clocks = Vec::from_iter(survey.members.iter().filter_map(with_clock));
    clocks.sort_unstable();
    let Some((median_ms, reference)) = clocks.get(clocks.len() / 2) else { return };
    for (ms, name) in clocks.iter().filter(|(ms, _)| ms.abs_diff(*median_ms) > MAX_CLOCK_SKEW_MS) {
        let seconds = ms.abs_diff(*median_ms) as f64 / 1_000.0;
        let direction = if ms < median_ms { "behind" } else { "ahead of" };
        let detail =
            format!("The clock of {name} is {seconds:.0} s {direction} that of {reference}");
        let remedy = "Synchronize the clocks (NTP). After a restart of all members, a wrong clock can delay the expiry of keys.";
        problems.of(name)(Code::ClockSkew, Warning, detail, remedy);
    }
}

/// Adds a problem for each member that differs from most others in something that must be equal.
fn add_differences(survey: &Survey, problems: &mut Problems) {
    let mut compare = |code, what, remedy, of_report: fn(&Report) -> Option<String>| {
        let mut groups = BTreeMap::<String, Vec<&str>>::new();
        for (member, report) in survey.reports() {
            let value = of_report(report).unwrap_or_else(|| "none".to_owned());
            groups.entry(value).or_default().push(&member.name);
        }
        let Some((usual, others)) = groups.iter().max_by_key(|(_, names)| names.len()) else {
            return;
        };
        for (value, names) in groups.iter().filter(|(value, _)| *value != usual) {
            for name in names {
                let detail = format!(
                    "The {what} is {value} on {name}, but {usual} on {}",
                    others.join(", ")
                );
                problems.of(name)(code, Warning, detail, remedy);
            }
        }
    };
    let remedy = "Finish the upgrade, one node at a time.";
    compare(Code::ReleaseMismatch, "release", remedy, |it| Some(it.release.clone()));
    let remedy = "Set the same `backup_to` on all members, since any may become the leader.";
    compare(Code::BackupLocationMismatch, "backup location", remedy, |it| {
        it.backup_location.clone()
    });
    let remedy = "Give all members the same keys in the same order, or finish the rotation.";
    compare(Code::EncryptionKeyMismatch, "encryption key", remedy, |it| it.key_id.clone());
    let remedy = "Set the same `quota_bytes` on all members. A leader uses its own, or without one the largest.";
    compare(Code::QuotaMismatch, "size quota", remedy, |it| {
        let bytes = it.quota_setting_bytes.unwrap_or(it.quota_bytes);
        (bytes > 0).then(|| format!("{bytes} bytes"))
    });
}
