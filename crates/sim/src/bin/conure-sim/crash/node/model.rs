//! The model of a node's log and state machine, with which recovered states are compared.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conure_storage::storage::kv::model::Model;
use conuredb::types::{Alarm, LeaseId, LogId, Revision};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub(super) vote: Option<Bytes>,
    pub(super) last: Option<LogId>,
    pub(super) revision: Revision,
    pub(super) records: Records,
    /// The oldest revision that can be read.
    pub(super) oldest: Revision,
    pub(super) leases: BTreeSet<LeaseId>,
    pub(super) alarms: BTreeSet<Alarm>,
}

/// The revision and the value of each key.
pub(super) type Records = BTreeMap<Bytes, (Revision, Bytes)>;

impl State {
    /// Takes the state machine's part from the reference model.
    pub(super) fn update(&mut self, model: &Model) {
        let records = model.current().iter();
        self.records = records
            .map(|(key, it)| (key.clone().into(), (it.mod_revision, it.value.clone())))
            .collect();
        (self.revision, self.oldest) = (model.revision(), model.oldest);
        self.leases = model.leases().iter().map(|lease| lease.id).collect();
        self.alarms = model.alarms.clone();
    }
}
