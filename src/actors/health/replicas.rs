//! The verdict on an eventually consistent store. A write needs only the node that receives it, so the verdict is on
//! writes to this node. The other members are known from their replication messages.

use std::time::Duration;

use super::problems::{LAG_REMEDY, Problems, Writes, absence_remedy, count};
use crate::actors::messages::replica::{Mode, ObservedReplica};
use crate::actors::raft::report::Report;
use crate::api::health::Severity::{Critical, Warning};
use crate::api::health::{ClusterHealth, MemberHealth};

/// Members exchange heartbeats at least every 6 s.
const MAX_SILENCE: Duration = Duration::from_secs(10);

const MAX_LAG: Duration = Duration::from_secs(60);

pub fn judge(name: &str, report: &Report, mode: &Mode) -> ClusterHealth {
    let mut problems = Problems::default();
    problems.add_of_member(name, report, Critical);
    problems.add_of_quota(name, report, Critical);
    if let Some(leadership) = &report.leadership {
        problems.add_of_leader(name, leadership, false);
    }
    let syncing = mode.is_syncing().then_some("it is syncing with its peers");
    let obstacle =
        report.not_ready.first().or(report.store_error.as_ref()).map(String::as_str).or(syncing);
    if let Some(reason) = obstacle {
        problems.add_not_ready(name, Critical, reason);
    }
    if mode.is_behind() {
        let detail = format!(
            "{name} is lagging: it skipped writes of other members while its disk was full"
        );
        problems.of(name)("member_lagging", Warning, detail, LAG_REMEDY);
    }
    let observed = mode.observed.load();
    if let Some(ms) = observed.clock_skew_ms {
        let remedy = "Synchronize the clocks: the one that is ahead wins conflicts.";
        problems.of(name)(
            "clock_skew",
            Warning,
            format!("The clock of {name} is off by {ms} ms"),
            remedy,
        );
    }
    let mut members = vec![MemberHealth::new(name.into(), false, true, Some(obstacle.is_none()))];
    members.extend(observed.peers.iter().map(|peer| judge_peer(peer, &mut problems)));
    members.sort_by(|one, other| one.id.cmp(&other.id));
    let reached = members.iter().filter(|member| member.reachable).count();
    let reason = format!(
        "{reached} of {} in contact, and a write needs only one.",
        count(members.len(), "member")
    );
    problems.conclude(name, Writes::Commit { failures_tolerated: reached - 1, reason }, members)
}

fn judge_peer(peer: &ObservedReplica, problems: &mut Problems) -> MemberHealth {
    let ObservedReplica { name, address, last_seen_at, lag } = peer;
    let is_reachable = last_seen_at.is_some_and(|at| at.elapsed() <= MAX_SILENCE);
    if !is_reachable {
        let detail = format!("{name} is unreachable: there has been no recent contact");
        problems.of(name)("member_unreachable", Warning, detail, &absence_remedy(address));
    } else if *lag > MAX_LAG {
        let detail = format!("{name} is lagging: it is {} s behind", lag.as_secs());
        problems.of(name)("member_lagging", Warning, detail, LAG_REMEDY);
    }
    MemberHealth::new(name.clone(), false, is_reachable, Some(is_reachable))
}
