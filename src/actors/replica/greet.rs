//! Who the others are: hellos, the nodes that are asked first, and what each says of the members.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::observe::Observer;
use super::peers::Peer;
use super::talk::{Addressee, Manner};
use super::wire::{Ask, Head};
use super::{Core, IDLE_TICK, PAUSE};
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

/// Others know a node that has lost its directory as it was, and are corrected once. So many signs show two nodes of one name.
const NAMESAKE_AFTER: u64 = 4;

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

    /// Asks the seeds who the others are, until each of them is a member. One that was forgotten is asked again: it may have
    /// forgotten this node, too.
    pub async fn seek(self: Rc<Self>) {
        let (mut met, mut told) = (BTreeMap::<String, String>::new(), BTreeMap::new());
        let mut pause = PAUSE;
        loop {
            let Ok((_, replica)) = self.state() else { return };
            let member_at = |seed: &String| {
                let mut present = replica.members.present();
                present.find(|(name, it)| it.address == *seed || met.get(seed) == Some(*name))
            };
            let is_own = |seed| member_at(seed).is_some_and(|(name, _)| *name == self.options.name);
            if self.options.seeds.iter().all(is_own) && self.other_names(&replica).next().is_none()
            {
                self.around.mode.set_normal();
            }
            let is_known = |seed: &String| member_at(seed).is_some();
            let unknown = self.options.seeds.iter().filter(|seed| !is_known(seed));
            let unknown: Vec<String> = unknown.filter(|_| !replica.is_apart).cloned().collect();
            for seed in unknown {
                let to = Addressee { name: None, address: seed.clone() };
                match self.ask(&to, Ask::Hello).await {
                    Ok(answer) => {
                        let name = answer.head.from;
                        if met.insert(seed.clone(), name.clone()).is_none() {
                            log::info!("{name} answered at {seed}");
                        }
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
        let listed = members.get(&self.options.name).filter(|entry| entry.is_present);
        let listed_at = listed.map(|entry| entry.address.clone());
        if self.write_in(&mut members) {
            is_changed = true;
            listed_at.inspect(|address| self.note_namesake(address));
        }
        if is_changed || replica.is_apart {
            let step = match replica.is_apart {
                true => Step::SetApart { is_apart: false, members: members.clone() },
                false => Step::Members(members.clone()),
            };
            self.try_step(step).await;
        }
        members
    }

    /// Notes a sign that the node at this address has this one's name.
    pub fn note_namesake(&self, address: impl Display) {
        let signs = self.namesake_signs.replace(self.namesake_signs.get() + 1) + 1;
        if signs >= NAMESAKE_AFTER && signs.is_power_of_two() {
            log::warn!(
                "another node is called {} as well, at {address}: give each a node_id of its own",
                self.options.name
            );
        }
    }
}
