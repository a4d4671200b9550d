//! Replicated state that only the etcd API needs: the client URLs of the members, and alarms.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Level, NodeId};

/// The protocol level that introduced this state.
pub const ETCD_LEVEL: Level = 7;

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
