//! Stopping a node: graceful shutdown, or a kill.
//!
//! A kill imitates a process crash in a process that must keep running because it hosts other nodes. The node's threads
//! stop at their next await point. Written data remains, as the operating system would keep it. Everything queued,
//! staged or awaiting a response is lost without notification. A disk call in progress completes, as it would in the
//! kernel.

use actix::prelude::*;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Node;
use crate::actors::messages::drain::{DrainCause, POLL_INTERVAL};
use crate::actors::messages::internal::Close;
use crate::actors::raft::members::admin::Admin;
use crate::storage::identity::Identity;

impl Node {
    /// Subscribes to this node's identity, which changes when the node is removed from its cluster or joins one.
    pub fn identity(&self) -> watch::Receiver<Identity> {
        self.context.identity.clone()
    }

    /// If a load balancer can send the clients to another node, reports not ready and waits until they have left.
    pub async fn drain(&self) {
        let (context, admin) = (&self.context, Admin::new(self.context.clone()));
        let is_complete = || context.drain.poll(DrainCause::Shutdown);
        if !context.is_eventual() && context.members().members.len() < 2 || is_complete() {
            return;
        }
        if !context.is_eventual() && admin.leads() {
            // The process may be killed before the drain ends. If this fails, `close` tries again.
            let _ = admin.transfer_to_best_voter(Instant::now() + admin.response_timeout()).await;
        }
        while !is_complete() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends every watch. This must precede draining HTTP, because a watch keeps its request open.
    pub async fn end_watches(&self) {
        let _ = self.actors.watch.send(Close).await;
    }

    /// Shuts down gracefully: transfers leadership, writes a checkpoint and flushes the log.
    pub async fn close(self) {
        self.end_watches().await;
        if let Some(scrub) = self.scrub {
            let _ = scrub.send(Close).await;
        }
        if let Some(replica) = self.replica {
            let _ = replica.send(Close).await;
        }
        if let Some(uploader) = self.uploader {
            let _ = uploader.send(Close).await;
        }
        let _ = self.actors.membership.send(Close).await;
        let _ = self.actors.raft.send(Close).await;
        let _ = self.actors.storage.send(Close).await;
        let _ = self.actors.log.send(Close).await;
        drop(self.tasks);
        for arbiter in self.arbiters {
            arbiter.stop();
        }
    }

    /// Stops the node's own threads immediately and returns them. They must be joined before the disk is reopened.
    ///
    /// The consensus thread and the thread that started the node belong to the caller, which must stop them too.
    pub fn kill(self) -> Vec<Arbiter> {
        for arbiter in &self.arbiters {
            arbiter.stop();
        }
        // Closes the peer connections, even if their runtime keeps running.
        drop(self.tasks);
        self.arbiters
    }
}
