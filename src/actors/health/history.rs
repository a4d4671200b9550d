//! The problems of members that have gone back in time ([`crate::actors::raft::history`]).

use std::collections::BTreeSet;

use super::problems::Problems;
use crate::actors::messages::archive::format_time;
use crate::actors::raft::report::Leadership;
use crate::actors::raft::survey::Survey;
use crate::api::health::Severity::{Notice, Warning};
use crate::health_code::HealthCode as Code;

const CAUSE: &str = "members were started from older disk snapshots or from copies";

pub(super) fn add_problems(survey: &Survey, problems: &mut Problems) {
    let diverged =
        survey.reports().filter(|(_, it)| it.is_diverged).map(|(member, _)| &member.name);
    let leader = survey.leader().map(|(_, report, _)| report);
    let minority =
        BTreeSet::from_iter(diverged.chain(leader.iter().flat_map(|it| &it.forked_peers)));
    for name in &minority {
        add_diverged(name, problems);
    }
    let unexplained = survey.reports().filter(|(member, _)| !minority.contains(&member.name));
    let mut forks = unexplained.flat_map(|(member, report)| {
        report.forked_peers.iter().filter(|it| !minority.contains(it)).map(|it| (&member.name, it))
    });
    if let Some((one, other)) = forks.next() {
        let detail = format!("{one} and {other} have different histories, because {CAUSE}");
        let remedy = "Start the missing members, so that one history gets a quorum. Or stop all members, run `conure-db recover` \
            on the one to keep, and let the others join it with empty directories.";
        problems.add(Code::HistoryDiverged, Warning, detail, remedy);
    }
    let is_behind = |id| survey.report(id).is_some_and(|it| it.member_ahead.is_some());
    if let Some(name) = survey.reports().find_map(|(_, report)| report.member_ahead.as_ref())
        && survey.leader().is_none()
        && survey.quorum.has_quorum(is_behind)
    {
        let detail = format!("A majority lacks committed writes that {name} has, because {CAUSE}");
        let remedy = format!(
            "Keep {name} running, so that it is elected. If it is no voter, stop all members and run `conure-db recover` on it. To give \
             those writes up, stop it and restart the others."
        );
        problems.add(Code::HistoryDiverged, Warning, detail, &remedy);
    }
}

pub(super) fn add_diverged(name: &str, problems: &mut Problems) {
    let detail = format!(
        "{name} has another history than the leader, because {CAUSE}. It serves nothing and keeps its files, which may have \
         acknowledged writes that the others lack"
    );
    let remedy = format!(
        "To keep the leader's history, stop {name}, move its data directory away and start it empty. To keep that of {name}, stop all \
         members, run `conure-db recover` on it, and let the others join it with empty directories. To keep keys of both, see \
         guides/disk-snapshots.md."
    );
    problems.of(name)(Code::HistoryDiverged, Warning, detail, &remedy);
}

pub(super) fn add_backup_fork(name: &str, leadership: &Leadership, problems: &mut Problems) {
    let Some(time) = leadership.forked_at_ms.map(format_time) else { return };
    let detail = format!(
        "The store went back to an older state before {time}, and its backup has writes that it lost"
    );
    let remedy = "If that was not intended, get them back with `conuresh undo --at`, or with `conure-db restore --timeline`. \
        `conure-db backups` lists both histories.";
    problems.of(name)(Code::BackupForked, Notice, detail, remedy);
}
