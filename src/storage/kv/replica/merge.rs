//! Versions that arrive: the greater one of each key stays, from whichever node and in whichever order they come.

use crate::eventual::step::{Carried, Conflict, Content, Knowledge, Stepped};
use crate::eventual::{Agreement, Origin, Settled, Standing, agree};
use crate::storage::error::StorageError;
use crate::storage::kv::batch::Batch;
use crate::storage::kv::change::ChangeKind;
use crate::storage::txn::PREFETCH_KEYS;
use crate::types::{Condition, End};

use super::Held;

/// Conflicts of a step that are told one by one.
const MAX_EXAMPLES: usize = 8;

impl Held {
    pub(super) fn of(carried: &Carried) -> Held {
        let Carried { stamp, end_ms, .. } = carried;
        Held { stamp: *stamp, is_deleted: carried.is_deleted(), end_ms: *end_ms }
    }
}

impl Batch<'_> {
    pub(super) fn take(
        &mut self,
        there: &Standing,
        records: &[Carried],
        knows: &Knowledge,
        anew: Origin,
    ) -> Result<Stepped, StorageError> {
        let mut did = Stepped::default();
        if !self.agree(there, anew)? {
            return Ok(did);
        }
        if let Knowledge::Stream { origin, after, .. } = knows
            && *after > self.known().standing.vector.of(*origin)
        {
            return Ok(did);
        }
        did.is_done = true;
        for window in records.chunks(PREFETCH_KEYS) {
            self.prefetch_keys(window.iter().map(|carried| &carried.key))?;
            for carried in window {
                self.merge(carried, &mut did)?;
            }
        }
        let vector = &mut self.known().standing.vector;
        match knows {
            Knowledge::Same => {}
            Knowledge::Stream { origin, through, .. } => vector.advance(*origin, *through),
            Knowledge::Walk(walked) => *vector = std::mem::take(vector).join(walked),
        }
        Ok(did)
    }

    /// Whether data of a member of this standing may be taken: both have forgotten the same. If not, does what is needed
    /// to get there.
    fn agree(&mut self, there: &Standing, anew: Origin) -> Result<bool, StorageError> {
        let replica = self.known();
        if replica.before.is_some() {
            return Ok(false);
        }
        match agree(&replica.standing, there) {
            Agreement::Same => Ok(true),
            Agreement::Forget(both) => {
                let is_theirs = both == there.settled;
                replica.standing.settled = both;
                Ok(is_theirs)
            }
            Agreement::Wait => Ok(false),
            Agreement::Return => {
                replica.before = Some(std::mem::take(&mut replica.standing.vector));
                self.begin_life(anew)?;
                Ok(false)
            }
        }
    }

    fn merge(&mut self, carried: &Carried, did: &mut Stepped) -> Result<(), StorageError> {
        let key = carried.key.as_bytes();
        let (raw, new) = (self.raw_held(key)?, Held::of(carried));
        if self.is_forgotten(&new) {
            did.known += 1;
            return Ok(());
        }
        let mine = raw.filter(|held| !self.is_forgotten(held));
        let Some(mine) = mine else {
            did.taken += 1;
            return self.replace(carried, raw.as_ref());
        };
        let is_same = mine.stamp.name == new.stamp.name;
        let (winner, loser) = match new.stamp.beats(&mine.stamp) {
            true => (&new.stamp, &mine.stamp),
            false => (&mine.stamp, &new.stamp),
        };
        if winner.conflicts_with(loser) {
            did.conflicts += 1;
            if did.examples.len() < MAX_EXAMPLES {
                let (won, lost) = (winner.name, loser.name);
                did.examples.push(Conflict { key: carried.key.clone(), won, lost });
            }
        }
        if !new.stamp.beats(&mine.stamp) {
            *(if is_same { &mut did.known } else { &mut did.lost }) += 1;
            return Ok(());
        }
        if is_same {
            // Told anew: the record is the same.
            did.known += 1;
            return self.stamp_anew(key, &mine, new.stamp);
        }
        did.taken += 1;
        self.replace(carried, raw.as_ref())
    }

    /// Puts a version in the place of whatever there is.
    pub(super) fn replace(
        &mut self,
        carried: &Carried,
        former: Option<&Held>,
    ) -> Result<(), StorageError> {
        let Carried { key, end_ms, content, stamp } = carried;
        let (bytes, held) = (key.as_bytes(), Held::of(carried));
        let is_over = end_ms.is_some_and(|end_ms| end_ms <= self.metadata.clock_ms);
        match content {
            Content::Value(value) if !is_over => {
                let end = end_ms.map_or(End::Never, |ms| End::At { ms });
                self.put_until(key, value, end, Condition::None, Some(stamp))?;
                return self.hold_with_record(bytes, former, &held);
            }
            Content::Deleted => self.remove_record(bytes, ChangeKind::Delete)?,
            Content::Value(_) | Content::Left | Content::Ended => {
                self.remove_record(bytes, ChangeKind::Expire)?;
            }
        }
        self.hold_alone(bytes, former, Some(&held))
    }

    /// Forgets the deletions that every member has. Returns whether this node has them, too.
    pub(super) fn settle(&mut self, settled: &Settled) -> bool {
        let replica = self.known();
        let standing = &mut replica.standing;
        let may = replica.before.is_none() && standing.vector.covers_all(&settled.vector);
        if may {
            standing.settled = standing.settled.join(settled);
        }
        may
    }
}
