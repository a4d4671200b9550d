//! The verdict on an eventually consistent store. A write needs only the node that receives it, so the verdict is on
//! writes to this node. Each member judges itself, and the problems of the others are at most warnings.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::history;
use super::problems::{LAG_REMEDY, Problems, Writes, absence_remedy, count};
use crate::actors::messages::replica::service::{Claim, Restriction};
use crate::actors::messages::replica::{
    JoinFailure, LocalReplica, NodeState, ReplicaReport, SurveyedReplica, Wait,
};
use crate::actors::raft::report::Report;
use crate::api::health::Severity::{Critical, Notice, Warning};
use crate::api::health::{ClusterHealth, MemberHealth};
use crate::health_code::HealthCode as Code;

const MAX_LAG_SECONDS: u64 = 60;

const SEED_REMEDY: &str = "Start that node, and check the network, the cluster secret and the certificates. \
    If it was retired, replace it in `seed_nodes`.";

/// Returns a node's judgement of itself.
pub(crate) fn report(name: &str, storage: &Report, local: &LocalReplica) -> ReplicaReport {
    let mut problems = Problems::default();
    problems.add_of_member(name, storage, Critical);
    problems.add_of_quota(name, storage, Critical);
    let leadership = storage.leadership.as_ref();
    if let Some(backup) = leadership.and_then(|it| it.backup.as_ref()) {
        problems.add_of_backup(name, &format!("The backup of {name}"), backup);
    }
    leadership.inspect(|it| history::add_backup_fork(name, it, &mut problems));
    if leadership.is_some_and(|it| !it.completes_writes) {
        let detail = format!("{name} is not applying its writes");
        problems.of(name)(Code::LeaderStalled, Critical, detail, "Check the disk of its store.");
    }
    for (kind, _) in leadership.iter().flat_map(|it| &it.alarms) {
        problems.add_alarm(Some(name), *kind);
    }
    let (state, obstacle) =
        (local.state(), storage.not_ready.first().or(storage.store_error.as_ref()));
    let (visible_state, waiting_for) = local.visible_state();
    let restriction = Restriction::of(state).filter(|it| it.refuses(Claim::Readiness, false));
    if let Some(reason) = obstacle {
        problems.add_not_ready(name, Critical, reason);
    } else if let Some(restriction) = restriction {
        let code = if matches!(
            state,
            NodeState::Left
                | NodeState::Unlinked
                | NodeState::Unrestored
                | NodeState::Unplaced
                | NodeState::Outdated
        ) {
            Code::NotAMember
        } else {
            Code::MemberNotReady
        };
        let severity = if restriction.refuses(Claim::Write, false) { Critical } else { Warning };
        let detail = match &waiting_for[..] {
            [] => format!("{name} {}", restriction.cause),
            awaited => {
                format!("{name} is waiting for {}: it {}", awaited.join(", "), restriction.cause)
            }
        };
        problems.of(name)(code, severity, detail, &remedy(state, name, &local.wait.load()));
    }
    add_replication_problems(name, local, &mut problems);
    let users = local.users_file.load();
    if let Some(error) = &users.error {
        let detail = format!("{name} keeps its earlier users: {error}");
        problems.of(name)(
            Code::UsersFileInvalid,
            Warning,
            detail,
            "Correct the file. The node could not restart with it.",
        );
    }
    for warning in &users.warnings {
        let detail = format!("The users file of {name} has a probable mistake: {warning}");
        problems.of(name)(
            Code::UsersFileMistake,
            Notice,
            detail,
            "Correct the file on all members.",
        );
    }
    ReplicaReport {
        release: storage.release.clone(),
        users_digest: users.digest.clone(),
        problems: problems.into_list(),
        lag_seconds: local.observed.load().lag_seconds.clone(),
        is_in_service: obstacle.is_none() && restriction.is_none(),
        is_corrupt: storage.is_corrupt,
        tasks: storage.tasks.clone(),
        state: Some(visible_state.to_owned()),
        waiting_for,
        ..ReplicaReport::default()
    }
}

/// Returns the ways out of a state in which a node does not have its store. The operator fills in the words in capitals.
fn remedy(state: NodeState, name: &str, wait: &Wait) -> String {
    let Wait { address, silent_members, .. } = wait;
    let address = address.clone().unwrap_or_else(|| format!("ADDRESS_OF_{name}"));
    let standalone = format!("`conuresh --server {address} standalone {name}`");
    let join =
        format!("`conuresh --server MEMBER join {name} {address}`, with the address of a member");
    match state {
        NodeState::Left => format!("Stop it, or add it again with {join}. To keep it as a store of its own, run {standalone}."),
        NodeState::Unlinked => format!(
            "If it has lost its disk, give it `seed_nodes` and restart it, or run {join}. If it is meant to be a new store, run {standalone}."
        ),
        NodeState::Unplaced => "Run `conuresh doctor` without --eventual.".to_owned(),
        NodeState::Unrestored => format!(
            "Check `backup_to`. If the node has lost its disk, stop it, empty its directory and restore it, or run {join}. If it is meant to be a new store, run {standalone}."
        ),
        NodeState::Outdated => format!(
            "Its log names some of those keys. To copy its writes, although that may bring deleted keys back, run {join}. To give \
             them up, stop it and start it with an empty directory."
        ),
        _ if !silent_members.is_empty() => {
            let remove = |member| format!("`conuresh --server {address} remove --force {member}`");
            format!(
                "Start {}, and check the network and the address in `members`. To give up the keys that only a member that has stopped for good has, run {}.",
                silent_members.join(" and "),
                Vec::from_iter(silent_members.iter().map(remove)).join(" or ")
            )
        }
        _ if wait.is_only_for_seeds() => format!(
            "Start the seed, and check the network, the cluster secret and the certificates, or correct `seed_nodes`. If no seed \
             has keys, run {standalone}."
        ),
        _ => "Wait until it has copied the keys. If this lasts, check its log, its disk and its network.".to_owned(),
    }
}

