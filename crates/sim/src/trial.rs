//! The trial of a cluster under faults that do not heal.
//!
//! Random faults end within seconds, which hides a cluster that merely waits for their end. Here up to two faults last.
//! While the other voters are a majority, writes, expiry and the backup must make progress. Then a node gives its
//! verdict, and what that promises is tried: a put, the loss of members, and a restart.

mod lasting;

use conure_node::actors::raft::write::inner_timeout;
use conuredb::api::health::{ClusterHealth, Verdict};
use conuredb::types::Revision;
use futures_util::FutureExt;
use futures_util::future::{join, select_ok};
use tokio::time::{Duration, Instant, sleep};

pub use self::lasting::FOREVER;
use self::lasting::LastingFault;
use crate::backups::progress::while_catching_up;
use crate::client::{REQUEST_TIMEOUT, members};
use crate::exemptions::DEAD_MEMBER;
use crate::features::{Choose, Feature};
use crate::http::{Method, Request};
use crate::operator::Operator;
use crate::operator::changes::{raise_quota, restart};
use crate::operator::convergence::{CONVERGENCE_TIMEOUT, converge};
use crate::probe::{PREFIX, Probe};
use crate::reference::Reference;

/// The time for which the faults last before a verdict counts. It covers the detection of a stalled store.
const SETTLING_TIME: Duration = Duration::from_secs(10);

struct Trial<'a> {
    operator: &'a Operator,
    reference: &'a Reference,
    probe: Probe<'a>,
    faults: Vec<LastingFault>,
}

/// A verdict, and the result and duration of a put during which it held.
struct TriedVerdict {
    health: ClusterHealth,
    put: Result<Revision, String>,
    put_time: Duration,
}

/// Runs the trial on a healthy cluster, and leaves it healthy.
pub async fn run(operator: &Operator, reference: &Reference) -> Result<(), String> {
    let random = &operator.world.random;
    let has_quota = operator.names().iter().any(|name| operator.settings(name).quota_bytes > 0);
    let keeps_quota = has_quota && random.one_in(2);
    if !keeps_quota {
        raise_quota(operator).await;
    }
    let faults = Vec::from_iter(
        (0..random.pick(&[0, 1, 1, 1, 1, 2, 2])).map(|_| LastingFault::choose(operator)),
    );
    faults.iter().for_each(|fault| fault.inject(operator));
    let probe = Probe::new(operator, reference.model().revision());
    let trial = Trial { operator, reference, probe, faults };
    let checks = async {
        join(trial.check_progress(keeps_quota), sleep(SETTLING_TIME)).await.0?;
        trial.check_verdict().await
    };
    operator
        .supervise_while(checks)
        .await
        .map_err(|message| format!("{message}, under {:?}", trial.faults))?;

    for fault in trial.faults.iter().filter(|fault| fault.needs_restart()) {
        operator.take_down(&fault.member, true, Duration::ZERO);
    }
    operator.repair_faults();
    operator.start_all().await;
    converge(operator, CONVERGENCE_TIMEOUT, "the trial").await
}

