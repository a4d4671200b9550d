//! Commands for automated rolling changes such as upgrades: removing members, and checking that a sequence of restarts
//! keeps the quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use glob::Pattern;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::exit::Failure;
use super::output::for_terminal_or_script;
use super::run::{MEMBER_TIMEOUT, Session};
use super::top::short_reason;
use super::{health, print};
use crate::client::{ClientError, ClusterHealth, Member, Verdict};

/// Interval between readiness checks of the voters.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Session {
    /// Removes the members whose names match, one at a time. The leader is removed last, so that leadership is
    /// transferred only once.
    pub(super) async fn remove_matching(
        &self,
        pattern: &Pattern,
        except: &[String],
    ) -> Result<(), Failure> {
        let members = self.client.members().await?;
        let should_remove =
            |name: &str| pattern.matches(name) && !except.iter().any(|excepted| excepted == name);
        let mut to_remove: Vec<_> =
            members.servers.iter().filter(|member| should_remove(&member.id)).collect();
        if to_remove.is_empty() {
            return self.print_message("OK no member matches");
        }
        if to_remove.len() == members.servers.len() {
            return Err(Failure::NobodyLeft);
        }
        to_remove.sort_by_key(|member| members.is_led_by(member));
        for member in to_remove {
            self.client.remove(&member.id).await?;
            self.print_result(
                || format!("OK removed {}\n", member.id),
                || json!({ "removed": member.id }),
            )?;
        }
        Ok(())
    }

    /// Checks that the nodes can be restarted in this order without losing the quorum, assuming that each is ready
    /// again before the next one restarts. A node that is not ready may become ready soon, as after an election, so a
    /// failed check is retried until the command's timeout.
    pub(super) async fn check_restart_order(&self, order: &[String]) -> Result<(), Failure> {
        let deadline = Instant::now() + self.client.timeout();
        loop {
            let members = self.client.members().await?.servers;
            if !members.iter().any(|member| order.contains(&member.id)) {
                let names =
                    Vec::from_iter(members.iter().map(|member| member.id.as_str())).join(",");
                return Err(Failure::Extra(format!(
                    "--order names no member; the members are {names}"
                )));
            }
            let health = health::fetch_patiently(&self.client).await?;
            let voters = members.iter().filter(|member| member.suffrage == "voter");
            let checks =
                voters.map(async |it| (it.id.as_str(), self.obstacle(it, health.as_ref()).await));
            let voters: BTreeMap<&str, Option<String>> =
                join_all(checks).await.into_iter().collect();
            match check_order(voters.clone(), health.as_ref(), order) {
                Ok(()) => {
                    for name in order.iter().filter(|name| !voters.contains_key(name.as_str())) {
                        print::note(&format!(
                            "{name} is not a voter, so restarting it does not affect the quorum"
                        ));
                    }
                    let known = health.iter().flat_map(|it| &it.members);
                    for member in known.filter(|it| it.voter && it.in_service.is_none()) {
                        print::note(&format!(
                            "the disk of {} was not checked, because it runs a release before 0.5",
                            member.id
                        ));
                    }
                    return self.print_message(for_terminal_or_script(
                        "OK a rolling restart in this order keeps the quorum",
                        "OK in this order a quorum goes on",
                    ));
                }
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns why a voter is out of service, according to the server's quorum check. A voter of a release before 0.5 is
    /// asked whether it is ready instead.
    async fn obstacle(&self, voter: &Member, health: Option<&ClusterHealth>) -> Option<String> {
        let member = health.iter().flat_map(|it| &it.members).find(|it| it.id == voter.id);
        if let Some((health, is_in_service)) = health.zip(member.and_then(|it| it.in_service)) {
            let problem = health.problems_of(&voter.id).next();
            return (!is_in_service)
                .then(|| problem.map_or("out of service".into(), |it| it.detail.clone()));
        }
        let describe = |error: ClientError| Some(short_reason(&error));
        if voter.http_address.is_empty() {
            let reasons = self.client.not_ready_reasons(&voter.id, MEMBER_TIMEOUT).await;
            return reasons.map_or_else(describe, |reasons| reasons.into_iter().next());
        }
        self.client.ready_of(&voter.http_address, MEMBER_TIMEOUT).await.err().and_then(describe)
    }
}

/// Checks that each restart leaves a quorum, and then that it leaves one with space for puts.
fn check_order(
    mut voters: BTreeMap<&str, Option<String>>,
    health: Option<&ClusterHealth>,
    order: &[String],
) -> Result<(), Failure> {
    let check = |voters: &BTreeMap<&str, Option<String>>| {
        let Some(next) = first_unsafe_restart(voters, order) else { return Ok(()) };
        let down = voters
            .iter()
            .filter_map(|(name, why)| Some(format!("{name} is not ready ({})", why.as_ref()?)));
        Err(Failure::Missed { next: next.to_owned(), down: Vec::from_iter(down).join(", ") })
    };
    check(&voters)?;
    let Some(health) = health else { return Ok(()) };
    // Voters that the server cannot see may be the quorum.
    let is_blind =
        health.problems.iter().any(|it| it.code == "cut_off" || it.code == "not_a_member");
    if health.verdict == Verdict::Unknown && is_blind {
        return Err(Failure::Extra(format!(
            "cannot check the restarts; ask another member. {}",
            health.summary
        )));
    }
    for (name, why) in &mut voters {
        if health.problems_of(name).any(|problem| problem.code == "disk_full") {
            *why = Some(print::DISK_FULL.to_owned());
        }
    }
    check(&voters)
}

/// Returns the first node in `order` whose restart would lose the quorum. `voters` maps each voter to the reason why it
/// is not ready, or to `None` if it is ready. A node that is down counts as ready from its own restart on, since each
/// restart is assumed to complete before the next one begins.
fn first_unsafe_restart<'a>(
    voters: &BTreeMap<&str, Option<String>>,
    order: &'a [String],
) -> Option<&'a str> {
    let healthy = voters.iter().filter(|(_, why)| why.is_none());
    let mut ready: BTreeSet<&str> = healthy.map(|(name, _)| *name).collect();
    let mut restarted_voters =
        order.iter().map(String::as_str).filter(|name| voters.contains_key(name));
    restarted_voters.find(|name| {
        let was_down = ready.insert(name);
        !was_down && ready.len() - 1 <= voters.len() / 2
    })
}

