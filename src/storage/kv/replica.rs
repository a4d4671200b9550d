//! The state machine of an eventually consistent store: versions with stamps, and what the node knows of the others.
//!
//! The records, their past and their deadlines are kept as everywhere, so reads, watches and backups know nothing of this.
//! Each record has the *stamp* of its version in its head, by which [`crate::eventual`] decides. That of a version without a
//! record, which was deleted or has ended, stands in a tree of its own until it is forgotten: never both of one key.
//!
//! ```text
//! replica      what the node knows                    held     the stamps of versions
//! write        writes of clients, and those anew      merge    versions that arrive
//! compare      a node that returns, key by key        read     what a node looks up to talk to others
//! sums         whether two nodes have the same        own      its own writes, for the members
//! ```
//!
//! A version that is forgotten ([`crate::eventual::Settled`]) counts as nothing from then on. What is left of it goes a
//! few keys at a time, by entries of the log: nobody waits for a million deletions.

mod compare;
mod held;
mod merge;
mod own;
mod read;
mod sums;
mod write;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::held::Held;
#[cfg(test)]
pub(super) use self::held::{decode_held, encode_held};
pub use self::read::{Found, Limits};
pub use self::sums::{Digest, Sum};
use super::batch::Batch;
use super::layout::BadBytes;
use super::view::KvSnapshot;
use super::{SYSTEM, bad};
use crate::codec;
use crate::eventual::members::Members;
use crate::eventual::step::{Step, Stepped};
use crate::eventual::{Lives, Origin, Standing, Vector};
use crate::storage::TreeId;
use crate::storage::engine::{Snapshot, WriteTxn};
use crate::storage::error::StorageError;
use crate::types::{Outcome, Revision};

/// The stamps of versions without a record, by key.
pub(crate) const STAMPS: TreeId = TreeId::new(8);
/// Which keys this life of the node wrote, by revision; and which versions end, by when.
pub(crate) const REPLICA: TreeId = TreeId::new(9);

/// Where tree 1 has what the node knows, and which lives it has had.
const KNOWN: &[u8] = b"replica";
const LIVES: &[u8] = b"lives";

/// What keys of tree 9 begin with.
const OWN: u8 = 0;
const END: u8 = 1;

/// Revisions for which the own writes are listed. A member that lacks an older one finds it by a walk.
pub(super) const REACH: Revision = 65_536;

/// What a node of an eventually consistent store knows: of itself, and of what it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// That of its present life.
    pub origin: Origin,
    /// Own writes are listed from behind this revision on.
    pub since: Revision,
    /// The present life began behind this one.
    pub began: Revision,
    pub standing: Standing,
    /// While it returns: what it had before.
    pub before: Option<Vector>,
    pub members: Members,
    /// It has left the others, and seeks none.
    pub is_apart: bool,
}

impl Replica {
    /// Whether all is listed that this life wrote behind a revision.
    pub fn lists_from(&self, after: Revision) -> bool {
        after >= self.since || self.since == self.began
    }
}

pub(super) fn decode(bytes: &Bytes) -> Result<Replica, StorageError> {
    codec::decode(bytes).map_err(|_| bad(BadBytes("what a replica knows cannot be decoded")))
}

fn decode_lives(bytes: &[u8]) -> Result<Lives, StorageError> {
    codec::decode(bytes).map_err(|_| bad(BadBytes("the lives of a node cannot be decoded")))
}

/// What a state says of the replica; nothing where the store is that of a cluster with a leader.
pub(super) fn stored(state: &Snapshot) -> Result<Option<Replica>, StorageError> {
    state.get(SYSTEM, KNOWN)?.map(|bytes| decode(&bytes)).transpose()
}

pub(super) fn store(txn: &mut WriteTxn<'_>, replica: &Replica) -> Result<(), StorageError> {
    let encoded = codec::encode(replica)
        .map_err(|_| bad(BadBytes("what a replica knows cannot be encoded")))?;
    txn.put(SYSTEM, KNOWN, &encoded)?;
    Ok(())
}