impl Trial<'_> {
    fn healthy_voters(&self) -> Vec<String> {
        let mut voters = self.operator.actual_voters();
        voters.retain(|name| self.faults.iter().all(|fault| fault.member != *name));
        voters
    }

    async fn check_progress(&self, may_reach_quota: bool) -> Result<(), String> {
        let Trial { operator, probe, .. } = self;
        let healthy = self.healthy_voters();
        if healthy.len() <= operator.actual_voters().len() / 2 || may_reach_quota {
            // A store can be found stalled only while it has something to apply.
            let _ = probe.put_anywhere(&operator.names(), "first").await;
            return Ok(());
        }
        probe
            .until("a put", async || probe.put_anywhere(&healthy, "expiring?ttl=300ms").await)
            .await?;
        let grant = async || {
            // The far end of a failed link is among the healthy voters, but may be cut off from the leader.
            let send = |node| probe.send(node, Request::new(Method::POST, "/leases?ttl=1s"));
            select_ok(healthy.iter().map(|node| send(node).boxed_local())).await.map(drop)
        };
        probe.until("a lease", grant).await?;
        let has_expired = async || {
            let (model, key) = (self.reference.model(), format!("{PREFIX}expiring"));
            let is_left =
                model.current().contains_key(key.as_bytes()) || !model.leases().is_empty();
            if is_left { Err("a key or a lease is left".to_owned()) } else { Ok(()) }
        };
        probe.until("the expiry", has_expired).await?;
        if operator.features.has(Feature::Backup) {
            let revision = self.reference.model().revision();
            let has_revision = async || operator.backup.check_reached(revision);
            let wait = async || probe.until("the backup", &has_revision).await;
            while_catching_up(&operator.world, &operator.backup.bucket, &operator.names(), wait)
                .await?;
        }
        operator.findings.record_coverage("progress_despite_lasting_faults");
        Ok(())
    }

    async fn check_verdict(&self) -> Result<(), String> {
        let Trial { operator, probe, .. } = self;
        let (world, names) = (&operator.world, operator.names());
        let node = world.random.pick(&names);
        if !world.is_running(&node) || world.network.is_paused(&node) {
            return Ok(());
        }
        let TriedVerdict { health, put, put_time } = probe
            .until("a stable verdict", async || self.put_between_verdicts(&node).await)
            .await?;
        // The member that forwarded the put finds its outcome in its own log when the leader's time is up.
        let has_outlasted_leader = put_time >= inner_timeout(REQUEST_TIMEOUT)
            && health.problems.iter().any(|problem| problem.code == "leader_stalled");
        let is_right = match health.verdict {
            Verdict::Healthy | Verdict::Degraded => put.is_ok(),
            Verdict::Unavailable => put.is_err() || has_outlasted_leader,
            _ => {
                self.faults.iter().any(LastingFault::hides_members)
                    || operator.findings.exempts(DEAD_MEMBER, self.was_removed(&node).await)
            }
        };
        let context = |error| format!("{node} said {:?}, but {error}", health.summary);
        if !is_right {
            return Err(context(format!("a put returned {put:?}")));
        }
        operator.findings.record_coverage("verdict_tried");
        match health.verdict {
            Verdict::Healthy | Verdict::Degraded if world.random.one_in(2) => {
                self.try_failures(&health).await.map_err(context)
            }
            Verdict::Healthy | Verdict::Degraded => {
                self.try_restart(&health).await.map_err(context)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the leader has removed a member, which no other member then answers.
    async fn was_removed(&self, name: &str) -> bool {
        let leader = self.healthy_voters().into_iter().find(|it| self.operator.world.is_leader(it));
        let listed = members(&self.operator.world, &leader.unwrap_or_default()).await;
        listed.is_some_and(|listed| listed.iter().all(|member| member.name != name))
    }

    /// Returns the verdict of a node and the result of a put, or an error if the verdict changed meanwhile.
    async fn put_between_verdicts(&self, node: &str) -> Result<TriedVerdict, String> {
        let before = self.probe.health(node).await?;
        let sent_at = Instant::now();
        let put = match before.verdict {
            // The node that was asked may be the one with the warning.
            Verdict::Degraded => self.probe.put_anywhere(&self.operator.names(), "verdict").await,
            _ => self.probe.put(node, "verdict").await,
        };
        let put_time = sent_at.elapsed();
        let after = self.probe.health(node).await?;
        if (before.verdict, before.failures_tolerated) != (after.verdict, after.failures_tolerated)
        {
            return Err(format!("{node} said {:?}, and then {:?}", before.summary, after.summary));
        }
        Ok(TriedVerdict { health: after, put, put_time })
    }

    /// Cuts the power of as many healthy voters as the verdict promises to survive.
    async fn try_failures(&self, health: &ClusterHealth) -> Result<(), String> {
        let (operator, mut lost) = (self.operator, Vec::new());
        for _ in 0..health.failures_tolerated.unwrap_or(0) {
            let mut running = self.healthy_voters();
            running.retain(|name| operator.world.is_running(name));
            if running.is_empty() {
                break;
            }
            let name = operator.world.random.pick(&running);
            operator.take_down(&name, true, FOREVER);
            operator.findings.record_coverage("tolerated_failure_tried");
            lost.push(name);
        }
        self.until_put(&format!("a put without {lost:?}")).await
    }

    /// Restarts a member if `conuresh spare` would approve that.
    async fn try_restart(&self, health: &ClusterHealth) -> Result<(), String> {
        let Trial { operator, probe, .. } = self;
        let member = operator.world.random.pick(&health.members);
        let name = &member.id;
        if health.check_restarts(std::slice::from_ref(name)).is_err() {
            return Ok(());
        }
        operator.findings.record_coverage("approved_restart_tried");
        restart(operator, name, FOREVER).await;
        self.until_put(&format!("a put during the approved restart of {name}")).await?;
        operator.take_down(name, false, Duration::ZERO);
        if member.in_service == Some(true) {
            let goal = format!("the return of {name} from its approved restart");
            probe.until(&goal, async || probe.send(name, Request::get("/readyz")).await).await?;
        }
        Ok(())
    }

    async fn until_put(&self, goal: &str) -> Result<(), String> {
        let put = async || self.probe.put_anywhere(&self.operator.names(), "verdict").await;
        self.probe.until(goal, put).await.map(drop)
    }
}
