//! Raft's part in the continuous backup: leadership, the format of entries, and bootstrapping from a restored state.

use std::io;

use actix::{Handler, Message, ResponseFuture};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::{EntryPayload, ServerState};
use tokio::time::{Instant, timeout_at};

use super::actor::{RaftActor, Shared};
use super::context::Context;
use super::format;
use super::read::wait_applied;
use super::state_machine::committed;
use super::types::Entry;
use super::write::Attempt;
use crate::actors::messages::RequestError;
use crate::actors::messages::internal::InstallRestored;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::backup::Import;
use crate::storage::identity::Standing;
use crate::storage::kv;
use crate::storage::log::LogEntry;
use crate::types::{ClusterId, NodeId, Operation};

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    pub cluster_id: ClusterId,
    pub term: u64,
}

impl Context {
    /// Returns the term in which this node was elected, until it learns of a later one.
    pub fn leadership(&self) -> Option<Leadership> {
        let cluster_id = self.identity.borrow().cluster_id;
        let metrics = self.raft().ok()?.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader)
            .then_some(Leadership { cluster_id, term: metrics.current_term })
    }

    /// Returns whether a quorum confirms the leadership after this call began. Everything committed before is then
    /// applied.
    pub(crate) async fn confirm_leadership(&self, leadership: Leadership) -> bool {
        let deadline = Instant::now() + self.timing.no_leader_timeout();
        let Ok(Ok(index)) = timeout_at(deadline, self.rounds.next()).await else { return false };
        wait_applied(self, index, deadline).await.is_ok() && self.leadership() == Some(leadership)
    }

    /// Commits [`Operation::RecordFork`], and returns whether that has succeeded.
    pub(crate) async fn record_fork(&self, unix_ms: u64) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let (operation, timeout) =
            (Operation::RecordFork { unix_ms }, self.timing.no_leader_timeout());
        matches!(self.submit(&raft, operation, timeout).await, Attempt::Done(_))
    }

    /// Tries to commit a command that changes nothing.
    pub(crate) async fn commit_tick(&self) {
        if let Ok(raft) = self.raft() {
            self.submit(&raft, Operation::Tick, self.timing.no_leader_timeout()).await;
        }
    }
}

/// Appends the commands of a stored entry, which must have this index, to `commands`.
pub(crate) fn decode_entry(
    payload: &Bytes,
    index: u64,
    commands: &mut Vec<kv::Entry>,
) -> io::Result<()> {
    let entry: Entry = format::decode(payload)?;
    if entry.log_id.index != index {
        return Err(io::Error::other(format!(
            "expected entry {index}, found {}",
            entry.log_id.index
        )));
    }
    committed(entry)?.open_into(commands).map(drop).map_err(io::Error::other)
}

pub(crate) fn has_commands(entry: &LogEntry) -> bool {
    planted(PlantedBug::ObjectEndsWithBlank)
        || format::decode::<Entry>(&entry.payload).is_ok_and(
            |it| matches!(it.payload, EntryPayload::Normal(batch) if batch.leadership().is_none()),
        )
}

/// Returns whether an entry has no command other than ticks.
pub(crate) fn is_idle_entry(entry: &LogEntry) -> bool {
    format::decode::<Entry>(&entry.payload).is_ok_and(|entry| match entry.payload {
        EntryPayload::Normal(batch) => {
            batch.open().is_ok_and(|all| all.iter().all(|it| it.operation == Operation::Tick))
        }
        _ => true,
    })
}

/// A request to bootstrap a cluster with a restored state, whose only member is `node_id`.
#[derive(Message)]
#[rtype(result = "Result<(), RequestError>")]
pub(crate) struct BootstrapRestored {
    pub import: Import,
    pub node_id: NodeId,
}

impl Handler<BootstrapRestored> for RaftActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, message: BootstrapRestored, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.shared().bootstrap_restored(message))
    }
}

impl Shared {
    async fn bootstrap_restored(self, message: BootstrapRestored) -> Result<(), RequestError> {
        let _guard = self.lifecycle_lock.lock().await;
        let (context, identity) = (&self.context, self.identity_store.identity());
        if identity.cluster_id.is_some()
            || identity.node_id != message.node_id
            || context.raft.load().is_none()
        {
            return Err(RequestError::NotReady {
                reason: "this node has joined a cluster or is shutting down".into(),
            });
        }
        // After a crash from here on, the next start empties the directory and restores again.
        self.identity_store.change(|identity| identity.standing = Standing::Resetting)?;
        self.stop().await;
        let install = async {
            context.storage.send(InstallRestored(message.import)).await??;
            context.log_clock.forget();
            let cluster_id = ClusterId(context.random.next_u128());
            self.identity_store
                .change(|it| (it.cluster_id, it.standing) = (cluster_id, Standing::Founder))?;
            Ok(self.start().await?)
        };
        install.await.map_err(|error: Box<dyn std::error::Error>| {
            (context.on_fatal)(error.to_string());
            RequestError::Storage { detail: error.to_string() }
        })
    }
}
