//! The condition for every change of the voters: it must be able to commit. Otherwise it would block every later entry.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::Shared;
use crate::actors::raft::members::admin::MemberChange;
use crate::actors::raft::survey::{self, Survey, is_majority};
use crate::types::NodeId;

impl Shared {
    /// Checks that a majority of the voters before `change`, and one of the voters after it, can store an entry now.
    /// `excluded` does not count. Returns the names of the members that are missed otherwise.
    ///
    /// Members that respond may be catching up after an election, so the check is repeated while there is time before
    /// `deadline`.
    pub(super) async fn check_quorum(
        &self,
        change: &MemberChange,
        excluded: Option<NodeId>,
        deadline: Instant,
    ) -> Result<(), String> {
        let holds = |survey: &Survey, counts: fn(&Survey, NodeId) -> bool| {
            let counts = |id| Some(id) != excluded && counts(survey, id);
            is_majority(&survey.voters(), counts)
                && is_majority(&voters_after(change, survey), counts)
        };
        let retry_until = Instant::now() + self.admin.response_timeout();
        loop {
            let survey = self.admin.survey(|survey| holds(survey, Survey::has_space)).await;
            // Puts must not stop either. If they have already, the change may be part of the remedy.
            let accepts_puts =
                is_majority(&survey.voters(), |id| Some(id) != excluded && survey.has_space(id));
            let counts = if accepts_puts { Survey::has_space } else { Survey::can_store };
            if holds(&survey, counts) {
                return Ok(());
            }
            let may_retry = holds(&survey, Survey::has_responded)
                && Instant::now() + survey::TIMEOUT < deadline;
            if !may_retry || !self.admin.pause(retry_until).await {
                let needed = &survey.voters() | &voters_after(change, &survey);
                let missed = survey.members.iter().filter(|it| {
                    needed.contains(&it.node_id)
                        && (Some(it.node_id) == excluded || !counts(&survey, it.node_id))
                });
                return Err(Vec::from_iter(missed.map(|member| member.name.as_str())).join(", "));
            }
        }
    }
}

fn voters_after(change: &MemberChange, survey: &Survey) -> BTreeSet<NodeId> {
    let mut voters = survey.voters();
    match change {
        MemberChange::Promote(ids) => voters.extend(ids),
        MemberChange::Demote(id) | MemberChange::Remove(id) => voters.retain(|voter| voter != id),
        MemberChange::AddLearner { .. } | MemberChange::Readdress { .. } => {}
    }
    voters
}
