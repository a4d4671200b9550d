//! What this life of a node wrote, as it goes to the members.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::read::checked_key;
use super::write::own_key;
use super::{END, Held, REPLICA, Replica, STAMPS};
use crate::eventual::step::{Carried, Content};
use crate::storage::cursor::Bounds;
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::kv::layout::{self, BadBytes};
use crate::storage::kv::view::KvSnapshot;
use crate::storage::kv::{KV, bad};
use crate::types::{Key, Revision};

impl KvSnapshot {
    /// The version of a key with its value, unless it is forgotten.
    fn carried(&self, replica: &Replica, key: Key) -> Result<Option<Carried>, StorageError> {
        let stored = self.snapshot.get_stored(KV, key.as_bytes())?;
        let stored = stored.map(layout::decode_stamped).transpose().map_err(bad)?;
        let with_record = stored.and_then(|stored| Some((Held::of_record(&stored)?, stored.0)));
        let (held, content) = match with_record {
            Some((held, stored)) => (held, Content::Value(stored.record.value)),
            None => {
                let Some(held) = self.held_in(STAMPS, key.as_bytes())? else { return Ok(None) };
                (held, held.content_alone())
            }
        };
        let Held { stamp, end_ms, .. } = held;
        let is_there = !held.is_forgotten(&replica.standing.settled);
        Ok(is_there.then_some(Carried { key, stamp, end_ms, content }))
    }

    /// What this life of the node wrote behind `after`: of each key the version that it has now, whoever wrote it. An
    /// older one could bring back what is deleted. Returns up to which revision that is.
    pub fn own_writes(
        &self,
        replica: &Replica,
        after: Revision,
        most_bytes: usize,
    ) -> Result<(Vec<Carried>, Revision), StorageError> {
        let (mut keys, mut bytes) = (foldhash::HashSet::default(), 0);
        let (mut records, mut through) = (Vec::new(), after);
        let start = Bound::Included(Bytes::copy_from_slice(&own_key(after + 1, 0)));
        let end = Bound::Excluded(Bytes::from_static(&[END]));
        // Says whether there was room for it.
        let mut add = |entry: EntryRef<'_>| -> Result<bool, StorageError> {
            let revision = entry.key.get(1..9).and_then(|bytes| bytes.try_into().ok());
            let revision = revision.ok_or_else(|| bad(BadBytes("an own write has a bad place")))?;
            let revision = Revision::from_be_bytes(revision);
            // Whole revisions only.
            if bytes > most_bytes && revision > through {
                return Ok(false);
            }
            through = revision;
            let key = checked_key(entry.value()?.into_bytes())?;
            if keys.insert(key.clone())
                && let Some(carried) = self.carried(replica, key)?
            {
                bytes += carried.payload_bytes();
                records.push(carried);
            }
            Ok(true)
        };
        let mut listed = self.snapshot.range(REPLICA, Bounds { start, end });
        let stopped = listed.visit(|entry| match add(entry) {
            Ok(true) => ControlFlow::Continue(()),
            stopped => ControlFlow::Break(stopped),
        })?;
        if stopped.transpose()?.is_none() {
            through = through.max(replica.standing.vector.of(replica.origin));
        }
        Ok((records, through))
    }
}
