//! The replicated state that only etcd's API uses ([`EtcdState`]).
//!
//! Like the access table, it is small and rarely changes, so it is cached in memory and written as a single entry of
//! the system tree.

use std::sync::Arc;

use super::batch::Batch;
use super::layout::BadBytes;
use super::{Kv, SYSTEM, bad_value, incarnations};
use crate::codec;
use crate::storage::engine::Snapshot;
use crate::storage::error::StorageError;
use crate::types::{Alarm, EtcdState, MAX_ALARMS, NodeId, Outcome};

const ETCD_KEY: &[u8] = b"etcd";

pub(super) fn load(state: &Snapshot) -> Result<Arc<EtcdState>, StorageError> {
    let Some(bytes) = state.get(SYSTEM, ETCD_KEY)? else { return Ok(Arc::default()) };
    let decoded = codec::decode(&bytes);
    decoded.map(Arc::new).map_err(|_| bad_value(BadBytes("the etcd API state cannot be decoded")))
}

impl Kv {
    /// Returns the current state of etcd's API.
    pub fn etcd(&self) -> &Arc<EtcdState> {
        &self.etcd
    }
}

impl Batch<'_> {
    /// Sets or clears the URL at which a member serves etcd's API. Ignores a non-member, which may have proposed this
    /// before its removal.
    pub(super) fn set_etcd_url(
        &mut self,
        node_id: NodeId,
        url: Option<&String>,
    ) -> Result<Outcome, StorageError> {
        if incarnations::is_member(&self.txn, node_id)? {
            let urls = &mut Arc::make_mut(&mut self.etcd).urls;
            match url {
                Some(url) => urls.insert(node_id, url.clone()),
                None => urls.remove(&node_id),
            };
            self.store_etcd()?;
        }
        Ok(Outcome::None)
    }

    /// Removes the URLs of nodes that are no longer members.
    pub(super) fn prune_etcd_urls(&mut self, members: &[NodeId]) -> Result<(), StorageError> {
        if self.etcd.urls.keys().all(|node_id| members.contains(node_id)) {
            return Ok(());
        }
        Arc::make_mut(&mut self.etcd).urls.retain(|node_id, _| members.contains(node_id));
        self.store_etcd()
    }

    /// Sets or clears an alarm. Returns `ConditionFailed` if the alarm to clear is not set, or the limit on alarms is
    /// reached.
    pub(super) fn set_alarm(&mut self, alarm: Alarm, is_on: bool) -> Result<Outcome, StorageError> {
        let alarms = &self.etcd.alarms;
        let was_on = alarms.contains(&alarm);
        if is_on && was_on {
            return Ok(Outcome::None);
        }
        let can_change = if is_on { alarms.len() < MAX_ALARMS } else { was_on };
        if !can_change {
            let revision = self.metadata.revision;
            return Ok(Outcome::ConditionFailed { current: None, revision });
        }
        let alarms = &mut Arc::make_mut(&mut self.etcd).alarms;
        match is_on {
            true => alarms.insert(alarm),
            false => alarms.remove(&alarm),
        };
        self.store_etcd()?;
        Ok(Outcome::None)
    }

    fn store_etcd(&mut self) -> Result<(), StorageError> {
        let encoded = codec::encode(&*self.etcd);
        let encoded =
            encoded.map_err(|_| bad_value(BadBytes("the etcd API state cannot be encoded")))?;
        self.txn.put(SYSTEM, ETCD_KEY, &encoded).map(drop)
    }
}
