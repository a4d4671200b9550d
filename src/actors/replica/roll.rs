//! Who is a member: the list as operators see it, and nodes that join, leave or are forgotten.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::talk::{Addressee, Manner};
use super::wire::Ask;
use super::{Core, PAUSE, not_ready};
use crate::actors::messages::RequestError;
use crate::actors::messages::replica::ReplicaMember;
use crate::eventual::step::Step;

/// Silence after which a member is called failed, and after which it is missing.
const FAILED_AFTER: Duration = Duration::from_secs(5 * 60);
const MISSING_AFTER: Duration = Duration::from_secs(10 * 60);

/// How long a node that leaves waits until another one has all that it has.
const FAREWELL: Duration = Duration::from_secs(30);

impl Core {
    /// All members, this node among them.
    pub fn listed(&self) -> Vec<ReplicaMember> {
        let Ok((_, replica)) = self.state() else { return Vec::new() };
        let (now_ms, peers) = (self.now_ms(), self.peers.borrow());
        let listed = replica.members.present().map(|(name, entry)| {
            let (silence, last_seen_ms) = match peers.get(name) {
                _ if *name == self.options.name => (Duration::ZERO, now_ms),
                Some(peer) => (peer.heard_at.elapsed(), peer.heard_ms),
                None => (self.started.elapsed(), self.started_ms),
            };
            ReplicaMember {
                name: name.clone(),
                address: entry.address.clone(),
                last_seen_ms,
                joined_ms: entry.joined_ms,
                is_missing: silence >= MISSING_AFTER,
            }
        });
        listed.collect()
    }

    /// Forgets members that were silent for too long, and names those that have failed.
    pub async fn look_after(&self, failed: &mut BTreeSet<String>) {
        let Ok((_, replica)) = self.state() else { return };
        let mut members = replica.members.clone();
        for Addressee { name, .. } in self.others(&replica) {
            let name = name.unwrap_or_default();
            let silence = self.peers.borrow().get(&name).map(|peer| peer.heard_at.elapsed());
            let silence = silence.unwrap_or_else(|| self.started.elapsed());
            if silence < FAILED_AFTER {
                failed.remove(&name);
            } else if failed.insert(name.clone()) {
                log::warn!("{name} has been silent for {} minutes", silence.as_secs() / 60);
            }
            if silence >= self.options.patience && members.strike_off(&name) {
                log::warn!(
                    "{name} is forgotten after {} hours: deletions do not wait for it any more. When it comes back, it \
                     compares all that it has",
                    silence.as_secs() / 3_600
                );
            }
        }
        if members != replica.members {
            self.try_step(Step::Members(members.clone())).await;
        }
        self.peers.borrow_mut().retain(|name| members.has(name));
    }

    /// Makes the node at an address a member, and whoever is with it.
    pub async fn add(&self, address: &str) -> Result<(), RequestError> {
        let (_, replica) = self.state().map_err(not_ready)?;
        if replica.is_apart {
            let step = Step::SetApart { is_apart: false, members: replica.members.clone() };
            self.step(step).await.map_err(not_ready)?;
        }
        let (_, replica) = self.state().map_err(not_ready)?;
        let manner = Manner { list: Some(replica.members.clone()), invites: true };
        let to = Addressee { name: None, address: address.into() };
        let answer = self.ask_as(&replica, &to, Ask::Hello, manner).await;
        let answer =
            answer.map_err(|reason| not_ready(format!("{address} does not answer: {reason}")))?;
        match answer.head.from == self.options.name && answer.head.origin != replica.origin {
            false => Ok(()),
            true => Err(RequestError::NodeConflict {
                detail: format!(
                    "the node at {address} is called {} as well: give each a node_id of its own",
                    self.options.name
                ),
            }),
        }
    }

    /// Has another node leave. One that does not answer is struck off at once.
    pub async fn send_away(&self, name: &str) -> Result<(), RequestError> {
        let (_, replica) = self.state().map_err(not_ready)?;
        let Some(entry) = replica.members.get(name).filter(|entry| entry.is_present) else {
            let names: Vec<&str> = replica.members.present().map(|(name, _)| &**name).collect();
            return Err(RequestError::UnknownNode { name: name.into(), members: names.join(", ") });
        };
        let to = Addressee { name: Some(name.into()), address: entry.address.clone() };
        if let Err(reason) = self.ask_as(&replica, &to, Ask::Leave, Manner::default()).await {
            log::info!("{name} is struck off without being asked: {reason}");
        }
        let (_, replica) = self.state().map_err(not_ready)?;
        let mut members = replica.members.clone();
        members.strike_off(name);
        self.step(Step::Members(members)).await.map_err(not_ready)?;
        self.peers.borrow_mut().retain(|peer| peer != name);
        Ok(())
    }

    /// Leaves the others when one of them has all that this node has, and goes on alone.
    pub async fn leave(&self) -> Result<(), RequestError> {
        let deadline = Instant::now() + FAREWELL;
        // What is written from now on is of a node that is alone.
        let vector = self.state().map_err(not_ready)?.1.standing.vector.clone();
        loop {
            let (_, replica) = self.state().map_err(not_ready)?;
            let others = self.others(&replica);
            let has_all =
                self.peers.borrow().ready().any(|(_, it)| it.standing.vector.covers_all(&vector));
            if !has_all && !others.is_empty() && Instant::now() < deadline {
                sleep(PAUSE).await;
                continue;
            }
            self.is_leaving.set(true);
            let mut without = replica.members.clone();
            without.strike_off(&self.options.name);
            let manner = Manner { list: Some(without), invites: false };
            let goodbyes =
                others.iter().map(|to| self.ask_as(&replica, to, Ask::Hello, manner.clone()));
            futures_util::future::join_all(goodbyes).await;
            let members = replica.members.alone(&self.options.name);
            let left = self.step(Step::SetApart { is_apart: true, members }).await;
            self.peers.borrow_mut().retain(|_| false);
            self.is_leaving.set(false);
            left.map_err(not_ready)?;
            log::info!("this node has left the others, and goes on alone");
            return Ok(());
        }
    }
}
