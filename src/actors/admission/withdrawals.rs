//! The withdrawal of a forwarded write that its caller has abandoned. The write may wait at the leader, or still be on its way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::oneshot;

use crate::sync::Mutex;
use crate::types::NodeId;

/// The number of withdrawals that a leader remembers. It is several times what the followers can have in flight.
const MAX_REMEMBERED: usize = 65_536;

/// A forwarded write: its sender, and the number that the sender gave it.
pub type Ticket = (NodeId, u64);

#[derive(Default)]
pub struct Withdrawals {
    last_number: AtomicU64,
    waiting: Mutex<BTreeMap<Ticket, oneshot::Sender<()>>>,
    remembered: Mutex<Remembered>,
}

#[derive(Default)]
struct Remembered {
    tickets: BTreeSet<Ticket>,
    oldest_first: VecDeque<Ticket>,
}

impl Withdrawals {
    /// Numbers this node's writes from a random start, since the leader may remember those of an earlier process.
    pub fn starting_at(random: u64) -> Withdrawals {
        Withdrawals { last_number: AtomicU64::new(random), ..Withdrawals::default() }
    }

    /// Returns the number for a write that this node forwards.
    pub fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }

    /// Resolves when the write is withdrawn. A write without a ticket cannot be.
    pub async fn wait(&self, ticket: Option<Ticket>) {
        let Some(ticket) = ticket else { return pending().await };
        if self.is_remembered(ticket) {
            return;
        }
        let (sender, withdrawn) = oneshot::channel();
        self.waiting.lock().insert(ticket, sender);
        let _entry = DropGuard::new((), |()| drop(self.waiting.lock().remove(&ticket)));
        // A second write with the same number replaces the sender, which is no withdrawal.
        if withdrawn.await.is_err() {
            pending().await
        }
    }

    /// Ends the wait of a write for its permit.
    pub(crate) fn withdraw(&self, ticket: Ticket) {
        if let Some(sender) = self.waiting.lock().remove(&ticket) {
            let _ = sender.send(());
        }
    }

    /// Remembers a withdrawal, in case its write has not arrived yet.
    pub(crate) fn remember(&self, ticket: Ticket) {
        let Remembered { tickets, oldest_first } = &mut *self.remembered.lock();
        if tickets.insert(ticket) {
            oldest_first.push_back(ticket);
        }
        if tickets.len() > MAX_REMEMBERED
            && let Some(oldest) = oldest_first.pop_front()
        {
            tickets.remove(&oldest);
        }
    }

    pub(crate) fn is_remembered(&self, ticket: Ticket) -> bool {
        self.remembered.lock().tickets.contains(&ticket)
    }
}
