//! Heartbeats (hellos) and the gossip of member lists.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::address::with_ip;
use super::observe::Observer;
use super::outgoing::{Destination, SendOptions};
use super::peers::Peer;
use super::wire::{MessageHeader, SyncRequestBody};
use super::{Core, IDLE_TICK};
use crate::eventual::Members;
use crate::eventual::members::Entry;
use crate::eventual::step::Step;
use crate::storage::kv::replica::Replica;

/// The interval between heartbeats to a member, in a store of at most [`MAX_HEARTBEATS_PER_TICK`] other members.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const MAX_HEARTBEATS_PER_TICK: usize = 8;

/// The heartbeat interval for a reachable member with the same data. Writes are streamed without waiting for a
/// heartbeat. With the delay of a tick, it is shorter than the time for which a member that has lost its disk listens.
const IDLE_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1_500);

/// The maximum heartbeat interval of a node that learns its address from responses. An incoming message normally
/// postpones the next heartbeat. Without this limit, requests that still reach a moved node through its seed name could
/// postpone all of its heartbeats, and it would get no response that reveals its new address.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(6);

/// The maximum number of members that receive the periodic copy of the member list.
const MAX_GOSSIP_TARGETS: u64 = 3;

impl Core {
    fn other_members<'a>(
        &'a self,
        replica: &'a Replica,
    ) -> impl Iterator<Item = (&'a String, &'a Entry)> {
        replica.members.present().filter(|(name, _)| **name != self.options.name)
    }

    pub(crate) fn other_names<'a>(
        &'a self,
        replica: &'a Replica,
    ) -> impl Iterator<Item = &'a String> {
        self.other_members(replica).map(|(name, _)| name)
    }

    /// Returns the other members.
    pub(crate) fn other_destinations(&self, replica: &Replica) -> Vec<Destination> {
        let others = self.other_members(replica);
        others.map(|(name, entry)| Destination::member(name, &entry.address)).collect()
    }

    /// Returns whether `name` is a member that has responded to the last call to its listed address.
    pub(crate) fn is_reachable(&self, replica: &Replica, name: &str) -> bool {
        let listed = replica.members.get(name).filter(|entry| entry.is_present);
        let peers = self.peers.borrow();
        let peer = peers.get(name).filter(|peer| !peer.has_call_failed);
        let reached_at = peer.and_then(|peer| peer.reached_address.as_ref());
        listed.is_some_and(|entry| Some(&entry.address) == reached_at)
    }

    pub(crate) async fn run_heartbeats(self: Rc<Self>) {
        let mut last_sent: BTreeMap<String, Instant> = BTreeMap::new();
        let mut next_gossip_at = Instant::now() + self.random_duration(self.options.list_pause);
        let (mut next, mut peers_changed) =
            (Instant::now(), self.wakeups.peers_changed.subscribe());
        let mut observer = Observer::default();
        loop {
            self.next_tick(next, &mut peers_changed).await;
            next = Instant::now();
            let Ok((state, replica)) = self.state() else { continue };
            self.observe(&mut observer, &state, &replica);
            let others = self.other_destinations(&replica);
            let now = Instant::now();
            last_sent.retain(|name, _| replica.members.has(name));
            // Any message from a member counts as a heartbeat, once its listed address is confirmed.
            let due_at = |to: &Destination, last_sent: &BTreeMap<String, Instant>| {
                let (name, peers) = (to.name.as_deref().unwrap_or_default(), self.peers.borrow());
                let peer = peers.get(name).filter(|_| self.is_reachable(&replica, name));
                let last = last_sent.get(name).copied().max(peer.map(|peer| peer.last_seen_at));
                let is_in_sync =
                    |peer: &Peer| peer.is_responsive && peer.sync_state == replica.standing;
                let interval = if peer.is_some_and(is_in_sync) {
                    IDLE_HEARTBEAT_INTERVAL
                } else {
                    HEARTBEAT_INTERVAL
                };
                let due = last.map_or(now, |last| last + interval);
                if self.learns_address() {
                    due.min(last_sent.get(name).map_or(now, |at| *at + MAX_HEARTBEAT_INTERVAL))
                } else {
                    due
                }
            };
            let mut due: Vec<&Destination> =
                others.iter().filter(|to| due_at(to, &last_sent) <= now).collect();
            let mut gossip_targets = 0;
            if now >= next_gossip_at && !due.is_empty() {
                next_gossip_at = now + self.random_duration(self.options.list_pause);
                gossip_targets = 1 + self.env.random.below(MAX_GOSSIP_TARGETS) as usize;
            }
            for number in 0..due.len().min(MAX_HEARTBEATS_PER_TICK) {
                let chosen = self.env.random.below(due.len() as u64) as usize;
                let to = due.swap_remove(chosen).clone();
                last_sent.extend(to.name.clone().map(|name| (name, now)));
                let list = (number < gossip_targets).then(|| replica.members.clone());
                actix::spawn(
                    self.clone().send_heartbeat(to, SendOptions { list, ..SendOptions::default() }),
                );
            }
            next = others.iter().map(|to| due_at(to, &last_sent)).min().unwrap_or(now + IDLE_TICK);
        }
    }

    async fn send_heartbeat(self: Rc<Self>, to: Destination, options: SendOptions) {
        let Ok((_, replica)) = self.state() else { return };
        if let Err(reason) =
            self.send_with_state(&replica, &to, SyncRequestBody::Hello, &options).await
        {
            log::debug!("heartbeat to {} failed: {reason}", to.address);
        }
    }

    /// Merges the member list of a message into this node's, and returns the result.
    pub(crate) async fn merge_member_list(
        &self,
        replica: &Replica,
        header: &MessageHeader,
        from: Option<IpAddr>,
    ) -> Members {
        let mut members = replica.members.clone();
        let mut is_changed = false;
        if let Some(list) = &header.members {
            let mut list = list.clone();
            if let Some(from) = from {
                list.replace_address(&header.from, |listed| {
                    Some(with_ip(listed, from)?.to_string())
                });
            }
            is_changed = members.merge(&list);
        }
        let listed = members.get(&self.options.name).filter(|entry| entry.is_present);
        let listed_at = listed.map(|entry| entry.address.clone());
        if self.register_self(&mut members) {
            is_changed = true;
            listed_at
                .inspect(|address| self.warnings.note_duplicate_name(&self.options.name, address));
        }
        if is_changed {
            self.try_commit_step(Step::Members(members.clone())).await;
        }
        members
    }
}
