//! `spare`: checks that a sequence of restarts, as in a rolling upgrade, keeps the quorum.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::exit::Failure;
use super::output::for_terminal_or_script;
use super::run::Session;
use super::{health, print};
use crate::api::health::{MemberHealth, UnsafeRestart};
use crate::client::{ClusterHealth, Member, Verdict};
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
                Ok(Some(health)) => check_order(&health, &members, order).map(|()| health),
                Ok(None) => return Err(Failure::Extra(health::NO_REPORT.into())),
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
}

fn check_order(
    health: &ClusterHealth,
    members: &[Member],
    order: &[String],
) -> Result<(), Failure> {
    // Voters that the server cannot see may be the quorum.
    let is_judged = |member: &Member| health.members.iter().any(|it| it.id == member.id);
    let is_blind = members.iter().any(|it| it.suffrage == "voter" && !is_judged(it))
        || health.verdict == Verdict::Unknown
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
}
