//! `spare`: checks that a sequence of restarts, as in a rolling upgrade, keeps the quorum.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until};

use super::exit::Failure;
use super::output::for_terminal_or_script;
use super::run::{MEMBER_TIMEOUT, Session};
use super::top::short_reason;
use super::{health, print};
use crate::api::health::{HealthProblem, MemberHealth, UnsafeRestart};
use crate::client::{ClientError, ClusterHealth, Member, Severity, Verdict};
use crate::health_code::HealthCode;

/// The limits of the backoff between checks, each of which runs the key commands of the members.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(4);

impl Session {
    /// Checks that the nodes can be restarted in this order without losing the quorum, assuming that each is ready
    /// again before the next one restarts. A node that is not ready may become ready soon, as after an election, so a
    /// failed check is retried until the command's timeout.
    pub(super) async fn check_restart_order(&self, order: &[String]) -> Result<(), Failure> {
        let deadline = Instant::now() + self.client.timeout();
        let mut delay = MIN_RETRY_DELAY;
        loop {
            let members = self.client.members().await?.servers;
            if !members.iter().any(|member| order.contains(&member.id)) {
                let names =
                    Vec::from_iter(members.iter().map(|member| member.id.as_str())).join(",");
                return Err(Failure::Extra(format!(
                    "--order names no member; the members are {names}"
                )));
            }
            let result = match health::fetch_before_restart(&self.client).await {
                Ok(health) => {
                    let health = health.unwrap_or_default();
                    check_order(&self.complete(health.clone(), &members).await, order)
                        .map(|()| health)
                }
                Err(error) if error.problem().is_some_and(|it| !it.retryable) => {
                    return Err(error.into());
                }
                Err(error) => Err(error.into()),
            };
            match result {
                Ok(health) => {
                    note_limits(&health, &members, order);
                    return self.print_message(for_terminal_or_script(
                        "OK a rolling restart in this order keeps the quorum",
                        "OK in this order a quorum goes on",
                    ));
                }
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                Err(_) => sleep_until(deadline.min(Instant::now() + delay)).await,
            }
            delay = MAX_RETRY_DELAY.min(2 * delay);
        }
    }

    /// Asks the voters whether they are ready, as far as the server has not judged them. That is so before release 0.5.
    async fn complete(&self, mut health: ClusterHealth, members: &[Member]) -> ClusterHealth {
        health.members.retain(|member| member.in_service.is_some());
        let is_missing = |it: &&Member| {
            it.suffrage == "voter" && health.members.iter().all(|known| known.id != it.id)
        };
        let checks =
            members.iter().filter(is_missing).map(async |it| (it, self.obstacle(it).await));
        for (voter, obstacle) in join_all(checks).await {
            health.members.push(MemberHealth::new(
                voter.id.clone(),
                true,
                true,
                Some(obstacle.is_none()),
            ));
            if let Some(reason) = obstacle {
                let mut problem = HealthProblem::new(
                    HealthCode::MemberNotReady.as_str(),
                    Severity::Warning,
                    reason,
                    "",
                );
                problem.member = Some(voter.id.clone());
                health.problems.insert(0, problem);
            }
        }
        health
    }

    async fn obstacle(&self, voter: &Member) -> Option<String> {
        let describe = |error: ClientError| Some(short_reason(&error));
        if voter.http_address.is_empty() {
            let reasons = self.client.not_ready_reasons(&voter.id, MEMBER_TIMEOUT).await;
            return reasons.map_or_else(describe, |reasons| reasons.into_iter().next());
        }
        self.client.ready_of(&voter.http_address, MEMBER_TIMEOUT).await.err().and_then(describe)
    }
}

fn check_order(health: &ClusterHealth, order: &[String]) -> Result<(), Failure> {
    // Voters that the server cannot see may be the quorum.
    let is_blind = health.verdict == Verdict::Unknown
        && health
            .problems
            .iter()
            .any(|it| HealthCode::CutOff.matches(it) || HealthCode::NotAMember.matches(it));
    match health.check_restarts(order) {
        Err(UnsafeRestart { member, problem: Some(problem), .. }) => Err(Failure::Extra(format!(
            "restarting {member} is not safe: {}. {}",
            print::sanitize(&problem.detail),
            problem.remedy
        ))),
        Err(UnsafeRestart { member, .. }) => {
            let voters = health.members.iter().filter(|it| it.voter);
            let down = Vec::from_iter(voters.filter_map(|voter| describe_weakness(health, voter)));
            Err(Failure::Missed { next: member.to_owned(), down: down.join(", ") })
        }
        Ok(()) if is_blind => Err(Failure::Extra(format!(
            "cannot check the restarts; ask another member. {}",
            health.summary
        ))),
        Ok(()) => Ok(()),
    }
}

/// Returns why a voter may not count while another restarts.
fn describe_weakness(health: &ClusterHealth, voter: &MemberHealth) -> Option<String> {
    let (name, problems) = (&voter.id, || health.problems_of(&voter.id));
    let reason = if problems().any(|problem| HealthCode::DiskFull.matches(problem)) {
        print::DISK_FULL
    } else if voter.in_service == Some(false) || voter.dependable == Some(false) {
        problems().next().map_or("out of service", |problem| &problem.detail)
    } else {
        return voter
            .cannot_reach
            .first()
            .map(|other| format!("{name} could not hold an election with {other}"));
    };
    Some(format!("{name} is not ready ({reason})"))
}

/// Says what an approval does not cover.
fn note_limits(health: &ClusterHealth, members: &[Member], order: &[String]) {
    for name in order {
        if !members.iter().any(|it| it.id == *name && it.suffrage == "voter") {
            print::note(&format!(
                "{name} is not a voter, so restarting it does not affect the quorum"
            ));
        } else if health.members.iter().any(|it| it.id == *name && !it.reachable) {
            print::note(&format!(
                "{name} does not respond, so whether it can start was not checked"
            ));
        }
    }
    for member in health.members.iter().filter(|it| it.voter && it.in_service.is_none()) {
        print::note(&format!(
            "the disk of {} was not checked, because it runs a release before 0.5",
            member.id
        ));
    }
}
