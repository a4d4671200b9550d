//! The state of a node, which says whether it has the data of its store.

use serde::{Deserialize, Serialize};

/// The relation of a node to its store. Its readiness, its health and the requests that it serves follow from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NodeState {
    /// The node is starting, or is new and fetches the data of its seeds before it accepts writes.
    #[default]
    Syncing,
    /// The node accepts writes, but knows of a store whose keys it lacks.
    Fetching,
    /// The node is new, and another store lists a member of its name at its address. It has probably lost its disk, but
    /// no seed links the two.
    Unlinked,
    /// The node is new, and has all data of the seeds that respond. Another seed may have more.
    Seeking,
    /// The node knows of no keys that it lacks, but no other node has confirmed that.
    Alone,
    /// The node has caught up with its store once. It stays a member while it is cut off.
    Member,
    /// The node has left its store, so its copy is frozen. It is stored as `Replica::is_apart`.
    Left,
    /// The operator has declared the node a store of its own.
    Standalone,
    /// The node is alone, but has started empty so recently that a store which lists it may not have called yet. Its
    /// requests wait. It is stored as `Alone`.
    Founding,
    /// The stored form of `Fetching` for a node that had a store before a merge. It waits only while its fetch makes progress.
    Merging,
    /// The node has returned with writes that the others may have deleted since, and waits for an operator. It is not stored, because
    /// each start finds that again.
    Outdated,
    /// The node has no data, but its backup location has, or cannot be read. It is not stored either.
    Unrestored,
    /// The node has no data, and follows a Raft node that is in no cluster yet. It is not stored either.
    Unplaced,
}
