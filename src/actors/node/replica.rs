//! Startup of the replica actor, which replicates an eventually consistent store.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::RwLock;
use tokio::time::timeout;

use super::Node;
use super::arbiters::{new_mailbox, start_with_mailbox};
use crate::actors::messages::relay::Relay;
use crate::actors::messages::replica::{GetLives, Mode, ReplicaAdmin, ReplicaParts, Replicas};
use crate::actors::messages::{RequestError, Service, Write};
use crate::actors::replica::transport::ReplicaTransport;
use crate::actors::replica::{LocalNode, ReplicaActor, ReplicaEnvironment, ReplicaOptions};
use crate::env::{Clock, Random};

/// The settings with which a node of an eventually consistent store replicates.
#[derive(Clone)]
#[non_exhaustive]
pub struct Replication {
    pub options: ReplicaOptions,
    pub transport: Arc<dyn ReplicaTransport>,
    /// The longest that the start waits until the node accepts writes, or knows that it must fetch the data of its seeds first.
    pub start_timeout: Option<Duration>,
}

impl Replication {
    pub fn new(options: ReplicaOptions, transport: Arc<dyn ReplicaTransport>) -> Replication {
        Replication { options, transport, start_timeout: None }
    }
}

impl Node {
    pub(super) async fn start_replication(
        &mut self,
        replication: Replication,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) {
        self.start_replica(replication.options, replication.transport, clock, random);
        let replicas = self.gateway.replica.as_ref().expect("the replica actor has just started");
        if let Some(limit) = replication.start_timeout {
            // `GetLives` is answered only once replication has started. Its result is not needed.
            let _ = timeout(limit, replicas.lives.send(GetLives)).await;
        }
    }

    /// Starts replication. The node accepts writes from then on or, if it is new, once it has fetched the data of its
    /// peers.
    pub fn start_replica(
        &mut self,
        options: ReplicaOptions,
        transport: Arc<dyn ReplicaTransport>,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) {
        let (replica, mailbox) = new_mailbox::<ReplicaActor>();
        let parts = Arc::new(ReplicaParts {
            name: options.name.clone(),
            survey: Some(replica.clone().recipient()),
            protections: self.context.node().protections.clone(),
            is_disk_full: self.context.space.is_full.clone(),
            ..ReplicaParts::default()
        });
        let mode = Arc::new(Mode::new(parts.clone()));
        let env = ReplicaEnvironment {
            reader: self.context.reader.clone(),
            applied: self.context.applied.clone(),
            write: self.gateway.write.clone(),
            courier: transport,
            clock,
            random,
            metrics: self.context.metrics.clone(),
            mode: mode.clone(),
        };
        let (diagnostics, disk) =
            (self.gateway.diagnostics(), Some(self.context.space.disk.clone()));
        let local = LocalNode { diagnostics, disk, ..LocalNode::default() };
        let relay_handler = local.relay_handler.clone();
        start_with_mailbox(&self.threads, &mut self.arbiters, c"replica", mailbox, move || {
            ReplicaActor::in_node(options, env, local)
        });

        self.relay = Relay::new(replica.clone().recipient().into(), relay_handler);
        self.gateway.write = through_gate(self.gateway.write.clone(), parts.write_gate.clone());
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

    /// Includes the backup and any corruption of an eventually consistent store in the health of this node's cluster.
    #[doc(hidden)]
    pub fn report_on_eventual_store(&self, store: &Node) {
        *self.context.node().eventual_store.lock() = Arc::downgrade(&store.context);
    }

    /// Returns the recipients of the replica actor that are not in the gateway, or `None` before
    /// [`Node::start_replica`].
    pub fn replica_admin(&self) -> Option<ReplicaAdmin> {
        self.replica.as_ref().map(|replica| ReplicaAdmin {
            store_id: replica.clone().recipient(),
            join: replica.clone().recipient(),
            force_leave: replica.clone().recipient(),
            standalone: replica.clone().recipient(),
            follow: replica.clone().recipient(),
        })
    }
}

/// Refuses the writes of clients while the node hands its data over.
fn through_gate(writes: Service<Write>, gate: Arc<RwLock<()>>) -> Service<Write> {
    Service::new(move |write| {
        let admitted = gate.clone().try_read_owned().map(|pass| (pass, writes.send(write)));
        Box::pin(async {
            let Ok((_pass, response)) = admitted else {
                let reason = "this node is leaving its store; write to another member".to_owned();
                return Ok(Err(RequestError::NotReady { reason }));
            };
            response.await
        })
    })
}
