//! The withdrawal of a forwarded write whose caller has gone while the write waits at the leader.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::oneshot;

use super::ConnectionId;
use crate::sync::Mutex;
use crate::types::NodeId;

/// The client of a request. The default stands for this process.
#[derive(Default)]
pub(crate) struct Origin {
    pub connection: ConnectionId,
    presence: Presence,
}

#[derive(Default)]
enum Presence {
    #[default]
    Permanent,
    UntilClosed(oneshot::Receiver<()>),
    Gone,
}

/// A forwarded write: its sender, and the number that the sender gave it.
pub(crate) type Ticket = (NodeId, u64);

#[derive(Default)]
pub(crate) struct Withdrawals {
    last_number: AtomicU64,
    waiting: Mutex<BTreeMap<Ticket, oneshot::Sender<()>>>,
}

impl Origin {
    /// Returns an origin whose caller counts as gone once the second result is dropped.
    pub fn new(connection: ConnectionId) -> (Origin, oneshot::Sender<()>) {
        let (caller, closed) = oneshot::channel();
        (Origin { connection, presence: Presence::UntilClosed(closed) }, caller)
    }

    pub async fn until_gone(&mut self) {
        match &mut self.presence {
            Presence::Permanent => pending().await,
            Presence::UntilClosed(closed) => {
                let _ = closed.await;
                self.presence = Presence::Gone;
            }
            Presence::Gone => {}
        }
    }
}

impl Withdrawals {
    /// Returns the number for a write that this node forwards.
    pub fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Resolves when the write is withdrawn. A write without a ticket cannot be.
    pub async fn wait(&self, ticket: Option<Ticket>) {
        let Some(ticket) = ticket else { return pending().await };
        let (sender, withdrawn) = oneshot::channel();
        self.waiting.lock().insert(ticket, sender);
        let _entry = scopeguard::guard((), |()| drop(self.waiting.lock().remove(&ticket)));
        // A member that has restarted may use the number again, which replaces the sender.
        if withdrawn.await.is_err() {
            pending().await
        }
    }

    /// Withdraws a write, unless it has stopped waiting.
    pub fn withdraw(&self, ticket: Ticket) {
        if let Some(sender) = self.waiting.lock().remove(&ticket) {
            let _ = sender.send(());
        }
    }
}
