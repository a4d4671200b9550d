//! The check that a node has the encryption key of the backup that it continues.
//!
//! A node with only other keys would upload with those, and its retention would then delete everything that the
//! operator's key opens.

use super::archive::{Archive, ArchiveError};
use super::catalog::Header;
use super::log_match::COMPARED_OBJECTS;
use super::names::TimelineId;
use super::ownership::{Claim, MAX_HEADERS, Ownership};
use super::uploader::Shared;
use crate::storage::encryption::KeyId;

/// The timelines whose keys count. One whose header cannot be read always does.
#[derive(Clone, Copy)]
pub(super) enum KeyScope {
    All,
    /// Those with this claim or an earlier one. A timeline with a later claim was written while the others were away, so its
    /// key was never checked.
    UpTo(Claim),
    /// No others, because the store has no claim yet.
    Unclaimed,
}

impl KeyScope {
    fn includes(self, header: &Header) -> bool {
        Claim::in_header(header).is_none_or(|claim| match self {
            KeyScope::All => true,
            KeyScope::UpTo(own) => claim <= own,
            KeyScope::Unclaimed => false,
        })
    }
}

impl Shared {
    /// Refuses this node unless it has the key of one of the newest timelines among `related`.
    pub(crate) async fn check_keys(
        &self,
        related: &[TimelineId],
        scope: KeyScope,
    ) -> Result<(), ArchiveError> {
        let keys = &self.archive.keys;
        // The operator has turned encryption off, with a key file that begins with `none`.
        if keys.is_configured() && keys.current_id().is_none() {
            return Ok(());
        }
        let mut missing_key = None;
        let mut unreadable = None;
        for id in related.iter().rev().take(MAX_HEADERS) {
            match self.archive.encryption_of(*id, scope).await? {
                Encryption::Off if missing_key.is_none() && unreadable.is_none() => return Ok(()),
                Encryption::Key(key) if keys.contains(key) => return Ok(()),
                Encryption::Key(key) => missing_key = missing_key.or(Some(key)),
                Encryption::Unreadable(error) => unreadable = unreadable.or(Some(error)),
                Encryption::Off | Encryption::Unknown => {}
            }
        }
        let Some(key) = missing_key else {
            let advice = "its key must be known before the backup continues; make it readable, or move its folder away";
            let error = unreadable.filter(|_| self.ownership.get() != Ownership::Own);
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

/// The encryption of a timeline.
enum Encryption {
    Off,
    Key(KeyId),
    /// The location withholds the objects that would show the key.
    Unreadable(ArchiveError),
    /// The timeline is out of scope, or too damaged to show its key.
    Unknown,
}

impl Archive {
    /// Reads the encryption from the header of a timeline or, without one, from its last objects.
    async fn encryption_of(
        &self,
        id: TimelineId,
        scope: KeyScope,
    ) -> Result<Encryption, ArchiveError> {
        let header = self.header(id).await?;
        if !scope.includes(&header) {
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
}
