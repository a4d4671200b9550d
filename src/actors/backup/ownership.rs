//! The decision whether a store may write to a location.
//!
//! A location belongs to the store that *claimed* it first, by writing to it, and to the stores that were restored or
//! recovered from that store. They inherit the claim. The header of each timeline has the time of its writer's claim.
//!
//! # Example
//!
//! 1. Store A finds a directory empty, and claims it at 09:00.
//! 2. Store B is restored from that backup. It inherits the claim of 09:00, and continues the backup.
//! 3. Store C starts before the volume is mounted. It finds the directory empty, and claims it at 11:00.
//! 4. When C sees the timelines of B, their claim is the earlier one, so C is refused.
//!
//! If the clock of C was wrong and showed 08:00, the claims decide for the wrong store. The store that continues
//! therefore reports the location as shared, and a restore asks which timeline is meant.

use std::time::Duration;

use tokio::time::Instant;

use super::archive::{Archive, ArchiveError};
use super::catalog::Header;
use super::key_check::KeyScope;
use super::names::TimelineId;
use super::session::Session;
use crate::eventual::Vector;
use crate::types::ClusterId;

/// The number of timelines that are searched for a key or a claim.
pub(super) const MAX_HEADERS: usize = 16;
/// The time before a failed restore of a predecessor is repeated.
const PREDECESSOR_RETRY_DELAY: Duration = Duration::from_mins(10);

/// The result of the last ownership check of this process.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Ownership {
    #[default]
    Unchecked,
    Own,
    /// The location belongs to another cluster, which may have to refill it.
    Foreign,
}

/// A claim on a location. The lesser of two is the earlier one, and wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    /// Its time is unknown: it was made before release 0.5, or the headers that had it are lost.
    Undated,
    At {
        unix_ms: u64,
    },
}

impl Claim {
    /// Returns the claim of a timeline's writer, or `None` if the header could not be read.
    pub(crate) fn in_header(header: &Header) -> Option<Claim> {
        header.claimed_at_ms.map(Claim::from_stored)
    }

    fn from_stored(unix_ms: u64) -> Claim {
        if unix_ms == 0 { Claim::Undated } else { Claim::At { unix_ms } }
    }

    fn to_stored(self) -> u64 {
        match self {
            Claim::Undated => 0,
            Claim::At { unix_ms } => unix_ms,
        }
    }
}

/// Returns whether a store with the claim `own`, if it has one, gives way to the writer of another store's timeline.
fn gives_way(own: Option<Claim>, other: &Header) -> bool {
    let Some(own) = own else { return true };
    Claim::in_header(other).is_some_and(|other| other < own)
}

/// The backup that a KVS node made before it lost its disk.
pub(super) struct Predecessor {
    timeline: TimelineId,
    read_at: Instant,
    /// The writes in it, or the reason why it cannot be restored.
    writes: Result<Vector, ArchiveError>,
}

