//! Decides whether a store may continue a location, and which timelines are its own.
//!
//! A location belongs to the store that *claimed* it first, and to the stores that descend from it. They inherit the
//! time of the claim. A store that found the location empty, because a volume was mounted or a bucket was filled later,
//! has a later claim, and gives way when it sees the earlier one. Clocks may be wrong, so the other store then reports the
//! location as shared, and a restore asks for the timeline.

use std::time::Duration;

use tokio::time::Instant;

use super::archive::{Archive, ArchiveError};
use super::catalog::{Catalog, Timeline};
use super::names::TimelineId;
use super::session::Session;
use super::uploader::Shared;
use crate::eventual::Vector;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::encryption::KeyId;
use crate::storage::log::Log;
use crate::types::ClusterId;

pub(super) const COMPARED_OBJECTS: usize = 4;
/// The number of timelines that are searched for a key or a claim.
const MAX_HEADERS: usize = 16;
/// The time before a failed restore of a predecessor is repeated.
const PREDECESSOR_RETRY_DELAY: Duration = Duration::from_secs(600);

/// The result of the last ownership check of this process.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Admission {
    #[default]
    Unknown,
    Admitted,
    /// The location belongs to another cluster, which may have to refill it.
    Refused,
}

/// The backup that a KVS node made before it lost its disk.
pub(super) struct Predecessor {
    timeline: TimelineId,
    read_at: Instant,
    writes: Result<Vector, String>,
}

