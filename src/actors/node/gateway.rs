//! The gateway of a node, assembled from its running actors.

use std::sync::Arc;

use actix::Addr;
use tokio::sync::watch;

use crate::actors::health::NodeDiagnostics;
use crate::actors::log::LogActor;
use crate::actors::membership::MembershipActor;
use crate::actors::messages::{Backups, Gateway, Security};
use crate::actors::raft::actor::RaftActor;
use crate::actors::raft::context::Context;
use crate::actors::raft::{relay, services};
use crate::actors::storage::StorageActor;
use crate::actors::watch::WatchActor;
use crate::types::{Access, EtcdState, Level};

/// The actors that every node has.
pub(super) struct Actors {
    pub log: Addr<LogActor>,
    pub storage: Addr<StorageActor>,
    pub watch: Addr<WatchActor>,
    pub raft: Addr<RaftActor>,
    pub membership: Addr<MembershipActor>,
}

/// The receiving ends of the storage actor's `Published` channels.
pub(super) struct Subscriptions {
    pub is_access_delayed: watch::Receiver<bool>,
    pub applied: watch::Receiver<u64>,
    pub level: watch::Receiver<Level>,
    pub access: watch::Receiver<Arc<Access>>,
    pub etcd: watch::Receiver<Arc<EtcdState>>,
}

/// Creates the entry point for client requests.
pub(super) fn gateway(
    context: &Arc<Context>,
    actors: &Actors,
    subscriptions: Subscriptions,
    backups: Backups,
) -> Gateway {
    let Actors { storage, watch, raft, membership, .. } = actors;
    let (clock_context, state_context) = (context.clone(), context.clone());
    Gateway {
        write: services::writes(context, raft),
        read: services::reads(context, raft),
        status: raft.clone().recipient(),
        members: raft.clone().recipient(),
        join: membership.clone().recipient(),
        remove: membership.clone().recipient(),
        transfer: membership.clone().recipient(),
        watch: watch.clone().recipient(),
        backup: raft.clone().recipient(),
        etcd_file: raft.clone().recipient(),
        compact: storage.clone().recipient(),
        replica: None,
        etcd: subscriptions.etcd,
        security: Security {
            access: subscriptions.access.clone(),
            log_ms: Arc::new(move || clock_context.log_ms()),
            wall: context.clock.clone(),
            random: context.random.clone(),
        },
        state: Arc::new(move || state_context.node_state()),
        diagnostics: Arc::new(NodeDiagnostics::new(
            context.clone(),
            subscriptions.access,
            subscriptions.is_access_delayed,
        )),
        relay: relay::new(context),
        backups,
        write_queue: context.write_queue.clone(),
        drain: context.drain.clone(),
        memory: context.memory,
        election_timeout: context.timing.election_timeout_max,
    }
}
