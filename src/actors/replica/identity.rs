//! Admission: decides which nodes belong to this node's store, and merges stores on request.
//!
//! Every message carries the sender's [`StoreIds`]. A node of another store is refused unless the message requests a
//! [`Merge`]. The IDs are persisted before the member list or any data are accepted, so after a crash a node recognizes
//! every member that it lists.

use super::Core;
use super::wire::{Envelope, Merge, MessageHeader};
use crate::actors::messages::replica::Exchange;
use crate::eventual::step::Step;
use crate::eventual::{StoreId, StoreIds};
use crate::planted_bugs::{PlantedBug, planted};
use crate::protections::Protections;
use crate::storage::migrate::derive_store_ids;

impl Core {
    /// Returns the IDs of this node's store.
    pub(crate) fn store_ids(&self) -> Result<StoreIds, String> {
        let (state, replica) = self.state()?;
        let stored = state.store_ids().map_err(|error| error.to_string())?;
        Ok(stored.unwrap_or_else(|| derive_store_ids(&replica.members)))
    }

    pub(crate) fn new_store_id(&self) -> StoreId {
        StoreId::new(self.now_ms(), self.env.random.next_u128())
    }

    /// Bootstraps a new store if this node has no store ID.
    pub(crate) async fn ensure_store_id(&self) {
        if self.store_ids().is_ok_and(|ids| ids.current().is_none()) {
            let id = self.new_store_id();
            self.commit_with_retry(|| Step::MergeStoreIds(id.into())).await;
            log::info!("bootstrapped store {id}");
        }
    }

    /// Returns whether a request is admitted, and merges the two stores if it requests a merge.
    pub(crate) async fn admit(
        &self,
        envelope: &Envelope,
        header: &MessageHeader,
        exchange: &Exchange,
    ) -> Result<bool, String> {
        let (ours, from) = (self.store_ids()?, exchange.from);
        let is_same_store = self.is_same_store(&ours, &envelope.ids);
        if header.from == self.options.name {
            let is_self = header.origin == self.state()?.1.origin;
            if is_self || is_same_store {
                return Ok(true);
            }
        } else if is_same_store || self.permits_merge(envelope) {
            if let Some(theirs) = exchange.protections.as_ref().filter(|_| !is_same_store) {
                self.check_protections(&header.from, theirs)?;
            }
            if !is_same_store && ours.current().is_some() {
                self.call_back(envelope, header, from).await?;
            }
            self.merge_store_ids(&envelope.ids, header, envelope.merge).await?;
            return Ok(true);
        }
        if envelope.to.as_ref() == Some(&self.options.name) && envelope.merge == Merge::Never {
            self.note_foreign_listing(envelope.ids.current() < ours.current()).await;
        }
        // Do not warn if this node is still waiting for its seeds or for its Raft cluster: it is about to join the
        // sender's store.
        let awaits_cluster = matches!(envelope.merge, Merge::Cluster(_))
            && self.raft_cluster_id.get().is_none()
            || envelope.merge == Merge::PROBE;
        if let Some(own) = ours.current().filter(|_| !awaits_cluster) {
            let from = from.map(|ip| format!(" at {}", ip.to_canonical())).unwrap_or_default();
            self.warnings.log(format!(
                "refused node {}{from}: it does not belong to this node's store ({own}). To merge the two \
                 stores, use POST /members/join",
                header.from
            ));
        }
        Ok(false)
    }

    /// Refuses to merge with the store of `name` if either node would get data that it protects less than the other does.
    fn check_protections(&self, name: &str, theirs: &Protections) -> Result<(), String> {
        let ours = &self.env.local.protections;
        let checked = ours
            .check_new_member(name, theirs, false)
            .and_then(|()| theirs.check_new_member(&self.options.name, ours, false));
        checked.inspect_err(|reason| self.warnings.log(format!("refused node {name}: {reason}")))
    }

    /// Returns whether two sets of IDs belong to the same store.
    pub(crate) fn is_same_store(&self, ours: &StoreIds, theirs: &StoreIds) -> bool {
        ours.intersects(theirs) || planted(PlantedBug::StoreIdIgnored)
    }

    fn permits_merge(&self, envelope: &Envelope) -> bool {
        envelope.is_for(&self.options.name)
            && match envelope.merge {
                Merge::Never => false,
                Merge::Seed | Merge::Join => true,
                Merge::Cluster(id) => self.raft_cluster_id.get() == Some(id),
            }
    }

    /// Adds the store IDs of an admitted node to this node's. If neither has a store ID, bootstraps a new store.
    pub(crate) async fn merge_store_ids(
        &self,
        theirs: &StoreIds,
        header: &MessageHeader,
        merge: Merge,
    ) -> Result<(), String> {
        let (_, replica) = self.state()?;
        // A node that has left its store (`is_apart`) joins one again only by invitation.
        if self.departure.is_leaving.get() || replica.is_apart && !merge.is_invitation() {
            return Ok(());
        }
        if merge == Merge::Join {
            self.outdated.release();
            self.publish_state(&replica);
        }
        let (name, ours) = (&header.from, self.store_ids()?);
        self.note_contact(header, &ours, theirs).await?;
        let is_same_store = ours.intersects(theirs);
        let mut merged = ours.union(theirs);
        if merged.current().is_none() {
            merged = self.new_store_id().into();
        }
        if replica.is_apart {
            self.departure.handed_over.take();
            self.commit_step(Step::SetApart { is_apart: false, members: replica.members.clone() })
                .await?;
        } else if merged == ours {
            return Ok(());
        }
        self.commit_step(Step::MergeStoreIds(merged.clone())).await?;
        if let Some(id) = merged.current().filter(|_| !is_same_store) {
            match (ours.current(), theirs.current()) {
                (Some(_), Some(_)) => log::info!("merged with the store of {name} into store {id}"),
                (Some(_), None) => log::info!("{name} joined store {id}"),
                (None, _) => log::info!("joined store {id} through {name}"),
            }
        }
        Ok(())
    }
}
