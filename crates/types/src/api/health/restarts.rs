//! What the health of a cluster means for a sequence of restarts. Servers and the shell share these rules.

use std::collections::BTreeSet;

use super::{ClusterHealth, HealthProblem, MemberHealth, Verdict};

/// The problems with which a member may not start again.
const START_PROBLEMS: [&str; 5] = [
    "cannot_restart",
    "member_not_storing",
    "store_disk_failing",
    "corruption",
    "certificate_expired",
];

/// The reason why a member must not be restarted.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnsafeRestart<'a> {
    /// The member's name.
    pub member: &'a str,
    /// The problem that forbids it, or `None` if the other voters would have no quorum.
    pub problem: Option<&'a HealthProblem>,
}

impl ClusterHealth {
    /// Returns the size of a group among `members` in which all can connect to each other. It may miss a larger one.
    ///
    /// A majority of that kind always elects a leader. One member that reaches a majority is not enough, since its log
    /// may be too short.
    pub fn count_connected(mut members: Vec<&MemberHealth>) -> usize {
        loop {
            let count_cuts =
                |one: &&MemberHealth| members.iter().filter(|other| one.is_cut_from(other)).count();
            match members.iter().map(count_cuts).zip(0..).max() {
                Some((1.., worst)) => members.remove(worst),
                _ => return members.len(),
            };
        }
    }

    /// Checks that puts continue while these members restart, one after the other.
    ///
    /// Each must be ready before the next restarts, so one that is out of service counts from its own restart on. No
    /// restart is assumed to repair a link or to free a disk.
    pub fn check_restarts(&self, order: &[String]) -> Result<(), UnsafeRestart<'_>> {
        let voters = || self.members.iter().filter(|member| member.voter);
        // If puts fail already, the restarts may be the remedy, and only the quorum must hold.
        let accepts_puts = self.verdict != Verdict::Unavailable;
        let mut returned = BTreeSet::new();
        for next in order.iter().filter_map(|name| self.members.iter().find(|it| it.id == *name)) {
            let refusal = |problem| Err(UnsafeRestart { member: &next.id, problem });
            if let problem @ Some(_) = self.find_problem(next, &START_PROBLEMS) {
                return refusal(problem);
            }
            if !next.voter || next.in_service == Some(false) && returned.insert(&next.id) {
                continue;
            }
            let others = || voters().filter(|voter| voter.id != next.id);
            let counts = |voter: &&MemberHealth| {
                let has_returned = returned.contains(&voter.id);
                let stores_puts = (has_returned || voter.dependable != Some(false))
                    && self.find_problem(voter, &["disk_full"]).is_none();
                (has_returned || voter.in_service != Some(false)) && (stores_puts || !accepts_puts)
            };
            if Self::count_connected(others().filter(counts).collect()) <= voters().count() / 2 {
                return refusal(None);
            }
            let over_quota =
                others().find_map(|voter| self.find_problem(voter, &["quota_reached"]));
            if over_quota.is_some() && accepts_puts {
                return refusal(over_quota);
            }
        }
        Ok(())
    }

    fn find_problem<'a>(
        &'a self,
        member: &'a MemberHealth,
        codes: &[&str],
    ) -> Option<&'a HealthProblem> {
        self.problems_of(&member.id).find(|problem| codes.contains(&problem.code.as_str()))
    }
}

impl MemberHealth {
    fn is_cut_from(&self, other: &MemberHealth) -> bool {
        self.cannot_reach.contains(&other.id) || other.cannot_reach.contains(&self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The voters are `a`, `b`, … up to `last`; those in `down` are out of service.
    fn cluster(last: char, down: &str) -> ClusterHealth {
        let member =
            |name: char| MemberHealth::new(name.into(), true, true, Some(!down.contains(name)));
        ClusterHealth { members: ('a'..=last).map(member).collect(), ..ClusterHealth::default() }
    }

    /// `order` has one letter per restart.
    fn unsafe_restart(health: &ClusterHealth, order: &str) -> Option<char> {
        let order = Vec::from_iter(order.chars().map(String::from));
        health.check_restarts(&order).err()?.member.chars().next()
    }

    #[test]
    fn restart_is_safe_while_others_form_quorum() {
        assert_eq!(unsafe_restart(&cluster('c', ""), "cba"), None);
        assert_eq!(unsafe_restart(&cluster('c', "a"), "cba"), Some('c'));
        assert_eq!(unsafe_restart(&cluster('e', "a"), "edcba"), None);
        assert_eq!(unsafe_restart(&cluster('e', "ab"), "edcba"), Some('e'));
        assert_eq!(unsafe_restart(&cluster('a', ""), "a"), Some('a'), "it is the only voter");
    }

    #[test]
    fn member_with_an_expired_certificate_is_not_restarted() {
        let mut problem = HealthProblem::new(
            "certificate_expired",
            super::super::Severity::Warning,
            String::new(),
            "",
        );
        problem.member = Some("b".into());
        assert_eq!(
            unsafe_restart(&ClusterHealth { problems: vec![problem], ..cluster('c', "") }, "cba"),
            Some('b')
        );
    }

    #[test]
    fn down_node_counts_as_ready_after_its_restart() {
        assert_eq!(unsafe_restart(&cluster('c', "c"), "cba"), None);
        assert_eq!(unsafe_restart(&cluster('c', "bc"), "cba"), None);
        assert_eq!(unsafe_restart(&cluster('c', "b"), "cba"), Some('c'));
    }

    #[test]
    fn nonvoters_do_not_affect_quorum() {
        assert_eq!(unsafe_restart(&cluster('c', ""), "edcba"), None);
        assert_eq!(unsafe_restart(&cluster('c', "a"), "edcba"), Some('c'));
    }

    #[test]
    fn restart_repairs_no_link_and_no_disk() {
        let mut health = cluster('e', "");
        health.members[0].cannot_reach.push("b".into());
        assert_eq!(unsafe_restart(&health, "abcde"), None);
        health.members[2].dependable = Some(false);
        assert_eq!(unsafe_restart(&health, "abcde"), Some('d'));
    }
}
