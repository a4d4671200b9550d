//! What the cluster keeps for clients of etcd's API, beside their keys: where its members serve it, and alarms.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Level, NodeId};

/// From this level on it is kept.
pub const ETCD_LEVEL: Level = 7;

/// The longest time to live that etcd grants to a lease, in seconds.
pub const ETCD_MAX_TTL_S: i64 = 9_000_000_000;

/// Most alarms at a time. Clients may set one for any number, be it that of a member or not.
pub const MAX_ALARMS: usize = 256;

/// What an alarm is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// While there is one, writes that need room are refused.
    NoSpace,
    /// It is shown, and stops nothing.
    Corrupt,
}

/// An alarm is there or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// Whom it is about. Whatever that is, it holds of the whole cluster.
    pub node_id: NodeId,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdState {
    /// Where members serve the API; those that serve it.
    pub urls: BTreeMap<NodeId, String>,
    pub alarms: BTreeSet<Alarm>,
}

impl EtcdState {
    /// Whether writes that need room are refused.
    pub fn has_no_space(&self) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace)
    }
}
