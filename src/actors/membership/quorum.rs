//! The condition for every change of the voters: it must be able to commit. Otherwise it would block every later entry.
//!
//! Raft changes the voters by joint consensus. The change commits only with a majority of the old voters, and a majority of
//! the new voters. The leader therefore asks all members whether they can store an entry, before it proposes the change.
//!
//! # Example
//!
//! The voters are A, B and C, and C is down.
//!
//! | Change | Old voters that can store | New voters that can store | Result |
//! |---|---|---|---|
//! | remove C | 2 of 3 | 2 of 2 | allowed |
//! | remove B | 2 of 3 | 1 of 2 | refused, because C is missing |

use tokio::time::Instant;

use super::Shared;
use crate::actors::raft::members::admin::MemberChange;
use crate::actors::raft::survey::{self, Survey};
use crate::actors::raft::voters::Voters;
use crate::types::NodeId;

/// The voters for lack of which a change cannot commit.
#[derive(Debug, thiserror::Error)]
#[error("{}", names.join(", "))]
pub(super) struct MissingVoters {
    names: Vec<String>,
}

impl Shared {
    /// Checks that `change` can commit now, without the help of the member `excluded`.
    ///
    /// Members that respond may be catching up after an election, so the check is repeated while there is time before
    /// `deadline`.
    pub(super) async fn check_quorum(
        &self,
        change: &MemberChange,
        excluded: Option<NodeId>,
        deadline: Instant,
    ) -> Result<(), MissingVoters> {
        let retry_until = Instant::now() + self.admin.response_timeout();
        let suffices =
            |survey: &Survey| Tally::new(survey, change, excluded).has_quorum(Ability::StoresPuts);
        loop {
            let survey = self.admin.survey(suffices).await;
            let tally = Tally::new(&survey, change, excluded);
            let required = tally.required_ability();
            if tally.has_quorum(required) {
                return Ok(());
            }
            let may_retry =
                tally.has_quorum(Ability::Responds) && Instant::now() + survey::TIMEOUT < deadline;
            if !may_retry || !self.admin.context().pause(retry_until).await {
                return Err(tally.missing_voters(required));
            }
        }
    }
}

/// The ability that makes a voter count. Each includes those before it.
#[derive(Clone, Copy)]
enum Ability {
    Responds,
    /// It stores the entries that Raft needs, although its disk may be too full for puts.
    StoresEntries,
    StoresPuts,
}

/// Returns the voters of which `change` needs a quorum: the current ones, and those after it.
fn voters_during(current: &Voters<'_>, change: &MemberChange) -> Voters<'static> {
    let mut new = current.sets().last().cloned().unwrap_or_default();
    match change {
        MemberChange::Promote(ids) => new.extend(ids),
        MemberChange::Demote(id) | MemberChange::Remove(id) => new.retain(|voter| voter != id),
        MemberChange::AddLearner { .. } | MemberChange::Readdress { .. } => {}
    }
    Voters::new([current.sets(), &[new]].concat())
}

/// The answers of one survey, counted for one change.
struct Tally<'a> {
    survey: &'a Survey,
    voters: Voters<'static>,
    excluded: Option<NodeId>,
}

impl<'a> Tally<'a> {
    fn new(survey: &'a Survey, change: &MemberChange, excluded: Option<NodeId>) -> Tally<'a> {
        Tally { survey, voters: voters_during(&survey.quorum, change), excluded }
    }

    fn counts(&self, id: NodeId, ability: Ability) -> bool {
        let is_able = match ability {
            Ability::Responds => self.survey.has_responded(id),
            Ability::StoresEntries => self.survey.can_store(id),
            Ability::StoresPuts => self.survey.has_space(id),
        };
        assert!(!is_able || self.survey.has_responded(id), "a silent member never counts");
        is_able && Some(id) != self.excluded && !self.survey.is_stopping(id)
    }

    fn has_quorum(&self, ability: Ability) -> bool {
        self.voters.has_quorum(|id| self.counts(id, ability))
    }

    /// Returns the ability that the quorum needs. A change must not stop puts. If they have stopped already, the change may be
    /// part of the remedy, and only has to commit.
    fn required_ability(&self) -> Ability {
        let accepts_puts = self.survey.quorum.has_quorum(|id| self.counts(id, Ability::StoresPuts));
        if accepts_puts { Ability::StoresPuts } else { Ability::StoresEntries }
    }

    fn missing_voters(&self, ability: Ability) -> MissingVoters {
        let is_missing = |id| self.voters.contains(id) && !self.counts(id, ability);
        let missing = self.survey.members.iter().filter(|member| is_missing(member.node_id));
        MissingVoters { names: missing.map(|member| member.name.clone()).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_needs_a_majority_of_the_old_and_of_the_new_voters() {
        let [a, b, c, d, e] = [1, 2, 3, 4, 5];
        let commits = |change, running: &[NodeId]| {
            voters_during(&Voters::new(vec![[a, b, c].into()]), &change)
                .has_quorum(|id| running.contains(&id))
        };
        assert!(commits(MemberChange::Remove(c), &[a, b]));
        assert!(!commits(MemberChange::Remove(b), &[a, b]));
        assert!(!commits(MemberChange::Promote([d, e].into()), &[a, d, e]));
    }
}