fn add_replication_problems(name: &str, local: &LocalReplica, problems: &mut Problems) {
    let (observed, mut add) = (local.observed.load(), problems.of(name));
    if local.is_behind.load(Ordering::Acquire) {
        let detail = format!(
            "{name} is lagging: it skipped writes of other members while its disk was full"
        );
        add(Code::MemberLagging, Warning, detail, LAG_REMEDY);
    }
    if let Some(ms) = observed.clock_skew_ms {
        let remedy = "Synchronize the clocks: the one that is ahead wins conflicts.";
        add(Code::ClockSkew, Warning, format!("The clock of {name} is off by {ms} ms"), remedy);
    }
    for JoinFailure { address, reason, was_removed } in local.join_failures.load().iter() {
        let detail = format!("{name} cannot join the store of its seed {address}: {reason}");
        let (severity, remedy) = if *was_removed {
            (Notice, "That node was removed; replace it in `seed_nodes`.".to_owned())
        } else if local.state() == NodeState::Seeking {
            let remedy = remedy(NodeState::Seeking, name, &local.wait.load());
            (
                Warning,
                format!(
                    "This node is waiting for that seed, and refuses conditions and ranges. {remedy}"
                ),
            )
        } else {
            (Warning, SEED_REMEDY.to_owned())
        };
        add(Code::SeedUnreachable, severity, detail, &remedy);
    }
}

pub(crate) fn judge(
    name: &str,
    own: &ReplicaReport,
    peers: &BTreeMap<String, SurveyedReplica>,
) -> ClusterHealth {
    let mut problems = Problems::default();
    problems.add_reported(&own.problems, Critical);
    let mut members = vec![MemberHealth::new(name.into(), false, true, Some(own.is_in_service))];
    describe(&mut members[0], own);
    for (peer, SurveyedReplica { address, report, is_unlinked }) in peers {
        let is_in_service = match report {
            Ok(report) => {
                add_differences((name, own), (peer, report), &mut problems);
                problems.add_reported(&report.problems, Warning);
                report.is_in_service
            }
            Err(reason) => {
                let detail = format!("{peer} is unreachable: {reason}");
                let remedy = if *is_unlinked {
                    format!(
                        "If it has lost its disk, run `conuresh join {peer} {address}`, and give it `seed_nodes`. \
                         If it is meant to be another store, run `conuresh remove --force {peer}`."
                    )
                } else {
                    absence_remedy(address)
                };
                problems.of(peer)(Code::MemberUnreachable, Warning, detail, &remedy);
                false
            }
        };
        let mut member =
            MemberHealth::new(peer.clone(), false, report.is_ok(), Some(is_in_service));
        report.iter().for_each(|report| describe(&mut member, report));
        members.push(member);
    }
    members.sort_by(|one, other| one.id.cmp(&other.id));

    let reports = || peers.values().filter_map(|peer| peer.report.as_ref().ok()).chain([own]);
    let reached = || members.iter().filter(|member| member.reachable);
    for MemberHealth { id, .. } in reached() {
        let lag = reports().filter_map(|report| report.lag_seconds.get(id)).max();
        if let Some(seconds) = lag.filter(|seconds| **seconds > MAX_LAG_SECONDS) {
            let detail = format!("{id} is lagging: it is {seconds} s behind");
            problems.of(id)(Code::MemberLagging, Warning, detail, LAG_REMEDY);
        }
    }
    let is_outside = own.problems.iter().any(|problem| problem.code == Code::NotAMember.as_str());
    let reason = if is_outside {
        format!("{name} is outside its store, so it takes no writes.")
    } else {
        format!(
            "{} of {} in contact, and a write needs only one.",
            reached().count(),
            count(members.len(), "member")
        )
    };
    let takes_writes =
        |report: &&ReplicaReport| report.problems.iter().all(|it| it.severity != Critical);
    let refusing = reports().filter(|report| !takes_writes(report)).count();
    let failures_tolerated = reached().count().saturating_sub(refusing + 1);
    problems.conclude(name, Writes::Commit { failures_tolerated, reason }, members)
}

fn describe(member: &mut MemberHealth, report: &ReplicaReport) {
    member.tasks.clone_from(&report.tasks);
    member.state.clone_from(&report.state);
    member.waiting_for.clone_from(&report.waiting_for);
}

fn add_differences(
    (name, own): (&str, &ReplicaReport),
    (peer, report): (&str, &ReplicaReport),
    problems: &mut Problems,
) {
    let mut add = problems.of(peer);
    let release = &report.release;
    if *release != own.release {
        let detail = format!("{peer} runs release {release}, but {name} runs {}", own.release);
        add(Code::ReleaseMismatch, Warning, detail, "Finish the upgrade, one node at a time.");
    }
    let detail = match (&own.users_digest, &report.users_digest) {
        (Some(own), Some(theirs)) if own != theirs => {
            format!("{peer} has other users or roles than {name}")
        }
        (Some(_), None) => format!("{peer} has no users file, unlike {name}"),
        (None, Some(_)) => format!("{name} has no users file, unlike {peer}"),
        _ => return,
    };
    add(Code::UsersMismatch, Warning, detail, "Copy the same `users_file` to all members.");
}
