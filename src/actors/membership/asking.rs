//! A node that no leader finds asks for itself: to be let in, or to have its new address noted.

use std::sync::{Arc, MutexGuard, PoisonError};

use actix::Recipient;
use tokio::time::{Instant, sleep};

use super::founding::Others;
use super::seeds::Seeds;
use super::{ANNOUNCE_PAUSE, CHANGE_LIMIT, Parts, TICK};
use crate::actors::messages::{Join, Member};
use crate::actors::raft::members::founding::Found;
use crate::types::AskedBy;

/// Asks the seeds, one after the other, to admit this node. A member that moved asks the seeds and then its fellow members to
/// announce its new address; without a leader they note it themselves. Returns whether to try again.
///
/// A removed node does not ask, unless it is set to ([`super::returning`]): an operator has to join it again. An answer may be lost, so it is waited for only while
/// this node has reason to ask.
pub(super) async fn ask_seeds(
    parts: Parts,
    others: Others,
    seeds: Arc<dyn Seeds>,
    founder: Recipient<Found>,
) -> bool {
    let info = (parts.info)();
    if !parts.has_to_ask() {
        return false;
    }
    // That a member moved is no reason to replace it if it is damaged too: `damage` asks for that, if it is told to.
    let (asks_as, done, undone) = match parts.is_outside() {
        true => (parts.asks_as(), "joined the cluster", "join the cluster"),
        false => {
            (AskedBy::Node, "announced this node's new address", "announce this node's new address")
        }
    };
    let addresses = tokio::select! {
        biased;
        () = parts.while_it_has_to_ask() => return false,
        addresses = parts.find_cluster(&others, &*seeds, &founder) => addresses,
    };
    let has_moved = !parts.is_outside();
    for seed in addresses.into_iter().chain(parts.fellows_if_moved()) {
        if has_moved && seed == info.http_addr {
            continue; // the same seeds may serve all members
        }
        let answer = tokio::select! {
            biased;
            () = parts.while_it_has_to_ask() => return false,
            answer = seeds.join(&seed, &info, parts.asks_for_vote(), asks_as) => answer,
        };
        match answer {
            Ok(()) => {
                parts.admin.context().reach.note_refusal(None);
                parts.hear(&seed, log::Level::Info, format!("{done} through {seed}"));
                // It may not have heard of it itself; if it never does, it asks less and less often.
                return parts.has_to_ask();
            }
            Err(reason) => {
                let refusal = format!("cannot {undone} through {seed} yet: {reason}");
                parts.admin.context().reach.note_refusal(Some(refusal.clone()));
                parts.hear(&seed, log::Level::Warn, refusal);
            }
        }
    }
    if has_moved && others.is_empty() {
        let remedy = "no other member is where the membership says. If all have moved, start each with a --cluster that names \
                      the Raft addresses of all as they are now, or with --seeds that name the HTTP addresses";
        parts.hear("", log::Level::Warn, remedy.into());
    }
    true
}

impl Parts {
    /// Logs what became of a request to a seed, once for as long as it is the same.
    fn hear(&self, seed: &str, level: log::Level, said: String) {
        let mut heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        if heard.get(seed) != Some(&said) {
            log::log!(level, "{said}");
            heard.insert(seed.to_owned(), said);
        }
    }

    /// Whether this node is no member, and may become one; or is one, and cannot know whose.
    fn is_outside(&self) -> bool {
        let context = self.admin.context();
        let has_lost_all = context.is_damaged() && self.admin.known_members().is_empty();
        self.returns() || self.own_member().is_none() && (context.takes_part() || has_lost_all)
    }

    /// As whom this node asks to be let in.
    pub(super) fn asks_as(&self) -> AskedBy {
        match self.admin.context().is_damaged() {
            true => AskedBy::Damaged,
            false if self.returns() => AskedBy::Operator,
            false => AskedBy::Node,
        }
    }

    /// Whether the cluster holds other addresses of this member than it has.
    fn has_moved(&self, own: &Member) -> bool {
        let info = (self.info)();
        own.raft_addr != info.raft_addr || own.http_addr != info.http_addr
    }

    /// Where the other members of one that moved take requests.
    fn fellows_if_moved(&self) -> impl Iterator<Item = String> + use<> {
        let own = self.own_member().filter(|own| self.has_moved(own));
        let others = own.map(|own| {
            self.members().into_iter().filter(move |member| member.node_id != own.node_id)
        });
        others.into_iter().flatten().map(|member| member.http_addr)
    }

    /// Whether no leader finds this node: it is none of its members, or one that moved.
    fn has_to_ask(&self) -> bool {
        let is_lost = || self.own_member().is_some_and(|own| self.has_moved(&own));
        let takes_part = self.admin.context().takes_part();
        self.is_outside() || takes_part && self.admin.leader().is_none() && is_lost()
    }

    async fn while_it_has_to_ask(&self) {
        while self.has_to_ask() {
            sleep(TICK).await;
        }
    }

    /// A member that moved stays what it is.
    fn asks_for_vote(&self) -> bool {
        self.returns() || self.own_member().is_none_or(|own| own.voter)
    }

    /// A member whose configured addresses are not those the cluster holds says so to the leader.
    pub(super) async fn announce(&self) {
        let info = (self.info)();
        let Some(own) = self.own_member() else { return };
        let is_early = self.announce_at().is_some_and(|at| Instant::now() < at);
        if is_early || !self.has_moved(&own) || self.admin.leader().is_none() {
            return;
        }
        let join = Join {
            name: info.name,
            raft_addr: info.raft_addr,
            http_addr: info.http_addr,
            voter: own.voter,
            asked_by: AskedBy::Node,
            timeout: CHANGE_LIMIT,
            trace: None,
        };
        match self.clone().join(join).await {
            Ok(()) => log::info!("announced this node's new address"),
            Err(error) => {
                log::warn!("cannot announce this node's new address yet: {error}");
                *self.announce_at() = Some(Instant::now() + ANNOUNCE_PAUSE);
            }
        }
    }

    fn announce_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.announce_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
