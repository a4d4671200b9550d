//! Startup of the replica actor, which replicates an eventually consistent store.

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use tokio::sync::{RwLock, watch};
use tokio::time::{sleep, timeout};

use super::Node;
use super::arbiters::{new_mailbox, start_with_mailbox};
use super::startup::Startup;
use crate::actors::backup::Archive;
use crate::actors::messages::relay::Relay;
use crate::actors::messages::replica::{GetLives, LocalReplica, Replicas};
use crate::actors::messages::{Gateway, RequestError, Service, Write};
use crate::actors::raft::context::Context;
use crate::actors::replica::transport::ReplicaTransport;
use crate::actors::replica::{ReplicaActor, ReplicaEnvironment, ReplicaOptions};

const BACKUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The settings with which a node of an eventually consistent store replicates.
#[derive(Clone)]
pub struct Replication {
    pub options: ReplicaOptions,
    pub transport: Arc<dyn ReplicaTransport>,
    /// The longest that the start waits until the node accepts writes, or knows that it must fetch the data of its seeds first.
    pub start_timeout: Option<Duration>,
    /// Whether the node runs alongside a Raft node, and is told the members of that cluster.
    pub follows_cluster: bool,
}

impl Startup {
    /// Starts replication, if the store is eventually consistent, and routes the requests of `gateway` through it. The
    /// node accepts writes from then on or, if it is new, once it has fetched the data of its peers.
    pub(super) async fn start_replica(
        &mut self,
        context: &Context,
        gateway: &mut Gateway,
    ) -> Option<Addr<ReplicaActor>> {
        let Replication { options, transport, start_timeout, follows_cluster } =
            self.start.replication.take()?;
        let (replica, mailbox) = new_mailbox::<ReplicaActor>();
        let local = Arc::new(LocalReplica {
            name: options.name.clone(),
            protections: context.protections.clone(),
            is_disk_full: context.space.is_full.clone(),
            ..LocalReplica::default()
        });
        let env = ReplicaEnvironment {
            reader: context.reader.clone(),
            applied: context.applied.clone(),
            write: gateway.write.clone(),
            transport,
            clock: context.clock.clone(),
            random: context.random.clone(),
            metrics: context.metrics.clone(),
            local: local.clone(),
            diagnostics: gateway.diagnostics.clone(),
            relay_handler: context.relay_handler.clone(),
            disk: context.space.disk.clone(),
            listen_time: self.start.listen_time,
            follows_cluster,
            may_have_backup: self.search_backup(context),
        };
        start_with_mailbox(&self.options.threads, &mut self.arbiters, c"replica", mailbox, || {
            ReplicaActor::new(options, env)
        });

        gateway.relay =
            Relay::new(replica.clone().recipient().into(), context.relay_handler.clone());
        gateway.write = through_gate(gateway.write.clone(), local.write_gate.clone());
        gateway.replica = Some(Replicas {
            exchange: replica.clone().recipient(),
            members: replica.clone().recipient(),
            leave: replica.clone().recipient(),
            digest: replica.clone().recipient(),
            wait: replica.clone().recipient(),
            lives: replica.clone().recipient(),
            store_id: replica.clone().recipient(),
            join: replica.clone().recipient(),
            follow: replica.clone().recipient(),
            force_leave: replica.clone().recipient(),
            remove_former_member: replica.clone().recipient(),
            standalone: replica.clone().recipient(),
            survey: replica.clone().recipient(),
            local,
        });
        if let Some(limit) = start_timeout {
            // `GetLives` is answered only once replication has started. Its result is not needed.
            let _ = timeout(limit, replica.send(GetLives)).await;
        }
        Some(replica)
    }

    /// Searches the backup location for the writes of an earlier incarnation. The result is true until it has shown none.
    fn search_backup(&self, context: &Context) -> watch::Receiver<bool> {
        let protection = &self.start.protection;
        let backup =
            protection.backup.as_ref().filter(|_| context.reader.snapshot().is_unwritten());
        let (result, may_have_backup) = watch::channel(backup.is_some());
        if let Some(backup) = backup {
            let archive =
                Archive { location: backup.location.clone(), keys: protection.keys.clone() };
            let cluster_id = context.identity.borrow().cluster_id;
            let reader = context.reader.clone();
            actix::spawn(async move {
                // The uploader logs why a location cannot be read. An operator may move a backup away.
                while !result.is_closed() && reader.snapshot().is_unwritten() {
                    if let Ok(None | Some(..=1)) =
                        archive.revision_of_other_cluster(cluster_id).await
                    {
                        result.send_replace(false);
                        return;
                    }
                    sleep(BACKUP_RETRY_DELAY).await;
                }
            });
        }
        may_have_backup
    }
}

impl Node {
    /// Includes the backup and any corruption of an eventually consistent store in the health of this node's cluster.
    pub fn report_on_eventual_store(&self, store: &Node) {
        *self.context.eventual_store.lock() = Arc::downgrade(&store.context);
        if let Some(replicas) = store.gateway().replica {
            *self.context.eventual_replica.lock() = Arc::downgrade(&replicas.local);
        }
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