impl Session<'_> {
    /// Returns the time of this store's claim, or refuses the location.
    pub async fn claim(&self, ids: &[TimelineId]) -> Result<u64, ArchiveError> {
        let ancestors = self.pin()?.1.ancestors()?;
        let is_related = |id: &TimelineId| {
            id.cluster == self.id.cluster || ancestors.contains(&ClusterId(id.cluster))
        };
        let (related, others): (Vec<_>, Vec<_>) = ids.iter().copied().partition(is_related);
        let is_rehearsal = self.context.peers.sources.recovery.borrow().is_rehearsal;
        if is_rehearsal && related.iter().any(|id| id.cluster != self.id.cluster) {
            return Err(ArchiveError::Refused(format!(
                "{} holds the backup of the cluster from which this one was recovered, and that cluster was not lost; give \
                 a rehearsal another location, or stop the old members and restart this node",
                self.archive.location
            )));
        }
        let mut claim = self.inherited_claim(&related).await?;
        if let Some(other) = self.archive.newest_of(&others).await?
            && claim.is_none_or(|own| other.header.claimed_at_ms.is_some_and(|ms| ms < own))
        {
            self.check_supersedes(other.id).await?;
            claim = other.header.claimed_at_ms.or(Some(0));
        }
        if claim.is_none() && self.admission.get() == Admission::Refused {
            return Err(ArchiveError::Refused(format!(
                "{} held the backup of another cluster, and is now empty; restart this node if it is to take the location over",
                self.archive.location
            )));
        }
        self.check_keys(&related, claim).await?;
        self.admission.set(Admission::Admitted);
        Ok(claim.unwrap_or(self.wall_ms()))
    }

    async fn inherited_claim(&self, related: &[TimelineId]) -> Result<Option<u64>, ArchiveError> {
        let mut claims = Vec::new();
        for id in related.iter().rev().take(MAX_HEADERS) {
            claims.extend(self.archive.header(*id).await?.claimed_at_ms);
            if !claims.is_empty() {
                break;
            }
        }
        // This store may itself have made a second claim, while the older timelines were away.
        if let [oldest, _, ..] = related {
            claims.extend(self.archive.header(*oldest).await?.claimed_at_ms);
        }
        if let Some(ancestor) = related.iter().rfind(|id| id.cluster != self.id.cluster) {
            let claim = self.archive.header(*ancestor).await?.claimed_at_ms;
            return Ok(claim.or(claims.into_iter().min()).or(Some(0)));
        }
        Ok(claims.into_iter().min())
    }

    /// A KVS node that lost its disk is a new cluster of one. It supersedes its backup once it has every write in it.
    async fn check_supersedes(&self, other: TimelineId) -> Result<(), ArchiveError> {
        let location = &self.archive.location;
        if !self.context.is_eventual() {
            self.admission.set(Admission::Refused);
            return Err(ArchiveError::Refused(format!(
                "{location} holds the backup of another cluster, {}; restore from it, choose another location, or move \
                 that cluster's folders away",
                ClusterId(other.cluster)
            )));
        }
        let is_current = |it: &Predecessor| {
            it.timeline == other
                && (it.writes.is_ok() || it.read_at.elapsed() < PREDECESSOR_RETRY_DELAY)
        };
        let predecessor = match self.predecessor.take().filter(is_current) {
            Some(known) => known,
            None => {
                let writes = match self.restorer.version_vector(other).await {
                    Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
                    writes => writes.map_err(|error| error.to_string()),
                };
                Predecessor { timeline: other, read_at: Instant::now(), writes }
            }
        };
        let own = self.pin()?.1.replica()?.map(|it| it.standing.vector).unwrap_or_default();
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

impl Shared {
    /// Refuses a node that has none of the recent keys. Its retention would delete all that the operator's key opens.
    pub async fn check_keys(
        &self,
        related: &[TimelineId],
        claim: Option<u64>,
    ) -> Result<(), ArchiveError> {
        let (keys, mut newest, mut unreadable) = (&self.archive.keys, None, None);
        if keys.is_configured() && keys.current_id().is_none() {
            return Ok(());
        }
        for id in related.iter().rev().take(MAX_HEADERS) {
            match self.archive.encryption_of(*id, claim).await? {
                Encryption::Off if newest.is_none() && unreadable.is_none() => return Ok(()),
                Encryption::Key(key) if keys.contains(key) => return Ok(()),
                Encryption::Key(key) => newest = newest.or(Some(key)),
                Encryption::Unreadable(error) => unreadable = unreadable.or(Some(error)),
                Encryption::Off | Encryption::Unknown => {}
            }
        }
        let Some(key) = newest else {
            let advice = "its key must be known before the backup continues; make it readable, or move its folder away";
            let error = unreadable.filter(|_| self.admission.get() != Admission::Admitted);
            return error.map_or(Ok(()), |error| Err(error.with_advice(advice)));
        };
        let remedy = if keys.is_configured() {
            "only other keys; add that key to its key file, or choose another location"
        } else {
            "no key; give it the key, or a key file that begins with `none`"
        };
        Err(ArchiveError::Refused(format!(
            "{} is encrypted with key {key}, but this node has {remedy}",
            self.archive.location
        )))
    }
}

enum Encryption {
    Off,
    Key(KeyId),
    Unreadable(ArchiveError),
    Unknown,
}

impl Archive {
    async fn encryption_of(
        &self,
        id: TimelineId,
        claim: Option<u64>,
    ) -> Result<Encryption, ArchiveError> {
        let header = self.header(id).await?;
        // A timeline with a later claim was written while the others were away, so its key was never checked.
        if header.claimed_at_ms > claim {
            return Ok(Encryption::Unknown);
        }
        if header.problem.is_none() {
            return Ok(header.key_id.map_or(Encryption::Off, Encryption::Key));
        }
        let objects = self.newest_of(&[id]).await?.map(|it| it.objects).unwrap_or_default();
        let mut found = Encryption::Unknown;
        for (_, object) in objects.iter().rev().take(COMPARED_OBJECTS) {
            match self.get(object).await.and_then(|it| Ok(it.parse()?.key_id)) {
                Err(error @ ArchiveError::Unreadable(_)) => found = Encryption::Unreadable(error),
                Err(error) if error.is_damage() => {}
                key_id => return Ok(key_id?.map_or(Encryption::Off, Encryption::Key)),
            }
        }
        Ok(found)
    }

    /// Returns the newest timeline that the cluster with this log wrote, as opposed to a copy of it.
    pub(super) async fn own_timeline(
        &self,
        catalog: &Catalog,
        cluster: u128,
        log: &Log,
    ) -> Result<Option<TimelineId>, ArchiveError> {
        let timelines = || {
            catalog
                .timelines
                .values()
                .filter(|it| it.id.cluster == cluster && it.last_index().is_some())
        };
        for timeline in timelines().rev().take(MAX_HEADERS) {
            let has_no_copy = || {
                let line = catalog.line(timeline.id).timelines;
                timeline.header.shared_at_ms.is_none()
                    || timelines().all(|it| line.iter().any(|(own, _)| own.id == it.id))
            };
            if self.matches_log(timeline, log).await?.unwrap_or_else(has_no_copy) {
                return Ok(Some(timeline.id));
            }
        }
        Ok(None)
    }

    /// Compares the last objects of a timeline with a log. Returns `None` if they are damaged, or the log has purged them.
    ///
    /// Terms are not enough, since copies of a cluster reach the same term and index. Nor is one entry, which may be a
    /// tick of the same millisecond.
    pub(super) async fn matches_log(
        &self,
        timeline: &Timeline,
        log: &Log,
    ) -> Result<Option<bool>, ArchiveError> {
        let last = || timeline.logs().rev().take(COMPARED_OBJECTS);
        let (mut downloads, mut is_equal) =
            (self.download(last().map(|(_, object)| object.clone())), None);
        for (range, _) in last() {
            let download = match downloads.next().await {
                Err(error) if error.is_damage() => None,
                download => download?,
            };
            let Some(Ok((_, frames))) = download.map(|it| it.frames(&self.keys)) else {
                return Ok(None);
            };
            for (index, frame) in (range.first..).zip(frames) {
                let own = log
                    .read(index..index + 1, 0)
                    .map_err(|error| ArchiveError::Unavailable(error.to_string()))?;
                is_equal = match own.iter().find(|own| own.id.index == index) {
                    None if log.state().purged.is_some_and(|purged| purged.index >= index) => {
                        is_equal
                    }
                    None => Some(false),
                    Some(_) if planted(PlantedBug::ObjectEndsWithBlank) && index < range.last => {
                        is_equal
                    }
                    // An entry begins with its term.
                    Some(own) if planted(PlantedBug::ParentChosenByTerm) => {
                        Some(own.payload.first() == frame.first())
                    }
                    Some(own) => Some(own.payload == frame),
                };
                if is_equal == Some(false) {
                    return Ok(is_equal);
                }
            }
        }
        Ok(is_equal)
    }
}
