//! The entry points that start a node, and the order of the steps.

use actix::Addr;

use super::gateway::{Actors, gateway};
use super::maintenance::check_health;
use super::open::{self, Opened};
use super::startup::{Startup, listen};
use super::{Environment, Node, NodeError, NodeOptions, StartOptions};
use crate::actors::messages::Backups;
use crate::actors::raft::members::root_password::create_root;
use crate::actors::raft::{replay, start_review};
use crate::actors::space::{Space, SpaceLimits};
use crate::actors::storage::Replayed;
use crate::types::{HistoryBounds, OLDEST_LIVE_LEVEL};

/// The size of the full-disk reserve, in log segments: one for deletes to fill, and one for either the next segment or
/// the checkpoint that allows segments to be purged.
const RESERVE_SEGMENTS: u64 = 2;

impl Node {
    /// Starts a node. On return it responds to peers and requests; its status shows whether it is ready to serve them. An empty node that
    /// may bootstrap a cluster by itself first listens for [`StartOptions::listen_time`].
    pub async fn start(options: NodeOptions, env: Environment) -> Result<Node, NodeError> {
        Node::start_with(options, env, StartOptions::default()).await
    }

    /// Works like [`Node::start`], with further settings.
    pub async fn start_with(
        options: NodeOptions,
        env: Environment,
        start: StartOptions,
    ) -> Result<Node, NodeError> {
        if options.newest_level < OLDEST_LIVE_LEVEL {
            let reason = "newest_level is below that of release 0.8; set it to NEWEST_LEVEL";
            return Err(NodeError::Settings(reason.into()));
        }
        env.metrics.memory.show(&start.memory);
        env.metrics.quota_bytes.set(start.quota_bytes);
        let keys = start.protection.keys.clone();
        if let Some(id) = keys.current_id() {
            log::info!("data files and backups are encrypted with key {id}");
        }
        let Opened { identity, log, log_writer, mut kv } =
            open::open_releasing_reserve(&options, &env)?;
        kv.set_compression(start.compression);
        let space =
            Space::open(env.disk.clone(), space_limits(&options, &start), env.metrics.clone())
                .map_err(NodeError::Reserve)?;
        let (listener, info) = listen(&options, &env, &identity).await?;
        let raft_addr = info.raft_addr.clone();

        let mut startup =
            Startup::new(options, env, start, (identity, info), log, kv.reader(), space);
        let log = startup.start_log(log_writer);
        let (storage, subscriptions, disks) = startup.start_storage(kv, &log);
        let watch = startup.start_watch(&subscriptions);
        let context = startup.start_context(&storage, &subscriptions, disks);
        replay::run(&context).await;
        let review = startup.start.network_review.as_ref();
        start_review::check(&context, &context.protections, review)
            .await
            .map_err(NodeError::Settings)?;
        start_review::record_protections(&context);
        storage.do_send(Replayed);
        startup.spawner.spawn(create_root(context.clone()));
        let raft = startup.start_raft(&context, &log);
        let (uploader, restorer) = startup.start_backup(&context, &raft).unzip();
        // With a backup location, the restorer decides whether a new cluster is empty.
        let bootstrap = restorer.clone().map_or(raft.clone().recipient(), Addr::recipient);
        let membership = startup.start_membership(&context, &raft, bootstrap, &subscriptions);
        let actors = Actors { log, storage, watch, raft, membership };
        startup.start_peer_server(listener, &context, &actors);

        let inventory = restorer.clone().map(Addr::recipient);
        let backups = Backups { keys, inventory, restore: restorer.map(Addr::recipient) };
        let mut gateway = gateway(&context, &actors, subscriptions, backups);
        let scrub = startup.start_scrub(&context);
        let replica = startup.start_replica(&context, &mut gateway).await;
        if startup.start.checks_health {
            startup.spawner.spawn(check_health(gateway.clone()));
        }
        let NodeOptions { founds, cluster, seeds, .. } = &startup.options;
        if *founds && cluster.len() + seeds.len() <= 1 {
            context.until_first_decision().await;
        }
        let Startup { arbiters, tasks, .. } = startup;
        Ok(Node { gateway, uploader, context, raft_addr, actors, arbiters, tasks, scrub, replica })
    }
}

fn space_limits(options: &NodeOptions, start: &StartOptions) -> SpaceLimits {
    SpaceLimits {
        reserve_bytes: RESERVE_SEGMENTS * options.log.segment_bytes,
        quota_bytes: start.quota_bytes,
        fixed_history: HistoryBounds {
            fixed_changes: start.has_fixed_history_changes,
            fixed_bytes: start.has_fixed_history_bytes,
            space_bytes: None,
        },
    }
}
