//! Documents for node status, cluster membership and membership changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The response of `GET /status`: one node's view of itself and the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Status {
    /// The node's name.
    pub node_id: String,
    /// `leader`, `follower`, `candidate` or `learner`.
    pub role: String,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The leader's Raft address; empty when none is known.
    pub leader: String,
    /// The leader's name, if a leader is known.
    pub leader_id: Option<String>,
    /// The URL of the leader's HTTP API, if known.
    pub leader_http: Option<String>,
    /// The current Raft term.
    pub term: u64,
    /// The index of the last log entry that this node knows to be committed.
    pub commit_index: u64,
    /// The index of the last log entry that this node has applied.
    pub applied_index: u64,
    /// The revision of this node's store.
    pub revision: u64,
    /// The id of the cluster, if the node has one.
    pub cluster_id: Option<String>,
    /// The ConureDB version that the node runs.
    pub version: String,
    /// The size of the database file. `db_bytes_live` is the part in use.
    pub db_bytes: u64,
    /// The bytes of the database file that are in use.
    pub db_bytes_live: u64,
    /// Whether the database file is being compacted.
    pub compacting: bool,
    /// The number of file compactions completed since the node started.
    pub compactions: u64,
    /// The oldest revision that can be read.
    pub oldest_revision: u64,
    /// The cluster's protocol level: the version of messages and file formats that all members use. It determines which
    /// releases can be members.
    pub protocol_level: u16,
    /// Whether authentication is off, so that any remote client can read and change everything.
    pub open: bool,
}

/// The field `compression` of `GET /status`: one node's setting and its effect.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CompressionStatus {
    /// The form of new values: `value`, `dictionary` or `off`.
    pub setting: String,
    /// `plain_bytes` divided by `stored_bytes`. `None`, with both 0, if the node does not know them.
    pub ratio: Option<f64>,
    /// The size of the keys, the values and the history without compression, rounded up to 4 KiB.
    pub plain_bytes: u64,
    /// Their size as this node stores them, without the overhead of pages, rounded likewise.
    pub stored_bytes: u64,
    /// The number of dictionaries in the store.
    pub dictionaries: u64,
    /// The reason why the last requested compaction left some values as they were.
    pub error: Option<String>,
}

impl CompressionStatus {
    /// Returns the error if the last requested compaction counts as failed. With the default setting and without a dictionary
    /// it does not, because the values that it left are merely larger than they could be.
    pub fn failure(&self) -> Option<&str> {
        self.error.as_deref().filter(|_| self.setting != "value" || self.dictionaries > 0)
    }
}

/// The fields of `GET /status` that describe the node's storage and are not in [`Status`].
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StorageStatus {
    /// The members whose disk is full.
    pub full_members: Vec<String>,
    /// How values are compressed, if the server reports it.
    pub compression: Option<CompressionStatus>,
}

/// The response of `POST /compact`: the state of the database file when the compaction started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Compacting {
    /// Whether this request started the compaction: `false` if one was already in progress.
    pub begun: bool,
    /// The node whose file is being compacted.
    pub node_id: String,
    /// The size of the database file.
    pub db_bytes: u64,
    /// The bytes of the file that are in use.
    pub db_bytes_live: u64,
    /// The bytes of the file that are free.
    pub db_bytes_free: u64,
}

/// The `role` in the status of a node of an eventually consistent store.
pub const REPLICA_ROLE: &str = "replica";

/// The request header with which a client that has other servers refuses a KVS node that has left its store.
pub const REQUIRE_HEADER: &str = "x-conure-require";
/// The value of [`REQUIRE_HEADER`].
pub const REQUIRE_MEMBER: &str = "member";

/// The response of `GET /raft/config`: the members of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Members {
    /// The leader's Raft address; empty when none is known.
    pub leader: String,
    /// All members, voting or not.
    pub servers: Vec<Member>,
}

