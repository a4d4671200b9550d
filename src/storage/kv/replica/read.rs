//! What a node looks up to talk to others: versions that they lack, and deletions to forget.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::compare::between;
use super::held::decode_held;
use super::write::split_end;
use super::{END, Held, REPLICA, Replica, STAMPS};
use crate::eventual::step::{Carried, Content};
use crate::eventual::{Settled, Stamp, Vector};
use crate::storage::TreeId;
use crate::storage::cursor::Bounds;
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::kv::layout::{self, BadBytes};
use crate::storage::kv::view::KvSnapshot;
use crate::storage::kv::{KV, bad};
use crate::types::Key;

/// What a piece may have.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Of keys and values; one version may have more.
    pub bytes: usize,
    /// Versions that are looked at, wanted or not.
    pub looked_at: usize,
}

/// Versions that were looked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub records: Vec<Carried>,
    /// The last key that was looked at; nothing when there are no more.
    pub to: Option<Key>,
}

/// What is held of a key, where it lies.
pub(super) struct Version<'a> {
    pub key: &'a [u8],
    pub held: Held,
    /// Its record, if it has one.
    entry: Option<&'a EntryRef<'a>>,
}

impl Version<'_> {
    /// The version as it travels, with its value if that is wanted.
    fn carried(&self, with_value: bool) -> Result<Carried, StorageError> {
        let Held { stamp, is_deleted, end_ms } = self.held;
        let content = match self.entry {
            _ if !is_deleted && !with_value => Content::Left,
            Some(entry) => {
                Content::Value(layout::decode_record(entry.value()?).map_err(bad)?.record.value)
            }
            None => self.held.content_alone(),
        };
        Ok(Carried { key: key_of(self.key)?, stamp, end_ms, content })
    }
}

fn is_beyond(vector: &Vector) -> impl Fn(&Held) -> bool {
    |held| !vector.covers(held.stamp.dot())
}

pub(super) fn key_of(bytes: &[u8]) -> Result<Key, StorageError> {
    checked_key(Bytes::copy_from_slice(bytes))
}

pub(super) fn checked_key(bytes: Bytes) -> Result<Key, StorageError> {
    Key::new(bytes).map_err(|_| bad(BadBytes("a stamp is of a key of a bad length")))
}

impl KvSnapshot {
    /// What the present version of a key is stamped with.
    pub fn stamp(&self, key: &Key) -> Result<Option<Stamp>, StorageError> {
        Ok(self.raw_held(key.as_bytes())?.map(|held| held.stamp))
    }

    /// What is held of a key, forgotten or not.
    fn raw_held(&self, key: &[u8]) -> Result<Option<Held>, StorageError> {
        match self.held_in(KV, key)? {
            None => self.held_in(STAMPS, key),
            held => Ok(held),
        }
    }

    pub(super) fn held_in(&self, tree: TreeId, key: &[u8]) -> Result<Option<Held>, StorageError> {
        let read = |head: &[u8]| Held::of_entry(tree, head).map_err(bad);
        Ok(self.snapshot.read_head(tree, key, read)?.transpose()?.flatten())
    }

    /// What is held of a key, unless it is forgotten.
    pub fn held(&self, replica: &Replica, key: &Key) -> Result<Option<Held>, StorageError> {
        let held = self.raw_held(key.as_bytes())?;
        Ok(held.filter(|held| !held.is_forgotten(&replica.standing.settled)))
    }

    /// Looks at what is held within `bounds`, in the order of the keys, forgotten or not.
    fn visit_all<T>(
        &self,
        bounds: Bounds,
        mut visit: impl FnMut(Version<'_>) -> Result<ControlFlow<T>, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        let mut alone = self.snapshot.range(STAMPS, bounds.clone());
        let mut next = alone.next().transpose()?;
        // Versions without a record, up to a key.
        let mut visit_alone = |end: Option<&[u8]>, visit: &mut dyn FnMut(Version<'_>) -> _| {
            while let Some((key, stamp)) =
                next.take_if(|(key, _)| end.is_none_or(|end| key[..] < *end))
            {
                let held = decode_held(&stamp).map_err(bad)?;
                if let ControlFlow::Break(value) = visit(Version { key: &key, held, entry: None })?
                {
                    return Ok(ControlFlow::Break(value));
                }
                next = alone.next().transpose()?;
            }
            Ok(ControlFlow::Continue(()))
        };
        let mut look = |entry: &EntryRef<'_>| {
            let held = Held::of_entry(KV, entry.head()).map_err(bad)?;
            match (held, visit_alone(Some(entry.key), &mut visit)?) {
                (Some(held), ControlFlow::Continue(())) => {
                    visit(Version { key: entry.key, held, entry: Some(entry) })
                }
                (_, flow) => Ok(flow),
            }
        };
        let visited = self.snapshot.range(KV, bounds).visit(|entry| match look(&entry) {
            Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
            Ok(ControlFlow::Break(value)) => ControlFlow::Break(Ok(value)),
            Err(error) => ControlFlow::Break(Err(error)),
        })?;
        match visited {
            Some(stopped) => stopped.map(Some),
            None => Ok(visit_alone(None, &mut visit)?.break_value()),
        }
    }

