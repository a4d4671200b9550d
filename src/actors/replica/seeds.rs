//! Seeds: the configured addresses through which a node finds its store.
//!
//! Every round resolves the seed names again and calls each address, unless a member is known to be reachable there. A
//! call merges this node's store with that of the node that responds, with one exception: if the member list has a
//! member at that address, the stores are merged only if the responder has that member's name, as when the member has
//! lost its disk.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::outgoing::{CallError, Destination, SendOptions};
use super::wire::{Merge, SyncRequestBody};
use super::{Core, RETRY_DELAY};
use crate::actors::messages::replica::{JoinFailure, NodeState};
use crate::storage::kv::replica::Replica;

/// The maximum backoff between two rounds.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The interval between calls to a seed address that leads to a reachable member but is not that member's listed
/// address. The calls are repeated because it may be a load balancer, which leads to a different node each time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The last call to one address of a seed.
struct Contact {
    at: Instant,
    /// The name of the node that responded.
    result: Result<String, String>,
    /// Whether the call failed because nothing listens at the address.
    is_down: bool,
}

impl Core {
    pub(crate) async fn run_seed_discovery(self: Rc<Self>) {
        let (mut contacts, mut backoff) = (BTreeMap::new(), RETRY_DELAY);
        let mut peers_changed = self.wakeups.peers_changed.subscribe();
        while !self.options.seeds.is_empty() {
            let targets = join_all(self.options.seeds.iter().map(|seed| self.resolve(seed))).await;
            let targets = targets.concat();
            contacts.retain(|to, _| targets.contains(to));
            self.call_seeds(&targets, &mut contacts).await;
            self.publish_contacts(&targets, &contacts).await;
            let awaits_seed = self.env.local.state() != NodeState::Member
                && !self.env.local.join_failures.load().is_empty();
            tokio::select! {
                biased;
                () = sleep(backoff) => {}
                () = self.wakeups.seeds.notified() => {}
                // The missing seed may have called this node.
                _ = peers_changed.changed(), if awaits_seed => sleep(RETRY_DELAY).await,
            }
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
    }

    /// Returns one destination for each address of a seed. A name that cannot be resolved is returned as it is, so that
    /// the failed request reports the reason.
    async fn resolve(&self, seed: &str) -> Vec<Destination> {
        let mut addresses = Vec::new();
        if seed.parse::<SocketAddr>().is_err() {
            addresses = self.env.transport.resolve(seed).await;
        }
        if addresses.is_empty() {
            return vec![Destination::at(seed)];
        }
        addresses
            .into_iter()
            .map(|via| Destination { via: Some(via), ..Destination::at(seed) })
            .collect()
    }

    async fn call_seeds(
        &self,
        targets: &[Destination],
        contacts: &mut BTreeMap<Destination, Contact>,
    ) {
        let Ok((_, replica)) = self.state() else { return };
        if replica.is_apart {
            return contacts.clear();
        }
        let due = targets.iter().filter(|to| self.is_due(&replica, to, contacts.get(to)));
        let calls = due.map(async |to| {
            let result = self.call_seed(&replica, to).await;
            let address = to.via.map_or(to.address.clone(), |via| via.to_string());
            let is_down = result.is_err() && self.env.transport.is_down(&address).await;
            (to, result, is_down)
        });
        for (to, result, is_down) in join_all(calls).await {
            if contacts.get(to).is_none_or(|last| last.result != result) {
                match &result {
                    Ok(name) => log::info!("reached node {name} at seed {to}"),
                    Err(reason) => {
                        log::info!("failed to join through seed {to}, will retry: {reason}")
                    }
                }
            }
            contacts.insert(to.clone(), Contact { at: Instant::now(), result, is_down });
        }
    }

    /// Publishes the seed addresses that do not lead to a member. The health of a listed member is reported by its name.
    async fn publish_contacts(
        &self,
        targets: &[Destination],
        contacts: &BTreeMap<Destination, Contact>,
    ) {
        let Ok((_, replica)) = self.state() else { return };
        let leads_to_other_member = |to: &&Destination| {
            let responder = contacts.get(to).and_then(|contact| contact.result.as_ref().ok());
            self.member_listed_at(&replica, to).is_some()
                || responder.is_some_and(|name| *name != self.options.name)
        };
        let joined = Vec::from_iter(targets.iter().filter(leads_to_other_member));
        let failure = |(to, contact): (&Destination, &Contact)| {
            let reason = contact.result.clone().err()?;
            // A host name may have addresses on which its node does not listen.
            let has_other_address = joined.iter().any(|it| it.address == to.address)
                || self.leads_here(&to.address, contacts);
            if joined.contains(&to) || contact.is_down && has_other_address {
                return None;
            }
            let was_removed = replica.members.removed().any(|entry| is_at(&entry.address, to));
            Some(JoinFailure { address: to.to_string(), reason, was_removed })
        };
        let has_other_seed = !self.options.seeds.iter().all(|seed| self.leads_here(seed, contacts));
        let failures = contacts.iter().filter(|_| has_other_seed).filter_map(failure).collect();
        let has_reached_any = !joined.is_empty() || contacts.values().any(|it| it.result.is_ok());
        self.publish_join_failures(failures, has_reached_any).await;
    }

    /// Returns the other member that is listed at an address of a seed.
    fn member_listed_at(&self, replica: &Replica, to: &Destination) -> Option<String> {
        self.other_destinations(replica).into_iter().find(|member| is_at(&member.address, to))?.name
    }

    fn is_due(&self, replica: &Replica, to: &Destination, last: Option<&Contact>) -> bool {
        if let Some(name) = self.member_listed_at(replica, to) {
            return !self.is_reachable(replica, &name);
        }
        let Some(Contact { at, result: Ok(name), .. }) = last else { return true };
        let is_known = *name == self.options.name || self.is_reachable(replica, name);
        !is_known || at.elapsed() >= RECHECK_INTERVAL
    }

    async fn call_seed(&self, replica: &Replica, to: &Destination) -> Result<String, String> {
        let expected_name = self.member_listed_at(replica, to);
        let options = SendOptions { merge: Merge::Seed, expected_name, list: None };
        match self.send_with_state(replica, to, SyncRequestBody::Hello, &options).await {
            Ok(reply) => Ok(reply.head.from),
            Err(CallError::Refused { name, .. }) if name == self.options.name => {
                let reason = format!(
                    "duplicate node name: the seed {to} is named {name} as well; give each node a unique node_id"
                );
                self.warnings.log(reason.clone());
                Err(reason)
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns whether every address of a seed leads back to this node. A node may listen on only one IP family (IPv4 or
    /// IPv6) of a name such as `localhost`, so it suffices that all addresses of one family do.
    fn leads_here(&self, seed: &str, contacts: &BTreeMap<Destination, Contact>) -> bool {
        let is_own = |contact: &Contact| contact.result.as_ref() == Ok(&self.options.name);
        let leads_here = |is_ipv6: bool| {
            let in_family = |to: &Destination| to.via.is_none_or(|via| via.is_ipv6() == is_ipv6);
            let seed_contacts =
                contacts.iter().filter(|(to, _)| to.address == *seed && in_family(to));
            let mut seed_contacts = seed_contacts.peekable();
            seed_contacts.peek().is_some() && seed_contacts.all(|(_, contact)| is_own(contact))
        };
        leads_here(false) || leads_here(true)
    }
}

/// Returns whether the address of a member is that of a seed.
fn is_at(listed: &str, seed: &Destination) -> bool {
    let listed = listed.trim_start_matches("https://");
    listed == seed.address.trim_start_matches("https://")
        || seed.via.is_some_and(|via| via.to_string() == listed)
}
