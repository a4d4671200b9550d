//! The state in which an accident leaves the cluster, and its repair as the manual describes it.

use std::collections::BTreeMap;

use conuredb::api::health::{ClusterHealth, Verdict};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::clients::{Clients, Keys};
use crate::client::status;
use crate::operator::Operator;
use crate::operator::convergence::{CONVERGENCE_TIMEOUT, converge};
use crate::recovery;
use crate::slow_links::adjust_deadline;

/// The problems that explain why members serve nothing, or have keys that the others lack.
const EXPLANATIONS: [&str; 4] =
    ["history_diverged", "no_quorum", "split_cluster", "old_cluster_running"];

/// `known` are the keys that the machines without an accident had.
pub async fn check_and_repair(
    operator: &Operator,
    clients: &Clients<'_>,
    known: &Keys,
) -> Result<(), String> {
    let (world, names) = (&operator.world, operator.names());
    let answers = wait_for_answers(operator, clients).await;
    if let Some(reason) = world.all_fatal_errors().pop() {
        return Err(reason);
    }
    if let Some(number) = known.difference(&clients.keys_at(&names)).next() {
        return Err(format!("no machine has kept key {number} through the accident"));
    }
    let verdicts = join_all(names.iter().map(|name| health(operator, name))).await;
    let is_loss = answers.values().any(|keys| !keys.is_superset(known));
    for (name, health) in names.iter().zip(&verdicts) {
        if is_loss && health.verdict == Verdict::Healthy {
            return Err(format!("keys are missing, but {name} says {:?}", health.summary));
        }
    }
    let mut problems = verdicts.iter().flat_map(|health| &health.problems);
    let is_explained = problems.any(|problem| EXPLANATIONS.contains(&problem.code.as_str()));
    if (is_loss || answers.is_empty()) && !is_explained {
        return Err(format!(
            "keys are missing or nobody serves, and no verdict says why: {verdicts:?}"
        ));
    }
    operator.findings.record_coverage(match (answers.is_empty(), is_loss) {
        (true, _) => "accident_stopped_cluster",
        (_, true) => "accident_forked_history",
        _ => "accident_survived",
    });
    operator.expect_removals();
    match answers.keys().next() {
        Some(serving) => replace_stopped_nodes(operator, serving).await,
        None => recover(operator, clients).await?,
    }
    converge(operator, 3 * CONVERGENCE_TIMEOUT, "the repair of an accident").await?;
    join_all(names.iter().map(|name| clients.read(name))).await;
    Ok(())
}

/// Returns the keys at each node that serves, once all do or the time is up.
async fn wait_for_answers(operator: &Operator, clients: &Clients<'_>) -> BTreeMap<String, Keys> {
    let names = operator.names();
    let deadline = Instant::now() + adjust_deadline(&operator.world, CONVERGENCE_TIMEOUT);
    loop {
        let read = async |name: &String| Some((name.clone(), clients.read(name).await?));
        let answers =
            BTreeMap::from_iter(join_all(names.iter().map(read)).await.into_iter().flatten());
        if answers.len() == names.len() || Instant::now() > deadline {
            return answers;
        }
        sleep(CONVERGENCE_TIMEOUT / 20).await;
    }
}

async fn health(operator: &Operator, name: &str) -> ClusterHealth {
    let Some(gateway) = operator.world.gateway(name) else { return ClusterHealth::default() };
    let health = timeout(CONVERGENCE_TIMEOUT, gateway.health()).await.unwrap_or_default();
    let codes = Vec::from_iter(health.problems.iter().map(|problem| &problem.code));
    operator.world.trace(format_args!("the verdict of {name}: {} {codes:?}", health.summary));
    health
}

/// Keeps the history of `serving`. The nodes of another cluster, and those that ask for it, get empty disks.
async fn replace_stopped_nodes(operator: &Operator, serving: &str) {
    let world = &operator.world;
    let cluster_id = status(world, serving).await.map(|status| status.cluster_id);
    for name in operator.names() {
        let Some(status) = status(world, &name).await else { continue };
        let has_stopped =
            |it: &String| it.contains("another history") || it.contains("has lost entries");
        if status.cluster_id.is_some() && Some(status.cluster_id) != cluster_id
            || status.not_ready.iter().any(has_stopped)
        {
            operator.replace(&name).await;
        }
    }
}

/// Recovers from the node with the most keys.
async fn recover(operator: &Operator, clients: &Clients<'_>) -> Result<(), String> {
    let (world, names) = (&operator.world, operator.names());
    let keys_at = |name: &&String| clients.keys_at(std::slice::from_ref(name));
    let survivor = names.iter().max_by_key(|name| keys_at(name).len()).ok_or("no machines")?;
    clients.require(keys_at(&survivor));
    let files = world.copy_files(survivor).map_err(|error| error.to_string())?;
    for name in &names {
        operator.wipe(name);
        operator.change_settings(name, |settings| settings.is_learner = false);
    }
    operator.update_initial_cluster();
    recovery::recover_onto(world, &files, survivor)?;
    operator.start(survivor).await;
    operator.start_all().await;
    Ok(())
}
