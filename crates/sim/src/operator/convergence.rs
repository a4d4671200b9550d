//! The wait for a healthy cluster with the members that the operator wants.

use std::collections::BTreeSet;

use conuredb::types::{NEWEST_LEVEL, NodeId};
use tokio::time::{Duration, Instant, sleep};

use super::Operator;
use super::changes::{add_member, remove_member};
use crate::client::{members, status};
use crate::exemptions::OUTDATED_NODE;
use crate::features::Feature;
use crate::slow_links::adjust_deadline;

/// The time after the last fault within which the cluster must be healthy again.
pub const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);

pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until all nodes are healthy, restarting them as needed. Replacing a node restarts the timeout. `event` is what
/// the cluster must recover from.
pub async fn converge(operator: &Operator, timeout: Duration, event: &str) -> Result<(), String> {
    let (timeout, mut started_at) = (adjust_deadline(&operator.world, timeout), Instant::now());
    loop {
        operator.supervise().await;
        if !operator.awaits_repair() && are_ready(operator).await && are_caught_up(operator) {
            if operator.removal_deadline.get() < Some(Instant::now()) {
                operator.world.trace("all nodes are healthy");
                operator.removals.forget();
                return Ok(());
            }
            // The member may yet be removed, and must then be added again.
            started_at = Instant::now();
        }
        let since = operator.replaced_at().map_or(started_at, |at| at.max(started_at));
        if since.elapsed() > timeout {
            return Err(format!(
                "the cluster is not healthy {timeout:?} after {event}: {}",
                describe_nodes(operator).await
            ));
        }
        upgrade_outdated_nodes(operator);
        operator.supervise_while(correct_members(operator)).await?;
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether all nodes have applied the same entries.
pub fn are_caught_up(operator: &Operator) -> bool {
    let names = operator.names();
    let applied = |name: &String| operator.world.state(name).map(|state| state.applied());
    let first = applied(&names[0]);
    first.is_some() && names.iter().all(|name| applied(name) == first)
}

/// Returns whether all nodes are ready, and see each member in its role.
async fn are_ready(operator: &Operator) -> bool {
    let (world, names) = (&operator.world, operator.names());
    let (voters, mut waiting) = (operator.voters(), None);
    if operator.features.has(Feature::OddVoters) && voters.len().is_multiple_of(2) {
        let members = members(world, &names[0]).await.unwrap_or_default();
        waiting =
            members.into_iter().find(|it| !it.voter && voters.contains(&it.name)).map(|it| it.name);
        // One of two voters is never demoted.
        if waiting.is_none() && voters.len() > 2 {
            return false;
        }
    }
    operator.waiting_learner.replace(waiting);
    let voters = operator.actual_voters();
    let wanted =
        BTreeSet::from_iter(names.iter().map(|name| (name.clone(), voters.contains(name))));
    for name in &names {
        let is_ready = status(world, name).await.is_some_and(|status| status.not_ready.is_empty());
        let members = members(world, name).await.unwrap_or_default();
        if !is_ready
            || members.len() != wanted.len()
            || wanted != members.into_iter().map(|it| (it.name, it.voter)).collect()
        {
            return false;
        }
    }
    true
}

/// Upgrades the nodes that cannot join again, because the protocol level rose while they were no members.
pub(super) fn upgrade_outdated_nodes(operator: &Operator) {
    let level = operator.level();
    let is_outdated = |name: &&String| {
        operator.findings.exempts(OUTDATED_NODE, operator.settings(name).level < level)
    };
    for name in operator.names().iter().filter(is_outdated) {
        operator.change_settings(name, |settings| settings.level = NEWEST_LEVEL);
        operator.take_down(name, false, Duration::ZERO);
    }
}

/// Removes retired members, and adds the nodes that do not join by themselves: removed nodes, learners, new ones in etcd mode, and the
/// bootstrap node, which has no seeds until it is restarted.
async fn correct_members(operator: &Operator) -> Result<(), String> {
    let (world, names) = (&operator.world, operator.names());
    for name in &names {
        let Some(status) = status(world, name).await else { continue };
        let reports = |text| status.not_ready.iter().any(|reason| reason.contains(text));
        let has_no_seeds =
            *name == names[0] && world.start_count(name) == 1 || operator.settings(name).is_learner;
        let is_outside = !status.cluster_id.is_some() && operator.settings(name).is_learner
            || status.cluster_id.is_some() && reports("not yet received a membership");
        // A node without a cluster quotes the last answer to its request to join, and that may come from a removed node.
        // One that is "being removed" only drains, and must keep its restart for after the removal.
        let names_removal = |it: &String| it.contains("removed") && !it.contains("being removed");
        let is_removed = status.not_ready.iter().any(names_removal)
            && (status.cluster_id.is_some() || reports("cannot rejoin automatically"));
        if is_removed {
            operator.removals.check(operator, name)?;
        }
        if is_removed && operator.rejoins(name) {
            restart_to_rejoin(operator, name, status.node_id);
        } else if is_removed || reports("etcdctl member add") || has_no_seeds && is_outside {
            for via in names.iter().filter(|via| *via != name) {
                if add_member(operator, via, name).await.is_ok() {
                    break;
                }
            }
        } else if status.not_ready.is_empty() {
            let members = members(world, name).await.unwrap_or_default();
            for retired in members.iter().filter(|member| !names.contains(&member.name)) {
                let _ = remove_member(operator, name, &retired.name).await;
            }
        }
    }
    Ok(())
}

/// Restarts a removed incarnation once. It must then rejoin without help.
fn restart_to_rejoin(operator: &Operator, name: &str, node_id: NodeId) {
    if operator.with_machine(name, |machine| machine.rejoining_id.replace(node_id)) != Some(node_id)
    {
        operator.findings.record_coverage("restarted_to_rejoin");
        operator.take_down(name, false, Duration::ZERO);
        operator.replaced_at.replace(Some(Instant::now()));
    }
}

/// Describes the status of each node, for a failure message.
async fn describe_nodes(operator: &Operator) -> String {
    let mut lines = Vec::new();
    for name in operator.names() {
        lines.push(match status(&operator.world, &name).await {
            None => format!("{name} does not respond"),
            Some(status) => format!(
                "{name}: {:?} in term {}, leader {}, applied {} of {}, {} members, {}",
                status.role,
                status.term,
                status.leader.map_or("unknown".into(), |leader| leader.name),
                status.applied_index,
                status.commit_index,
                status.member_count,
                status.not_ready.join(", ")
            ),
        });
    }
    lines.join("; ")
}
