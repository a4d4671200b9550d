//! Who the others are: hellos, the nodes that are asked first, and the list of members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::observe::Observer;
use super::peers::Peer;
use super::talk::{Addressee, Manner};
use super::wire::{Ask, Head};
use super::{Core, IDLE_TICK, PAUSE, not_ready};
use crate::actors::messages::RequestError;
use crate::actors::messages::replica::ReplicaMember;
use crate::eventual::Members;
use crate::eventual::members::Entry;
use crate::eventual::step::Step;
use crate::storage::kv::replica::Replica;

/// A member hears of this node about so often, in a store of at most [`MOST_HELLOS`] others.
const HELLO_PAUSE: Duration = Duration::from_secs(1);
const MOST_HELLOS: usize = 8;

/// The same for one that answers and has just what this node has: neither has news, and a write goes to it without a hello.
const IDLE_HELLO_PAUSE: Duration = Duration::from_secs(3);

/// Members that get the list without a reason.
const MOST_LISTS: u64 = 3;

/// How long a new node asks its seeds before it goes on alone, and the longest pause between two attempts.
const SEEDS_LIMIT: Duration = Duration::from_secs(30);
const SEEDS_PAUSE: Duration = Duration::from_secs(2);

/// Silence after which a member is called failed, and after which it is not listed any more.
const FAILED_AFTER: Duration = Duration::from_secs(5 * 60);
const LISTED_FOR: Duration = Duration::from_secs(10 * 60);

/// How long a node that leaves waits until another one has all that it has.
const FAREWELL: Duration = Duration::from_secs(30);

/// Whether an address stands for every interface of its machine. The port follows it.
fn is_everywhere(address: &str) -> bool {
    matches!(address.rsplit_once(':'), Some(("0.0.0.0" | "[::]" | "", _)))
}

fn port(address: &str) -> &str {
    address.rsplit_once(':').map_or("", |(_, port)| port)
}

impl Core {
    /// Writes this node in. Of an address that means every interface, the list keeps the one that others saw.
    pub fn write_in(&self, members: &mut Members) -> bool {
        let own = &self.options.address;
        let listed = members.get(&self.options.name).map(|entry| &entry.address);
        let is_it = |listed: &&String| is_everywhere(own) && port(listed) == port(own);
        let address = listed.filter(is_it).unwrap_or(own).clone();
        members.write_in(&self.options.name, &address, self.joined_ms.get())
    }

