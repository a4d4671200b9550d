//! The decision on a data directory, as a pure function of what it holds. docs/design/operations.md, "Lost files", has the table.

use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::identity::Standing;
use crate::storage::log::LogState;
use crate::types::LogId;

/// The facts about the directories of a node. A read error is not among them: it ends the examination.
#[derive(Debug, Clone)]
pub struct Contents {
    /// `None` if the identity file is missing.
    pub standing: Option<Standing>,
    pub has_cluster: bool,
    /// Whether there is a file that only a started node writes. A restore writes none.
    pub has_run: bool,
    pub log: Part<LogState>,
    /// An intact store has its last applied entry.
    pub store: Part<Option<LogId>>,
}

/// The condition of the log or of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part<T> {
    Missing,
    Corrupt,
    /// It is valid, but does not belong to the identity.
    Foreign,
    Intact(T),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// The incarnation is new and has acknowledged nothing, so its missing files are created.
    Create,
    /// The files have everything that the node acknowledged. A missing store is rebuilt from the log.
    Resume,
    /// The node starts without participating, until the other members replace it.
    Replace(Fault),
    Refuse(Fault),
}

/// The reason why a node cannot use its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    IdentityMissing,
    /// Neither the log nor the store can be that of this identity.
    IdentityForeign,
    HalfRestored,
    LogMissing,
    LogCorrupt,
    LogForeign,
    StoreMissing,
    StoreCorrupt,
    StoreForeign,
    Gap {
        applied: Option<LogId>,
        purged: LogId,
    },
}

/// Decides what a node does with its directories. `is_replaceable` tells whether other members could supply the data.
pub fn decide(contents: &Contents, is_replaceable: impl FnOnce() -> bool) -> Decision {
    let Contents { standing, has_cluster, has_run, log, store } = contents;
    let has_entries = matches!(log, Part::Foreign | Part::Intact(LogState { last: Some(_), .. }))
        || matches!(store, Part::Foreign | Part::Intact(Some(_)));
    match standing {
        None if !has_run && *log == Part::Missing && *store == Part::Missing => {
            return Decision::Create;
        }
        None => return Decision::Refuse(Fault::IdentityMissing),
        Some(Standing::Restoring) => return Decision::Refuse(Fault::HalfRestored),
        Some(Standing::Resetting) => return Decision::Create,
        Some(_) if !has_cluster && has_entries => return Decision::Refuse(Fault::IdentityForeign),
        Some(_) => {}
    }
    let is_just_restored = *standing == Some(Standing::Founder)
        && !has_run
        && matches!(store, Part::Intact(Some(LogId { term: 0, .. })));
    let fault = match (log, store) {
        (Part::Corrupt, _) => Fault::LogCorrupt,
        // A replacement could discard the intact data of one cluster for that of another.
        (Part::Foreign, Part::Foreign) => return Decision::Refuse(Fault::IdentityForeign),
        (Part::Foreign, _) => Fault::LogForeign,
        (_, Part::Corrupt) => Fault::StoreCorrupt,
        (_, Part::Foreign) => Fault::StoreForeign,
        _ if !has_cluster => return Decision::Create,
        (Part::Missing, _) if is_just_restored || planted(PlantedBug::MissingLogTakenForEmpty) => {
            return Decision::Create;
        }
        (Part::Intact(LogState { purged: None, last: Some(_), .. }), Part::Missing) => {
            return Decision::Resume;
        }
        (_, Part::Missing) => Fault::StoreMissing,
        (Part::Missing, _) => Fault::LogMissing,
        (Part::Intact(log), Part::Intact(applied)) => match log.gap_after(*applied) {
            Some(purged) => Fault::Gap { applied: *applied, purged },
            None => return Decision::Resume,
        },
    };
    if is_replaceable() { Decision::Replace(fault) } else { Decision::Refuse(fault) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESTORED: Option<LogId> = Some(LogId { term: 0, index: 3 });

    fn id(index: u64) -> Option<LogId> {
        Some(LogId { term: 1, index })
    }

    fn parts<T>(intact: impl IntoIterator<Item = T>) -> Vec<Part<T>> {
        let faulty = [Part::Missing, Part::Corrupt, Part::Foreign];
        faulty.into_iter().chain(intact.into_iter().map(Part::Intact)).collect()
    }

    fn all_contents(standings: &[Option<Standing>], has_cluster: bool) -> Vec<Contents> {
        let bounds = [(None, None), (None, id(9)), (id(5), id(9))];
        let mut all = Vec::new();
        for log in parts(bounds.map(|(purged, last)| LogState { purged, last, vote: None })) {
            for store in parts([None, RESTORED, id(4), id(5), id(12)]) {
                for &standing in standings {
                    all.extend([false, true].map(|has_run| Contents {
                        standing,
                        has_cluster,
                        has_run,
                        log: log.clone(),
                        store: store.clone(),
                    }));
                }
            }
        }
        all
    }

    #[test]
    fn member_starts_only_with_every_entry_and_its_own_log() {
        use Standing::{Damaged, Diverged, Founder, Invited, LogRegressed, Removed};
        for contents in all_contents(
            &[Invited, Founder, Removed, LogRegressed, Damaged, Diverged].map(Some),
            true,
        ) {
            let expected = match (&contents.log, &contents.store) {
                (Part::Missing, Part::Intact(RESTORED)) => (contents.standing == Some(Founder)
                    && !contents.has_run)
                    .then_some(Decision::Create),
                (Part::Intact(log), Part::Missing) => {
                    ((log.purged, log.last) == (None, id(9))).then_some(Decision::Resume)
                }
                (Part::Intact(log), Part::Intact(applied)) => (log.purged.is_none()
                    || [id(5), id(12)].contains(applied))
                .then_some(Decision::Resume),
                (Part::Foreign, Part::Foreign) => Some(Decision::Refuse(Fault::IdentityForeign)),
                _ => None,
            };
            let decisions = [true, false].map(|it| decide(&contents, || it));
            match expected {
                Some(expected) => assert_eq!(decisions, [expected; 2], "{contents:?}"),
                None => {
                    std::assert_matches!(decisions, [Decision::Replace(_), Decision::Refuse(_)])
                }
            }
        }
    }

    #[test]
    fn files_without_an_identity_or_of_an_unfinished_restore_are_refused() {
        let mut accepted = all_contents(&[None, Some(Standing::Restoring)], false);
        accepted.retain(|it| !matches!(decide(it, || true), Decision::Refuse(_)));
        std::assert_matches!(
            accepted[..],
            [Contents {
                standing: None,
                has_run: false,
                log: Part::Missing,
                store: Part::Missing,
                ..
            }]
        );
    }

    #[test]
    fn node_without_a_cluster_starts_only_without_entries() {
        for contents in all_contents(&[Some(Standing::Invited)], false) {
            let is_empty = [Part::Missing, Part::Intact(LogState::default())]
                .contains(&contents.log)
                && [Part::Missing, Part::Intact(None)].contains(&contents.store);
            let decision = decide(&contents, || false);
            assert_ne!(decision, Decision::Resume);
            assert_eq!(decision == Decision::Create, is_empty, "{contents:?}");
        }
    }
}