#[cfg(test)]
mod tests {
    use super::first_unsafe_restart;

    /// The voters are `a`, `b`, … up to `last`; those in `down` are not ready. `order` has one letter per restart.
    fn unsafe_restart(last: char, down: &str, order: &str) -> Option<String> {
        let names: Vec<String> = ('a'..=last).map(String::from).collect();
        let why = |name: &str| down.contains(name).then(|| "refused".to_owned());
        let voters = names.iter().map(|name| (name.as_str(), why(name))).collect();
        let order: Vec<String> = order.chars().map(String::from).collect();
        first_unsafe_restart(&voters, &order).map(str::to_owned)
    }

    #[test]
    fn restart_is_safe_while_others_form_quorum() {
        assert_eq!(unsafe_restart('c', "", "cba"), None);
        assert_eq!(unsafe_restart('c', "a", "cba").as_deref(), Some("c"));
        assert_eq!(unsafe_restart('e', "a", "edcba"), None);
        assert_eq!(unsafe_restart('e', "ab", "edcba").as_deref(), Some("e"));
        assert_eq!(unsafe_restart('a', "", "a").as_deref(), Some("a"), "it is the only voter");
    }

    #[test]
    fn down_node_counts_as_ready_after_its_restart() {
        assert_eq!(unsafe_restart('c', "c", "cba"), None);
        assert_eq!(unsafe_restart('c', "bc", "cba"), None);
        assert_eq!(unsafe_restart('c', "b", "cba").as_deref(), Some("c"));
    }

    #[test]
    fn nonvoters_do_not_affect_quorum() {
        assert_eq!(unsafe_restart('c', "", "edcba"), None);
        assert_eq!(unsafe_restart('c', "a", "edcba").as_deref(), Some("c"));
    }
}
