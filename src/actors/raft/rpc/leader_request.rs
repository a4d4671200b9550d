//! The requests that a follower accepts only from a leader of its own history.

use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};

use super::Request;
use crate::actors::raft::format;
use crate::actors::raft::types::{RaftLogId, SnapshotMeta, TypeConfig, Vote};

/// The requests by which a leader changes the log or the store of a follower, or keeps it following.
#[derive(Serialize, Deserialize)]
pub enum LeaderRequest {
    Append(#[serde(with = "format")] AppendEntriesRequest<TypeConfig>),
    Heartbeat(#[serde(with = "format")] AppendEntriesRequest<TypeConfig>),
    SnapshotEnd {
        transfer: u64,
        #[serde(with = "format")]
        vote: Vote,
        #[serde(with = "format")]
        meta: SnapshotMeta,
    },
}

impl LeaderRequest {
    pub(crate) fn vote(&self) -> Vote {
        match self {
            LeaderRequest::Append(rpc) | LeaderRequest::Heartbeat(rpc) => rpc.vote,
            LeaderRequest::SnapshotEnd { vote, .. } => *vote,
        }
    }

    /// Returns an entry that the leader knows to be committed.
    pub(crate) fn committed(&self) -> Option<RaftLogId> {
        match self {
            LeaderRequest::Append(rpc) | LeaderRequest::Heartbeat(rpc) => rpc.leader_commit,
            LeaderRequest::SnapshotEnd { meta, .. } => meta.last_log_id,
        }
    }
}

impl From<LeaderRequest> for Request {
    fn from(request: LeaderRequest) -> Request {
        match request {
            LeaderRequest::Append(rpc) => Request::Append(rpc),
            LeaderRequest::Heartbeat(rpc) => Request::Heartbeat(rpc),
            LeaderRequest::SnapshotEnd { transfer, vote, meta } => {
                Request::SnapshotEnd { transfer, vote, meta }
            }
        }
    }
}
