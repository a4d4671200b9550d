//! What the log of an eventually consistent store carries beside the writes of clients, and what came of it.
//!
//! A node writes what it takes from others into its own log, so a crash loses nothing of it, and the state is a function
//! of the log as everywhere. A step is proposed from a look at an earlier state. So each step carries what it rests on,
//! and does nothing where that does not hold any more.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::members::Members;
use super::settled::{Settled, Standing};
use super::stamp::{Dot, Moment, Origin, Stamp};
use super::vector::Vector;
use crate::types::{Key, Revision, shared};

/// Most versions that one step may write anew: a stamp has 12 bits for which of its revision's it is.
pub const MAX_ANEW: usize = 4_096;

/// A version of a key as it travels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried {
    pub key: Key,
    pub stamp: Stamp,
    /// When it ends by itself, milliseconds since the Unix epoch.
    pub end_ms: Option<u64>,
    pub content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    Value(#[serde(deserialize_with = "shared::deserialize")] Bytes),
    /// There is a value, and whoever asked said that it has it.
    Left,
    /// Its time was up where it comes from, and the value is gone there.
    Ended,
    Deleted,
}

impl Carried {
    /// When it ends by itself.
    pub fn end(&self) -> Option<Moment> {
        self.end_ms.map(Moment::at_ms)
    }

    pub fn is_deleted(&self) -> bool {
        self.content == Content::Deleted
    }

    /// Bytes of key and value.
    pub fn payload_bytes(&self) -> usize {
        let value = if let Content::Value(value) = &self.content { value.len() } else { 0 };
        self.key.as_bytes().len() + value
    }
}

/// What a node knows after it has taken versions, beside them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Knowledge {
    /// Nothing more: it is a piece of something that goes on.
    Same,
    /// All that `origin` wrote in `(after, through]`. Without what came before, nothing is taken.
    Stream { origin: Origin, after: Revision, through: Revision },
    /// All that this covers: a walk came to its end.
    Walk(Vector),
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// A life of the node begins; the first one makes the store what it is.
    Begin { origin: Origin },
    /// Takes versions from a member of this standing, where both have forgotten the same deletions. If not, it does what is
    /// needed to get there: forgets what the other has forgotten, or begins to return, with this origin.
    Take { there: Standing, records: Vec<Carried>, knows: Knowledge, anew: Origin },
    /// Every member has what this covers: its deletions may be forgotten.
    Settle(Settled),
    /// Removes what is left of these keys, if it is forgotten.
    Clear { keys: Vec<Key> },
    /// A returning node becomes like a member in the keys behind `after` up to `to`, of which `records` is all that the member
    /// has; the last piece brings what the node has and has forgotten then.
    Compare {
        there: Vector,
        after: Option<Key>,
        to: Option<Key>,
        records: Vec<Carried>,
        end: Option<Standing>,
    },
    /// Nobody is there to return to: it goes on with what it has.
    GiveUp,
    /// Nobody else will bring these versions any more.
    TellAnew { versions: Vec<(Key, Dot)> },
    /// Who the members are, as this or another node has it. Who is apart takes no list.
    Members(Members),
    /// The node leaves the others, or comes back to them, with this list.
    SetApart { is_apart: bool, members: Members },
}

impl Step {
    /// Whether it brings values.
    pub fn adds(&self) -> bool {
        match self {
            Step::Take { records, .. } | Step::Compare { records, .. } => {
                records.iter().any(|carried| matches!(carried.content, Content::Value(_)))
            }
            _ => false,
        }
    }

    /// Bytes of keys and values in it.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Step::Take { records, .. } | Step::Compare { records, .. } => {
                records.iter().map(Carried::payload_bytes).sum()
            }
            Step::Clear { keys } => keys.iter().map(|key| key.as_bytes().len()).sum(),
            Step::TellAnew { versions } => {
                versions.iter().map(|(key, _)| key.as_bytes().len()).sum()
            }
            Step::Begin { .. }
            | Step::Settle(_)
            | Step::GiveUp
            | Step::Members(_)
            | Step::SetApart { .. } => 0,
        }
    }
}

/// What a step did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stepped {
    /// Whether it rested on what holds. If not, it wrote nothing.
    pub is_done: bool,
    /// Versions that are the present ones now, those that were that already, and those that are lesser.
    pub taken: u32,
    pub known: u32,
    pub lost: u32,
    /// How often neither writer had seen the other's version, and the first few of these.
    pub conflicts: u32,
    pub examples: Vec<Conflict>,
}

/// Two versions of a key whose writers knew nothing of each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    pub key: Key,
    pub won: Dot,
    pub lost: Dot,
}