impl KvSnapshot {
    /// What this node of an eventually consistent store knows; nothing in a store of another kind.
    pub fn replica(&self) -> Result<Option<Replica>, StorageError> {
        stored(&self.snapshot)
    }

    /// How many versions are held without a record: those that were deleted or have ended, and are not cleared away yet.
    pub fn stamps_alone(&self) -> u64 {
        self.snapshot.len(STAMPS)
    }

    /// The lives of this node of an eventually consistent store.
    pub fn lives(&self) -> Result<Option<Lives>, StorageError> {
        self.snapshot.get(SYSTEM, LIVES)?.map(|bytes| decode_lives(&bytes)).transpose()
    }
}

impl Batch<'_> {
    /// Carries out a step. In a store that is not eventually consistent only the first does anything.
    pub(super) fn step(&mut self, step: &Step) -> Result<Outcome, StorageError> {
        let done = Stepped { is_done: true, ..Stepped::default() };
        let stepped = match (step, self.replica.is_some()) {
            (Step::Begin { origin }, _) => {
                self.begin_life(*origin)?;
                done
            }
            (_, false) => Stepped::default(),
            (Step::Take { there, records, knows, anew }, true) => {
                self.take(there, records, knows, *anew)?
            }
            (Step::Settle(settled), true) => Stepped { is_done: self.settle(settled), ..done },
            (Step::Clear { keys }, true) => {
                self.clear(keys)?;
                done
            }
            (Step::Compare { there, after, to, records, end }, true) => {
                let is_done = self.compare(there, (after, to), records, end.as_ref())?;
                Stepped { is_done, ..done }
            }
            (Step::GiveUp, true) => Stepped { is_done: self.give_up(), ..done },
            (Step::TellAnew { versions }, true) => {
                Stepped { is_done: self.tell_anew(versions)?, ..done }
            }
            (Step::Members(members), true) => {
                let replica = self.known();
                Stepped { is_done: !replica.is_apart && replica.members.merge(members), ..done }
            }
            (Step::SetApart { is_apart, members }, true) => {
                let replica = self.known();
                (replica.members, replica.is_apart) = (members.clone(), *is_apart);
                done
            }
        };
        Ok(Outcome::Stepped(stepped))
    }

    /// What the node knows, to be changed.
    ///
    /// # Panics
    /// In a store that is not eventually consistent.
    fn known(&mut self) -> &mut Replica {
        self.is_replica_changed = true;
        self.replica.as_mut().expect("only an eventually consistent store comes here")
    }

    /// Begins a life of the node. Its writes before are not listed any more: others find them by a walk.
    fn begin_life(&mut self, origin: Origin) -> Result<(), StorageError> {
        self.txn.delete_below(REPLICA, &[END])?;
        let since = self.metadata.revision;
        self.note_life(origin, since)?;
        let replica = self.replica.get_or_insert_with(|| Replica {
            origin,
            since,
            began: since,
            standing: Standing::default(),
            before: None,
            members: Members::default(),
            is_apart: false,
        });
        (replica.origin, replica.since, replica.began) = (origin, since, since);
        self.is_replica_changed = true;
        Ok(())
    }

    fn note_life(&mut self, origin: Origin, since: Revision) -> Result<(), StorageError> {
        let known = self.txn.get(SYSTEM, LIVES)?.map(|bytes| decode_lives(&bytes)).transpose()?;
        let former = self.replica.as_ref().map(|replica| Lives::first(replica.origin));
        let lives = match known.or(former) {
            Some(mut lives) => {
                lives.begin(origin, since);
                lives
            }
            None => Lives::first(origin),
        };
        let encoded = codec::encode(&lives)
            .map_err(|_| bad(BadBytes("the lives of a node cannot be encoded")))?;
        self.txn.put(SYSTEM, LIVES, &encoded)?;
        Ok(())
    }
}
