//! The records of openraft's messages.

use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::{EntryRecord, Format, Invalid, MembershipRecord, VoteRecord, require};
use crate::actors::raft::types::{SnapshotMeta, StoredMembership, TypeConfig};
use crate::types::{LogId, NodeId};

#[derive(Serialize, Deserialize)]
pub(in crate::actors::raft) struct AppendRecord {
    leader: VoteRecord,
    previous: Option<LogId>,
    entries: Vec<EntryRecord>,
    committed: Option<LogId>,
}

impl AppendRecord {
    fn check(&self) -> Result<(), Invalid> {
        let mut last = self.previous;
        for EntryRecord { id, .. } in &self.entries {
            let follows =
                last.map(|last| last.index) == id.index.checked_sub(1) && last < Some(*id);
            require(follows, "the entries of an append are not consecutive")?;
            last = Some(*id);
        }
        require(
            last.is_none_or(|id| id.term <= self.leader.term),
            "an entry is newer than its leader",
        )?;
        let (older, newer) = (last.min(self.committed), last.max(self.committed));
        let are_of_one_log = older == newer || older.map(|id| id.index) < newer.map(|id| id.index);
        require(are_of_one_log, "the commit index contradicts the entries")
    }
}

impl Format for AppendEntriesRequest<TypeConfig> {
    type Record = AppendRecord;

    fn to_record(&self) -> AppendRecord {
        AppendRecord {
            leader: self.vote.to_record(),
            previous: self.prev_log_id.to_record(),
            entries: self.entries.to_record(),
            committed: self.leader_commit.to_record(),
        }
    }

    fn from_record(record: AppendRecord) -> Result<Self, Invalid> {
        record.check()?;
        Ok(AppendEntriesRequest {
            vote: Format::from_record(record.leader)?,
            prev_log_id: Format::from_record(record.previous)?,
            entries: Format::from_record(record.entries)?,
            leader_commit: Format::from_record(record.committed)?,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(in crate::actors::raft) struct VoteResponseRecord {
    vote: VoteRecord,
    is_granted: bool,
    last: Option<LogId>,
}

impl Format for VoteResponse<TypeConfig> {
    type Record = VoteResponseRecord;

    fn to_record(&self) -> VoteResponseRecord {
        VoteResponseRecord {
            vote: self.vote.to_record(),
            is_granted: self.vote_granted,
            last: self.last_log_id.to_record(),
        }
    }

    fn from_record(record: VoteResponseRecord) -> Result<Self, Invalid> {
        Ok(VoteResponse {
            vote: Format::from_record(record.vote)?,
            vote_granted: record.is_granted,
            last_log_id: Format::from_record(record.last)?,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(in crate::actors::raft) struct TransferRecord {
    leader: VoteRecord,
    successor: NodeId,
    last: Option<LogId>,
}

impl Format for TransferLeaderRequest<TypeConfig> {
    type Record = TransferRecord;

    fn to_record(&self) -> TransferRecord {
        TransferRecord {
            leader: self.from_leader().to_record(),
            successor: *self.to_node_id(),
            last: self.last_log_id().map(Format::to_record),
        }
    }

    fn from_record(
        TransferRecord { leader, successor, last }: TransferRecord,
    ) -> Result<Self, Invalid> {
        Ok(TransferLeaderRequest::new(
            Format::from_record(leader)?,
            successor,
            Format::from_record(last)?,
        ))
    }
}

#[derive(Serialize, Deserialize)]
pub(in crate::actors::raft) enum TransferRefusal {
    VoteChanged { expected: VoteRecord, actual: VoteRecord },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

impl Format for TransferLeaderResponse<TypeConfig> {
    type Record = Result<(), TransferRefusal>;

    fn to_record(&self) -> Self::Record {
        self.clone().map_err(|error| match error {
            TransferLeaderError::VoteChanged { expected, actual } => TransferRefusal::VoteChanged {
                expected: expected.to_record(),
                actual: actual.to_record(),
            },
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                TransferRefusal::LogNotFlushed {
                    expected: expected.to_record(),
                    actual: actual.to_record(),
                }
            }
        })
    }

    fn from_record(record: Self::Record) -> Result<Self, Invalid> {
        Ok(match record {
            Ok(()) => Ok(()),
            Err(TransferRefusal::VoteChanged { expected, actual }) => {
                Err(TransferLeaderError::VoteChanged {
                    expected: Format::from_record(expected)?,
                    actual: Format::from_record(actual)?,
                })
            }
            Err(TransferRefusal::LogNotFlushed { expected, actual }) => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: Format::from_record(expected)?,
                    actual: Format::from_record(actual)?,
                })
            }
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(in crate::actors::raft) struct SnapshotRecord {
    last: Option<LogId>,
    membership_id: Option<LogId>,
    membership: MembershipRecord,
    /// Always empty.
    name: String,
}

impl Format for SnapshotMeta {
    type Record = SnapshotRecord;

    fn to_record(&self) -> SnapshotRecord {
        SnapshotRecord {
            last: self.last_log_id.to_record(),
            membership_id: self.last_membership.log_id().to_record(),
            membership: self.last_membership.membership().to_record(),
            name: String::new(),
        }
    }

    fn from_record(
        SnapshotRecord { last, membership_id, membership, .. }: SnapshotRecord,
    ) -> Result<Self, Invalid> {
        require(membership_id <= last, "a snapshot is older than its membership")?;
        let last_membership = StoredMembership::new(
            Format::from_record(membership_id)?,
            Format::from_record(membership)?,
        );
        Ok(SnapshotMeta { last_log_id: Format::from_record(last)?, last_membership })
    }
}

impl Format for SnapshotResponse<TypeConfig> {
    type Record = VoteRecord;

    fn to_record(&self) -> VoteRecord {
        self.vote.to_record()
    }

    fn from_record(record: VoteRecord) -> Result<Self, Invalid> {
        Format::from_record(record).map(SnapshotResponse::new)
    }
}
