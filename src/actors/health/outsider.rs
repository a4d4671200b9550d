//! The verdict of a node that was removed, has not joined yet, or has lost its member list.
//!
//! Such a node usually cannot tell. But if it has lost its disk, its old cluster keeps dialing it, and it can find out
//! whether so many voters are empty that no quorum can ever admit them.

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::history;
use super::problems::{Problems, Writes};
use crate::actors::messages::Member;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::members::not_ready::Cause;
use crate::actors::raft::members::probe::probe;
use crate::actors::raft::report::Report;
use crate::actors::raft::survey::{self, has_lost_its_data};
use crate::api::health::ClusterHealth;
use crate::api::health::Severity::Warning;
use crate::health_code::HealthCode as Code;

const JOIN_REMEDY: &str =
    "Ask a member of the cluster. To add this node, run `conuresh join` there.";
const FIRST_START_REMEDY: &str = "The first start of a cluster needs all its nodes: start them with the same `cluster` list, and check \
    the network. If the cluster exists already, name its members in this node's `cluster` or `seeds`.";

const BACKUP_REMEDY: &str =
    "Check `backup_to`, and see BACKUP.md for the restore of a lost cluster.";

pub(crate) async fn judge(name: &str, report: &Report, admin: &Admin) -> ClusterHealth {
    let mut problems = Problems::default();
    let writes = judge_old_cluster(admin, &mut problems).await.unwrap_or_else(|| {
        let reason = report.not_ready.first().map_or("it is joining", String::as_str);
        let remedy = match admin.has_cluster() {
            true => JOIN_REMEDY,
            false if admin.context().not_ready.has(Cause::Restore) => BACKUP_REMEDY,
            false => FIRST_START_REMEDY,
        };
        problems.of(name)(
            Code::NotAMember,
            Warning,
            format!("{name} is not a member: {reason}"),
            remedy,
        );
        Writes::Unknown { summary: format!("State unknown: {name} is not a member of a cluster.") }
    });
    if report.is_diverged {
        history::add_diverged(name, &mut problems);
    }
    problems.add_of_member(name, report, Warning);
    problems.conclude(name, writes, Vec::new())
}

async fn judge_old_cluster(admin: &Admin, problems: &mut Problems) -> Option<Writes> {
    let (context, deadline) = (admin.context(), Instant::now() + survey::TIMEOUT);
    let caller = context.recovery.foreign_caller.load_full().filter(|_| !admin.has_cluster())?;
    let found =
        timeout_at(deadline, probe(context.peers.dialer(), &caller.raft_addr, |id| id.is_some()))
            .await
            .ok()?;
    let lineage = found.answer().ok()?.lineage.as_ref()?;
    let voters = Vec::from_iter(lineage.members.iter().filter(|member| member.voter));
    let is_empty = async |voter: &&Member| {
        let found = timeout_at(deadline, admin.fetch_peer_info(&voter.raft_addr)).await;
        matches!(found, Ok(Ok(info)) if has_lost_its_data(voter, &info))
    };
    let results = voters.iter().zip(join_all(voters.iter().map(is_empty)).await);
    let empty = Vec::from_iter(results.filter(|(_, is_empty)| *is_empty).map(|(voter, _)| voter));
    let writes = problems.add_if_quorum_is_lost(empty.len(), voters.len())?;
    empty.iter().for_each(|voter| problems.add_empty(&voter.name));
    Some(writes)
}
