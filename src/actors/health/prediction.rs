//! The prediction: what the cluster would do if a member stopped, and whether that member would start again.
//!
//! docs/HEALTH.md, "The prediction", lists the conditions. [`ClusterHealth::check_restarts`] applies the result to a
//! sequence of restarts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::problems::Problems;
use crate::actors::messages::Member;
use crate::actors::raft::outlook::Outlook;
use crate::actors::raft::survey::Survey;
use crate::actors::raft::voters::majority_of;
use crate::api::health::Severity::Warning;
use crate::api::health::{ClusterHealth, MemberHealth};
use crate::health_code::HealthCode as Code;
use crate::types::NodeId;

const LINK_REMEDY: &str = "Check the firewall, the name resolution, the MTU and the certificates of both. Do not restart another voter meanwhile.";
const ELECTION_REMEDY: &str = "Check its disk and its network, or set `raft.election_timeout_min` to three times that on all members, the leader last.";
const START_REMEDY: &str = "Correct this while it still runs.";

/// The time for which a certificate must remain valid, so that a member can stop, start and connect.
const RESTART_SECONDS: i64 = 15;

pub(crate) struct Prediction<'a> {
    survey: &'a Survey,
    outlooks: BTreeMap<NodeId, Outlook>,
}

impl<'a> Prediction<'a> {
    pub(crate) fn new(
        survey: &'a Survey,
        mut outlooks: BTreeMap<NodeId, Outlook>,
    ) -> Prediction<'a> {
        outlooks.retain(|id, _| survey.has_responded(*id));
        Prediction { survey, outlooks }
    }

    /// Completes the health of a member, and adds the problems that would show only after a failure.
    pub(crate) fn judge_member(
        &self,
        member: &Member,
        health: &mut MemberHealth,
        problems: &mut Problems,
    ) {
        let (name, mut add) = (&member.name, problems.of(&member.name));
        health.dependable = health.in_service.map(|_| self.is_dependable(member.node_id));
        for other in self.survey.members.iter().filter(|other| self.is_running(other.node_id)) {
            let Some(error) = self.link_error(member.node_id, other.node_id) else { continue };
            health.cannot_reach.push(other.name.clone());
            if self.survey.has_responded(other.node_id) {
                let detail = format!(
                    "{name} cannot connect to {} at {}: {error}",
                    other.name, other.raft_addr
                );
                add(Code::LinkDown, Warning, detail, LINK_REMEDY);
            }
        }
        let late_votes =
            self.outlooks.get(&member.node_id).filter(|_| member.voter).map(|it| &it.late_votes);
        if let Some(late_votes) = late_votes
            && let Some(ms) = late_votes.values().max().map(Duration::as_millis)
        {
            let others =
                self.survey.members.iter().filter(|it| late_votes.contains_key(&it.node_id));
            health.cannot_reach.extend(others.map(|other| other.name.clone()));
            let detail = format!(
                "A vote of {name} takes {ms} ms for a round trip and an fsync, which is too long for an election"
            );
            add(Code::ElectionTooSlow, Warning, detail, ELECTION_REMEDY);
        }
        if let Some(error) = self.start_error(member.node_id) {
            add(
                Code::CannotRestart,
                Warning,
                format!("{name} could not start again: {error}"),
                START_REMEDY,
            );
        }
    }

    /// Returns the number of voters that may fail, whichever they are.
    pub(crate) fn failures_tolerated(&self, members: &[MemberHealth]) -> usize {
        // Any voter may be elected, and its quota then applies.
        let would_refuse_puts =
            self.survey.reports().any(|(it, report)| it.voter && report.is_quota_reached);
        let is_joint = self.survey.leader().is_some_and(|(_, _, leadership)| leadership.is_joint);
        if would_refuse_puts || is_joint {
            return 0;
        }
        let pairs = self.survey.members.iter().zip(members);
        let dependable = pairs.filter(|(it, _)| it.voter && self.is_dependable(it.node_id));
        ClusterHealth::count_connected(dependable.map(|(_, health)| health).collect())
            .saturating_sub(majority_of(self.survey.voters().len()))
    }

    fn is_dependable(&self, node_id: NodeId) -> bool {
        self.survey.has_space(node_id)
            && !self.survey.is_stopping(node_id)
            && self
                .survey
                .report(node_id)
                .is_none_or(|it| !it.is_corrupt && it.store_disk_error.is_none())
    }

    /// Returns whether any member reaches this voter. Otherwise it has failed itself, and not its links.
    pub(crate) fn is_running(&self, node_id: NodeId) -> bool {
        let reaches_it = |(id, outlook): (&NodeId, &Outlook)| {
            self.survey.can_store(*id) && !outlook.link_errors.contains_key(&node_id)
        };
        self.survey.has_responded(node_id) || self.outlooks.iter().any(reaches_it)
    }

    /// Returns whether a voter that this node cannot reach is running, and acknowledges the leader.
    pub(crate) fn serves_unseen(&self, node_id: NodeId) -> bool {
        let acknowledges =
            self.survey.leader().is_some_and(|(_, _, it)| it.lags.contains_key(&node_id));
        acknowledges && !self.survey.has_responded(node_id) && self.is_running(node_id)
    }

    fn link_error(&self, from: NodeId, to: NodeId) -> Option<&String> {
        self.outlooks.get(&from)?.link_errors.get(&to)
    }

    fn start_error(&self, node_id: NodeId) -> Option<String> {
        if let Some(error) = self.outlooks.get(&node_id).and_then(|it| it.start_error.clone()) {
            return Some(error);
        }
        let expires = |id| {
            let seconds = self.survey.report(id).and_then(|report| report.certificate_seconds);
            // After its last second, the start check and the links show the effect.
            seconds.is_some_and(|seconds| (0..=RESTART_SECONDS).contains(&seconds))
        };
        if expires(node_id) {
            return Some(format!("its certificate expires within {RESTART_SECONDS} s"));
        }
        // A restarted member needs new connections to the leader. If it leads now, any voter may succeed it.
        let leader = self.survey.leader().filter(|_| self.is_running(node_id))?.0.node_id;
        let may_lead = |it: &&Member| {
            it.node_id == leader || node_id == leader && it.voter && self.is_running(it.node_id)
        };
        let is_cut = |it: &&Member| {
            expires(it.node_id)
                || self
                    .link_error(node_id, it.node_id)
                    .or(self.link_error(it.node_id, node_id))
                    .is_some()
        };
        let other = self.survey.members.iter().filter(may_lead).find(is_cut)?;
        Some(format!("it has no working link with {}, which leads or may lead then", other.name))
    }
}
