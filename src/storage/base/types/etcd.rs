//! Replicated state that only the etcd API needs: the URLs and names of the members, and alarms.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::NodeId;

/// The maximum lease TTL in etcd, in seconds.
pub const ETCD_MAX_TTL_S: i64 = 9_000_000_000;

/// The maximum number of active alarms. Clients may set an alarm for any id, not just that of a member.
pub const MAX_ALARMS: usize = 256;

/// The kind of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// While this alarm is active, writes that need disk space are refused.
    NoSpace,
    /// Reported to clients, but has no other effect.
    Corrupt,
}

/// An active alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// The member that the alarm names. The alarm applies to the whole cluster regardless.
    pub node_id: NodeId,
}

/// The client URLs and alarms of the etcd API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdState {
    /// The URL of each member that serves the etcd API.
    pub urls: BTreeMap<NodeId, String>,
    pub alarms: BTreeSet<Alarm>,
}

impl EtcdState {
    /// Returns whether a `NoSpace` alarm is active.
    pub fn has_no_space(&self) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace)
    }
}

/// The differences between a member's entry in etcd's member list and that in the Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAttributes {
    pub name: Option<String>,
    pub peer_url: Option<UpdatedPeerUrl>,
}

/// A new value for one field of [`MemberAttributes`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberAttribute {
    Name(Option<String>),
    PeerUrl(Option<UpdatedPeerUrl>),
}

/// A peer URL that an operator has set, and that the member has not announced yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatedPeerUrl {
    pub is_https: bool,
    pub address: String,
    /// The member's Raft address at the time of the update.
    pub replaces: String,
}

impl MemberAttributes {
    /// Returns the updated URL, unless the member, now at `raft_addr`, has moved since.
    pub fn updated_url(&self, raft_addr: &str) -> Option<&UpdatedPeerUrl> {
        self.peer_url.as_ref().filter(|url| url.replaces == raft_addr)
    }
}
