//! The members and seeds that a node waits for. Its status and its health report name them.

use std::sync::Arc;

use super::Core;
use super::address::wildcard_port;
use crate::actors::messages::replica::{NodeState, Wait};
use crate::storage::kv::replica::Replica;

impl Core {
    pub(crate) fn publish_wait(&self, replica: &Replica) {
        let listed = replica.members.get(&self.options.name).filter(|it| it.is_present);
        let address = listed.map_or(&self.options.address, |it| &it.address);
        let mut wait = Wait {
            address: Some(address.clone()).filter(|it| wildcard_port(it).is_none()),
            ..Wait::default()
        };
        let state = self.env.local.state();
        if matches!(state, NodeState::Syncing | NodeState::Fetching) {
            let peers = self.peers.borrow();
            let is_silent = |name: &&String| {
                peers.ready().all(|(ready, _)| ready != *name) || !self.is_reachable(replica, name)
            };
            wait.silent_members = self.other_names(replica).filter(is_silent).cloned().collect();
            let ahead = peers.ahead_of(&replica.standing.vector).map(|(name, _)| name);
            wait.sources = ahead.filter(|name| !is_silent(name)).cloned().collect();
        }
        if matches!(state, NodeState::Syncing | NodeState::Fetching | NodeState::Seeking) {
            let failures = self.env.local.join_failures.load();
            wait.seeds =
                failures.iter().filter(|it| !it.was_removed).map(|it| it.address.clone()).collect();
        }
        self.env.local.wait.store(Arc::new(wait));
    }
}