    /// The same but for what is forgotten.
    pub(super) fn visit_held<T>(
        &self,
        replica: &Replica,
        bounds: Bounds,
        mut visit: impl FnMut(Version<'_>) -> Result<ControlFlow<T>, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        let settled = &replica.standing.settled;
        self.visit_all(bounds, |version| match version.held.is_forgotten(settled) {
            true => Ok(ControlFlow::Continue(())),
            false => visit(version),
        })
    }

    /// The versions behind `after` that `covered` does not cover, in the order of their keys.
    pub fn beyond(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        covered: &Vector,
        limits: Limits,
    ) -> Result<Found, StorageError> {
        self.find(replica, between(after, &None), limits, is_beyond(covered), |_| true)
    }

    /// The same without their values.
    pub fn heads_beyond(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        covered: &Vector,
        limits: Limits,
    ) -> Result<Found, StorageError> {
        self.find(replica, between(after, &None), limits, is_beyond(covered), |_| false)
    }

    /// All versions behind `after`, with the values of those that `has` does not cover.
    pub fn everything(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        has: &Vector,
        limits: Limits,
    ) -> Result<Found, StorageError> {
        self.everything_between(replica, (after, &None), has, limits)
    }

    /// The same up to a key.
    pub fn everything_between(
        &self,
        replica: &Replica,
        (after, to): (&Option<Key>, &Option<Key>),
        has: &Vector,
        limits: Limits,
    ) -> Result<Found, StorageError> {
        self.find(replica, between(after, to), limits, |_| true, is_beyond(has))
    }

    fn find(
        &self,
        replica: &Replica,
        bounds: Bounds,
        limits: Limits,
        mut wanted: impl FnMut(&Held) -> bool,
        with_value: impl Fn(&Held) -> bool,
    ) -> Result<Found, StorageError> {
        let (mut records, mut bytes, mut looked_at) = (Vec::new(), 0, 0);
        let stopped = self.visit_held(replica, bounds, |version| {
            looked_at += 1;
            let Version { key, ref held, .. } = version;
            if wanted(held) {
                let carried = version.carried(with_value(held))?;
                // A stamp takes about as much again as a short key.
                bytes += carried.payload_bytes() + size_of::<Stamp>();
                records.push(carried);
            }
            Ok(match bytes >= limits.bytes || looked_at >= limits.looked_at {
                true => ControlFlow::Break(key_of(key)?),
                false => ControlFlow::Continue(()),
            })
        })?;
        Ok(Found { records, to: stopped })
    }

    /// The key at which this many versions of the range are held, forgotten ones among them; nothing where there are fewer.
    pub fn split(
        &self,
        after: &Option<Key>,
        to: &Option<Key>,
        most: usize,
    ) -> Result<Option<Key>, StorageError> {
        let mut count = 0;
        self.visit_all(between(after, to), |Version { key, .. }| {
            count += 1;
            Ok(match count >= most {
                true => ControlFlow::Break(key_of(key)?),
                false => ControlFlow::Continue(()),
            })
        })
    }

    /// Keys of which nothing is left but what `settled` forgets.
    pub fn forgotten(&self, settled: &Settled, most: usize) -> Result<Vec<Key>, StorageError> {
        let mut keys = Vec::new();
        let start = Bound::Included(Bytes::from_static(&[END]));
        for entry in self.snapshot.range(REPLICA, Bounds { start, end: Bound::Unbounded }).keys() {
            let entry = entry?;
            let damage = || bad(BadBytes("an end has a bad place"));
            let (end_ms, key) = split_end(&entry).ok_or_else(damage)?;
            if end_ms > settled.time.ms() || keys.len() >= most {
                break;
            }
            if self.raw_held(&key)?.is_some_and(|held| held.is_forgotten(settled)) {
                keys.push(key_of(&key)?);
            }
        }
        Ok(keys)
    }
}
