//! The planned changes of a cluster: restarts with other settings, and changes of its members.

use conure_node::actors::messages::{Join, RequestError};
use conuredb::types::AskedBy;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::convergence::{CONVERGENCE_TIMEOUT, POLL_INTERVAL};
use super::settings::{AMPLE_QUOTA_BYTES, Settings};
use super::{Operator, RESTART_DELAY, etcd_admin};
use crate::client::{self, MEMBERSHIP_TIMEOUT, join_request, remove, send_join};
use crate::coverage::Condition;
use crate::features::{Choose, Feature};

/// The time after which a node that shuts down is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops a node gracefully, and schedules its next start.
pub async fn restart(operator: &Operator, name: &str, downtime: Duration) {
    let (world, start_count) = (&operator.world, operator.world.start_count(name));
    let _ = timeout(SHUTDOWN_TIMEOUT, world.shut_down(name)).await;
    if world.is_running(name) && world.start_count(name) == start_count {
        operator.take_down(name, false, downtime);
    }
}

/// Restarts one node after another with changed settings, and leaves the rest unchanged at `deadline`. It does not wait
/// until a node is ready, as an impatient operator would not.
pub async fn roll_out(operator: Operator, deadline: Instant, change: impl Fn(&mut Settings)) {
    let mut names = operator.names();
    names.rotate_left(operator.world.random.below(operator.names().len() as u64) as usize);
    for name in names.iter().take_while(|_| Instant::now() < deadline) {
        operator.change_settings(name, &change);
        restart(&operator, name, RESTART_DELAY).await;
        if operator.world.random.one_in(4) {
            operator.cut_power_during_recovery(name, operator.world.random.below(90));
        }
        sleep(RESTART_DELAY + Duration::from_millis(operator.world.random.below(1_000))).await;
    }
}

/// Completes an interrupted rotation, and gives the backup location to a member that lacks it.
pub async fn align_protection(operator: &Operator) {
    let key = operator.newest_key();
    for name in operator.names() {
        let settings = operator.settings(&name);
        if settings.key != key || !settings.has_backup {
            operator.change_settings(&name, |it| (it.key, it.has_backup) = (key, true));
            restart(operator, &name, RESTART_DELAY).await;
        }
    }
}

/// Raises the quota of all nodes that have one, so that it no longer refuses puts.
pub async fn raise_quota(operator: &Operator) {
    for name in operator.names().iter().filter(|name| operator.settings(name).quota_bytes > 0) {
        operator.change_settings(name, |settings| settings.quota_bytes = AMPLE_QUOTA_BYTES);
        operator.world.set_quota(name, AMPLE_QUOTA_BYTES);
    }
    // A member without the setting follows those that the others have published.
    let is_raised = |name: &String| {
        let published = operator.world.state(name).and_then(|state| state.member_quotas().ok());
        let limits = [operator.world.metrics(name).map_or(0, |it| it.quota_bytes.get())];
        let mut limits = limits.into_iter().chain(published.unwrap_or_default().into_values());
        limits.all(|bytes| [0, AMPLE_QUOTA_BYTES].contains(&bytes))
    };
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    while !operator.names().iter().all(is_raised) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

pub async fn transfer(operator: Operator, via: String, to: String) {
    if operator.features.has(Feature::EtcdMode) {
        return etcd_admin::move_leader(&operator, &to).await;
    }
    let result = client::transfer(&operator.world, &via, &to).await;
    operator.world.trace(format_args!("transfer to {to}: {result:?}"));
}

/// Adds a machine to the cluster in the role that it is meant to have.
pub async fn add_member(operator: &Operator, via: &str, name: &str) -> Result<(), RequestError> {
    let join = Join {
        voter: !operator.settings(name).is_learner,
        ..join_request(name, AskedBy::Operator)
    };
    let result = send_join(&operator.world, via, join).await;
    operator.world.trace(format_args!("join {name}: {result:?}"));
    result
}

pub async fn remove_member(operator: &Operator, via: &str, name: &str) -> Result<(), RequestError> {
    let (world, deadline) = (&operator.world, Instant::now() + MEMBERSHIP_TIMEOUT);
    let process = || world.is_running(via).then(|| world.start_count(via));
    operator.removals.note_request(name);
    let (first_process, result) = (process(), remove(world, via, name).await);
    let is_in_doubt =
        process() != first_process || matches!(result, Err(RequestError::OutcomeUnknown { .. }));
    if is_in_doubt && operator.names().iter().any(|wanted| wanted == name) {
        operator.removal_deadline.update(|earlier| earlier.max(Some(deadline)));
    }
    operator.world.trace(format_args!("remove {name}: {result:?}"));
    operator.findings.meets_if(Condition::MemberRemoved, result.is_ok());
    result
}

/// Removes a member permanently, unless the cluster would then have fewer voters than at its start. Its node keeps running,
/// unless it could rejoin.
pub async fn retire(operator: Operator, via: String, name: String) {
    let is_spare = || {
        operator.voters().iter().filter(|it| **it != name).count() >= operator.features.machines()
    };
    if is_spare() && remove_member(&operator, &via, &name).await.is_ok() && is_spare() {
        operator.names.borrow_mut().retain(|other| *other != name);
        if operator.rejoins(&name) {
            operator.world.kill(&name);
        }
        operator.findings.record_coverage("member_retired");
    }
}