    fn other_members<'a>(
        &'a self,
        replica: &'a Replica,
    ) -> impl Iterator<Item = (&'a String, &'a Entry)> {
        replica.members.present().filter(|(name, _)| **name != self.options.name)
    }

    pub fn other_names<'a>(&'a self, replica: &'a Replica) -> impl Iterator<Item = &'a String> {
        self.other_members(replica).map(|(name, _)| name)
    }

    /// The other members, by name and address.
    pub fn others(&self, replica: &Replica) -> Vec<Addressee> {
        let to = |(name, entry): (&String, &Entry)| Addressee {
            name: Some(name.clone()),
            address: entry.address.clone(),
        };
        self.other_members(replica).map(to).collect()
    }

    pub async fn greet(self: Rc<Self>) {
        let mut greeted: BTreeMap<String, Instant> = BTreeMap::new();
        let mut lists_at = Instant::now() + self.draw(self.options.list_pause);
        let (mut next, mut stirred) = (Instant::now(), self.stirred.subscribe());
        let mut observer = Observer::default();
        loop {
            self.next_tick(next, &mut stirred).await;
            next = Instant::now();
            let Ok((state, replica)) = self.state() else { continue };
            self.observe(&mut observer, &state, &replica);
            let others = self.others(&replica);
            let now = Instant::now();
            greeted.retain(|name, _| replica.members.has(name));
            // Who has asked something has said how things stand there, and was told how they stand here.
            let due_at = |to: &Addressee, greeted: &BTreeMap<String, Instant>| {
                let (name, peers) = (to.name.as_deref().unwrap_or_default(), self.peers.borrow());
                let peer = peers.get(name);
                let last = greeted.get(name).copied().max(peer.map(|peer| peer.heard_at));
                let is_equal = |peer: &Peer| peer.answers && peer.standing == replica.standing;
                let pause = if peer.is_some_and(is_equal) { IDLE_HELLO_PAUSE } else { HELLO_PAUSE };
                last.map_or(now, |last| last + pause)
            };
            let mut due: Vec<&Addressee> =
                others.iter().filter(|to| due_at(to, &greeted) <= now).collect();
            let mut with_list = 0;
            if now >= lists_at && !due.is_empty() {
                lists_at = now + self.draw(self.options.list_pause);
                with_list = 1 + self.around.random.below(MOST_LISTS) as usize;
            }
            for number in 0..due.len().min(MOST_HELLOS) {
                let chosen = self.around.random.below(due.len() as u64) as usize;
                let to = due.swap_remove(chosen).clone();
                greeted.extend(to.name.clone().map(|name| (name, now)));
                let list = (number < with_list).then(|| replica.members.clone());
                actix::spawn(self.clone().say_hello(to, Manner { list, invites: false }));
            }
            next = others.iter().map(|to| due_at(to, &greeted)).min().unwrap_or(now + IDLE_TICK);
        }
    }

    async fn say_hello(self: Rc<Self>, to: Addressee, manner: Manner) {
        let Ok((_, replica)) = self.state() else { return };
        if let Err(reason) = self.ask_as(&replica, &to, Ask::Hello, manner).await {
            log::debug!("no hello from {}: {reason}", to.address);
        }
    }

    /// Asks the seeds who the others are, until each of them was met.
    pub async fn seek(self: Rc<Self>) {
        let (mut met, mut told) = (BTreeSet::new(), BTreeMap::new());
        let mut pause = PAUSE;
        loop {
            let Ok((_, replica)) = self.state() else { return };
            let is_known = |seed: &String| {
                let mut present = replica.members.present();
                met.contains(seed) || present.any(|(_, entry)| entry.address == *seed)
            };
            let unknown = self.options.seeds.iter().filter(|seed| !is_known(seed));
            let unknown: Vec<String> = unknown.filter(|_| !replica.is_apart).cloned().collect();
            for seed in unknown {
                let to = Addressee { name: None, address: seed.clone() };
                match self.ask(&to, Ask::Hello).await {
                    Ok(answer) => {
                        log::info!("{} answered at {seed}", answer.head.from);
                        met.insert(seed);
                    }
                    Err(reason) => {
                        if told.insert(seed.clone(), reason.clone()).as_ref() != Some(&reason) {
                            log::info!("seed {seed} does not answer yet: {reason}");
                        }
                    }
                }
            }
            let is_alone = self.peers.borrow().ready().next().is_none();
            if self.around.mode.is_syncing() && is_alone && self.started.elapsed() >= SEEDS_LIMIT {
                log::warn!(
                    "none of the seeds has answered: this node serves alone, and merges when they come"
                );
                self.around.mode.set_normal();
            }
            sleep(pause).await;
            pause = (2 * pause).min(SEEDS_PAUSE);
        }
    }

    /// Takes what the other knows better of the members. Returns the list as it is then.
    pub async fn meet(&self, replica: &Replica, head: &Head, from: Option<IpAddr>) -> Members {
        let mut members = replica.members.clone();
        let mut is_changed = false;
        if let Some(list) = &head.members {
            let mut list = list.clone();
            if let Some(from) = from {
                list.place(&head.from, |address| {
                    is_everywhere(address).then(|| match from.to_canonical() {
                        IpAddr::V4(ip) => format!("{ip}:{}", port(address)),
                        IpAddr::V6(ip) => format!("[{ip}]:{}", port(address)),
                    })
                });
            }
            is_changed = members.merge(&list);
        }
        is_changed |= self.write_in(&mut members);
        if is_changed || replica.is_apart {
            let step = match replica.is_apart {
                true => Step::SetApart { is_apart: false, members: members.clone() },
                false => Step::Members(members.clone()),
            };
            self.try_step(step).await;
        }
        members
    }

    pub fn tell_of_namesake(&self, from: Option<IpAddr>) {
        if let Some(from) = from {
            log::warn!(
                "another node is called {} as well, and calls from {from}: give each a node_id of its own",
                self.options.name
            );
        }
    }

    /// The members that were heard lately, this node among them.
    pub fn listed(&self) -> Vec<ReplicaMember> {
        let Ok((_, replica)) = self.state() else { return Vec::new() };
        let (now_ms, peers) = (self.now_ms(), self.peers.borrow());
        let listed = replica.members.present().filter_map(|(name, entry)| {
            let (silence, last_seen_ms) = match peers.get(name) {
                _ if *name == self.options.name => (Duration::ZERO, now_ms),
                Some(peer) => (peer.heard_at.elapsed(), peer.heard_ms),
                None => (self.started.elapsed(), self.started_ms),
            };
            (silence < LISTED_FOR).then(|| ReplicaMember {
                name: name.clone(),
                address: entry.address.clone(),
                last_seen_ms,
                joined_ms: entry.joined_ms,
            })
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