impl Session<'_> {
    /// Returns the time of this store's claim for the header of a new timeline, or refuses the location. `ids` are all
    /// timelines in the location, oldest first.
    pub(crate) async fn claim(&self, ids: &[TimelineId]) -> Result<u64, ArchiveError> {
        debug_assert!(ids.is_sorted(), "timelines are listed oldest first");
        let (_, state) = self.pin()?;
        let ancestors = state.ancestors()?;
        drop(state);
        let is_related = |id: &TimelineId| {
            id.cluster == self.id.cluster || ancestors.contains(&ClusterId(id.cluster))
        };
        let (related, others): (Vec<_>, Vec<_>) = ids.iter().copied().partition(is_related);
        let newest_of_ancestor = related.iter().copied().rfind(|id| id.cluster != self.id.cluster);
        if newest_of_ancestor.is_some() {
            self.refuse_rehearsal()?;
        }

        let mut claim = self.archive.inherited_claim(&related, newest_of_ancestor).await?;
        if let Some(other) = self.archive.newest_of(&others).await?
            && gives_way(claim, &other.header)
        {
            self.check_supersedes(other.id).await?;
            let adopted = Claim::in_header(&other.header).unwrap_or(Claim::Undated);
            assert!(claim.is_none_or(|own| adopted < own), "a claim only ever becomes earlier");
            claim = Some(adopted);
        }
        if claim.is_none() && self.ownership.get() == Ownership::Foreign {
            return Err(ArchiveError::Refused(format!(
                "{} held the backup of another cluster, and is now empty; restart this node if it is to take the location over",
                self.archive.location
            )));
        }
        self.check_keys(&related, claim.map_or(KeyScope::Unclaimed, KeyScope::UpTo)).await?;
        self.ownership.set(Ownership::Own);
        Ok(claim.map_or(self.wall_ms(), Claim::to_stored))
    }

    /// Keeps the rehearsal of a recovery out of the backup of its ancestor, which still runs.
    fn refuse_rehearsal(&self) -> Result<(), ArchiveError> {
        if !self.context.recovery.findings.borrow().is_rehearsal {
            return Ok(());
        }
        Err(ArchiveError::Refused(format!(
            "{} holds the backup of the cluster from which this one was recovered, and that cluster may still be in service; give \
             a rehearsal another location, or stop this node and run `conure-db confirm-recovery`",
            self.archive.location
        )))
    }

    /// Refuses the location of another store, with one exception. A KVS node that lost its disk is a new cluster of one, and
    /// supersedes its backup once it has every write in it.
    async fn check_supersedes(&self, other: TimelineId) -> Result<(), ArchiveError> {
        let location = &self.archive.location;
        if !self.context.is_eventual() {
            self.ownership.set(Ownership::Foreign);
            return Err(ArchiveError::Refused(format!(
                "{location} holds the backup of another cluster, {}; restore from it, choose another location, or move \
                 that cluster's folders away",
                ClusterId(other.cluster)
            )));
        }
        let is_current = |known: &Predecessor| {
            known.timeline == other
                && (known.writes.is_ok() || known.read_at.elapsed() < PREDECESSOR_RETRY_DELAY)
        };
        let predecessor = match self.predecessor.take().filter(is_current) {
            Some(known) => known,
            None => {
                let writes = match self.restorer.version_vector(other).await {
                    Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
                    writes => writes,
                };
                Predecessor { timeline: other, read_at: Instant::now(), writes }
            }
        };
        let own =
            self.pin()?.1.replica()?.map(|replica| replica.standing.vector).unwrap_or_default();
        let problem = match &predecessor.writes {
            Ok(vector) if own.covers_all(vector) => return Ok(()),
            Ok(_) => format!(
                "{location} holds writes that this node lacks; unless other members supply them, restore from it"
            ),
            Err(error) => format!(
                "{location} holds an earlier backup that cannot be compared with this node ({error}); repair it"
            ),
        };
        self.predecessor.set(Some(predecessor));
        Err(ArchiveError::Refused(format!("{problem}, or move it away")))
    }
}

impl Archive {
    /// Returns the claim in the timelines of a store and of its ancestors. A store without ancestors has none if no header
    /// can be read.
    async fn inherited_claim(
        &self,
        related: &[TimelineId],
        newest_of_ancestor: Option<TimelineId>,
    ) -> Result<Option<Claim>, ArchiveError> {
        let earliest = self.earliest_claim(related).await?;
        let Some(ancestor) = newest_of_ancestor else { return Ok(earliest) };
        // The ancestor has written here, so there is a claim even if no header shows it.
        let recorded = self.claim_of(ancestor).await?.or(earliest);
        Ok(Some(recorded.unwrap_or(Claim::Undated)))
    }

    /// Returns the earlier of two claims: that of the newest readable timeline, and that of the oldest timeline. They differ
    /// if the store made a second claim while its older timelines were away.
    async fn earliest_claim(
        &self,
        timelines: &[TimelineId],
    ) -> Result<Option<Claim>, ArchiveError> {
        let mut claims = Vec::new();
        for id in timelines.iter().rev().take(MAX_HEADERS) {
            if let Some(claim) = self.claim_of(*id).await? {
                claims.push(claim);
                break;
            }
        }
        if let [oldest, _, ..] = timelines {
            claims.extend(self.claim_of(*oldest).await?);
        }
        Ok(claims.into_iter().min())
    }

    async fn claim_of(&self, id: TimelineId) -> Result<Option<Claim>, ArchiveError> {
        Ok(Claim::in_header(&self.header(id).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_claim_gives_way() {
        let header = |claimed_at_ms| Header { claimed_at_ms, ..Header::default() };
        let own = Some(Claim::At { unix_ms: 11 });
        assert!(gives_way(own, &header(Some(9))));
        assert!(gives_way(own, &header(Some(Claim::Undated.to_stored()))));
        assert!(!gives_way(own, &header(Some(11))));
        assert!(!gives_way(own, &header(None)), "an unreadable header does not displace a claim");
        assert!(gives_way(None, &header(None)));
    }
}
