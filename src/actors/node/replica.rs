//! Startup of the replica actor, which replicates an eventually consistent store.

use std::sync::Arc;

use super::Node;
use super::arbiters::start_actor;
use crate::actors::messages::replica::{Mode, ReplicaAdmin, Replicas};
use crate::actors::replica::transport::ReplicaTransport;
use crate::actors::replica::{ReplicaActor, ReplicaEnvironment, ReplicaOptions};
use crate::env::{Clock, Random};

impl Node {
    /// Starts replication. The node accepts writes from then on or, if it is new, once it has fetched the data of its
    /// peers.
    pub fn start_replica(
        &mut self,
        options: ReplicaOptions,
        transport: Arc<dyn ReplicaTransport>,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) {
        let mode = Arc::new(Mode::new(self.space.is_full.clone()));
        let env = ReplicaEnvironment {
            reader: self.reader.clone(),
            applied: self.applied.clone(),
            write: self.gateway.write.clone(),
            courier: transport,
            clock,
            random,
            metrics: self.metrics.clone(),
            mode: mode.clone(),
        };
        let replica = start_actor(&self.threads, &mut self.arbiters, c"replica", move |_| {
            ReplicaActor::new(options, env)
        });
        self.gateway.replica = Some(Replicas {
            exchange: replica.clone().recipient(),
            members: replica.clone().recipient(),
            add: replica.clone().recipient(),
            leave: replica.clone().recipient(),
            digest: replica.clone().recipient(),
            wait: replica.clone().recipient(),
            lives: replica.clone().recipient(),
            mode,
        });
        self.replica = Some(replica);
    }

    /// Returns the recipients of the replica actor that are not in the gateway, or `None` before
    /// [`Node::start_replica`].
    pub fn replica_admin(&self) -> Option<ReplicaAdmin> {
        self.replica.as_ref().map(|replica| ReplicaAdmin {
            store_id: replica.clone().recipient(),
            join: replica.clone().recipient(),
            follow: replica.clone().recipient(),
        })
    }
}
