//! Membership operations: listing members for operators, joining, and evicting unreachable members.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;

use super::call_back::SEEN_AS_LOCAL;
use super::outgoing::{CallError, Destination, SendOptions};
use super::wire::{Merge, SyncRequestBody};
use super::{Core, not_ready};
use crate::actors::messages::RequestError;
use crate::actors::messages::replica::service::{Claim, Restriction};
use crate::actors::messages::replica::{FollowCluster, JoinFailure, ReplicaMember};
use crate::eventual::step::Step;

/// A member that has been silent for this long is logged as unreachable, and counts as dead.
pub(crate) const FAILED_AFTER: Duration = Duration::from_mins(5);

/// A member that has been silent for this long is marked as missing in the member listing.
const MISSING_AFTER: Duration = Duration::from_mins(10);

impl Core {
    /// Returns all members, including this node.
    pub(crate) fn list_members(&self) -> Vec<ReplicaMember> {
        let Ok((_, replica)) = self.state() else { return Vec::new() };
        let (now_ms, peers) = (self.now_ms(), self.peers.borrow());
        let listed = replica.members.present().map(|(name, entry)| {
            let (since_contact, last_seen_ms) = match peers.get(name) {
                _ if *name == self.options.name => (Duration::ZERO, now_ms),
                Some(peer) => (peer.last_seen_at.elapsed(), peer.last_seen_ms),
                None => (self.started.elapsed(), self.started_ms),
            };
            ReplicaMember {
                name: name.clone(),
                address: entry.address.clone(),
                last_seen_ms,
                joined_ms: entry.joined_ms,
                is_missing: since_contact >= MISSING_AFTER,
            }
        });
        listed.collect()
    }

    /// Logs a warning for each newly failed member, and evicts members that have been unreachable for too long.
    pub(crate) async fn check_unreachable_members(&self, failed: &mut BTreeSet<String>) {
        let Ok((_, replica)) = self.state() else { return };
        let mut members = replica.members.clone();
        for Destination { name, .. } in self.other_destinations(&replica) {
            let name = name.unwrap_or_default();
            let since_contact = self.time_since_contact(&name);
            if since_contact < FAILED_AFTER {
                failed.remove(&name);
            } else if failed.insert(name.clone()) {
                log::warn!(
                    "member {name} has been unreachable for {} minutes",
                    since_contact.as_secs() / 60
                );
            }
            if since_contact >= self.options.patience && members.mark_removed(&name) {
                log::warn!(
                    "evicted member {name}, which has been unreachable for {} hours; tombstone garbage \
                     collection no longer waits for it. If it returns, it will run a full resync",
                    since_contact.as_secs() / 3_600
                );
            }
        }
        if members != replica.members {
            self.try_commit_step(Step::Members(members.clone())).await;
        }
        self.peers.borrow_mut().retain(|name| members.has(name));
    }

    /// Adds the node at `address` and the members that it knows. If that node has another name,
    /// nothing is added.
    pub(crate) async fn add_member(
        &self,
        name: String,
        address: &str,
        merge: Merge,
    ) -> Result<(), RequestError> {
        let call = async || {
            let (_, replica) = self.state()?;
            let list = Some(replica.members.clone());
            let options = SendOptions { list, merge, expected_name: Some(name.clone()) };
            self.send_with_state(
                &replica,
                &Destination::at(address),
                SyncRequestBody::Hello,
                &options,
            )
            .await
        };
        let (_, replica) = self.state().map_err(not_ready)?;
        let response = match call().await {
            // This node has now listed its address.
            Err(CallError::Failed(reason)) if reason.contains(SEEN_AS_LOCAL) => call().await,
            response => response,
        };
        let (found, origin) = match response {
            Ok(response) => (response.head.from, Some(response.head.origin)),
            Err(CallError::Refused { name, .. }) => (name, None),
            Err(error) => return Err(not_ready(format!("no response from {address}: {error}"))),
        };
        let detail = if name != found {
            format!("the node at {address} is {found}, not {name}; correct the id or the address")
        } else if found == self.options.name && origin != Some(replica.origin) {
            format!(
                "duplicate node name: the node at {address} is named {found} as well; give each node a unique node_id"
            )
        } else if found == self.options.name
            && Restriction::of(self.env.local.state())
                .is_some_and(|it| it.refuses(Claim::Store, true))
        {
            let detail = format!(
                "{found} cannot add itself to a store; send this request to a member of that store"
            );
            return Err(RequestError::Refused { detail });
        } else if origin.is_none() {
            format!(
                "{found} at {address} belongs to another store; to merge the two, use POST /members/join"
            )
        } else {
            return Ok(());
        };
        Err(RequestError::NodeConflict { detail })
    }

    /// Adds the members of the Raft cluster that are not in the member list, or not reachable at their listed address.
    pub(crate) async fn follow_cluster(&self, FollowCluster { cluster, members }: FollowCluster) {
        self.raft_cluster_id.set(Some(cluster.0));
        let Ok((_, replica)) = self.state() else { return };
        let absent = members.into_iter().filter(|(name, _)| !self.is_reachable(&replica, name));
        let additions = absent.map(async |(name, address)| {
            let is_member = replica.members.has(&name);
            let error = self.add_member(name, &address, Merge::Cluster(cluster.0)).await.err()?;
            log::debug!("failed to add a member of the Raft cluster, will retry: {error}");
            (!is_member).then(|| JoinFailure {
                address,
                reason: error.to_string(),
                was_removed: false,
            })
        });
        let failures = Vec::from_iter(join_all(additions).await.into_iter().flatten());
        self.publish_join_failures(failures, true).await;
        if self.awaits_cluster.take()
            && let Ok((_, replica)) = self.state()
        {
            self.publish_state(&replica);
        }
    }

    /// Returns the destination of a current member.
    pub(crate) fn find_member(&self, name: &str) -> Result<Destination, RequestError> {
        let (_, replica) = self.state().map_err(not_ready)?;
        let Some(entry) = replica.members.get(name).filter(|entry| entry.is_present) else {
            let names: Vec<&str> = replica.members.present().map(|(name, _)| &**name).collect();
            return Err(RequestError::UnknownNode { name: name.into(), members: names.join(", ") });
        };
        Ok(Destination::member(name, &entry.address))
    }

    pub(crate) fn time_since_contact(&self, name: &str) -> Duration {
        self.peers.borrow().get(name).map_or(self.started, |peer| peer.last_seen_at).elapsed()
    }
}
