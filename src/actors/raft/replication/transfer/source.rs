//! The source of a resumable snapshot: a task that pins one state, and sends it until the receiver has installed or abandoned it.
//!
//! The task does not depend on Raft, so it continues when its node loses the leadership. A committed state stays valid under any leader.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::window::Window;
use super::{Pace, SendError, abandoned, is_transient, send_chunks};
use crate::actors::fatal_cause::FatalCause;
use crate::actors::peer::link::Link;
use crate::actors::raft::replication::peers::{Lane, PeerError, Peers, Timeout, ask_with};
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::types::PeerNode;
use crate::actors::transfer_timeouts::keep_time;
use crate::knobs;
use crate::storage::backup::{Export, StreamPosition};
use crate::storage::kv::KvSnapshot;
use crate::sync::Mutex;
use crate::types::NodeId;

/// The delay before the receiver is asked for its position.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The transfers of which this node is the source, at most one to each member. Removing one stops its task.
#[derive(Default)]
pub struct Sources(Mutex<BTreeMap<NodeId, (u64, oneshot::Sender<()>)>>);

/// The task of one transfer.
pub(super) struct Source {
    pub peers: Peers,
    pub target: NodeId,
    pub node: PeerNode,
    pub transfer: u64,
    pub state: KvSnapshot,
    pub pace: Pace,
    pub fatal_cause: FatalCause,
}

/// The results of a source: `Ok` when the receiver has all chunks, and the error with which it has ended.
pub(super) type Results = mpsc::Receiver<Result<(), SendError>>;

impl Sources {
    /// Returns whether this node can still continue a transfer.
    pub fn has(&self, transfer: u64) -> bool {
        self.0.lock().values().any(|(number, stop)| *number == transfer && !stop.is_closed())
    }

    pub fn retain(&self, mut keep: impl FnMut(NodeId) -> bool) {
        self.0.lock().retain(|target, _| keep(*target));
    }
}

impl Source {
    /// Starts sending a snapshot that the receiver has accepted, in place of any other to the same member.
    pub(crate) fn spawn(self) -> Results {
        let ((stop, stopped), (sender, results)) = (oneshot::channel(), mpsc::channel(2));
        self.peers.snapshot_sources.0.lock().insert(self.target, (self.transfer, stop));
        self.peers.dialer().spawner.clone().spawn(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                result = self.run(&sender) => drop(sender.try_send(result)),
            }
        });
        results
    }

    async fn run(&self, results: &mpsc::Sender<Result<(), SendError>>) -> Result<(), SendError> {
        let (mut position, mut last_error) = (Some(StreamPosition::default()), None);
        let (mut sent_bytes, mut moved_at) = (0, Instant::now());
        loop {
            if let Some(position) = position.take() {
                let mut window =
                    Window::new(self.link(), self.transfer, position.chunks, self.pace);
                let (export, metrics) =
                    (Export::resume(self.state.clone(), &position), &self.peers.dialer().metrics);
                let sent =
                    send_chunks(export, self.state.may_block(), &mut window, self.pace, metrics)
                        .await;
                if window.acknowledged_bytes() > 0 {
                    (sent_bytes, moved_at) =
                        (position.bytes + window.acknowledged_bytes(), Instant::now());
                }
                match sent {
                    Ok(chunks) => {
                        log::info!("sent a snapshot of {chunks} chunks to {}", self.node.name);
                        let _ = results.try_send(Ok(()));
                    }
                    Err(SendError::Peer(error)) => last_error = Some(error),
                    // Nobody reads the result once this node has lost the leadership.
                    Err(SendError::Own(error)) => {
                        log::error!("failed to read the snapshot for {}: {error}", self.node.name);
                        self.fatal_cause.note(&error);
                        return Err(error.into());
                    }
                }
            }
            // A receiver that restarts before it has installed the snapshot needs its end again.
            sleep(RETRY_DELAY).await;
            match self.ask_position().await {
                Ok(next) => (position, last_error) = (next, None),
                Err(error) if is_transient(&error) => {}
                Err(error) => return Err(last_error.unwrap_or(error).into()),
            }
            // Chunks may have arrived whose acknowledgements were lost.
            if let Some(position) = position.as_ref().filter(|it| it.bytes > sent_bytes) {
                (sent_bytes, moved_at) = (position.bytes, Instant::now());
            }
            if moved_at.elapsed() >= keep_time(sent_bytes) {
                return Err(abandoned().into());
            }
            if let Some(position) = &position {
                knobs::probe("snapshot_resumed");
                log::info!(
                    "resuming the snapshot for {} after {} MiB",
                    self.node.name,
                    position.bytes >> 20
                );
            }
        }
    }

    fn link(&self) -> Link {
        self.peers.link(self.target, &self.node, Lane::Snapshot)
    }

    async fn ask_position(&self) -> Result<Option<StreamPosition>, PeerError> {
        let request = Request::SnapshotResume { transfer: self.transfer };
        match ask_with(&self.link(), &request, Timeout::Stall(self.pace.timeout)).await? {
            Response::SnapshotPosition(position) => Ok(position),
            _ => Err(PeerError::Mismatch),
        }
    }
}
