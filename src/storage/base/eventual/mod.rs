//! The replication rules of the eventually consistent store (KVS), as pure functions that each node evaluates locally.
//!
//! Every node accepts writes. Conflicts are resolved per key by last-writer-wins on hybrid timestamps. A version vector
//! summarizes the writes that a node has received, and anti-entropy fetches the missing ones. A delete leaves a
//! tombstone, which is garbage-collected once every member has it.
//!
//! ```text
//! stamp      version metadata: origins, dots, hybrid timestamps, last-writer-wins
//! origins    the origins that a data directory has run under
//! vector     version vectors
//! gc         tombstone garbage collection and the GC horizon
//! resync     full resync of a node that has missed purged tombstones
//! members    the gossiped member list
//! identity   store IDs, which keep unrelated stores apart
//! node_state whether a node has the data of its store
//! step       the replication commands in a node's log
//! ```
//!
//! A version vector *covers* a version if its entry for the version's origin is at least the version's revision. A
//! version is *within the GC horizon* if the horizon allows it to be purged.
//!
//! The central invariant: if a node's version vector covers a version, the node holds that version or a greater one of
//! the same key, or it held such a version as a tombstone that is now within its GC horizon.

pub(crate) mod gc;
pub(crate) mod identity;
pub mod members;
mod node_state;
pub(crate) mod origins;
pub(crate) mod resync;
pub(crate) mod stamp;
pub mod step;
pub(crate) mod vector;

pub use self::gc::{Agreement, GcHorizon, SyncState, agree, cut};
pub use self::identity::{StoreId, StoreIds};
pub use self::members::Members;
pub use self::node_state::NodeState;
pub use self::origins::OriginHistory;
pub use self::resync::{ResyncAction, may_undo_delete, resync_action};
pub use self::stamp::{Dot, HybridTimestamp, Origin, Reissue, Stamp};
pub use self::step::Step;
pub use self::vector::Vector;