impl Members {
    /// Returns whether `member` is the leader, according to the server that responded.
    pub fn is_led_by(&self, member: &Member) -> bool {
        !self.leader.is_empty() && member.address == self.leader
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Member {
    /// The node's name.
    pub id: String,
    /// The Raft address.
    pub address: String,
    /// `voter` or `nonvoter`.
    pub suffrage: String,
    /// The URL of the node's HTTP API.
    pub http_address: String,
}

/// The Raft statistics that are useful to a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Stats {
    /// The index of the last entry in the node's log.
    pub last_log_index: u64,
    /// The size of the node's log.
    pub log_bytes: u64,
    /// The replication progress of each peer, by node name. Only the leader reports it.
    pub peers: BTreeMap<String, Peer>,
}

/// The replication progress of one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Peer {
    /// The index of the last log entry that the peer is known to have.
    pub match_index: Option<u64>,
    /// The number of entries in the leader's log that the peer does not have yet.
    pub lag: Option<u64>,
}

/// The complete response of `GET /raft/stats`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct RaftStats {
    /// Same as [`Status::role`].
    pub state: String,
    /// The current Raft term.
    pub term: u64,
    /// The term of the last entry in the log.
    pub last_log_term: u64,
    /// The index of the last log entry that this node knows to be committed.
    pub commit_index: u64,
    /// The index of the last log entry that this node has applied.
    pub applied_index: u64,
    /// The index of the last log entry that the latest snapshot includes.
    pub last_snapshot_index: u64,
    /// The term of that entry.
    pub last_snapshot_term: u64,
    /// The index of the oldest entry in the log. A follower that needs an older one is sent a snapshot.
    pub first_log_index: u64,
    /// The time since the last contact with a leader, such as `4ms`, or `never`.
    pub last_contact: String,
    /// The number of other members.
    pub num_peers: usize,
    /// The remaining statistics. In JSON they are fields of the same object.
    #[serde(flatten)]
    pub stats: Stats,
}

/// The response of `GET /health`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Health {
    /// `ok` whenever the node responds, even without a quorum.
    pub status: String,
    /// The mode in which the node runs, such as `cluster`.
    pub mode: String,
    /// The number of members in the cluster.
    pub member_count: u64,
    /// The node's name.
    pub node_id: String,
}

/// The body of `POST /join`: a node to add to the cluster.
///
/// Unknown fields are rejected. If they were ignored, a typo such as `HTTPAddr` for `HttpAddr` would add a member that
/// no client can discover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Join {
    /// The name of the node to add.
    #[serde(rename = "ID")]
    pub id: String,
    /// The node's Raft address, as `host:port`.
    #[serde(rename = "RaftAddr")]
    pub raft_addr: String,
    /// The URL of the node's HTTP API, which clients use to discover it. Optional.
    #[serde(rename = "HttpAddr", default, deserialize_with = "text")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_addr: Option<String>,
    /// Whether to add the node as a non-voting member.
    #[serde(rename = "Suffrage", default, with = "suffrage", skip_serializing_if = "is_default")]
    pub nonvoter: bool,
    /// The initiator of the request.
    #[serde(rename = "AskedBy", default, skip_serializing_if = "is_default")]
    pub asked_by: AskedBy,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Deserializes a string field that may be omitted but must not be null.
fn text<'de, D: Deserializer<'de>>(text: D) -> Result<Option<String>, D::Error> {
    String::deserialize(text).map(Some)
}

mod suffrage {
    use super::*;

    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Suffrage {
        Voter,
        Nonvoter,
    }

    pub fn serialize<S: Serializer>(nonvoter: &bool, serializer: S) -> Result<S::Ok, S::Error> {
        if *nonvoter { Suffrage::Nonvoter } else { Suffrage::Voter }.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
        Suffrage::deserialize(deserializer).map(|suffrage| matches!(suffrage, Suffrage::Nonvoter))
    }
}

/// The initiator of a join request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AskedBy {
    /// An operator, or a tool that acts for one.
    #[default]
    Operator,
    /// The joining node itself, because it is configured to join. Refused if the node was removed from the cluster.
    Node,
    /// A member whose data is corrupt. It rejoins as a new incarnation (with a new Raft id), provided that the cluster
    /// can operate without it in the meantime.
    Damaged,
}

/// The body of `POST /remove` and `POST /transfer`: the member to remove or to make the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberName {
    /// The member's name.
    #[serde(rename = "ID")]
    pub id: String,
}
